package state

import (
	"iter"
	"slices"
	"strings"

	"authd/keys"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A Ring holds a domain's keys of one algorithm. In CNAME mode, each slot has a target, except for
// an extra last slot that holds an imported key of which the customer has pasted a copy.
type Ring struct {
	keys.Ring
	Algorithm keys.Algorithm
	// Dropped is set if the domain no longer signs with the algorithm. The ring is removed when its
	// retired keys have been revoked.
	Dropped bool
}

func (r Ring) clone() Ring {
	r.Slots = slices.Clone(r.Slots)
	return r
}

// mayHaveMailInTransit reports whether r has an active or retired key.
func (r Ring) mayHaveMailInTransit() bool {
	return slices.ContainsFunc(r.Slots, func(s keys.Slot) bool { return s.Stage >= keys.Active })
}

// ring returns the ring of algorithm a, or nil.
func (d *Domain) ring(a keys.Algorithm) *Ring {
	for i := range d.Rings {
		if d.Rings[i].Algorithm == a {
			return &d.Rings[i]
		}
	}
	return nil
}

// allSlots iterates over the slots of d, which may be nil, including the empty ones.
func (d *Domain) allSlots() iter.Seq[*keys.Slot] {
	return func(yield func(*keys.Slot) bool) {
		if d == nil {
			return
		}
		for _, r := range d.Rings {
			for i := range r.Slots {
				if !yield(&r.Slots[i]) {
					return
				}
			}
		}
	}
}

// Slots iterates over the slots of d that hold a key.
func (d *Domain) Slots() iter.Seq[keys.Slot] {
	return func(yield func(keys.Slot) bool) {
		for s := range d.allSlots() {
			if s.Stage != keys.Empty && !yield(*s) {
				return
			}
		}
	}
}

func (d *Domain) hasKeys() bool {
	for range d.Slots() {
		return true
	}
	return false
}

// hasSigned reports whether a key of d has ever been active.
func (d *Domain) hasSigned() bool {
	for s := range d.allSlots() {
		if s.FirstSigned != 0 && s.Stage != keys.Standby {
			return true
		}
	}
	return false
}

// SlotBySelector returns the slot with the given DKIM selector, which may be empty.
func (d *Domain) SlotBySelector(selector string) (keys.Slot, bool) {
	for s := range d.allSlots() {
		if s.Selector == selector {
			return *s, true
		}
	}
	return keys.Slot{}, false
}

// SigningKeys returns the active slots whose private keys exist, with RSA first.
func (d *Domain) SigningKeys() (list []keys.Slot) {
	for s := range d.Slots() {
		if s.Stage == keys.Active && !s.Key.IsLost() {
			list = append(list, s)
		}
	}
	if len(list) > 1 && list[0].Key.Algorithm() != keys.RSA {
		slices.Reverse(list)
	}
	return list
}

// TargetIndex returns the index of a slot of r in d.Targets.Keys and d.CustomerNames.DKIMSelectors.
// It returns -1 for a delegated domain, and for the extra slot of a pasted key.
func (d *Domain) TargetIndex(r *Ring, slot int) int {
	return slices.Index(d.CustomerNames.DKIMSelectors, r.Slots[slot].Selector)
}

// isExtraSlot reports whether selector is that of an imported key that only the customer publishes.
func (d *Domain) isExtraSlot(selector string) bool {
	return d.Mode == zone.ModeCNAME && !slices.Contains(d.CustomerNames.DKIMSelectors, selector)
}

// KeyRecordName returns the name at which authd serves the key record of one of the selectors of d.
// It reports false for the extra slot of a pasted key.
func (d *Domain) KeyRecordName(selector string) (dnsdata.Name, bool) {
	if d.Mode == zone.ModeDelegated {
		name, err := d.selectorName(selector)
		return name, err == nil
	}
	if i := slices.Index(d.CustomerNames.DKIMSelectors, selector); i >= 0 {
		return d.Targets.Keys[i].Name, true
	}
	return "", false
}

// selectorName returns the name at which receivers look up a selector of d.
func (d *Domain) selectorName(selector string) (dnsdata.Name, error) {
	if !strings.Contains(selector, ".") {
		return d.Name.Child(selector, domainKeyLabel)
	}
	// An imported selector may have several labels (RFC 6376, section 3.1).
	return d.Name.Child(append(strings.Split(selector, "."), domainKeyLabel)...)
}

// newDelegatedRing returns an empty ring for a delegated domain. Its selectors contain part of the
// ID, so that receivers have no cached answers from an earlier domain with the same name.
func newDelegatedRing(id ID, a keys.Algorithm) Ring {
	r := Ring{Algorithm: a}
	for i := range uint8(platform.DefaultSlotCount) {
		r.Slots = append(r.Slots, keys.Slot{Selector: keys.SlotLabel(a, i+1) + "-" + id.String()[:6]})
	}
	return r
}

func (st State) rotationPolicy(d *Domain) keys.Policy {
	pool, _ := st.platformConfig.Pool(d.Pool)
	return pool.RotationPolicy
}

// keyFacts returns the facts of r, a ring of d, at now, and the time at which a link next changes
// by itself. It leaves RotateBefore 0, so the facts allow no planned switch.
func (st State) keyFacts(d *Domain, r *Ring, m *Watermarks, now keys.Time) (keys.Facts, keys.Time) {
	links, next := st.links(d, r, st.UnixTime(now))
	return keys.Facts{
		Now:           now,
		Servers:       m.Servers,
		Links:         links,
		Stopped:       d.isStopped(r),
		Hidden:        st.platformConfig.NodesHidden(),
		FastestServer: m.FastestServer,
	}, st.keyDeadline(next)
}

func (d *Domain) isStopped(r *Ring) bool { return r.Dropped || d.State == DomainDeleting }

// needsCustomer reports whether r, a ring of d, cannot switch as planned until the customer adds
// a record.
func (st State) needsCustomer(d *Domain, r *Ring) bool {
	links, _ := st.links(d, r, int64(keys.Never))
	for i, link := range links {
		if link == keys.Linked && i != r.Active() {
			return false
		}
	}
	return true
}

// RotationDueAt returns the Unix time from which the active key of r, a ring of d, is due for
// rotation by the period, a request or a [Rotation]. It returns 0 if no key is active.
func (st State) RotationDueAt(d *Domain, r *Ring) int64 {
	return st.UnixTime(st.rotationDueAt(d, r))
}

// rotationDueAt is like [State.RotationDueAt], but returns [keys.Never] if no key is active.
func (st State) rotationDueAt(d *Domain, r *Ring) keys.Time {
	active := r.Active()
	if active < 0 {
		return keys.Never
	}
	s := &r.Slots[active]
	if s.Since == 0 {
		return s.FirstSigned
	}
	due := s.Since + st.rotationPolicy(d).JitteredPeriod(d.ID[:])
	for _, q := range d.requests {
		if s.Since < q.before && st.isOpen(q) {
			// A successor that was activated any sooner would be due as well.
			due = min(due, q.before)
		}
	}
	return due
}

// A PlannedStep is a step that is expected at a Unix time.
type PlannedStep struct {
	keys.Step
	At int64
}

// Forecast returns the steps that r, a ring of d, takes from the Unix time now on, up to the next
// switch and the revocations after it. It assumes that name servers and the leader keep up, and
// that the customer changes nothing.
func (st State) Forecast(d *Domain, r *Ring, now int64) []PlannedStep {
	return slices.Collect(st.forecast(d, r, st.keyTimeFor(now), 0))
}

// forecast implements [State.Forecast], for name servers that get each change after lag.
func (st State) forecast(d *Domain, ring *Ring, start, lag keys.Time) iter.Seq[PlannedStep] {
	const maxRounds = 32 // steps and waits; replacing every key of a ring takes about 20
	return func(yield func(PlannedStep) bool) {
		r, now := ring.clone(), start
		marks, timing := st.watermarks, st.KeyTiming()
		rotateAt := st.rotationDueAt(d, &r)
		for round := 0; round < maxRounds && now != keys.Never; round++ {
			marks.noteWaits(&r)
			marks = marks.caughtUp(now + lag)
			f, changesAt := st.keyFacts(d, &r, &marks, now)
			if rotateAt <= now {
				f.RotateBefore = rotateAt
			} else {
				changesAt = min(changesAt, rotateAt)
			}
			step, ok := r.Next(&f, timing)
			if !ok {
				now = min(r.Due(f, timing), changesAt)
				continue
			}
			r.Apply(step, keys.Key{}, now)
			if step.To == keys.Active {
				rotateAt = keys.Never
			}
			if !yield(PlannedStep{step, st.UnixTime(now)}) {
				return
			}
		}
	}
}

// A Wait says why a ring does not switch to its next key now.
type Wait uint8

const (
	WaitNone     Wait = iota
	WaitSchedule      // the active key is not due
	WaitCustomer      // the customer's DNS leads to no other slot
	WaitSlot          // a key must be revoked before the next one can be published
	WaitServers       // not all name servers have the next key
	WaitCaches        // resolvers may still have an older answer
	WaitStopped       // the domain or the algorithm is being deleted
)

// NextSwitch returns the Unix time at which [State.Forecast] expects r, a ring of d, to activate a
// key, or 0 if it does not. It also returns what r is waiting for.
func (st State) NextSwitch(d *Domain, r *Ring, now int64) (int64, Wait) {
	keyNow := st.keyTimeFor(now)
	if d.isStopped(r) {
		return 0, WaitStopped
	}
	for step := range st.forecast(d, r, keyNow, 0) {
		if step.To != keys.Active {
			continue
		}
		at, s := st.KeyTimeAt(step.At), &r.Slots[step.Slot]
		switch {
		case at <= keyNow:
			return st.UnixTime(at), WaitNone
		case at == st.rotationDueAt(d, r):
			return st.UnixTime(at), WaitSchedule
		case s.Stage >= keys.Active:
			return st.UnixTime(at), WaitSlot
		case s.Stage == keys.Standby && s.Since >= st.watermarks.Servers.UpTo():
			return st.UnixTime(at), WaitServers
		}
		return st.UnixTime(at), WaitCaches
	}
	return 0, WaitCustomer
}
