package state

import (
	"strings"
	"testing"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// pasted is what a DNS check finds where a customer pasted a key.
func pasted(key uint32) ObservedRecord {
	return ObservedRecord{Status: StatusFound, ProvesOwnership: true, TXTKeyID: key, TXTKeyChecksum: key, CacheTTL: hour}
}

// saw commits a DNS check that found these DKIM records, and no others.
func (w *world) saw(id ID, records ...ObservedRecord) {
	w.t.Helper()
	dnsCheck := w.seen(id, StatusMissing)
	copy(dnsCheck.Records, records)
	w.must(dnsCheck)
}

func (w *world) awaited(id ID) string {
	var names []string
	d := w.domain(id)
	for _, r := range d.AwaitedRecords(d.Ring()) {
		names = append(names, r.Owner.FirstLabel())
	}
	return strings.Join(names, " ")
}

func TestVerifiedDomainWithoutASecondRecordNeedsOne(t *testing.T) {
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	w, id := aliased(t)
	if got := w.awaited(id); got != "" {
		t.Errorf("nobody has checked, and the domain waits for %s", got)
	}
	w.saw(id)
	w.saw(id, alias)
	if got := w.awaited(id); got != "acme2-cxas acme3-cxas" {
		t.Errorf("waits for %q", got)
	}
	w.later(hour)
	w.dueAll()
	w.saw(id, alias, ObservedRecord{}, alias)
	if got := w.awaited(id); got != "" {
		t.Errorf("two records are there, and it waits for %q", got)
	}
	w.later(hour)
	w.saw(id, alias)
	if got := w.awaited(id); got != "acme2-cxas acme3-cxas" {
		t.Errorf("one is gone again: waits for %q", got)
	}
}

// A customer adds records one after the other, and has months for all but the first. So nobody asks for more at once.
func TestCustomerIsAskedForTheNextRecordAMonthBefore(t *testing.T) {
	for name, records := range map[string][]ObservedRecord{"alias": {{Status: StatusFound, ProvesOwnership: true}}, "pasted": {pasted(1)}} {
		t.Run(name, func(t *testing.T) {
			w, id := aliased(t)
			told := func() (n int) {
				for e := range w.m.AuditLog().EventsOfDomain(id.String()) {
					if e.Type == "key.needs_record" {
						n++
					}
				}
				return n
			}
			w.saw(id, records...)
			d := w.domain(id)
			ring, p := d.Ring(), w.m.Policy(d)
			if w.awaited(id) == "" || told() != 0 || d.IsRecordDue(ring, p, w.at) {
				t.Errorf("the customer has added the first record, and is asked for %s; told %d times", w.awaited(id), told())
			}
			due := ring.RotationDueAt(keys.RSA2048, p)
			for w.at < due+40*day {
				w.later(day)
				w.dueAll()
				d := w.domain(id)
				asks := w.m.NeedsRecordReminder(d, w.at)
				w.must(RecordDNSCheck{ID: id, Records: make([]ObservedRecord, d.ObservedCount())})
				if want := w.at >= due-30*day; told() != map[bool]int{true: 1}[want] || w.domain(id).IsRecordDue(ring, p, w.at) != want || asks != (want && w.at < due-29*day) {
					t.Fatalf("%d days before the next key is due, it was told %d times", (due-w.at)/day, told())
				}
			}
			w.saw(id, records[0], ObservedRecord{Status: StatusFound, ProvesOwnership: true})
			if d := w.domain(id); d.RecordRequestedAt != 0 || told() != 1 {
				t.Errorf("the record is there: %+v, told %d times", d, told())
			}
			w.checkIndexes()
		})
	}
}

// customerDNS plays the leader and a customer who edits their DNS. After each hour, a receiver has to
// find the key that signs.
type customerDNS struct {
	*world
	id      ID
	records [platform.DefaultSlotCount]ObservedRecord
}

func (c *customerDNS) edit(slot int, is ObservedRecord) {
	c.t.Helper()
	c.records[slot] = is
	c.saw(c.id, c.records[:]...)
	c.check("the customer's change")
}

func (c *customerDNS) check(after string) keys.Key {
	c.t.Helper()
	d := c.domain(c.id)
	active, ok := d.Ring().ActiveKey(keys.RSA2048)
	at := d.slotAt(active.Selector)
	if !ok || c.records[at].Status != StatusFound || c.records[at].TXTKeyID != 0 && c.records[at].TXTKeyID != active.ID {
		c.t.Fatalf("after %s, %s signs with key %d, and the customer's DNS has %+v", after, active.Selector, active.ID, c.records)
	}
	if !d.IsVerifiableAt(d.Ring(), c.at) {
		c.t.Fatalf("after %s, the domain says that nobody can verify it", after)
	}
	return active
}

// until lets hours pass until a condition holds.
func (c *customerDNS) until(what string, holds func(d *Domain, ring keys.Ring) bool) {
	c.t.Helper()
	for range 200 * 8 {
		if d := c.domain(c.id); holds(d, d.Ring()) {
			return
		}
		c.later(3 * hour)
		c.dueAll()
		c.check("some time")
	}
	c.t.Fatalf("it never comes that %s", what)
}

func (c *customerDNS) untilSigns(slot string) {
	c.t.Helper()
	c.until(slot+" signs", func(_ *Domain, ring keys.Ring) bool {
		active, _ := ring.ActiveKey(keys.RSA2048)
		return active.Selector == slot
	})
}

func (c *customerDNS) untilRemovable(slot int) {
	c.t.Helper()
	c.until("a record can be removed", func(d *Domain, ring keys.Ring) bool { return d.SafeToRemove(d.CustomerRecords()[slot], ring) })
}

func TestCustomerChangesFromPastedKeysToAliasesAndBackWithoutAGap(t *testing.T) {
	w, id := aliased(t)
	c := &customerDNS{world: w, id: id}
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	textAt := func(slot int) ObservedRecord {
		t.Helper()
		d := c.domain(id)
		text := d.KeyTXTValue(d.CustomerRecords()[slot], d.Ring())
		for _, k := range d.Ring().Keys {
			if text != "" && k.Payload == text {
				return pasted(k.ID)
			}
		}
		t.Fatalf("there is no key to paste at slot %d: %+v", slot, d.Ring().Keys)
		return ObservedRecord{}
	}
	c.edit(0, textAt(0))
	c.edit(1, textAt(1))
	c.untilSigns("k2")
	c.untilRemovable(0)
	c.edit(0, alias) // in place of the old key
	c.untilSigns("k1")
	c.untilRemovable(1)
	c.edit(1, alias)
	c.edit(2, alias)
	c.untilSigns("k2")
	// And back: the key that signs is pasted in place of its alias, and so is the next one.
	c.edit(1, textAt(1))
	c.until("there is a next key", func(_ *Domain, ring keys.Ring) bool { _, ok := ring.StandbyKey(keys.RSA2048); return ok })
	next, _ := c.domain(id).Ring().StandbyKey(keys.RSA2048)
	c.edit(c.domain(id).slotAt(next.Selector), pasted(next.ID))
	c.untilSigns(next.Selector)
	w.checkIndexes()
}

func TestEmergencyIsNotDoneWhileACustomerHasTheStolenKey(t *testing.T) {
	w, id := aliased(t)
	w.saw(id, pasted(1), pasted(2))
	w.must(domainOf(tok(2), "other.test", zone.ModeCNAME, "acme"))
	w.saw(tok(2), ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	w.later(2 * hour)
	w.dueAll()
	w.must(start1(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 2}))
	r := w.advance()
	if r.State != RotationRunning || r.Switched != 1 || r.RemainingTXTKeys != 1 {
		t.Fatalf("%+v", r)
	}
	w.dueAll() // the other domain has one record alone, so its next key takes the place of the stolen one
	if d := w.domain(tok(2)); d.IsVerifiableAt(d.Ring(), w.at) {
		t.Error("a key that was replaced in its place a moment ago counts as verifiable")
	}
	if r = w.rotation(); r.State != RotationRunning || r.Waiting != 0 || r.RemainingTXTKeys != 1 {
		t.Fatalf("%+v", r)
	}
	d := w.domain(id)
	if left := d.CompromisedTXTKeyRecords(d.Ring()); len(left) != 1 || left[0].Owner != name("acme1-cxas._domainkey.customer.test") {
		t.Errorf("the customer has to delete %v", left)
	}
	w.later(hour)
	w.saw(id, ObservedRecord{}, pasted(2))
	dnsCheck := w.seen(id, StatusMissing)
	dnsCheck.Records[1] = pasted(2)
	w.must(dnsCheck)
	if r = w.rotation(); r.State != RotationDone || r.RemainingTXTKeys != 0 {
		t.Errorf("the customer deleted the record: %+v", r)
	}
	w.checkIndexes()
}

func TestRotationCountsDomainsThatWaitForTheirCustomers(t *testing.T) {
	w, id := aliased(t)
	w.saw(id, pasted(1))
	w.must(start1(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 1}))
	if r := w.advance(); r.Waiting != 1 || r.NeedsRecord != 1 {
		t.Fatalf("%+v", r)
	}
	w.later(hour)
	w.saw(id, pasted(1), pasted(2))
	if r := w.rotation(); r.Waiting != 1 || r.NeedsRecord != 0 {
		t.Errorf("the customer added the next key: %+v", r)
	}
}

func TestRestoreTakesNoOtherKeyForOneThatWasPastedSince(t *testing.T) {
	w, id := aliased(t)
	w.saw(id, pasted(1))
	backup := w.m
	w.later(hour)
	w.must(RevokeKey{Domain: id, Selector: "k2"}) // and the next key gets the ID 3
	w.later(3 * hour)
	w.refill()
	w.later(3 * hour)
	w.refill()
	third, ok := w.domain(id).Ring().KeyByID(3)
	if !ok {
		t.Fatalf("%+v", w.domain(id).Ring().Keys)
	}
	records := []ObservedRecord{pasted(1), {}, {}}
	records[w.domain(id).slotAt(third.Selector)] = pasted(3)
	w.saw(id, records...)
	w.m = succeed(t, backup, w.m, w.m)
	d := w.domain(id)
	if active, _ := d.Ring().ActiveKey(keys.RSA2048); !d.Ring().IsResolvable(active) {
		t.Error("the key that the customer pasted before the backup is not found")
	}
	if at := d.slotAt(third.Selector); d.Observed[at].TXTKeyID != 0 || d.Observed[at].Status != StatusWrong {
		t.Errorf("key 3 is not in the backup, and its record is %+v", d.Observed[at])
	}
	w.checkIndexes()
}

// requireDue says that a domain stands in the queue where its ring belongs.
func (w *world) requireDue(id ID) {
	w.t.Helper()
	d := w.domain(id)
	if due, turn := w.m.tables().dueAt(d, d.Ring()); d.DueAt != due || d.Priority != turn {
		w.t.Errorf("the next step is due at %d in part %d, and the domain waits until %d in part %d", due, turn, d.DueAt, d.Priority)
	}
}

// What the customer's DNS shows of a key depends on which one signs, and on what else the same command changed.
func TestStepGoesByWhatIsSeenAfterIt(t *testing.T) {
	w, id := aliased(t)
	dnsCheck := w.seen(id)
	w.must(dnsCheck)
	w.later(hour)
	dnsCheck.Records[0].Partial, dnsCheck.Records[2] = true, ObservedRecord{Status: StatusMissing}
	w.must(dnsCheck)
	for range 100 {
		w.later(day)
		w.runDue()
		w.requireDue(id)
	}
	if k, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048); k.Selector != "k2" || w.awaited(id) == "" {
		t.Errorf("%s signs, and the next key waits for %q", k.Selector, w.awaited(id))
	}
	w.must(DeleteDomain{ID: id})
	w.later(day)
	w.must(RestoreDomain{ID: id})
	w.requireDue(id)
}

func TestRotationCountsDomainsThatLostTheirZone(t *testing.T) {
	w := unverified(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.prove(tok(1))
	w.must(start1(RotationSpec{Scope: RotationScope{Tenant: "acme"}, Total: 1}))
	if r := w.advance(); r.Waiting != 1 || r.NeedsRecord != 0 {
		t.Fatalf("%+v", r)
	}
	w.must(domainOf(tok(2), "send.customer.test", zone.ModeDelegated, "zeta"))
	w.prove(tok(2))
	w.requireState(tok(1), DomainLost)
	if r := w.rotation(); r.Waiting != 1 || r.NeedsRecord != 1 {
		t.Errorf("the zone is another's, and of %d domains %d wait for their customers", r.Waiting, r.NeedsRecord)
	}
	w.prove(tok(1))
	if r := w.rotation(); r.Waiting != 1 || r.NeedsRecord != 0 {
		t.Errorf("the zone is back, and of %d domains %d wait for their customers", r.Waiting, r.NeedsRecord)
	}
}
