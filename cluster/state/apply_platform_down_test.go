package state

import (
	"bytes"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func TestKeysInAPlatformZoneThatIsDownAreNotFound(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeCNAME, "acme"))
	w.must(domainOf(tok(2), "mail.customer.test", zone.ModeDelegated, "acme"))
	found := func(id ID, slot int) bool { return w.domain(id).Ring().Observed.Records[0][slot].Found }
	first := name("p-dns.test")
	w.later(day)
	w.must(platform.RecordZoneStatus{Apex: first, Unresolvable: true})
	if found(tok(1), 0) || !found(tok(1), 1) || found(tok(1), 2) {
		t.Error("slots 1 and 3 are in the zone that is down, and slot 2 is not")
	}
	if !found(tok(2), 0) {
		t.Error("a delegated domain has name servers in the other zone")
	}
	if p, _ := w.m.PlatformConfig().ZoneByApex(first); p.UnresolvableSince != w.at {
		t.Errorf("down since %d, want %d", p.UnresolvableSince, w.at)
	}
	if r := w.must(platform.RecordZoneStatus{Apex: first, Unresolvable: true}); r.Changed {
		t.Error("it was down already")
	}
	read, err := ReadSnapshot(bytes.NewReader(snapshot(t, w.m)))
	if err != nil {
		t.Fatal(err)
	}
	if d, _ := read.Domain(tok(1)); d.Ring().Observed.Records[0][0].Found || !read.IsRescheduling() {
		t.Error("the snapshot has lost it")
	}
	for w.m.IsRescheduling() {
		w.must(Reschedule{})
	}
	d := w.domain(tok(1))
	if due, turn := w.m.tables().dueAt(d, d.Ring()); d.DueAt != due || d.Priority != turn {
		t.Error("the domain's keys are not due when its ring says")
	}
	w.must(platform.RecordZoneStatus{Apex: first})
	if !found(tok(1), 0) || !found(tok(1), 2) {
		t.Error("the zone is found again, and its keys are not")
	}
	w.refuse(platform.RecordZoneStatus{Apex: name("elsewhere.test")}, apply.KindNotFound, "zone")
	w.refuse(platform.RecordZoneStatus{Apex: "\x07"}, apply.KindNotFound, "zone")
}

// A TXT record in the customer's DNS does not lead into any platform zone.
func TestPastedKeyIsFoundWhilePlatformZonesAreDown(t *testing.T) {
	w, id := aliased(t)
	w.saw(id, pasted(1), ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	w.must(platform.RecordZoneStatus{Apex: name("p-dns.test"), Unresolvable: true})
	ring := w.domain(id).Ring()
	if active, _ := ring.ActiveKey(keys.RSA2048); active.Selector != "k1" || !ring.IsResolvable(active) {
		t.Errorf("the customer pasted %s, and it counts as missing", active.Selector)
	}
}

// The customer can do nothing about a platform zone that is down. So domains do not begin to wait for their
// customers, and a rotation counts them right.
func TestPlatformZoneThatIsDownIsNotTheCustomersToMend(t *testing.T) {
	w, id := aliased(t)
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	w.saw(id, alias, alias)
	w.must(RevokeKey{Domain: id, Selector: "k2"}) // there is no next key now
	w.must(start1(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Total: 1}))
	if r := w.advance(); r.Waiting != 1 || r.NeedsRecord != 0 {
		t.Fatalf("%+v", r)
	}
	w.must(platform.RecordZoneStatus{Apex: name("p-dns.example"), Unresolvable: true}) // slot 2 leads there
	if ring := w.domain(id).Ring(); ring.NeedsCustomerRecord(keys.RSA2048) || ring.Observed.Records[0][1].Found {
		t.Errorf("%+v", ring.Observed)
	}
	w.saw(id, alias, alias, alias)
	if r := w.rotation(); r.Waiting != 1 || r.NeedsRecord != 0 {
		t.Errorf("%d domains wait, %d of them for their customers", r.Waiting, r.NeedsRecord)
	}
}
