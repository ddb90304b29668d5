package state

import (
	"bytes"
	"slices"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

func TestTheModeChangesUntilTheDomainIsVerified(t *testing.T) {
	w := unverified(t)
	c := domainOf(tok(50), "send.customer.test", zone.ModeDelegated, "acme")
	c.Labels = map[string]string{"plan": "gold"}
	w.must(c)
	w.must(RevokeSetupLinks{tok(50)})
	first := w.domain(tok(50))
	if got := w.m.AvailableModes(first); !slices.Equal(got, []zone.Mode{zone.ModeDelegated, zone.ModeCNAME}) {
		t.Errorf("modes %v", got)
	}
	w.must(ChangeMode{tok(50), zone.ModeCNAME})
	d := w.domain(tok(50))
	if d.Mode != zone.ModeCNAME || len(d.CustomerRecords()) < 4 || len(d.Servers) > 0 || d.State != DomainPending || d.Labels["plan"] != "gold" || d.LinkGeneration != 1 {
		t.Errorf("after the change: %+v", d)
	}
	if w.must(ChangeMode{tok(50), zone.ModeCNAME}).Changed {
		t.Error("the same mode again changed something")
	}
	checkMachine(t, w.m)
	w.must(ChangeMode{tok(50), zone.ModeDelegated})
	if again := w.domain(tok(50)); !slices.Equal(again.Servers, first.Servers) || again.Serial <= first.Serial {
		t.Errorf("back again: %+v", again)
	}
	w.must(ChangeMode{tok(50), zone.ModeCNAME})
	w.must(RecordDNSCheck{ID: tok(50), Records: slices.Repeat([]ObservedRecord{{Status: StatusFound, ProvesOwnership: true}}, w.domain(tok(50)).ObservedCount())})
	w.refuse(ChangeMode{tok(50), zone.ModeDelegated}, apply.KindConflict, "mode")
	if got := w.m.AvailableModes(w.domain(tok(50))); !slices.Equal(got, []zone.Mode{zone.ModeCNAME}) {
		t.Errorf("modes of a verified domain: %v", got)
	}
	checkMachine(t, w.m)
}

// Mail From: the registered domain can be sent in both modes, and only a name below it can be delegated.
func TestARegisteredDomainIsDelegatedByANameBelowIt(t *testing.T) {
	w := unverified(t)
	c := domainOf(tok(50), "customer.test", zone.ModeCNAME, "acme")
	c.RegisteredDomain = c.Name
	w.must(c)
	first := w.domain(tok(50))
	w.must(ChangeMode{tok(50), zone.ModeDelegated})
	if d := w.domain(tok(50)); d.Name != name("send.customer.test") {
		t.Errorf("the customer delegates %s", d.Name)
	}
	w.must(ChangeMode{tok(50), zone.ModeCNAME})
	if d := w.domain(tok(50)); d.Name != first.Name || !slices.Equal(d.CustomerRecords(), first.CustomerRecords()) {
		t.Errorf("back again, the customer adds %v, and first %v", d.CustomerRecords(), first.CustomerRecords())
	}
	checkMachine(t, w.m)
}

func TestWhatSomebodyGaveADomainKeepsItsMode(t *testing.T) {
	w := unverified(t)
	add := func(n uint64, domain string, mode zone.Mode, with func(*AddDomain)) {
		t.Helper()
		c := domainOf(tok(n), domain, mode, "acme")
		with(&c)
		w.must(c)
	}
	add(50, "a.kept.test", zone.ModeCNAME, func(c *AddDomain) { c.BoundTargets.Bounce = name("bounce.old.p-dns.test") })
	add(51, "b.kept.test", zone.ModeCNAME, func(c *AddDomain) { c.Active[0].Imported = true })
	add(52, "c.kept.test", zone.ModeDelegated, func(*AddDomain) {})
	w.must(SetRecords{Domain: tok(52), Sets: []zone.RRset{rrset("www.c.kept.test", zone.TypeA, 300, "192.0.2.1")}})
	vendor := spec()
	vendor.RequiresExactFrom = true // so the customer can't write as whole.test from a name below it
	w.must(platform.PutPool{ID: "vendor", Spec: vendor})
	add(53, "whole.test", zone.ModeCNAME, func(c *AddDomain) { c.RegisteredDomain, c.Pool = name("whole.test"), "vendor" })
	add(54, "both.kept.test", zone.ModeCNAME, func(*AddDomain) {})
	add(55, "both.kept.test", zone.ModeDelegated, func(*AddDomain) {})
	for n := uint64(50); n <= 55; n++ {
		d := w.domain(tok(n))
		other := either(d.Mode == zone.ModeCNAME, zone.ModeDelegated, zone.ModeCNAME)
		before := snapshot(t, w.m)
		if r := w.do(ChangeMode{d.ID, other}); r.Rejection == nil {
			t.Errorf("%s is %v now", d.Name, other)
		}
		// Only the index moves on.
		if after := snapshot(t, w.m.WithIndex(w.m.Index()-1)); !bytes.Equal(before, after) {
			t.Errorf("the refusal for %s left a trace", d.Name)
		}
		if got := w.m.AvailableModes(d); !slices.Equal(got, []zone.Mode{d.Mode}) {
			t.Errorf("%s: modes %v", d.Name, got)
		}
	}
	checkMachine(t, w.m)
}

func TestChangeModeKeepsSnapshotReadable(t *testing.T) {
	w := unverified(t)
	id := w.claim(1, "send.customer.test", "acme")
	w.must(PatchDomain{ID: id, SigningScope: new(name("send.customer.test"))})
	w.must(ChangeMode{id, zone.ModeCNAME})
	if got := w.domain(id).Name; got != name("customer.test") {
		t.Fatalf("name = %s, want customer.test", got)
	}
	w.reload()
}
