package api_test

import (
	"context"
	"errors"
	"fmt"
	"os"

	"authd/api"
)

// This example adds a customer's domain and prints the records to enter at the customer's DNS
// provider.
func Example() {
	ctx := context.Background()
	c, err := api.NewClient(api.Config{
		Nodes: []string{"https://192.0.2.11:8301", "https://192.0.2.12:8301"}, // the client fails over between them
		Token: os.Getenv("AUTHD_TOKEN"),
	})
	if err != nil {
		panic(err)
	}
	d, err := c.AddDomain(ctx, api.NewDomain{Tenant: "7731", From: "initech.example"}, api.WithReason("new customer"))
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		fmt.Println("not added:", problem.Field, problem.Detail)
		return
	}
	if err != nil {
		panic(err)
	}
	for _, r := range d.Records {
		fmt.Println(r.Host, r.Type, r.Value)
	}
}

// This example adds an address range to a pool. Concurrent changes to the pool are kept.
func ExampleClient_ChangePool() {
	c, err := api.NewClient(api.Config{Nodes: []string{"unix:/var/lib/authd-dns/api.sock"}})
	if err != nil {
		panic(err)
	}
	_, err = c.ChangePool(context.Background(), "default", func(p *api.PoolSpec) error {
		p.SPF = append(p.SPF, "ip4:198.51.100.0/24")
		return nil
	})
	fmt.Println(err)
}

// This example follows all events. A real program would store its position, to resume after a
// restart.
func ExampleClient_Events() {
	c, err := api.NewClient(api.Config{Nodes: []string{"https://192.0.2.11:8301"}, Token: os.Getenv("AUTHD_TOKEN")})
	if err != nil {
		panic(err)
	}
	last := int64(-1) // after a restart, load this from a file
	for e, err := range c.Events(context.Background(), last) {
		if err != nil {
			panic(err)
		}
		fmt.Println(e.Type, e.Domain)
		last = int64(e.Seq)
	}
}
