package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/zone"
)

// numbered is a domain of acme with a name of its own.
func numbered(n uint64) AddDomain {
	return domainOf(tok(n), fmt.Sprintf("send.customer%d.example", n), zone.ModeCNAME, "acme")
}

// atMost sets the number of domains.
func atMost(tenant string, domains uint32) accounts.PatchTenant {
	return accounts.PatchTenant{ID: tenant, MaxDomains: &domains}
}

func TestATenantsOwnTokensAddDomainsUpToItsBound(t *testing.T) {
	w := newWorld(t)
	w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:acme"}})
	w.must(atMost("acme", 2))
	by := func(actor string) *world {
		w.who = Entry{Actor: actor, Reason: "a test"}
		return w
	}
	full := func(n uint64, has, most string) {
		t.Helper()
		by("own").refuse(numbered(n), apply.KindConflict, "tenant", `"acme"`, has+" domains", "at most "+most, "ask the operator")
	}
	by("own").must(numbered(1))
	by("own").must(numbered(2))
	full(3, "2", "2")
	by("own").must(PatchDomain{ID: tok(1), Labels: &map[string]string{"a": "1"}}) // what is there goes on
	by("admin-1").must(numbered(3))
	w.must(domainOf(tok(30), "send.customer30.example", zone.ModeCNAME, "zeta")) // another's does not count
	full(4, "3", "2")

	w.must(atMost("acme", 4))
	by("own").must(numbered(4))
	full(5, "4", "4")

	// One that leaves counts until it is gone.
	by("own").must(DeleteDomain{ID: tok(1)})
	full(5, "4", "4")
	by("own").must(RestoreDomain{ID: tok(1)})
	full(5, "4", "4")
	by("own").must(DeleteDomain{ID: tok(1)})
	w.later(w.domain(tok(1)).DeleteAt - w.at)
	by("rotator").must(ExpireDomain{tok(1)})
	by("own").must(numbered(5))
	full(6, "4", "4")

	// A bound below what it has takes nothing away.
	w.must(atMost("acme", 1))
	full(6, "4", "1")
	if tenant, _ := w.m.Accounts().Tenant("acme"); tenant.DomainCount != 4 || tenant.DomainLimit() != 1 {
		t.Errorf("%+v", tenant)
	}
	w.checkIndexes()
}

// deep is a record under a name of so many labels that it fills a zone with the names
// above it: a few hundred bytes that nodes hold as ten thousand.
func deep(label, domain string) zone.RRset {
	return rrset(label+strings.Repeat(".x", 100)+"."+domain, zone.TypeA, 300, "192.0.2.1")
}

func TestATenantsOwnTokensFillMemoryUpToItsBound(t *testing.T) {
	const domain = "send.customer.test"
	w := newWorld(t)
	w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:acme"}})
	w.must(domainOf(tok(1), domain, zone.ModeDelegated, "acme"))
	size := func() int {
		of, _ := w.m.Accounts().Tenant("acme")
		return of.ExcessBytes
	}
	if n := size(); n != 0 {
		t.Fatalf("a usual domain counts %d bytes", n)
	}
	w.must(SetRecords{Domain: tok(1), Sets: []zone.RRset{deep("a", domain)}})
	one := size()
	w.must(SetRecords{Domain: tok(1), Sets: []zone.RRset{deep("b", domain)}})
	if two := size(); one == 0 || two <= one {
		t.Fatalf("%d bytes, then %d", one, two)
	}
	bound := uint32(size())
	w.must(accounts.PatchTenant{ID: "acme", MaxBytes: &bound})

	by := func(actor string) *world {
		w.who = Entry{Actor: actor, Reason: "a test"}
		return w
	}
	labels := map[string]string{"a": "1"}
	heavy := domainOf(tok(2), "send2.customer.test", zone.ModeDelegated, "acme")
	heavy.Labels = make(map[string]string)
	for n := range apply.MaxLabels {
		heavy.Labels[fmt.Sprintf("label%d", n)] = strings.Repeat("x", apply.MaxLabelValueLen)
	}
	more := []Command{
		SetRecords{Domain: tok(1), Sets: []zone.RRset{rrset("www."+domain, zone.TypeA, 300, "192.0.2.1")}},
		SetRecords{Domain: tok(1), Sets: []zone.RRset{deep("c", domain)}},
		PatchDomain{ID: tok(1), Labels: &labels},
		heavy,
	}
	for _, c := range more {
		by("own").refuse(c, apply.KindConflict, "tenant", `"acme"`, fmt.Sprintf("at most %d", bound), "remove records", "ask the operator")
	}
	if size() != int(bound) {
		t.Errorf("refusals made it %d bytes", size())
	}
	by("own").must(domainOf(tok(3), "send3.customer.test", zone.ModeCNAME, "acme")) // a usual one has room
	for _, c := range more {
		by("admin-1").must(c)
	}
	w.checkIndexes()

	// What takes away is never refused, and what was taken counts no more.
	none := SetRecords{Domain: tok(1)}
	for _, s := range w.domain(tok(1)).Records {
		none.Sets = append(none.Sets, zone.RRset{Owner: s.Owner, Type: s.Type})
	}
	by("own").must(none)
	by("own").must(DeleteDomain{ID: tok(2)})
	by("admin-1").must(DeleteDomain{ID: tok(2), Immediate: true})
	if n := size(); n != 0 {
		t.Errorf("nothing unusual is left, and counts %d bytes", n)
	}
	by("own").must(more[0])
	w.checkIndexes()
}

// established makes a tenant one that has proven names of many customers.
func (w *writer) established(tenant string) {
	for n := range 3000 {
		w.accounts.AddRegisteredDomain(tenant, name(fmt.Sprintf("customer%d.example", n)))
	}
}

func TestTenantsMemoryHasABoundByDefault(t *testing.T) {
	w := newWorld(t)
	w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:acme"}})
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.who.Actor = "own"
	forged := w.m.tables().fork()
	f := &writer{tables: forged}
	f.accounts.AdjustTenantUsage("acme", 0, 16<<20)
	f.established("acme")
	w.m = State{t: forged}
	w.refuse(SetRecords{Domain: tok(1), Sets: []zone.RRset{deep("a", "send.customer.test")}}, apply.KindConflict, "tenant", "at most 16777216")
}
