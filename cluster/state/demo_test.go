package state

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

var (
	productionSettings = Settings{ClusterID: "test", Brand: "acme"}
	demoSettings       = Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true, DemoTenant: AllTenants}
)

// withNewCustomer returns a cluster with one CNAME domain, tok(1), whose records were found just now.
func withNewCustomer(t *testing.T, s Settings) *world {
	w := newWorld(t)
	w.must(SetSettings{Settings: s})
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	w.prove(tok(1))
	w.runDue()
	return w
}

func TestDemoSkipsCacheWait(t *testing.T) {
	w := withNewCustomer(t, demoSettings)
	rotate := RotateKeys{Domain: tok(1), To: RotateToNext}
	for _, want := range []string{"k2", "k3"} {
		w.must(rotate)
		ring := w.domain(tok(1)).Ring()
		if got, _ := ring.ActiveKey(keys.RSA2048); got.Selector != want {
			t.Fatalf("active key = %q, want %q", got.Selector, want)
		}
		if !ring.IsVerifiable(w.at) {
			t.Errorf("Verifiable(now) = false with %s active, want true", want)
		}
		w.runDue()
	}
	// Old keys stay published as long as in production.
	w.refuse(rotate, apply.KindTooEarly, "key", "all 3 selectors", "authd key list customer.test")
}

func TestDemoWaitsForAllNodes(t *testing.T) {
	w := withNewCustomer(t, demoSettings)
	rotate := RotateKeys{Domain: tok(1), To: RotateToNext}
	w.must(rotate)
	w.must(w.stepOf(w.m.Due(1, w.at)[0])) // publishes the next key
	w.refuse(rotate, apply.KindTooEarly, "key", "not every serving node has confirmed")
}

func TestCacheWaitIsEnforcedOutsideDemo(t *testing.T) {
	// The empty record's TTL of five minutes, plus an hour for resolvers that exceed short TTLs.
	const wait = 65 * 60
	for name, s := range map[string]Settings{
		"production":          productionSettings,
		"demo_tenant alone":   {ClusterID: "test", Brand: "acme", DemoTenant: AllTenants},
		"dev --examples mode": {ClusterID: "test", Brand: "acme", VerificationDisabled: true, DemoTenant: "acme"},
	} {
		t.Run(name, func(t *testing.T) {
			w := withNewCustomer(t, s)
			rotate := RotateKeys{Domain: tok(1), To: RotateToNext}
			for range 2 {
				w.at += wait - 1
				w.refuse(rotate, apply.KindTooEarly, "key")
				w.at += 1 + keys.ClockMargin
				w.must(rotate)
				w.runDue()
			}
		})
	}
}
