package state

import (
	"slices"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/zone"
)

// The customers of the model have a DNS of their own. Its records that lead here come, go and change at
// any time. The leader checks them now and then, and may see an outdated server. A record that no DNS check
// ever saw can spoil a signature, and nobody could know. So receivers' caches have what checks saw: each
// value until it was seen replaced, and for its TTL from then on.

// Values of a customer's record; any other is the text of a key that was pasted.
const (
	valueCorrect = "an alias or a delegation that leads here"
	valueAbsent  = "nothing"
	valueWrong   = "something else"
	// Only some of the customer's name servers have the alias.
	valuePartial = "an alias at some servers"
)

// shownValue is what a customer's DNS has in place of one record.
type recordValue struct {
	value     string
	pastedKey string // the pasted key
	ttl       int64
}

// shownRecord is one record of a customer.
type customerRecord struct {
	current, previous recordValue        // in truth: now, and before
	history           []valueObservation // what checks saw, the last one last
}

// sighting is what checks saw from a machine on.
type valueObservation struct {
	recordValue
	index     uint64 // of the first machine that knows of it
	expiresAt int64  // when the last cache forgets it; 0: it was not seen replaced
}

// editDNS changes some of a customer's records, often several at once.
func (sim *simulation) editCustomerDNS() {
	d := sim.randomDomain()
	if prev, ok := sim.latestState().Domain(sim.lastEdited); ok && rapid.Bool().Draw(sim.t, "again") {
		d = prev // somebody who tries this and that
	}
	sim.lastEdited = d.ID
	sim.counts.edits++
	editAll := rapid.IntRange(0, 3).Draw(sim.t, "all records") == 0
	to := rapid.SampledFrom([]string{valueCorrect, valueCorrect, valueCorrect, valueAbsent, valueWrong, "pasted"}).Draw(sim.t, "to")
	ttl := rapid.SampledFrom([]int64{60, 3600, 86400}).Draw(sim.t, "customer's ttl")
	records := sim.customerRecords[d.ID]
	chosen := rapid.IntRange(0, len(records)-1).Draw(sim.t, "record")
	for i, r := range records {
		if i != chosen && !editAll {
			continue
		}
		next := recordValue{to, "", ttl}
		if to == valueAbsent {
			next.ttl = sim.negativeTTL(d.ID, ttl)
		}
		if to == "pasted" {
			k, ok := sim.latestState().keyInSlot(d, i)
			if d.Mode != zone.ModeCNAME || !ok || k.Payload == "" {
				continue
			}
			next.pastedKey = k.Payload
		}
		if next != r.current {
			r.previous, r.current = r.current, next
		}
	}
}

// absentFor is for how long caches keep that a customer's record is not there.
func (sim *simulation) negativeTTL(id ID, defaultTTL int64) int64 {
	if sim.nsecTTLs[id] != 0 {
		return sim.nsecTTLs[id]
	}
	return defaultTTL
}

// keyAt is the key in the slot of a customer's i-th record.
func (st State) keyInSlot(d *Domain, i int) (keys.Key, bool) {
	return d.Ring().KeyBySelector(d.slotLabelAt(i))
}

// dnsCheck lets the leader check some domains, and propose what changed.
func (sim *simulation) runDNSChecks() {
	if sim.leader == nil || rapid.IntRange(0, 2).Draw(sim.t, "no DNS check") > 0 {
		return
	}
	at, trusted := sim.proposalTime()
	if !trusted {
		return // what caches hold is counted from this time
	}
	for n := range simDomains {
		d, _ := sim.latestState().Domain(testID(uint64(n + 1)))
		c := RecordDNSCheck{ID: d.ID, ScopeLabels: d.ScopeLabels, Records: make([]ObservedRecord, d.ObservedCount())}
		observed := make([]*recordValue, len(sim.customerRecords[d.ID]))
		for i, r := range sim.customerRecords[d.ID] {
			switch rapid.IntRange(0, 19).Draw(sim.t, "server") {
			case 0: // it does not answer
				continue
			case 1:
				if r.previous != (recordValue{}) {
					observed[i] = &r.previous // it is outdated
				}
			case 2:
				if stored := d.observationAt(i); r.current.value == valueCorrect && stored.Status == StatusFound && stored.TXTKeyID == 0 {
					observed[i] = &recordValue{valuePartial, "", 3600}
				}
			}
			if observed[i] == nil {
				observed[i] = &r.current
			}
			c.Records[i] = classifyValue(d, i, *observed[i])
			if c.Records[i].Status == StatusFound && d.observationAt(i).Status != StatusFound {
				c.AggressiveNSECTTL = uint32(sim.nsecTTLs[d.ID])
			}
		}
		sim.counts.dnsChecks++
		if d.IsChangedByCheck(c, at) {
			sim.counts.changedDNSChecks++
			if r := sim.commit(at, "leader", c); r.Rejection != nil {
				sim.t.Fatalf("a DNS check at %s was refused: %s", d.Name, r.Rejection.Message)
			}
		}
		for i, value := range observed {
			if value != nil {
				sim.customerRecords[d.ID][i].recordObservation(*value, sim.latestState().Index(), sim.now)
			}
		}
	}
}

// sighted notes what a DNS check saw.
func (r *customerRecord) recordObservation(value recordValue, index uint64, now int64) {
	last := &r.history[len(r.history)-1]
	if last.recordValue == value {
		return
	}
	last.expiresAt = now + last.ttl
	r.history = append(r.history, valueObservation{value, index, 0})
}

// judged is what a DNS check makes of a value, as package dnscheck does.
func classifyValue(d *Domain, i int, value recordValue) ObservedRecord {
	s := ObservedRecord{Status: StatusWrong, CacheTTL: uint32(value.ttl)}
	switch value.value {
	case valueCorrect:
		s.Status, s.ProvesOwnership = StatusFound, true
	case valuePartial:
		s.Status, s.ProvesOwnership, s.Partial = StatusFound, true, true
	case valueAbsent:
		s.Status = StatusMissing
	case "pasted":
		sum := uint32(len(value.pastedKey))
		for _, c := range []byte(value.pastedKey) {
			sum = sum*31 + uint32(c)
		}
		if k, ok := d.Ring().KeyBySelector(d.slotLabelAt(i)); ok && k.Payload == value.pastedKey {
			s.Status, s.ProvesOwnership, s.TXTKeyID, s.TXTKeyChecksum = StatusFound, true, k.ID, sum
		} else if stored := d.observationAt(i); stored.TXTKeyID != 0 && stored.TXTKeyChecksum == sum { // the key ended, and stands there still
			s.Status, s.TXTKeyID, s.TXTKeyChecksum = StatusFound, stored.TXTKeyID, sum
		}
	}
	return s
}

// known are the values that receivers may have of a customer's record, as far as a machine can know.
func (sim *simulation) cachedValues(id ID, i int, index uint64) (list []valueObservation) {
	history := sim.customerRecords[id][i].history
	for n, s := range history {
		if s.index > index {
			break
		}
		if n+1 == len(history) || history[n+1].index > index {
			s.expiresAt = 0 // as far as that machine knows, it is there
		}
		if d, _ := sim.latestState().Domain(id); d.Mode == zone.ModeDelegated && s.expiresAt != 0 && s.index < sim.firstActivationIndex[id] {
			continue // whoever does not see the delegation finds no key, whichever signs
		}
		if s.expiresAt == 0 || s.expiresAt > sim.now {
			list = append(list, s)
		}
	}
	return list
}

// place is which of a customer's records leads to a key.
func (d *Domain) recordIndex(k keys.Key) int {
	if d.Mode == zone.ModeCNAME {
		return d.slotIndex(k.Selector)
	}
	return 0
}

// checkCustomer verifies a key that signs by what the customer's DNS says. led: some receivers ask us
// for it.
func (sim *simulation) checkCustomerRecord(reader *simNode, d *Domain, k keys.Key) (reachesAuthd bool) {
	for _, s := range sim.cachedValues(d.ID, d.recordIndex(k), reader.applied) {
		switch {
		case s.value == valueCorrect, s.value == valuePartial && s.expiresAt == 0:
			reachesAuthd = true // a key that signs goes on where some servers have its record
		case s.pastedKey == "" || s.pastedKey != k.Payload:
			sim.t.Fatalf("%s signs with key %d at %s by node %d, and caches may have %s %.40q of the customer's there, until %d s from now", d.Name, k.ID, k.Selector, reader.id, s.value, s.pastedKey, s.expiresAt-sim.now)
		}
	}
	return reachesAuthd
}

// checkMoves holds every change of the key that signs against the customer's DNS.
func (sim *simulation) checkKeySwitches(before, after State, c Command) {
	for id := range sim.customerRecords {
		oldDomain, _ := before.Domain(id)
		newDomain, _ := after.Domain(id)
		if oldDomain.Answers == newDomain.Answers {
			continue
		}
		old, hadKey := oldDomain.Ring().ActiveKey(keys.RSA2048)
		k, ok := newDomain.Ring().ActiveKey(keys.RSA2048)
		hadKey, ok = hadKey && oldDomain.State != DomainPending, ok && newDomain.State != DomainPending // mail servers get no key of a pending domain
		switch {
		case !hadKey && !ok:
			continue
		case hadKey && !ok:
			sim.t.Fatalf("%s: %T left it without a key", newDomain.Name, c)
		case !hadKey:
			sim.firstActivationIndex[id] = after.Index()
			sim.checkFirstActivation(newDomain, k, c)
			continue
		case old.ID == k.ID:
			continue
		case old.Selector == k.Selector:
			sim.counts.inPlaceSwitches++
			sim.forcedRevocations[domainKeyID{id, old.ID}] = true
			if !oldDomain.Ring().PendingSwitch[keys.RSA2048].IsEmergency() {
				sim.t.Fatalf("%s: %T replaced the key behind %s without an emergency", newDomain.Name, c, k.Selector)
			}
			continue
		case newDomain.Mode == zone.ModeDelegated && oldDomain.Ring().PendingSwitch[keys.RSA2048].IsEmergency():
			continue // the stolen key must go, and nobody finds it either
		}
		if r, ok := c.(RotateKeys); ok && r.To == RotateEmergency && newDomain.Mode == zone.ModeDelegated {
			continue
		}
		for _, s := range sim.cachedValues(id, newDomain.recordIndex(k), after.Index()) {
			// A delegation that some servers lack is the same for each key of the zone.
			if s.value != valueCorrect && s.pastedKey != k.Payload && !(newDomain.Mode == zone.ModeDelegated && s.value == valuePartial) {
				sim.t.Fatalf("%s: %T moved signing from %s to %s, where the customer's DNS has %s", newDomain.Name, c, old.Selector, k.Selector, s.value)
			}
		}
	}
}

// checkFirst holds the first key of a domain against the customer's DNS, as the last DNS check saw it. No mail was signed
// before, so no receiver has asked for any of its names. But a cache that has NSEC records of the customer's zone denies
// them all the same.
func (sim *simulation) checkFirstActivation(d *Domain, k keys.Key, c Command) {
	sim.counts.firstActivations++
	i := d.recordIndex(k)
	history := sim.customerRecords[d.ID][i].history
	last := history[len(history)-1]
	found := last.value == valueCorrect || last.value == valuePartial || last.pastedKey == k.Payload
	if dnsCheck, ok := c.(RecordDNSCheck); ok && dnsCheck.Records[i].Status != StatusUnknown {
		found = dnsCheck.Records[i].Status == StatusFound
	}
	for _, s := range history[:len(history)-1] {
		if sim.nsecTTLs[d.ID] != 0 && s.value == valueAbsent && s.expiresAt > sim.now {
			sim.t.Fatalf("%s: %T lets key %d sign first, and caches may deny its name for %d s more, without having asked for it", d.Name, c, k.ID, s.expiresAt-sim.now)
		}
	}
	if !found || d.Ring().NeedsConfirmation(k) {
		sim.t.Fatalf("%s: %T lets key %d at %s sign first, where the customer's DNS has %s; confirmed at %d", d.Name, c, k.ID, k.Selector, last.value, k.ConfirmedAt)
	}
	for _, n := range sim.allServers() {
		for _, name := range sim.keyNames[d.ID] {
			if r := n.cache[name]; r != nil {
				r.stale = nil
			}
		}
	}
}

// checkPlan: if receivers cannot find the key that signs, and can find another one, signing moves now.
func (sim *simulation) checkSwitchPlanned(d *Domain) {
	ring := d.Ring()
	active, ok := ring.ActiveKey(keys.RSA2048)
	if !ok || slices.ContainsFunc(sim.cachedValues(d.ID, d.recordIndex(active), sim.latestState().Index()), func(s valueObservation) bool {
		return s.value == valueCorrect || s.value == valuePartial || s.pastedKey == active.Payload
	}) {
		return
	}
	standby, ok := ring.StandbyKey(keys.RSA2048)
	if !ok || standby.ConfirmedAt == 0 || standby.ConfirmedAt+standby.PublishInterval > sim.now {
		return
	}
	for _, s := range sim.cachedValues(d.ID, d.recordIndex(standby), sim.latestState().Index()) {
		if s.value != valueCorrect {
			return
		}
	}
	planned := slices.ContainsFunc(ring.PlannedSteps(sim.latestState().Policy(d)), func(p keys.PlannedStep) bool {
		return p.Kind == keys.StepActivate && p.Due <= sim.now+day+2*keys.ClockMargin
	})
	if !planned {
		sim.t.Fatalf("%s signs with %s, which receivers cannot find, and stays there although they find %s", d.Name, active.Selector, standby.Selector)
	}
}
