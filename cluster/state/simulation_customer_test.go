package state

import (
	"slices"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/zone"
)

// This file models the customers' DNS. Customers add, remove and change their records at any time.
// The leader checks the records occasionally, and may query an outdated server. A value that no DNS
// check observed could break a signature without authd being able to know, so the model's resolvers
// cache only observed values. Each value stays cached until a check sees it replaced, and for its
// TTL after that.

// These are the values of a customer's record. The remaining value, "pasted", stands for a key in a
// TXT record.
const (
	valueCorrect = "a correct CNAME or delegation"
	valueAbsent  = "nothing"
	valueWrong   = "something else"
	// valuePartial means that only some of the customer's name servers have the record.
	valuePartial = "a correct record at some servers"
)

// A recordValue is the content of one record in a customer's DNS.
type recordValue struct {
	value     string
	pastedKey string // set if value is "pasted"
	ttl       int64
}

// A customerRecord is one record in a customer's DNS.
type customerRecord struct {
	current, previous recordValue        // the actual values
	history           []valueObservation // the values that DNS checks observed, oldest first
}

// A valueObservation is a value that DNS checks observed, starting at some log index.
type valueObservation struct {
	recordValue
	index     uint64 // the first state that reflects the observation
	expiresAt int64  // when caches drop the value, or 0 if it has not been replaced
}

// editCustomerDNS changes one or all of a random customer's records.
func (sim *simulation) editCustomerDNS() {
	d := sim.randomDomain()
	if prev, ok := sim.latestState().Domain(sim.lastEdited); ok && rapid.Bool().Draw(sim.t, "again") {
		d = prev // a customer who tries several things in a row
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

// negativeTTL returns how long resolvers cache the absence of one of the customer's records.
func (sim *simulation) negativeTTL(id ID, defaultTTL int64) int64 {
	if sim.nsecTTLs[id] != 0 {
		return sim.nsecTTLs[id]
	}
	return defaultTTL
}

// keyInSlot returns the key in the slot to which the customer's i'th record points.
func (st State) keyInSlot(d *Domain, i int) (keys.Key, bool) {
	return d.Ring().KeyBySelector(d.slotLabelAt(i))
}

// runDNSChecks sometimes has the leader check all domains and propose the results that changed.
func (sim *simulation) runDNSChecks() {
	if sim.leader == nil || rapid.IntRange(0, 2).Draw(sim.t, "no DNS check") > 0 {
		return
	}
	at, trusted := sim.proposalTime()
	if !trusted {
		return // cache expiry times depend on a correct timestamp
	}
	for n := range simDomains {
		d, _ := sim.latestState().Domain(testID(uint64(n + 1)))
		c := RecordDNSCheck{ID: d.ID, ScopeLabels: d.ScopeLabels, Records: make([]ObservedRecord, d.ObservedCount())}
		observed := make([]*recordValue, len(sim.customerRecords[d.ID]))
		for i, r := range sim.customerRecords[d.ID] {
			switch rapid.IntRange(0, 19).Draw(sim.t, "server") {
			case 0: // the server is unreachable
				continue
			case 1:
				if r.previous != (recordValue{}) {
					observed[i] = &r.previous // the server is outdated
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
				sim.t.Fatalf("DNS check of %s was rejected: %s", d.Name, r.Rejection.Message)
			}
		}
		for i, value := range observed {
			if value != nil {
				sim.customerRecords[d.ID][i].recordObservation(*value, sim.latestState().Index(), sim.now)
			}
		}
	}
}

// recordObservation records that a DNS check observed value.
func (r *customerRecord) recordObservation(value recordValue, index uint64, now int64) {
	last := &r.history[len(r.history)-1]
	if last.recordValue == value {
		return
	}
	last.expiresAt = now + last.ttl
	r.history = append(r.history, valueObservation{value, index, 0})
}

// classifyValue returns the result of a DNS check that finds value, as package dnscheck would.
func classifyValue(d *Domain, i int, value recordValue) ObservedRecord {
	s := ObservedRecord{Status: StatusWrong, CacheTTL: uint32(value.ttl)}
	switch value.value {
	case valueCorrect:
		s.Status, s.ProvesOwnership = StatusFound, true
	case valuePartial:
		s.Status = StatusFound
		s.ProvesOwnership = true
		s.Partial = true
	case valueAbsent:
		s.Status = StatusMissing
	case "pasted":
		sum := uint32(len(value.pastedKey))
		for _, c := range []byte(value.pastedKey) {
			sum = sum*31 + uint32(c)
		}
		if k, ok := d.Ring().KeyBySelector(d.slotLabelAt(i)); ok && k.Payload == value.pastedKey {
			s.Status = StatusFound
			s.ProvesOwnership = true
			s.TXTKeyID = k.ID
			s.TXTKeyChecksum = sum
		} else if stored := d.observationAt(i); stored.TXTKeyID != 0 && stored.TXTKeyChecksum == sum {
			// The key has left the ring, but the customer's record still has it.
			s.Status = StatusFound
			s.TXTKeyID = stored.TXTKeyID
			s.TXTKeyChecksum = sum
		}
	}
	return s
}

// cachedValues returns the values that resolvers may have cached for the customer's i'th record, as
// known to the state at index.
func (sim *simulation) cachedValues(id ID, i int, index uint64) (list []valueObservation) {
	history := sim.customerRecords[id][i].history
	for n, s := range history {
		if s.index > index {
			break
		}
		if n+1 == len(history) || history[n+1].index > index {
			s.expiresAt = 0 // still current, as far as that state knows
		}
		if d, _ := sim.latestState().Domain(id); d.Mode == zone.ModeDelegated && s.expiresAt != 0 && s.index < sim.firstActivationIndex[id] {
			continue // a resolver without the delegation finds no key, whichever is active
		}
		if s.expiresAt == 0 || s.expiresAt > sim.now {
			list = append(list, s)
		}
	}
	return list
}

// recordIndex returns the index of the customer record through which receivers find k.
func (d *Domain) recordIndex(k keys.Key) int {
	if d.Mode == zone.ModeCNAME {
		return d.slotIndex(k.Selector)
	}
	return 0
}

// checkCustomerRecord checks that every value that resolvers may have cached for the customer's
// record leads to the active key k. It reports whether any receiver queries authd for the key.
func (sim *simulation) checkCustomerRecord(reader *simNode, d *Domain, k keys.Key) (reachesAuthd bool) {
	for _, s := range sim.cachedValues(d.ID, d.recordIndex(k), reader.applied) {
		switch {
		case s.value == valueCorrect, s.value == valuePartial && s.expiresAt == 0:
			reachesAuthd = true // an active key stays active if only some servers have its record
		case s.pastedKey == "" || s.pastedKey != k.Payload:
			sim.t.Fatalf("%s signs with key %d at %s according to node %d, but caches may have %s %.40q for the customer's record for another %d s", d.Name, k.ID, k.Selector, reader.id, s.value, s.pastedKey, s.expiresAt-sim.now)
		}
	}
	return reachesAuthd
}

// checkKeySwitches checks each change of the active key between before and after against the
// customer's DNS.
func (sim *simulation) checkKeySwitches(before, after State, c Command) {
	for id := range sim.customerRecords {
		oldDomain, _ := before.Domain(id)
		newDomain, _ := after.Domain(id)
		if oldDomain.Answers == newDomain.Answers {
			continue
		}
		old, hadKey := oldDomain.Ring().ActiveKey(keys.RSA2048)
		k, ok := newDomain.Ring().ActiveKey(keys.RSA2048)
		// Signers get no key for a pending domain.
		hadKey = hadKey && oldDomain.State != DomainPending
		ok = ok && newDomain.State != DomainPending
		switch {
		case !hadKey && !ok:
			continue
		case hadKey && !ok:
			sim.t.Fatalf("%s: %T left the domain without an active key", newDomain.Name, c)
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
				sim.t.Fatalf("%s: %T replaced the key at %s outside an emergency", newDomain.Name, c, k.Selector)
			}
			continue
		case newDomain.Mode == zone.ModeDelegated && oldDomain.Ring().PendingSwitch[keys.RSA2048].IsEmergency():
			continue // the stolen key must be replaced, and is equally unresolvable
		}
		if r, ok := c.(RotateKeys); ok && r.To == RotateEmergency && newDomain.Mode == zone.ModeDelegated {
			continue
		}
		for _, s := range sim.cachedValues(id, newDomain.recordIndex(k), after.Index()) {
			// A partial delegation affects all keys of the zone equally.
			if s.value != valueCorrect && s.pastedKey != k.Payload && !(newDomain.Mode == zone.ModeDelegated && s.value == valuePartial) {
				sim.t.Fatalf("%s: %T switched from %s to %s, where the customer's DNS has %s", newDomain.Name, c, old.Selector, k.Selector, s.value)
			}
		}
	}
}

// checkFirstActivation checks a domain's first active key against the last observation of the
// customer's DNS. No mail has been signed yet, so no receiver has queried the key's name. However,
// a resolver that has cached NSEC records of the customer's zone answers NXDOMAIN without a query.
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
			sim.t.Fatalf("%s: %T activated first key %d, but cached NSEC records may deny its name for another %d s", d.Name, c, k.ID, s.expiresAt-sim.now)
		}
	}
	if !found || d.Ring().NeedsConfirmation(k) {
		sim.t.Fatalf("%s: %T activated first key %d at %s, where the customer's DNS has %s (ConfirmedAt = %d); want a confirmed key whose record was found", d.Name, c, k.ID, k.Selector, last.value, k.ConfirmedAt)
	}
	for _, n := range sim.allServers() {
		for _, name := range sim.keyNames[d.ID] {
			if r := n.cache[name]; r != nil {
				r.stale = nil
			}
		}
	}
}

// checkSwitchPlanned checks that a key switch is planned soon if receivers can find the standby key
// but not the active key.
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
		sim.t.Fatalf("%s signs with %s, which receivers cannot find, and plans no switch to %s, which they can", d.Name, active.Selector, standby.Selector)
	}
}
