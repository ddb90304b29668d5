package state

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

var (
	productionSettings = Settings{ClusterID: "test", Brand: "acme"}
	demoSettings       = Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true, AlwaysVerifyTenant: VerifyAllTenants}
)

// newFixtureWithNewCustomer returns a fixture with one CNAME domain, testID(1), whose records have
// just been found.
func newFixtureWithNewCustomer(t *testing.T, s Settings) *fixture {
	f := newFixture(t)
	f.mustApply(SetSettings{Settings: s})
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	f.verifyDomain(testID(1))
	f.runDueTasks()
	return f
}

func TestDemoSkipsCacheWait(t *testing.T) {
	f := newFixtureWithNewCustomer(t, demoSettings)
	rotate := RotateKeys{Domain: testID(1), To: RotateToNext}
	for _, want := range []string{"k2", "k3"} {
		f.mustApply(rotate)
		ring := f.domain(testID(1)).Ring()
		if got, _ := ring.ActiveKey(keys.RSA2048); got.Selector != want {
			t.Fatalf("active key = %q, want %q", got.Selector, want)
		}
		if !ring.IsVerifiable(f.now) {
			t.Errorf("IsVerifiable(now) = false with %s active, want true", want)
		}
		f.runDueTasks()
	}
	// Old keys stay published as long as in production.
	f.mustReject(rotate, apply.KindTooEarly, "key", "all 3 selectors", "authd key list customer.test")
}

func TestDemoWaitsForAllNodes(t *testing.T) {
	f := newFixtureWithNewCustomer(t, demoSettings)
	rotate := RotateKeys{Domain: testID(1), To: RotateToNext}
	f.mustApply(rotate)
	f.mustApply(f.commandForTask(f.st.Due(1, f.now)[0])) // publishes the next key
	f.mustReject(rotate, apply.KindTooEarly, "key", "not all nodes have confirmed")
}

func TestCacheWaitIsEnforcedOutsideDemo(t *testing.T) {
	// The empty record's TTL of five minutes, plus an hour for resolvers that exceed short TTLs.
	const wait = 65 * 60
	for name, s := range map[string]Settings{
		"production":          productionSettings,
		"demo_tenant alone":   {ClusterID: "test", Brand: "acme", AlwaysVerifyTenant: VerifyAllTenants},
		"dev --examples mode": {ClusterID: "test", Brand: "acme", VerificationDisabled: true, AlwaysVerifyTenant: "acme"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureWithNewCustomer(t, s)
			rotate := RotateKeys{Domain: testID(1), To: RotateToNext}
			for range 2 {
				f.now += wait - 1
				f.mustReject(rotate, apply.KindTooEarly, "key")
				f.now += 1 + keys.ClockSkewMargin
				f.mustApply(rotate)
				f.runDueTasks()
			}
		})
	}
}
