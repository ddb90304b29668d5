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
	leadsHere = "an alias or a delegation that leads here"
	isAbsent  = "nothing"
	isOther   = "something else"
	// Only some of the customer's name servers have the alias.
	leadsPartly = "an alias at some servers"
)

// shownValue is what a customer's DNS has in place of one record.
type shownValue struct {
	value string
	text  string // the pasted key
	ttl   int64
}

// shownRecord is one record of a customer.
type shownRecord struct {
	is, was shownValue // in truth: now, and before
	seen    []sighting // what checks saw, the last one last
}

// sighting is what checks saw from a machine on.
type sighting struct {
	shownValue
	index uint64 // of the first machine that knows of it
	until int64  // when the last cache forgets it; 0: it was not seen replaced
}

// editDNS changes some of a customer's records, often several at once.
func (l *life) editDNS() {
	d := l.claim()
	if again, ok := l.last().Domain(l.edited); ok && rapid.Bool().Draw(l.t, "again") {
		d = again // somebody who tries this and that
	}
	l.edited = d.ID
	l.counts.edits++
	all := rapid.IntRange(0, 3).Draw(l.t, "all records") == 0
	to := rapid.SampledFrom([]string{leadsHere, leadsHere, leadsHere, isAbsent, isOther, "pasted"}).Draw(l.t, "to")
	ttl := rapid.SampledFrom([]int64{60, 3600, 86400}).Draw(l.t, "customer's ttl")
	records := l.customers[d.ID]
	one := rapid.IntRange(0, len(records)-1).Draw(l.t, "record")
	for i, r := range records {
		if i != one && !all {
			continue
		}
		next := shownValue{to, "", ttl}
		if to == isAbsent {
			next.ttl = l.absentFor(d.ID, ttl)
		}
		if to == "pasted" {
			k, ok := l.last().keyAt(d, i)
			if d.Mode != zone.ModeCNAME || !ok || k.Payload == "" {
				continue
			}
			next.text = k.Payload
		}
		if next != r.is {
			r.was, r.is = r.is, next
		}
	}
}

// absentFor is for how long caches keep that a customer's record is not there.
func (l *life) absentFor(id ID, usual int64) int64 {
	if l.denied[id] != 0 {
		return l.denied[id]
	}
	return usual
}

// keyAt is the key in the slot of a customer's i-th record.
func (m State) keyAt(d *Domain, i int) (keys.Key, bool) {
	return d.Ring().KeyBySelector(d.slotLabel(i))
}

// dnsCheck lets the leader check some domains, and propose what changed.
func (l *life) dnsCheck() {
	if l.leader == nil || rapid.IntRange(0, 2).Draw(l.t, "no DNS check") > 0 {
		return
	}
	at, trusted := l.stamp()
	if !trusted {
		return // what caches hold is counted from this time
	}
	for n := range lifeDomains {
		d, _ := l.last().Domain(tok(uint64(n + 1)))
		c := RecordDNSCheck{ID: d.ID, ScopeLabels: d.ScopeLabels, Records: make([]ObservedRecord, d.ObservedCount())}
		saw := make([]*shownValue, len(l.customers[d.ID]))
		for i, r := range l.customers[d.ID] {
			switch rapid.IntRange(0, 19).Draw(l.t, "server") {
			case 0: // it does not answer
				continue
			case 1:
				if r.was != (shownValue{}) {
					saw[i] = &r.was // it is outdated
				}
			case 2:
				if was := d.seenAt(i); r.is.value == leadsHere && was.Status == StatusFound && was.TXTKeyID == 0 {
					saw[i] = &shownValue{leadsPartly, "", 3600}
				}
			}
			if saw[i] == nil {
				saw[i] = &r.is
			}
			c.Records[i] = judged(d, i, *saw[i])
			if c.Records[i].Status == StatusFound && d.seenAt(i).Status != StatusFound {
				c.AggressiveNSECTTL = uint32(l.denied[d.ID])
			}
		}
		l.counts.dnsChecks++
		if d.IsChangedByCheck(c, at) {
			l.counts.changed++
			if r := l.commit(at, "leader", c); r.Rejection != nil {
				l.t.Fatalf("a DNS check at %s was refused: %s", d.Name, r.Rejection.Message)
			}
		}
		for i, value := range saw {
			if value != nil {
				l.customers[d.ID][i].sighted(*value, l.last().Index(), l.now)
			}
		}
	}
}

// sighted notes what a DNS check saw.
func (r *shownRecord) sighted(value shownValue, index uint64, now int64) {
	last := &r.seen[len(r.seen)-1]
	if last.shownValue == value {
		return
	}
	last.until = now + last.ttl
	r.seen = append(r.seen, sighting{value, index, 0})
}

// judged is what a DNS check makes of a value, as package dnscheck does.
func judged(d *Domain, i int, value shownValue) ObservedRecord {
	s := ObservedRecord{Status: StatusWrong, CacheTTL: uint32(value.ttl)}
	switch value.value {
	case leadsHere:
		s.Status, s.ProvesOwnership = StatusFound, true
	case leadsPartly:
		s.Status, s.ProvesOwnership, s.Partial = StatusFound, true, true
	case isAbsent:
		s.Status = StatusMissing
	case "pasted":
		sum := uint32(len(value.text))
		for _, c := range []byte(value.text) {
			sum = sum*31 + uint32(c)
		}
		if k, ok := d.Ring().KeyBySelector(d.slotLabel(i)); ok && k.Payload == value.text {
			s.Status, s.ProvesOwnership, s.TXTKeyID, s.TXTKeyChecksum = StatusFound, true, k.ID, sum
		} else if was := d.seenAt(i); was.TXTKeyID != 0 && was.TXTKeyChecksum == sum { // the key ended, and stands there still
			s.Status, s.TXTKeyID, s.TXTKeyChecksum = StatusFound, was.TXTKeyID, sum
		}
	}
	return s
}

// known are the values that receivers may have of a customer's record, as far as a machine can know.
func (l *life) known(id ID, i int, index uint64) (list []sighting) {
	all := l.customers[id][i].seen
	for n, s := range all {
		if s.index > index {
			break
		}
		if n+1 == len(all) || all[n+1].index > index {
			s.until = 0 // as far as that machine knows, it is there
		}
		if d, _ := l.last().Domain(id); d.Mode == zone.ModeDelegated && s.until != 0 && s.index < l.first[id] {
			continue // whoever does not see the delegation finds no key, whichever signs
		}
		if s.until == 0 || s.until > l.now {
			list = append(list, s)
		}
	}
	return list
}

// place is which of a customer's records leads to a key.
func (d *Domain) place(k keys.Key) int {
	if d.Mode == zone.ModeCNAME {
		return d.slotAt(k.Selector)
	}
	return 0
}

// checkCustomer verifies a key that signs by what the customer's DNS says. led: some receivers ask us
// for it.
func (l *life) checkCustomer(reader *lifeNode, d *Domain, k keys.Key) (led bool) {
	for _, s := range l.known(d.ID, d.place(k), reader.applied) {
		switch {
		case s.value == leadsHere, s.value == leadsPartly && s.until == 0:
			led = true // a key that signs goes on where some servers have its record
		case s.text == "" || s.text != k.Payload:
			l.t.Fatalf("%s signs with key %d at %s by node %d, and caches may have %s %.40q of the customer's there, until %d s from now", d.Name, k.ID, k.Selector, reader.id, s.value, s.text, s.until-l.now)
		}
	}
	return led
}

// checkMoves holds every change of the key that signs against the customer's DNS.
func (l *life) checkMoves(before, after State, c Command) {
	for id := range l.customers {
		was, _ := before.Domain(id)
		is, _ := after.Domain(id)
		if was.Answers == is.Answers {
			continue
		}
		old, had := was.Ring().ActiveKey(keys.RSA2048)
		k, ok := is.Ring().ActiveKey(keys.RSA2048)
		had, ok = had && was.State != DomainPending, ok && is.State != DomainPending // mail servers get no key of a pending domain
		switch {
		case !had && !ok:
			continue
		case had && !ok:
			l.t.Fatalf("%s: %T left it without a key", is.Name, c)
		case !had:
			l.first[id] = after.Index()
			l.checkFirst(is, k, c)
			continue
		case old.ID == k.ID:
			continue
		case old.Selector == k.Selector:
			l.counts.inPlace++
			l.requested[lifeKey{id, old.ID}] = true
			if !was.Ring().PendingSwitch[keys.RSA2048].IsEmergency() {
				l.t.Fatalf("%s: %T replaced the key behind %s without an emergency", is.Name, c, k.Selector)
			}
			continue
		case is.Mode == zone.ModeDelegated && was.Ring().PendingSwitch[keys.RSA2048].IsEmergency():
			continue // the stolen key must go, and nobody finds it either
		}
		if r, ok := c.(RotateKeys); ok && r.To == RotateEmergency && is.Mode == zone.ModeDelegated {
			continue
		}
		for _, s := range l.known(id, is.place(k), after.Index()) {
			// A delegation that some servers lack is the same for each key of the zone.
			if s.value != leadsHere && s.text != k.Payload && !(is.Mode == zone.ModeDelegated && s.value == leadsPartly) {
				l.t.Fatalf("%s: %T moved signing from %s to %s, where the customer's DNS has %s", is.Name, c, old.Selector, k.Selector, s.value)
			}
		}
	}
}

// checkFirst holds the first key of a domain against the customer's DNS, as the last DNS check saw it. No mail was signed
// before, so no receiver has asked for any of its names. But a cache that has NSEC records of the customer's zone denies
// them all the same.
func (l *life) checkFirst(d *Domain, k keys.Key, c Command) {
	l.counts.first++
	at := d.place(k)
	seen := l.customers[d.ID][at].seen
	last := seen[len(seen)-1]
	found := last.value == leadsHere || last.value == leadsPartly || last.text == k.Payload
	if dnsCheck, ok := c.(RecordDNSCheck); ok && dnsCheck.Records[at].Status != StatusUnknown {
		found = dnsCheck.Records[at].Status == StatusFound
	}
	for _, s := range seen[:len(seen)-1] {
		if l.denied[d.ID] != 0 && s.value == isAbsent && s.until > l.now {
			l.t.Fatalf("%s: %T lets key %d sign first, and caches may deny its name for %d s more, without having asked for it", d.Name, c, k.ID, s.until-l.now)
		}
	}
	if !found || d.Ring().NeedsConfirmation(k) {
		l.t.Fatalf("%s: %T lets key %d at %s sign first, where the customer's DNS has %s; confirmed at %d", d.Name, c, k.ID, k.Selector, last.value, k.ConfirmedAt)
	}
	for _, n := range l.servers() {
		for _, name := range l.names[d.ID] {
			if r := n.cache[name]; r != nil {
				r.old = nil
			}
		}
	}
}

// checkPlan: if receivers cannot find the key that signs, and can find another one, signing moves now.
func (l *life) checkPlan(d *Domain) {
	ring := d.Ring()
	active, ok := ring.ActiveKey(keys.RSA2048)
	if !ok || slices.ContainsFunc(l.known(d.ID, d.place(active), l.last().Index()), func(s sighting) bool {
		return s.value == leadsHere || s.value == leadsPartly || s.text == active.Payload
	}) {
		return
	}
	standby, ok := ring.StandbyKey(keys.RSA2048)
	if !ok || standby.ConfirmedAt == 0 || standby.ConfirmedAt+standby.PublishInterval > l.now {
		return
	}
	for _, s := range l.known(d.ID, d.place(standby), l.last().Index()) {
		if s.value != leadsHere {
			return
		}
	}
	planned := slices.ContainsFunc(ring.PlannedSteps(l.last().Policy(d)), func(p keys.PlannedStep) bool {
		return p.Kind == keys.StepActivate && p.Due <= l.now+day+2*keys.ClockMargin
	})
	if !planned {
		l.t.Fatalf("%s signs with %s, which receivers cannot find, and stays there although they find %s", d.Name, active.Selector, standby.Selector)
	}
}
