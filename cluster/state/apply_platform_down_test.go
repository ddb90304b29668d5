package state

import (
	"bytes"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func TestKeysInUnresolvablePlatformZoneCountAsMissing(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeCNAME, "acme"))
	f.mustApply(newAddDomain(testID(2), "mail.customer.test", zone.ModeDelegated, "acme"))
	found := func(id ID, slot int) bool { return f.domain(id).Ring().CustomerDNS.Records[0][slot].Found }
	first := mustName("p-dns.test")
	f.advanceClock(day)
	f.mustApply(platform.RecordZoneStatus{Apex: first, Unresolvable: true})
	if found(testID(1), 0) || !found(testID(1), 1) || found(testID(1), 2) {
		t.Error("want only slot 2 found, because slots 1 and 3 are in the unresolvable zone")
	}
	if !found(testID(2), 0) {
		t.Error("delegated domain's key is not found, although it has a name server in the other zone")
	}
	if p, _ := f.st.PlatformConfig().ZoneByApex(first); p.UnresolvableSince != f.now {
		t.Errorf("UnresolvableSince = %d, want %d", p.UnresolvableSince, f.now)
	}
	if r := f.mustApply(platform.RecordZoneStatus{Apex: first, Unresolvable: true}); r.Changed {
		t.Error("repeated RecordZoneStatus: Changed = true, want false")
	}
	reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, f.st)))
	if err != nil {
		t.Fatal(err)
	}
	if d, _ := reloaded.Domain(testID(1)); d.Ring().CustomerDNS.Records[0][0].Found || !reloaded.IsRescheduling() {
		t.Error("snapshot lost the zone's status or the pending reschedule")
	}
	for f.st.IsRescheduling() {
		f.mustApply(Reschedule{})
	}
	d := f.domain(testID(1))
	if due, priority := f.st.tables().nextKeyStepDue(d, d.Ring()); d.NextKeyStepAt != due || d.Priority != priority {
		t.Errorf("NextKeyStepAt, Priority = %d, %d; want %d, %d", d.NextKeyStepAt, d.Priority, due, priority)
	}
	f.mustApply(platform.RecordZoneStatus{Apex: first})
	if !found(testID(1), 0) || !found(testID(1), 2) {
		t.Error("keys are not found after the zone resolves again")
	}
	f.mustReject(platform.RecordZoneStatus{Apex: mustName("elsewhere.test")}, apply.KindNotFound, "zone")
	f.mustReject(platform.RecordZoneStatus{Apex: "\x07"}, apply.KindNotFound, "zone")
}

// A key that the customer pasted as a TXT record does not depend on any platform zone.
func TestTXTKeySurvivesUnresolvablePlatformZone(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.observeKeyRecords(id, txtKeyObservation(1), ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	f.mustApply(platform.RecordZoneStatus{Apex: mustName("p-dns.test"), Unresolvable: true})
	ring := f.domain(id).Ring()
	if active, _ := ring.ActiveKey(keys.RSA2048); active.Selector != "k1" || !ring.IsResolvable(active) {
		t.Errorf("active key %s is not the resolvable pasted key k1", active.Selector)
	}
}

// A customer cannot fix an unresolvable platform zone, so neither the domain nor a bulk rotation
// may report that it waits for the customer.
func TestUnresolvableZoneNeedsNoCustomerAction(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	f.observeKeyRecords(id, alias, alias)
	f.mustApply(RevokeKey{Domain: id, Selector: "k2"}) // leaves no standby key
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Total: 1}))
	if r := f.advanceDueRotations(); r.Waiting != 1 || r.NumAwaitingCustomerRecord != 0 {
		t.Fatalf("rotation = %+v, want Waiting 1, NumAwaitingCustomerRecord 0", r)
	}
	f.mustApply(platform.RecordZoneStatus{Apex: mustName("p-dns.example"), Unresolvable: true}) // slot 2 points into this zone
	if ring := f.domain(id).Ring(); ring.NeedsCustomerRecord(keys.RSA2048) || ring.CustomerDNS.Records[0][1].Found {
		t.Errorf("CustomerDNS = %+v, want slot 2 not found and no customer record needed", ring.CustomerDNS)
	}
	f.observeKeyRecords(id, alias, alias, alias)
	if r := f.bulkRotation(); r.Waiting != 1 || r.NumAwaitingCustomerRecord != 0 {
		t.Errorf("Waiting = %d, NumAwaitingCustomerRecord = %d; want 1, 0", r.Waiting, r.NumAwaitingCustomerRecord)
	}
}
