package apiserver_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/zone"
)

// populate adds customers. One in ten has not added the records yet. Tenant acme has three domains in any
// fleet.
func (h *house) populate(domains int) {
	h.Helper()
	h.SetVerification(true)
	who := cluster.Actor{ID: "test"}
	propose := func(commands ...state.Command) {
		results, _, err := h.Propose(context.Background(), who, commands...)
		for _, r := range results {
			if r.Rejection != nil {
				err = r.Rejection
			}
		}
		if err != nil {
			h.Fatal(err)
		}
	}
	const batch = 250
	var added, seen []state.Command
	for n := range domains {
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(n+1)*0x9e3779b97f4a7c15)
		binary.BigEndian.PutUint64(id[8:], uint64(n+1))
		registered := servertest.MustName(fmt.Sprintf("customer-%d.example", n))
		c := state.AddDomain{ID: id, Name: registered, RegisteredDomain: registered, Mode: zone.ModeCNAME, Tenant: "globex", Pool: "default"}
		if n < 3 {
			c.Tenant = "acme"
		}
		for k := range uint32(2) {
			c.Active, c.Standby = c.Standby, []keys.Material{{Algorithm: keys.RSA2048, ID: k + 1, Payload: fmt.Sprintf("v=DKIM1; k=rsa; p=AAAA%s%d", id, k), Sealed: []byte("sealed " + id.String())}}
		}
		added = append(added, c)
		if n%10 != 9 {
			found := state.RecordDNSCheck{ID: id, Records: make([]state.ObservedRecord, 5)}
			for i := range found.Records {
				found.Records[i] = state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: i < 3}
			}
			if n < 300 && n%10 == 7 {
				found.Records[2].Status = state.StatusMissing
			}
			seen = append(seen, found)
		}
		if len(added) == batch || n == domains-1 {
			propose(added...)
			propose(seen...)
			added, seen = nil, nil
		}
	}
}

// A page must not cost more in a large fleet. AUTHD_FLEET=1000000 makes the large one larger, and also holds
// the pages to 50 ms.
func TestConsoleCostsTheSameInAnyFleet(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const small, most = 1_000, 1.5 // of the small one, too, each list fills a page
	large, long := 5_000, false
	if text := os.Getenv("AUTHD_FLEET"); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		large, long = n, true
	}
	type cost struct {
		allocations float64
		least       time.Duration
	}
	measure := func(domains int) map[string]cost {
		h := newHouse(t)
		h.populate(domains)
		out := map[string]cost{}
		for _, scope := range []string{"admin", "tenant:acme"} {
			desk := newDesk(h)
			desk.signIn(h.Tokens[scope])
			paths := []string{"/", "/domains", "/domains?state=pending", "/domains?state=incomplete", "/domains?state=troubled", "/domains?state=verified", "/search?q=customer-4", "/rotations", "/audit"}
			if scope == "admin" {
				paths = append(paths, "/domains/customer-5.example", "/domains/customer-5.example/rotate", "/tenants", "/tenants/acme", "/tenants/globex", "/cluster")
			}
			for _, path := range paths {
				one := cost{least: time.Hour}
				one.allocations = testing.AllocsPerRun(5, func() {
					began := time.Now()
					if p := desk.get(path); p != 200 {
						t.Fatalf("%s: %d", path, p)
					}
					one.least = min(one.least, time.Since(began))
				})
				out[scope+" "+path] = one
			}
		}
		return out
	}
	few := measure(small)
	for page, is := range measure(large) {
		was := few[page]
		t.Logf("%-40s %5.0f allocations and %s with %d domains, %5.0f and %s with %d", page, was.allocations, was.least, small, is.allocations, is.least, large)
		if is.allocations > most*was.allocations {
			t.Errorf("%s costs %.1f times the allocations in the large fleet, at most %.1f", page, is.allocations/was.allocations, most)
		}
		if long && is.least > 50*time.Millisecond {
			t.Errorf("%s takes %s with %d domains", page, is.least, large)
		}
	}
}
