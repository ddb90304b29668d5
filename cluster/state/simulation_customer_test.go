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
	customerRecordCorrect = "a correct CNAME or delegation"
	customerRecordAbsent  = "nothing"
	customerRecordWrong   = "something else"
	// customerRecordPartial means that only some of the customer's name servers have the record.
	customerRecordPartial = "a correct record at some servers"
)

// A simRecordValue is the content of one record in a customer's DNS.
type simRecordValue struct {
	value     string
	pastedKey string // set if value is "pasted"
	ttl       int64
}

// A simCustomerRecord is one record in a customer's DNS.
type simCustomerRecord struct {
	current, previous simRecordValue     // the actual values
	observedValues    []valueObservation // the values that DNS checks observed, oldest first
}

// A valueObservation is a value that DNS checks observed, starting at some log index.
type valueObservation struct {
	simRecordValue
	firstLogIndex uint64 // the first state that reflects the observation
	expiresAt     int64  // when caches drop the value, or 0 if it has not been replaced
}

// editCustomerDNS changes one or all of a random customer's records.
func (sim *simulation) editCustomerDNS() {
	d := sim.randomDomain()
	if prev, ok := sim.latestState().Domain(sim.lastEditedDomain); ok && rapid.Bool().Draw(sim.t, "again") {
		d = prev // a customer who tries several things in a row
	}
	sim.lastEditedDomain = d.ID
	sim.counts.customerDNSEdits++
	editAll := rapid.IntRange(0, 3).Draw(sim.t, "all records") == 0
	to := rapid.SampledFrom([]string{customerRecordCorrect, customerRecordCorrect, customerRecordCorrect, customerRecordAbsent, customerRecordWrong, "pasted"}).Draw(sim.t, "to")
	ttl := rapid.SampledFrom([]int64{60, 3600, 86400}).Draw(sim.t, "customer's ttl")
	records := sim.customerRecords[d.ID]
	chosen := rapid.IntRange(0, len(records)-1).Draw(sim.t, "record")
	for i, r := range records {
		if i != chosen && !editAll {
			continue
		}
		next := simRecordValue{to, "", ttl}
		if to == customerRecordAbsent {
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
	for n := range numSimDomains {
		d, _ := sim.latestState().Domain(testID(uint64(n + 1)))
		c := RecordDNSCheck{ID: d.ID, SigningScopeLabelCount: d.SigningScopeLabelCount, Records: make([]ObservedRecord, d.NumRecordsToCheck())}
		observed := make([]*simRecordValue, len(sim.customerRecords[d.ID]))
		for i, r := range sim.customerRecords[d.ID] {
			switch rapid.IntRange(0, 19).Draw(sim.t, "server") {
			case 0: // the server is unreachable
				continue
			case 1:
				if r.previous != (simRecordValue{}) {
					observed[i] = &r.previous // the server is outdated
				}
			case 2:
				if stored := d.observationAt(i); r.current.value == customerRecordCorrect && stored.Status == StatusFound && stored.TXTKeyID == 0 {
					observed[i] = &simRecordValue{customerRecordPartial, "", 3600}
				}
			}
			if observed[i] == nil {
				observed[i] = &r.current
			}
			c.Records[i] = observeRecordValue(d, i, *observed[i])
			if c.Records[i].Status == StatusFound && d.observationAt(i).Status != StatusFound {
				c.AggressiveNSECTTL = uint32(sim.nsecTTLs[d.ID])
			}
		}
		sim.counts.dnsChecks++
		if d.WouldChangeOnDNSCheck(c, at) {
			sim.counts.changedDNSChecks++
			if r := sim.commit(at, "leader", c); r.Rejection != nil {
				sim.t.Fatalf("DNS check of %s was rejected: %s", d.Name, r.Rejection.Message)
			}
		}
		for i, value := range observed {
			if value != nil {
				sim.customerRecords[d.ID][i].recordObservation(*value, sim.latestState().Index(), sim.trueTime)
			}
		}
	}
}

// recordObservation records that a DNS check observed value.
func (r *simCustomerRecord) recordObservation(value simRecordValue, index uint64, now int64) {
	last := &r.observedValues[len(r.observedValues)-1]
	if last.simRecordValue == value {
		return
	}
	last.expiresAt = now + last.ttl
	r.observedValues = append(r.observedValues, valueObservation{value, index, 0})
}

// observeRecordValue returns the result of a DNS check that finds value, as package dnscheck would.
func observeRecordValue(d *Domain, i int, value simRecordValue) ObservedRecord {
	s := ObservedRecord{Status: StatusWrong, CacheTTL: uint32(value.ttl)}
	switch value.value {
	case customerRecordCorrect:
		s.Status, s.ProvesOwnership = StatusFound, true
	case customerRecordPartial:
		s.Status = StatusFound
		s.ProvesOwnership = true
		s.Partial = true
	case customerRecordAbsent:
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
	history := sim.customerRecords[id][i].observedValues
	for n, s := range history {
		if s.firstLogIndex > index {
			break
		}
		if n+1 == len(history) || history[n+1].firstLogIndex > index {
			s.expiresAt = 0 // still current, as far as that state knows
		}
		if d, _ := sim.latestState().Domain(id); d.Mode == zone.ModeDelegated && s.expiresAt != 0 && s.firstLogIndex < sim.firstActivationIndex[id] {
			continue // a resolver without the delegation finds no key, whichever is active
		}
		if s.expiresAt == 0 || s.expiresAt > sim.trueTime {
			list = append(list, s)
		}
	}
	return list
}

// customerRecordIndexOf returns the index of the customer record through which receivers find k.
func (d *Domain) customerRecordIndexOf(k keys.Key) int {
	if d.Mode == zone.ModeCNAME {
		return d.slotIndex(k.Selector)
	}
	return 0
}

// checkCustomerRecord checks that every value that resolvers may have cached for the customer's
// record leads to the active key k. It reports whether any receiver queries authd for the key.
func (sim *simulation) checkCustomerRecord(reader *simNode, d *Domain, k keys.Key) (reachesAuthd bool) {
	for _, s := range sim.cachedValues(d.ID, d.customerRecordIndexOf(k), reader.appliedIndex) {
		switch {
		case s.value == customerRecordCorrect, s.value == customerRecordPartial && s.expiresAt == 0:
			reachesAuthd = true // an active key stays active if only some servers have its record
		case s.pastedKey == "" || s.pastedKey != k.Payload:
			sim.t.Fatalf("%s signs with key %d at %s according to node %d, but caches may have %s %.40q for the customer's record for another %d s", d.Name, k.ID, k.Selector, reader.id, s.value, s.pastedKey, s.expiresAt-sim.trueTime)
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
			sim.counts.sameSelectorSwitches++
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
		for _, s := range sim.cachedValues(id, newDomain.customerRecordIndexOf(k), after.Index()) {
			// A partial delegation affects all keys of the zone equally.
			if s.value != customerRecordCorrect && s.pastedKey != k.Payload && !(newDomain.Mode == zone.ModeDelegated && s.value == customerRecordPartial) {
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
	i := d.customerRecordIndexOf(k)
	history := sim.customerRecords[d.ID][i].observedValues
	last := history[len(history)-1]
	found := last.value == customerRecordCorrect || last.value == customerRecordPartial || last.pastedKey == k.Payload
	if dnsCheck, ok := c.(RecordDNSCheck); ok && dnsCheck.Records[i].Status != StatusUnknown {
		found = dnsCheck.Records[i].Status == StatusFound
	}
	for _, s := range history[:len(history)-1] {
		if sim.nsecTTLs[d.ID] != 0 && s.value == customerRecordAbsent && s.expiresAt > sim.trueTime {
			sim.t.Fatalf("%s: %T activated first key %d, but cached NSEC records may deny its name for another %d s", d.Name, c, k.ID, s.expiresAt-sim.trueTime)
		}
	}
	if !found || d.Ring().AwaitsNodeConfirmation(k) {
		sim.t.Fatalf("%s: %T activated first key %d at %s, where the customer's DNS has %s (ServedByAllAt = %d); want a confirmed key whose record was found", d.Name, c, k.ID, k.Selector, last.value, k.ServedByAllAt)
	}
	for _, n := range sim.allServers() {
		for _, name := range sim.keyNamesByDomain[d.ID] {
			if r := n.resolverCache[name]; r != nil {
				r.unexpiredOldAnswers = nil
			}
		}
	}
}

// checkSwitchPlanned checks that a key switch is planned soon if receivers can find the standby key
// but not the active key.
func (sim *simulation) checkSwitchPlanned(d *Domain) {
	ring := d.Ring()
	active, ok := ring.ActiveKey(keys.RSA2048)
	if !ok || slices.ContainsFunc(sim.cachedValues(d.ID, d.customerRecordIndexOf(active), sim.latestState().Index()), func(s valueObservation) bool {
		return s.value == customerRecordCorrect || s.value == customerRecordPartial || s.pastedKey == active.Payload
	}) {
		return
	}
	standby, ok := ring.StandbyKey(keys.RSA2048)
	if !ok || standby.ServedByAllAt == 0 || standby.ServedByAllAt+standby.PublishInterval > sim.trueTime {
		return
	}
	for _, s := range sim.cachedValues(d.ID, d.customerRecordIndexOf(standby), sim.latestState().Index()) {
		if s.value != customerRecordCorrect {
			return
		}
	}
	planned := slices.ContainsFunc(ring.PlannedSteps(sim.latestState().RotationPolicy(d)), func(p keys.PlannedStep) bool {
		return p.Kind == keys.StepActivate && p.Due <= sim.trueTime+day+2*keys.ClockSkewMargin
	})
	if !planned {
		sim.t.Fatalf("%s signs with %s, which receivers cannot find, and plans no switch to %s, which they can", d.Name, active.Selector, standby.Selector)
	}
}
