package state

import (
	"strings"
	"testing"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// txtKeyObservation returns the observation of a TXT record into which the customer has pasted the
// given key.
func txtKeyObservation(key uint32) ObservedRecord {
	return ObservedRecord{Status: StatusFound, ProvesOwnership: true, TXTKeyID: key, TXTKeyChecksum: key, CacheTTL: hour}
}

// observeKeyRecords applies a DNS check with the given results for the first records, which are the
// DKIM records. All other records are missing.
func (f *fixture) observeKeyRecords(id ID, records ...ObservedRecord) {
	f.t.Helper()
	dnsCheck := f.newDNSCheck(id, StatusMissing)
	copy(dnsCheck.Records, records)
	f.mustApply(dnsCheck)
}

func (f *fixture) awaitedSlotLabels(id ID) string {
	var names []string
	d := f.domain(id)
	for _, r := range d.RecordsNeededForNextKey(d.Ring()) {
		names = append(names, r.Owner.FirstLabel())
	}
	return strings.Join(names, " ")
}

func TestDomainWithOneKeyRecordAwaitsAnother(t *testing.T) {
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	f, id := newFixtureWithPendingCNAMEDomain(t)
	if got := f.awaitedSlotLabels(id); got != "" {
		t.Errorf("awaited records before any DNS check = %q, want none", got)
	}
	f.observeKeyRecords(id)
	f.observeKeyRecords(id, alias)
	if got := f.awaitedSlotLabels(id); got != "acme2-cxas acme3-cxas" {
		t.Errorf("awaited records = %q, want the second and third", got)
	}
	f.advanceClock(hour)
	f.applyDueStepsInOneBatch()
	f.observeKeyRecords(id, alias, ObservedRecord{}, alias)
	if got := f.awaitedSlotLabels(id); got != "" {
		t.Errorf("awaited records with two present = %q, want none", got)
	}
	f.advanceClock(hour)
	f.observeKeyRecords(id, alias)
	if got := f.awaitedSlotLabels(id); got != "acme2-cxas acme3-cxas" {
		t.Errorf("awaited records after one disappeared = %q, want the second and third", got)
	}
}

// A customer may add the records one at a time, and only the first is urgent. The next record is
// requested a month before it is needed.
func TestNextRecordRequestedMonthBeforeRotation(t *testing.T) {
	for name, records := range map[string][]ObservedRecord{"alias": {{Status: StatusFound, ProvesOwnership: true}}, "pasted": {txtKeyObservation(1)}} {
		t.Run(name, func(t *testing.T) {
			f, id := newFixtureWithPendingCNAMEDomain(t)
			numEvents := func() (n int) {
				for e := range f.st.AuditLog().EventsOfDomain(id.String()) {
					if e.Type == "key.dns_record_required" {
						n++
					}
				}
				return n
			}
			f.observeKeyRecords(id, records...)
			d := f.domain(id)
			ring, p := d.Ring(), f.st.RotationPolicy(d)
			if f.awaitedSlotLabels(id) == "" || numEvents() != 0 || d.IsNextKeyRecordDue(ring, p, f.now) {
				t.Errorf("after the first record: awaited = %q with %d events; want records awaited, but none due and no event", f.awaitedSlotLabels(id), numEvents())
			}
			due := ring.RotationDueAt(keys.RSA2048, p)
			for f.now < due+40*day {
				f.advanceClock(day)
				f.applyDueStepsInOneBatch()
				d := f.domain(id)
				needsReminder := f.st.NeedsRecordReminder(d, f.now)
				f.mustApply(RecordDNSCheck{ID: id, Records: make([]ObservedRecord, d.NumRecordsToCheck())})
				if want := f.now >= due-30*day; numEvents() != map[bool]int{true: 1}[want] || f.domain(id).IsNextKeyRecordDue(ring, p, f.now) != want || needsReminder != (want && f.now < due-29*day) {
					t.Fatalf("%d days before the rotation: %d key.dns_record_required events; want one reminder, 30 days before", (due-f.now)/day, numEvents())
				}
			}
			f.observeKeyRecords(id, records[0], ObservedRecord{Status: StatusFound, ProvesOwnership: true})
			if d := f.domain(id); d.NextKeyRecordRequestedAt != 0 || numEvents() != 1 {
				t.Errorf("after the second record: domain = %+v with %d events; want NextKeyRecordRequestedAt 0 and one event", d, numEvents())
			}
			f.checkInvariants()
		})
	}
}

// A customerScenario simulates the leader and a customer who edits DNS records. After each edit and
// each clock step, it checks that receivers can find the active key.
type customerScenario struct {
	*fixture
	id      ID
	records [platform.DefaultSlotCount]ObservedRecord
}

func (c *customerScenario) setRecord(slot int, record ObservedRecord) {
	c.t.Helper()
	c.records[slot] = record
	c.observeKeyRecords(c.id, c.records[:]...)
	c.checkActiveKey("the customer's change")
}

func (c *customerScenario) checkActiveKey(after string) keys.Key {
	c.t.Helper()
	d := c.domain(c.id)
	active, ok := d.Ring().ActiveKey(keys.RSA2048)
	i := d.slotIndex(active.Selector)
	if !ok || c.records[i].Status != StatusFound || c.records[i].TXTKeyID != 0 && c.records[i].TXTKeyID != active.ID {
		c.t.Fatalf("after %s: active key at %s has ID %d, which receivers cannot find in the customer's records %+v", after, active.Selector, active.ID, c.records)
	}
	if !d.SignaturesVerifiableAt(d.Ring(), c.now) {
		c.t.Fatalf("after %s: SignaturesVerifiableAt = false, want true", after)
	}
	return active
}

// runUntil advances the clock in steps of three hours until cond returns true, for at most 200
// days.
func (c *customerScenario) runUntil(desc string, cond func(d *Domain, ring keys.Ring) bool) {
	c.t.Helper()
	for range 200 * 8 {
		if d := c.domain(c.id); cond(d, d.Ring()) {
			return
		}
		c.advanceClock(3 * hour)
		c.applyDueStepsInOneBatch()
		c.checkActiveKey("some time")
	}
	c.t.Fatalf("timed out waiting until %s", desc)
}

func (c *customerScenario) runUntilSlotActive(slot string) {
	c.t.Helper()
	c.runUntil(slot+" signs", func(_ *Domain, ring keys.Ring) bool {
		active, _ := ring.ActiveKey(keys.RSA2048)
		return active.Selector == slot
	})
}

func (c *customerScenario) runUntilRecordRemovable(slot int) {
	c.t.Helper()
	c.runUntil("a record can be removed", func(d *Domain, ring keys.Ring) bool { return d.IsObsoleteTXTKeyRecord(d.CustomerRecords()[slot], ring) })
}

func TestSwitchBetweenTXTAndCNAMEKeepsSigning(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	c := &customerScenario{fixture: f, id: id}
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	keyToPaste := func(slot int) ObservedRecord {
		t.Helper()
		d := c.domain(id)
		if k, ok := d.Ring().KeyBySelector(d.slotLabelAt(slot)); ok {
			return txtKeyObservation(k.ID)
		}
		t.Fatalf("no key to paste at slot %d; keys: %+v", slot, d.Ring().Keys)
		return ObservedRecord{}
	}
	c.setRecord(0, keyToPaste(0))
	c.setRecord(1, keyToPaste(1))
	c.runUntilSlotActive("k2")
	c.runUntilRecordRemovable(0)
	c.setRecord(0, alias) // replaces the old pasted key
	c.runUntilSlotActive("k1")
	c.runUntilRecordRemovable(1)
	c.setRecord(1, alias)
	c.setRecord(2, alias)
	c.runUntilSlotActive("k2")
	// Switch back: paste the active key in place of its CNAME, and then the next key.
	c.setRecord(1, keyToPaste(1))
	c.runUntil("there is a next key", func(_ *Domain, ring keys.Ring) bool { _, ok := ring.StandbyKey(keys.RSA2048); return ok })
	next, _ := c.domain(id).Ring().StandbyKey(keys.RSA2048)
	c.setRecord(c.domain(id).slotIndex(next.Selector), txtKeyObservation(next.ID))
	c.runUntilSlotActive(next.Selector)
	f.checkInvariants()
}

func TestEmergencyWaitsForPastedKeyRemoval(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.observeKeyRecords(id, txtKeyObservation(1), txtKeyObservation(2))
	f.mustApply(newAddDomain(testID(2), "other.test", zone.ModeCNAME, "acme"))
	f.observeKeyRecords(testID(2), ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	f.advanceClock(2 * hour)
	f.applyDueStepsInOneBatch()
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 2}))
	r := f.advanceDueRotations()
	if r.State != RotationRunning || r.Switched != 1 || r.NumOldTXTKeysPublished != 1 {
		t.Fatalf("rotation = %+v, want running with Switched 1, NumOldTXTKeysPublished 1", r)
	}
	// The other domain has only one record, so its next key replaces the stolen key in the same
	// slot.
	f.applyDueStepsInOneBatch()
	if d := f.domain(testID(2)); d.SignaturesVerifiableAt(d.Ring(), f.now) {
		t.Error("SignaturesVerifiableAt = true right after an in-place replacement, want false")
	}
	r = f.bulkRotation()
	if r.State != RotationRunning || r.Waiting != 0 || r.NumOldTXTKeysPublished != 1 {
		t.Fatalf("rotation = %+v, want running with Waiting 0, NumOldTXTKeysPublished 1", r)
	}
	d := f.domain(id)
	if compromised := d.CompromisedTXTKeyRecords(d.Ring()); len(compromised) != 1 || compromised[0].Owner != mustName("acme1-cxas._domainkey.customer.test") {
		t.Errorf("CompromisedTXTKeyRecords = %v, want only the first record", compromised)
	}
	f.advanceClock(hour)
	f.observeKeyRecords(id, ObservedRecord{}, txtKeyObservation(2))
	dnsCheck := f.newDNSCheck(id, StatusMissing)
	dnsCheck.Records[1] = txtKeyObservation(2)
	f.mustApply(dnsCheck)
	r = f.bulkRotation()
	if r.State != RotationDone || r.NumOldTXTKeysPublished != 0 {
		t.Errorf("rotation after the record's removal = %+v, want done with NumOldTXTKeysPublished 0", r)
	}
	f.checkInvariants()
}

func TestRotationCountsDomainsNeedingRecords(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.observeKeyRecords(id, txtKeyObservation(1))
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 1}))
	if r := f.advanceDueRotations(); r.Waiting != 1 || r.NumAwaitingCustomerRecord != 1 {
		t.Fatalf("rotation = %+v, want Waiting 1, NumAwaitingCustomerRecord 1", r)
	}
	f.advanceClock(hour)
	f.observeKeyRecords(id, txtKeyObservation(1), txtKeyObservation(2))
	if r := f.bulkRotation(); r.Waiting != 1 || r.NumAwaitingCustomerRecord != 0 {
		t.Errorf("rotation after the next key was pasted = %+v, want Waiting 1, NumAwaitingCustomerRecord 0", r)
	}
}

func TestRestoreInvalidatesKeyPastedAfterBackup(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.observeKeyRecords(id, txtKeyObservation(1))
	backup := f.st
	f.advanceClock(hour)
	f.mustApply(RevokeKey{Domain: id, Selector: "k2"}) // the next key gets ID 3
	f.advanceClock(3 * hour)
	f.refillStandbyKeys()
	f.advanceClock(3 * hour)
	f.refillStandbyKeys()
	third, ok := f.domain(id).Ring().KeyByID(3)
	if !ok {
		t.Fatalf("keys = %+v, want one with ID 3", f.domain(id).Ring().Keys)
	}
	records := []ObservedRecord{txtKeyObservation(1), {}, {}}
	records[f.domain(id).slotIndex(third.Selector)] = txtKeyObservation(3)
	f.observeKeyRecords(id, records...)
	f.st = mustRestore(t, backup, f.st, f.st)
	d := f.domain(id)
	if active, _ := d.Ring().ActiveKey(keys.RSA2048); !d.Ring().IsResolvable(active) {
		t.Error("key that was pasted before the backup is not resolvable")
	}
	if i := d.slotIndex(third.Selector); d.Observed[i].TXTKeyID != 0 || d.Observed[i].Status != StatusWrong {
		t.Errorf("observation of key 3, which is not in the backup = %+v, want StatusWrong and no pasted key", d.Observed[i])
	}
	f.checkInvariants()
}

// checkDueAt checks that the domain's stored due time and priority match those computed from its
// ring.
func (f *fixture) checkDueAt(id ID) {
	f.t.Helper()
	d := f.domain(id)
	if due, priority := f.st.tables().nextKeyStepDue(d, d.Ring()); d.NextKeyStepAt != due || d.Priority != priority {
		f.t.Errorf("NextKeyStepAt, Priority = %d, %d; want %d, %d", d.NextKeyStepAt, d.Priority, due, priority)
	}
}

// Whether a key's record counts as found depends on which key is active, so the due time must be
// computed after all of a command's changes.
func TestDueAtReflectsStateAfterCommand(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := f.newDNSCheck(id)
	f.mustApply(dnsCheck)
	f.advanceClock(hour)
	dnsCheck.Records[0].Partial = true
	dnsCheck.Records[2] = ObservedRecord{Status: StatusMissing}
	f.mustApply(dnsCheck)
	for range 100 {
		f.advanceClock(day)
		f.runDueTasks()
		f.checkDueAt(id)
	}
	if k, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048); k.Selector != "k2" || f.awaitedSlotLabels(id) == "" {
		t.Errorf("active key = %s, awaited records = %q; want k2 and at least one record", k.Selector, f.awaitedSlotLabels(id))
	}
	f.mustApply(DeleteDomain{ID: id})
	f.advanceClock(day)
	f.mustApply(RestoreDomain{ID: id})
	f.checkDueAt(id)
}

func TestRotationCountsLostDomainAsNeedingRecord(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.verifyDomain(testID(1))
	f.mustApply(newStartRotation(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Total: 1}))
	if r := f.advanceDueRotations(); r.Waiting != 1 || r.NumAwaitingCustomerRecord != 0 {
		t.Fatalf("rotation = %+v, want Waiting 1, NumAwaitingCustomerRecord 0", r)
	}
	f.mustApply(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"))
	f.verifyDomain(testID(2))
	f.mustHaveState(testID(1), DomainLost)
	if r := f.bulkRotation(); r.Waiting != 1 || r.NumAwaitingCustomerRecord != 1 {
		t.Errorf("after losing the zone: Waiting = %d, NumAwaitingCustomerRecord = %d; want 1, 1", r.Waiting, r.NumAwaitingCustomerRecord)
	}
	f.verifyDomain(testID(1))
	if r := f.bulkRotation(); r.Waiting != 1 || r.NumAwaitingCustomerRecord != 0 {
		t.Errorf("after regaining the zone: Waiting = %d, NumAwaitingCustomerRecord = %d; want 1, 0", r.Waiting, r.NumAwaitingCustomerRecord)
	}
}
