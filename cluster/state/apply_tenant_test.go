package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/zone"
)

// newNumberedDomain returns a command that adds acme's n'th domain, in CNAME mode.
func newNumberedDomain(n uint64) AddDomain {
	return newAddDomain(testID(n), fmt.Sprintf("send.customer%d.example", n), zone.ModeCNAME, "acme")
}

// setMaxDomains returns a command that sets the tenant's domain quota.
func setMaxDomains(tenant string, domains uint32) accounts.PatchTenant {
	return accounts.PatchTenant{ID: tenant, MaxDomains: &domains}
}

func TestDomainQuotaAppliesToTenantTokens(t *testing.T) {
	f := newFixture(t)
	f.mustApply(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:acme"}})
	f.mustApply(setMaxDomains("acme", 2))
	withActor := func(actor string) *fixture {
		f.entryTemplate = Entry{Actor: actor, Reason: "a test"}
		return f
	}
	checkQuotaExceeded := func(n uint64, count, limit string) {
		t.Helper()
		withActor("own").mustReject(newNumberedDomain(n), apply.KindConflict, "tenant", `"acme"`, count+" domain", "at most "+limit, "ask the operator")
	}
	withActor("own").mustApply(newNumberedDomain(1))
	withActor("own").mustApply(newNumberedDomain(2))
	checkQuotaExceeded(3, "2", "2")
	withActor("own").mustApply(PatchDomain{ID: testID(1), Labels: &map[string]string{"a": "1"}}) // existing domains can still be edited
	withActor("admin-1").mustApply(newNumberedDomain(3))
	f.mustApply(newAddDomain(testID(30), "send.customer30.example", zone.ModeCNAME, "zeta")) // not counted against acme
	checkQuotaExceeded(4, "3", "2")

	f.mustApply(setMaxDomains("acme", 4))
	withActor("own").mustApply(newNumberedDomain(4))
	checkQuotaExceeded(5, "4", "4")

	// A domain that is scheduled for deletion counts until it expires.
	withActor("own").mustApply(DeleteDomain{ID: testID(1)})
	checkQuotaExceeded(5, "4", "4")
	withActor("own").mustApply(RestoreDomain{ID: testID(1)})
	checkQuotaExceeded(5, "4", "4")
	withActor("own").mustApply(DeleteDomain{ID: testID(1)})
	f.advanceClock(f.domain(testID(1)).DeleteAt - f.now)
	withActor("rotator").mustApply(ExpireDomain{testID(1)})
	withActor("own").mustApply(newNumberedDomain(5))
	checkQuotaExceeded(6, "4", "4")

	// Lowering the quota below the current count removes no domains.
	f.mustApply(setMaxDomains("acme", 1))
	checkQuotaExceeded(6, "4", "1")
	if tenant, _ := f.st.Accounts().Tenant("acme"); tenant.DomainCount != 4 || tenant.DomainLimit() != 1 {
		t.Errorf("tenant = %+v, want 4 domains and a limit of 1", tenant)
	}
	f.checkInvariants()
}

// rrsetWithManyLabels returns an RRset whose owner has over 100 labels. Its empty non-terminals
// make a record of a few hundred bytes take about 10 kB of memory.
func rrsetWithManyLabels(label, domain string) zone.RRset {
	return mustRRset(label+strings.Repeat(".x", 100)+"."+domain, zone.TypeA, 300, "192.0.2.1")
}

func TestMemoryQuotaAppliesToTenantTokens(t *testing.T) {
	const domain = "send.customer.test"
	f := newFixture(t)
	f.mustApply(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:acme"}})
	f.mustApply(newAddDomain(testID(1), domain, zone.ModeDelegated, "acme"))
	size := func() int {
		account, _ := f.st.Accounts().Tenant("acme")
		return account.BytesOverDomainAllowance
	}
	if n := size(); n != 0 {
		t.Fatalf("BytesOverDomainAllowance with an ordinary domain = %d, want 0", n)
	}
	f.mustApply(SetRecords{Domain: testID(1), RRsets: []zone.RRset{rrsetWithManyLabels("a", domain)}})
	sizeOne := size()
	f.mustApply(SetRecords{Domain: testID(1), RRsets: []zone.RRset{rrsetWithManyLabels("b", domain)}})
	if sizeTwo := size(); sizeOne == 0 || sizeTwo <= sizeOne {
		t.Fatalf("BytesOverDomainAllowance after each deep record = %d, %d; want positive and increasing", sizeOne, sizeTwo)
	}
	limit := uint32(size())
	f.mustApply(accounts.PatchTenant{ID: "acme", MaxMemoryBytes: &limit})

	withActor := func(actor string) *fixture {
		f.entryTemplate = Entry{Actor: actor, Reason: "a test"}
		return f
	}
	labels := map[string]string{"a": "1"}
	heavy := newAddDomain(testID(2), "send2.customer.test", zone.ModeDelegated, "acme")
	heavy.Labels = make(map[string]string)
	for n := range apply.MaxLabelsPerObject {
		heavy.Labels[fmt.Sprintf("label%d", n)] = strings.Repeat("x", apply.MaxLabelValueLen)
	}
	growing := []Command{
		SetRecords{Domain: testID(1), RRsets: []zone.RRset{mustRRset("www."+domain, zone.TypeA, 300, "192.0.2.1")}},
		SetRecords{Domain: testID(1), RRsets: []zone.RRset{rrsetWithManyLabels("c", domain)}},
		PatchDomain{ID: testID(1), Labels: &labels},
		heavy,
	}
	for _, c := range growing {
		withActor("own").mustReject(c, apply.KindConflict, "tenant", `"acme"`, fmt.Sprintf("at most %d", limit), "delete records", "ask the operator")
	}
	if size() != int(limit) {
		t.Errorf("BytesOverDomainAllowance after rejections = %d, want %d", size(), limit)
	}
	withActor("own").mustApply(newAddDomain(testID(3), "send3.customer.test", zone.ModeCNAME, "acme")) // an ordinary domain is still accepted
	for _, c := range growing {
		withActor("admin-1").mustApply(c)
	}
	f.checkInvariants()

	// Removals are accepted even over the quota, and they release their bytes.
	removeAll := SetRecords{Domain: testID(1)}
	for _, s := range f.domain(testID(1)).Records {
		removeAll.RRsets = append(removeAll.RRsets, zone.RRset{Owner: s.Owner, Type: s.Type})
	}
	withActor("own").mustApply(removeAll)
	withActor("own").mustApply(DeleteDomain{ID: testID(2)})
	withActor("admin-1").mustApply(DeleteDomain{ID: testID(2), Immediate: true})
	if n := size(); n != 0 {
		t.Errorf("BytesOverDomainAllowance after the removals = %d, want 0", n)
	}
	withActor("own").mustApply(growing[0])
	f.checkInvariants()
}

// giveTenantFullLimits records that the tenant has verified names under many registered domains.
func (w *writer) giveTenantFullLimits(tenant string) {
	for n := range 3000 {
		w.accounts.MarkRegisteredDomainVerified(tenant, mustName(fmt.Sprintf("customer%d.example", n)))
	}
}

func TestDefaultMemoryQuota(t *testing.T) {
	f := newFixture(t)
	f.mustApply(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:acme"}})
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.entryTemplate.Actor = "own"
	forged := f.st.tables().fork()
	wr := &writer{tables: forged}
	wr.accounts.AdjustTenantUsage("acme", 0, 16<<20)
	wr.giveTenantFullLimits("acme")
	f.st = State{t: forged}
	f.mustReject(SetRecords{Domain: testID(1), RRsets: []zone.RRset{rrsetWithManyLabels("a", "send.customer.test")}}, apply.KindConflict, "tenant", "at most 16777216")
}
