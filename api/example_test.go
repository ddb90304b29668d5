package api_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"

	"authd/api"
)

// newFakeNode starts a server that stands in for a node, and gives every request the same response.
func newFakeNode(status int, contentType, body string) *httptest.Server {
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
}

// This example adds a customer's domain and prints the records to enter at the customer's DNS
// provider.
func Example() {
	node := newFakeNode(http.StatusCreated, "application/json", `{
		"domain": "send.initech.example",
		"records": [
			{"relative_name": "send", "type": "NS", "value": "x7k2.ns1.platform.example."},
			{"relative_name": "send", "type": "NS", "value": "x7k2.ns2.platform.example."}
		]
	}`)
	defer node.Close()

	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{node.URL}, Token: os.Getenv("AUTHD_TOKEN")})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	d, err := c.AddDomain(context.Background(),
		api.NewDomain{Tenant: "7731", FromAddress: "send.initech.example", Mode: api.ModeDelegated})
	if err != nil {
		log.Fatal(err)
	}
	for _, r := range d.Records {
		fmt.Println(r.RelativeName, r.Type, r.Value)
	}
	// Output:
	// send NS x7k2.ns1.platform.example.
	// send NS x7k2.ns2.platform.example.
}

// This example tells a rejected request from one that was never sent, and from one whose outcome is
// unknown.
func ExampleProblem() {
	node := newFakeNode(http.StatusUnprocessableEntity, "application/problem+json",
		`{"status": 422, "code": "invalid", "field": "from", "detail": "co.uk is a public suffix"}`)
	defer node.Close()

	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{node.URL}, Token: os.Getenv("AUTHD_TOKEN")})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	_, err = c.AddDomain(context.Background(), api.NewDomain{Tenant: "7731", FromAddress: "co.uk"})
	problem, isProblem := errors.AsType[*api.Problem](err)
	switch {
	case err == nil:
		fmt.Println("added")
	case isProblem && problem.Status < http.StatusInternalServerError:
		fmt.Printf("rejected (%s): field %s: %s\n", problem.Code, problem.Field, problem.Detail)
	case errors.Is(err, api.ErrUnreachable):
		fmt.Println("not sent:", err)
	default:
		fmt.Println("not confirmed, and safe to repeat:", err)
	}
	// Output:
	// rejected (invalid): field from: co.uk is a public suffix
}

// This example adds an address range to a pool. It fails rather than undo a concurrent change.
func ExampleClient_SetPool() {
	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"unix:/var/lib/authd-dns/api.sock"}})
	if err != nil {
		panic(err)
	}
	pool, err := c.GetPool(context.Background(), "default")
	if err != nil {
		panic(err)
	}
	settings := api.PoolSettings{SPF: append(pool.SPF, "ip4:198.51.100.0/24")}
	_, err = c.SetPool(context.Background(), pool.ID, settings, api.IfUnchanged(pool.ETag))
	fmt.Println(err)
}

// This example follows all events. A real program would store its position, to resume after a
// restart.
func ExampleClient_Events() {
	c, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"https://192.0.2.11:8301"},
		Token:         os.Getenv("AUTHD_TOKEN"),
	})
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
