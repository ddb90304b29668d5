package console

import (
	"context"
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/zone"
)

// addManyDomains adds numDomains domains, of which one in ten is still pending. Tenant acme always
// gets exactly three.
func (env *testEnv) addManyDomains(numDomains int) {
	env.Helper()
	env.SetDNSVerification(true)
	actor := cluster.Actor{ID: "test"}
	propose := func(commands ...state.Command) {
		results, _, err := env.Propose(context.Background(), actor, commands...)
		for _, r := range results {
			if r.Rejection != nil {
				err = r.Rejection
			}
		}
		if err != nil {
			env.Fatal(err)
		}
	}
	const batch = 250
	var adds []state.Command
	var verified []state.ID
	for n := range numDomains {
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(n+1)*0x9e3779b97f4a7c15)
		binary.BigEndian.PutUint64(id[8:], uint64(n+1))
		registered := servertest.MustName(fmt.Sprintf("customer-%d.example", n))
		c := state.AddDomain{
			ID:               id,
			Name:             registered,
			RegisteredDomain: registered,
			Mode:             zone.ModeCNAME,
			Tenant:           "globex",
			Pool:             "default",
		}
		if n < 3 {
			c.Tenant = "acme"
		}
		c.Keys = []keys.Key{{Payload: "v=DKIM1; k=rsa; p=AAAAAA" + id.String(), SealedPrivateKey: []byte("sealed")}}
		adds = append(adds, c)
		if n%10 != 9 {
			verified = append(verified, id)
		}
		if len(adds) == batch || n == numDomains-1 {
			propose(adds...)
			adds = nil
		}
	}
	for i, id := range verified {
		rest := health.Good
		if i < 5 {
			rest = health.Bad
		}
		env.ObserveRecords(api.Domain{ID: id.String()}, health.Good, rest)
	}
}

// The cost of a page must not grow with the number of domains.
func TestConsolePageCostIsIndependentOfDomainCount(t *testing.T) {
	testenv.MarkSlow(t)
	// Even the small case fills a page of every list.
	const small, maxRatio = 1_000, 1.5
	large := testenv.Size(5_000, 50_000)
	type cost struct {
		allocations float64
		minDuration time.Duration
	}
	measure := func(numDomains int) map[string]cost {
		env := newTestEnv(t)
		env.addManyDomains(numDomains)
		out := map[string]cost{}
		for _, role := range []string{"admin", "staff"} {
			b := newBrowser(env)
			b.signIn(env.Tokens[role])
			paths := []string{"/", "/domains", "/domains?state=pending", "/domains?status=waiting",
				"/domains?status=needs_customer", "/domains?state=verified",
				"/search?q=customer-4", "/rotations", "/audit"}
			if role == "admin" {
				paths = append(paths, "/domains/customer-5.example",
					"/tenants", "/tenants/acme", "/tenants/globex", "/cluster")
			}
			for _, path := range paths {
				c := cost{minDuration: time.Hour}
				c.allocations = testing.AllocsPerRun(5, func() {
					start := time.Now()
					if status := b.getStatus(path); status != 200 {
						t.Fatalf("GET %s = %d, want 200", path, status)
					}
					c.minDuration = min(c.minDuration, time.Since(start))
				})
				out[role+" "+path] = c
			}
		}
		return out
	}
	baseline := measure(small)
	for page, got := range measure(large) {
		base := baseline[page]
		t.Logf("%-40s %5.0f allocations and %s with %d domains, %5.0f and %s with %d",
			page, base.allocations, base.minDuration, small, got.allocations, got.minDuration, large)
		if got.allocations > maxRatio*base.allocations {
			t.Errorf("%s allocates %.1f times as much with many domains, want at most %.1f",
				page, got.allocations/base.allocations, maxRatio)
		}
	}
}
