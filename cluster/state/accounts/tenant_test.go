package accounts

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
)

// atMost sets the number of domains.
func atMost(tenant string, domains uint32) PatchTenant {
	return PatchTenant{ID: tenant, MaxDomains: &domains}
}

func TestTenantsHaveABoundByDefault(t *testing.T) {
	w := newWorld(t)
	w.proven("acme", 500)
	if w.MustApply(atMost("acme", 0)) {
		t.Error("the bound that it has changed something")
	}
	at := func(n int) *apply.Rejection {
		a := w.a.Fork(new(cow.Owner))
		a.AdjustTenantUsage("acme", n, 0)
		return a.CheckDomainQuota("acme")
	}
	if at(DefaultTenantDomains-1) != nil || at(DefaultTenantDomains) == nil {
		t.Error("the default does not bound")
	}
	w.MustApply(atMost("acme", DefaultTenantDomains+1))
	if at(DefaultTenantDomains) != nil {
		t.Error("a bound above the default does not let more in")
	}
	w.MustApply(atMost("acme", 0))
	if at(DefaultTenantDomains) == nil {
		t.Error("0 is not the default again")
	}
}

// Hundreds of accounts of one person must not use up what all tenants share. Each registered domain below which a name was
// proven gives a tenant more.
func TestANewTenantHasATenthOfEachBound(t *testing.T) {
	w := newWorld(t)
	with := func(proven, below int) *Tenant {
		a := w.a.Fork(new(cow.Owner))
		for i := range proven {
			a.AddRegisteredDomain("acme", registered(t, i%below))
		}
		of, _ := a.Tenant("acme")
		return of
	}
	for _, c := range []struct{ proven, below, domains, changes int }{
		{0, 1, 1000, 360}, {1, 1, 1100, 396}, {5000, 1, 1100, 396}, {120, 120, 10_000, 3600}, {5000, 5000, 10_000, 3600},
	} {
		of := with(c.proven, c.below)
		if of.DomainLimit() != c.domains || of.ChangeLimit() != c.changes || of.ByteLimit()/1000 != defaultTenantBytes/100*(c.domains/100)/1000 {
			t.Errorf("with %d names proven below %d domains: %d domains, %d changes, %d bytes", c.proven, c.below, of.DomainLimit(), of.ChangeLimit(), of.ByteLimit())
		}
	}
	w.MustApply(atMost("acme", 5000))
	if of := with(0, 1); of.DomainLimit() != 5000 {
		t.Errorf("an admin says 5000, and it may have %d", of.DomainLimit())
	}
}

func TestABoundOfATenantIsChecked(t *testing.T) {
	w := newWorld(t)
	w.MustReject(atMost("nobody", 1), apply.KindNotFound, "tenant", "nobody")
	w.MustReject(atMost("acme", maxTenantDomains+1), apply.KindInvalid, "max_domains", "at most 20000000")
	w.MustReject(AddTenant{ID: "new", MaxDomains: maxTenantDomains + 1}, apply.KindInvalid, "max_domains")
	tooMany := uint32(maxTenantBytes + 1)
	w.MustReject(PatchTenant{ID: "acme", MaxBytes: &tooMany}, apply.KindInvalid, "max_bytes", "at most 1073741824")
	w.MustReject(AddTenant{ID: "new", MaxBytes: tooMany}, apply.KindInvalid, "max_bytes")
	tooMany = maxTenantChanges + 1
	w.MustReject(PatchTenant{ID: "acme", MaxChanges: &tooMany}, apply.KindInvalid, "max_changes", "at most 3600000")
	w.MustReject(AddTenant{ID: "new", MaxChanges: tooMany}, apply.KindInvalid, "max_changes")
	w.MustApply(AddTenant{ID: "new", MaxDomains: 3, MaxBytes: 5, MaxChanges: 7})
	for _, again := range []AddTenant{{ID: "new", MaxDomains: 3, MaxBytes: 5}, {ID: "new"}} {
		if w.MustApply(again) {
			t.Errorf("adding %+v again changed something", again)
		}
	}
	w.MustReject(AddTenant{ID: "new", MaxDomains: 4}, apply.KindConflict, "max_domains", "at most 3")
	w.MustReject(AddTenant{ID: "new", MaxBytes: 6}, apply.KindConflict, "max_bytes", "at most 5")
	w.MustReject(AddTenant{ID: "new", MaxChanges: 8}, apply.KindConflict, "max_changes", "at most 7")
	if w.MustApply(PatchTenant{ID: "new"}) {
		t.Error("no bound at all changed something")
	}
	w.MustApply(atMost("new", 0)) // and leaves the other alone
	if tenant, _ := w.a.Tenant("new"); tenant.DomainLimit() != DefaultTenantDomains/10 || tenant.ByteLimit() != 5 || tenant.ChangeLimit() != 7 {
		t.Errorf("%+v", tenant)
	}
	w.check()
}
