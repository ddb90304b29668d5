package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func (w *world) claim(n uint64, domain, tenant string) ID {
	w.t.Helper()
	w.must(domainOf(tok(n), domain, zone.ModeDelegated, tenant))
	return tok(n)
}

// fill gives a domain records that cost something to decode.
func (w *world) fill(id ID) {
	w.t.Helper()
	c := SetRecords{Domain: id}
	for n := range 200 {
		c.Sets = append(c.Sets, rrset(fmt.Sprintf("n%d.%s", n, w.domain(id).Name.Host()), zone.TypeA, 300, "192.0.2.1"))
	}
	slices.SortFunc(c.Sets, apply.CompareRRsets)
	w.must(c)
}

func TestPendingDomainsExcludeNobody(t *testing.T) {
	w := unverified(t)
	a, b := w.claim(1, "send.customer.test", "acme"), w.claim(2, "send.customer.test", "zeta")
	if n := len(w.m.DomainsNamed(name("send.customer.test"))); n != 2 {
		t.Fatalf("%d domains", n)
	}
	w.prove(b)
	if w.domain(a).State != DomainPending || w.domain(b).State != DomainVerified {
		t.Error("the wrong one is verified")
	}
}

// Tenants read the refusal: it does not say whose the other domain is.
func TestRefusedDNSCheckNamesNoOtherTenant(t *testing.T) {
	w := unverified(t)
	w.prove(w.claim(1, "x.customer.test", "acme"))
	within := w.claim(2, "send.x.customer.test", "zeta")
	if r := w.refuse(w.seen(within), apply.KindConflict, "domain"); strings.Contains(r.Message, "acme") {
		t.Errorf("refused with %q", r.Message)
	}
}

func TestZoneMovesWithTheDelegation(t *testing.T) {
	w := unverified(t)
	a := w.claim(1, "send.customer.test", "acme")
	w.prove(a)
	for range 3 {
		w.must(SetRecords{Domain: a, Sets: []zone.RRset{rrset("x.send.customer.test", zone.TypeA, uint32(300+w.index), "192.0.2.1")}})
	}
	was := w.m.tables().zoneSerial(w.domain(a))
	b := w.claim(2, "send.customer.test", "zeta")
	w.later(5)
	w.prove(b)
	if d := w.domain(a); d.State != DomainLost || d.VerifiedAt != 0 || d.DeleteAt != 0 || w.m.CanSign(d) {
		t.Errorf("the loser is %+v", d)
	}
	if _, ok := w.served(a, "send.customer.test", zone.TypeMX); ok {
		t.Error("the loser still answers the zone")
	}
	if _, ok := w.served(b, "send.customer.test", zone.TypeMX); !ok {
		t.Error("the winner does not answer the zone")
	}
	if now := w.m.tables().zoneSerial(w.domain(b)); int32(now-was) <= 0 {
		t.Errorf("the zone's serial went from %d to %d", was, now)
	}
	w.checkIndexes()
	w.prove(a) // and back
	if w.domain(a).State != DomainVerified || w.domain(b).State != DomainLost {
		t.Error("it did not move back")
	}
	w.checkIndexes()
}

// The loser's own DNS check may be first.
func TestLostDomainIsToldOnce(t *testing.T) {
	w := unverified(t)
	a, b := w.claim(1, "send.customer.test", "acme"), w.claim(2, "send.customer.test", "zeta")
	w.prove(a)
	gone := w.seen(a, StatusWrong)
	gone.PointsToOtherTenant = true
	w.must(gone)
	w.prove(b)
	if told := strings.Join(w.told(a, 0), "\n"); strings.Count(told, "domain.lost") != 1 || w.domain(a).VerifiedAt != 0 {
		t.Errorf("told\n%s", told)
	}
}

func TestLeavingOwnerLosesTheZoneToANewDelegation(t *testing.T) {
	w := unverified(t)
	a := w.claim(1, "send.customer.test", "acme")
	w.prove(a)
	w.must(DeleteDomain{ID: a})
	b := w.claim(2, "send.customer.test", "zeta")
	w.prove(b)
	if d := w.domain(a); d.State != DomainDeleting || d.VerifiedAt != 0 || d.DeleteAt != start+leavingFor {
		t.Errorf("the loser is %+v", d)
	}
	if told := strings.Join(w.told(a, 0), "\n"); strings.Contains(told, "domain.lost") || !strings.Contains(told, "domain.dns_changed") {
		t.Errorf("its customer removed it, and is told\n%s", told)
	}
	w.must(RestoreDomain{ID: a})
	if d := w.domain(a); d.State != DomainPending || d.DeleteAt != start+14*day {
		t.Errorf("restored as %+v: want pending, as another owns the name", d)
	}
	w.checkIndexes()
}

func TestNoOtherTenantWithinAVerifiedZone(t *testing.T) {
	w := unverified(t)
	middle := w.claim(1, "mail.dept.customer.test", "acme")
	w.prove(middle)
	below := w.claim(2, "a.b.mail.dept.customer.test", "zeta")
	if r := w.refuse(w.seen(below), apply.KindConflict, "domain", middle.String()); !slices.Equal(r.Conflicts, []string{middle.String()}) {
		t.Errorf("conflicts are %v", r.Conflicts)
	}
	// Neighbours that merely look alike are no conflict.
	for n, domain := range []string{"xmail.dept.customer.test", "mail.dept2.customer.test", "mail-dept.customer.test", "mailx.dept.customer.test"} {
		w.prove(w.claim(10+uint64(n), domain, "zeta"))
	}
	// The tenant's own zones may nest.
	w.prove(w.claim(20, "own.mail.dept.customer.test", "acme"))
	w.prove(w.claim(21, "deep.own.mail.dept.customer.test", "acme"))
	w.who.Reason = "test"
	w.must(DeleteDomain{ID: middle, Immediate: true})
	w.prove(w.claim(22, "x.mail.dept.customer.test", "zeta"))
}

func TestZoneThatMovesTakesThoseBelowItAlong(t *testing.T) {
	w := unverified(t)
	a := w.claim(1, "send.customer.test", "acme")
	w.prove(a)
	nested := w.claim(2, "x.send.customer.test", "acme")
	w.prove(nested)
	b := w.claim(3, "send.customer.test", "zeta")
	w.prove(b)
	w.requireState(a, DomainLost)
	w.requireState(nested, DomainLost)
	w.checkIndexes()
}

func TestCNAMEDomainMayLieInAnothersVerifiedZone(t *testing.T) {
	w := unverified(t)
	w.prove(w.claim(1, "send.customer.test", "acme"))
	for n, domain := range []string{"send.customer.test", "x.send.customer.test"} {
		id := tok(uint64(n + 2))
		w.must(domainOf(id, domain, zone.ModeCNAME, "zeta"))
		w.prove(id)
	}
	if w.domain(tok(1)).State != DomainVerified {
		t.Error("the owner of the zone lost it")
	}
}

func TestWithoutVerificationDomainsAreVerifiedButNotTwice(t *testing.T) {
	w := newWorld(t)
	a := w.claim(1, "send.customer.test", "acme")
	if w.domain(a).State != DomainVerified {
		t.Error("not verified from the start")
	}
	w.refuse(domainOf(tok(2), "send.customer.test", zone.ModeDelegated, "zeta"), apply.KindConflict, "domain", a.String())
	w.refuse(domainOf(tok(2), "x.send.customer.test", zone.ModeDelegated, "zeta"), apply.KindConflict, "domain", a.String())
	w.must(domainOf(tok(2), "x.send.customer.test", zone.ModeDelegated, "acme"))
	w.refuse(SetSettings{Settings: Settings{ClusterID: "other"}}, apply.KindConflict, "cluster_id", "forever")
}

// A tenant that owns a name below may own the name above it, and is held off by
// another tenant's wherever that lies.
func TestOwnershipIgnoresTheTenantsOwnZones(t *testing.T) {
	w := unverified(t)
	a, z := w.claim(1, "a.mail.customer.example", "acme"), w.claim(2, "b.mail.customer.example", "zeta")
	w.prove(a)
	w.prove(z)
	top := domainOf(tok(3), "mail.customer.example", zone.ModeDelegated, "acme")
	top.AlreadyInUse = true // as an admin states, and no DNS check has found
	w.refuse(top, apply.KindConflict, "domain", `lies above "b.mail.customer.example"`)
	w.who.Reason = "moved"
	w.must(DeleteDomain{ID: z, Immediate: true})
	w.must(top)
}

// The zone above delegates a name to one domain. So no delegation below that name is in DNS any more, whoever had one.
func TestDelegationEndsThoseBelowIt(t *testing.T) {
	w := unverified(t)
	agency, nested := w.claim(1, "news.send.customer.test", "zeta"), w.claim(2, "x.news.send.customer.test", "zeta")
	leaving, own, beside := w.claim(3, "old.send.customer.test", "zeta"), w.claim(4, "own.send.customer.test", "acme"), w.claim(5, "shop.customer.test", "zeta")
	for _, id := range []ID{agency, nested, leaving, own, beside} {
		w.prove(id)
	}
	w.must(DeleteDomain{ID: leaving})
	w.prove(w.claim(6, "send.customer.test", "acme"))
	for id, want := range map[ID]DomainState{agency: DomainLost, nested: DomainLost, leaving: DomainDeleting, own: DomainVerified, beside: DomainVerified, tok(6): DomainVerified} {
		w.requireState(id, want)
		if d := w.domain(id); (d.VerifiedAt != 0) != (want == DomainVerified) {
			t.Errorf("%s is proven since %d", d.Name, d.VerifiedAt)
		}
	}
	w.checkIndexes()
}

// A former agency has the name above. Its delegation is gone, but it could keep its domain leaving, and restore it, for
// ever. One whose delegation is there is in the way: only caches that are late could show another below it.
func TestZoneAboveBlocksNobodyOnceItsDelegationIsGone(t *testing.T) {
	for what, end := range map[string]func(w *world, agency ID){
		"gone":    func(w *world, agency ID) { w.must(w.seen(agency, StatusMissing)) },
		"leaving": func(w *world, agency ID) { w.must(DeleteDomain{ID: agency}) },
	} {
		w := unverified(t)
		agency, victim := w.claim(1, "send.customer.test", "zeta"), w.claim(2, "news.send.customer.test", "acme")
		w.prove(agency)
		w.refuse(w.seen(victim), apply.KindConflict, "domain", "lies within")
		end(w, agency)
		w.prove(victim)
		if w.domain(victim).State != DomainVerified || w.domain(agency).VerifiedAt != 0 {
			t.Errorf("%s: the agency still has the zone", what)
		}
		w.checkIndexes()
	}
}

func TestOneDNSCheckEndsAllZonesBelow(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	w := newWorld(t)
	for n := range uint64(310) {
		w.claim(n+10, fmt.Sprintf("n%d.send.customer.test", n), "zeta")
	}
	w.must(SetSettings{Settings: Settings{ClusterID: "test"}})
	id := w.claim(1, "send.customer.test", "acme")
	w.prove(id)
	w.requireState(id, DomainVerified)
	w.checkIndexes()
}

// A tenant may have thousands of zones below a name, with records in each.
func TestOwnershipCostsTheSameWhateverTheZonesBelowHold(t *testing.T) {
	w := newWorld(t)
	top := w.claim(1, "mail.customer.example", "acme")
	below := w.claim(2, "a.mail.customer.example", "acme")
	cost := func() float64 {
		return testing.AllocsPerRun(10, func() {
			if r := w.m.tables().checkOwnership(w.domain(top), nil); r != nil {
				t.Fatal(r)
			}
		})
	}
	before := cost()
	w.fill(below)
	if after := cost(); after != before {
		t.Errorf("%.0f allocations, %.0f without the records of the zone below", after, before)
	}
}
