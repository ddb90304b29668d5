package state

import (
	"fmt"
	"slices"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// putDedicatedPool returns a command that restricts the pool "dedicated" to the given tenants, or
// opens it to all if there are none.
func putDedicatedPool(tenants ...string) platform.PutPool {
	s := testPoolSpec()
	s.Tenants = tenants
	return platform.PutPool{ID: "dedicated", Spec: s}
}

// addToDedicatedPool returns a command that adds the n'th domain to the pool "dedicated".
func addToDedicatedPool(n uint64, tenant string) AddDomain {
	c := newAddDomain(testID(n), fmt.Sprintf("send.customer%d.example", n), zone.ModeCNAME, tenant)
	c.Pool = "dedicated"
	return c
}

func TestRestrictedPoolRejectsOtherTenants(t *testing.T) {
	f := newFixture(t)
	pool := "dedicated"
	f.mustApply(putDedicatedPool("acme"))
	f.mustApply(addToDedicatedPool(1, "acme"))
	f.mustReject(addToDedicatedPool(2, "zeta"), apply.KindInvalid, "pool", `"dedicated" does not allow`, `"zeta"`, "authd pool set dedicated --add-tenant zeta")

	f.mustApply(newAddDomain(testID(3), "send.customer3.example", zone.ModeCNAME, "zeta"))
	f.mustApply(newAddDomain(testID(4), "send.customer4.example", zone.ModeCNAME, "acme"))
	f.mustReject(PatchDomain{ID: testID(3), Pool: &pool}, apply.KindInvalid, "pool", "does not allow")
	f.mustApply(PatchDomain{ID: testID(4), Pool: &pool})

	f.mustApply(putDedicatedPool()) // lifts the restriction
	f.mustApply(PatchDomain{ID: testID(3), Pool: &pool})
	f.checkInvariants()
}

func TestTenantCannotProbeForPools(t *testing.T) {
	f := newFixture(t)
	f.mustApply(putDedicatedPool("acme"))
	f.mustApply(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:zeta"}})
	f.mustApply(newAddDomain(testID(3), "send.customer3.example", zone.ModeCNAME, "zeta"))
	f.entryTemplate = Entry{Actor: "own"}
	for _, pool := range []string{"dedicated", "nothing"} {
		want := fmt.Sprintf(`there is no pool %q for tenant "zeta": ask the operator which pools it can use`, pool)
		c := addToDedicatedPool(1, "zeta")
		c.Pool = pool
		for _, command := range []Command{c, PatchDomain{ID: testID(3), Pool: &pool}} {
			if r := f.mustReject(command, apply.KindInvalid, "pool"); r.Message != want {
				t.Errorf("%T was rejected with %q, want %q", command, r.Message, want)
			}
		}
	}
}

func TestRestrictingPoolKeepsExistingDomains(t *testing.T) {
	f := newFixture(t)
	f.mustApply(putDedicatedPool())
	f.mustApply(addToDedicatedPool(1, "acme"))
	f.mustApply(addToDedicatedPool(2, "zeta"))
	f.mustApply(addToDedicatedPool(3, "zeta"))
	f.mustApply(putDedicatedPool("acme"))
	unlisted := func() (names []string) {
		pool, _ := f.st.PlatformConfig().Pool("dedicated")
		for d := range f.st.DomainsOfDisallowedTenants(pool) {
			names = append(names, d.Name.Host()+" of "+d.Tenant)
		}
		slices.Sort(names)
		return names
	}
	if got := unlisted(); !slices.Equal(got, []string{"send.customer2.example of zeta", "send.customer3.example of zeta"}) {
		t.Errorf("DomainsOfDisallowedTenants = %q, want both of zeta's domains", got)
	}
	f.mustApply(PatchDomain{ID: testID(2), Labels: &map[string]string{"a": "1"}}) // existing domains can still be edited

	// A deleted domain must move to another pool before it can be restored.
	f.mustApply(DeleteDomain{ID: testID(2)})
	restore := RestoreDomain{ID: testID(2)}
	f.mustReject(restore, apply.KindConflict, "pool", `"dedicated" no longer allows`, "move the domain to another pool")
	other := "default"
	f.mustApply(PatchDomain{ID: testID(2), Pool: &other})
	f.mustApply(restore)
	if got := unlisted(); !slices.Equal(got, []string{"send.customer3.example of zeta"}) {
		t.Errorf("DomainsOfDisallowedTenants = %q, want only zeta's remaining domain", got)
	}
	f.checkInvariants()
}

func TestCNAMEDomainRejectsFastRotatingPool(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	fast, pool := testPoolSpec(), "fast"
	fast.RotationPolicy.Period = fast.RotationPolicy.RetireInterval
	f.mustApply(platform.PutPool{ID: pool, Spec: fast})
	f.mustReject(PatchDomain{ID: testID(1), Pool: &pool}, apply.KindInvalid, "pool", "too often")
	f.mustReject(platform.PutPool{ID: "default", Spec: fast}, apply.KindInvalid, "dkim.rotation_period", "CNAME mode")
}

// Customers of a mail vendor can already send mail, so they may add authd's records at any time.
func TestKeepPendingPreventsExpiry(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	restricted := putDedicatedPool("acme")
	restricted.Spec.KeepPendingDomains = true
	unrestricted := putDedicatedPool()
	unrestricted.Spec.KeepPendingDomains = true
	f.mustReject(unrestricted, apply.KindInvalid, "keep_pending")
	f.mustApply(restricted)
	f.mustApply(addToDedicatedPool(1, "acme"))
	for range 3 {
		f.advanceClock(pendingDomainTimeout)
		f.mustApply(ExpireDomain{testID(1)})
		if d := f.domain(testID(1)); d.State != DomainPending || d.DeleteAt != f.now+pendingDomainTimeout {
			t.Fatalf("state = %s, DeleteAt = %d; want pending with a renewed timeout", d.State, d.DeleteAt)
		} else if at := f.st.DomainDeletionTime(d); at != 0 {
			t.Fatalf("DomainDeletionTime = %d with KeepPendingDomains, want 0", at)
		}
	}
	f.mustReject(ExpireDomain{testID(1)}, apply.KindTooEarly, "domain")
	f.mustApply(putDedicatedPool("acme"))
	if d := f.domain(testID(1)); f.st.DomainDeletionTime(d) != d.DeleteAt {
		t.Error("DomainDeletionTime differs from DeleteAt after KeepPendingDomains was turned off")
	}
	f.advanceClock(pendingDomainTimeout)
	f.mustApply(ExpireDomain{testID(1)})
	if _, ok := f.st.Domain(testID(1)); ok {
		t.Error("domain did not expire after KeepPendingDomains was turned off")
	}
}
