package state

import (
	"iter"
	"slices"
	"strings"

	"authd/keys"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file moves a domain's keys. [keys.Ring.Next] chooses each step, but knows nothing of
// domains, pools or DNS checks. So keyFacts gathers what it needs, and stepKeys takes the steps.
// forecast takes them on a copy, to predict when they will happen, and [State.dueTimes] tells the
// leader when to act. A new input belongs in keyFacts, so that all three agree.
//
// Package keys explains slots, stages and urgent rings. A switch makes another key active, and is
// planned unless the ring is urgent. A planned rotation normally takes three [AdvanceDomain]
// commands. The first has Rotate, and makes the switch. The second has Keys, and publishes a new
// next key. The third revokes the old key 22 days later. The scenarios in testdata/rotations test
// this file.
//
// A keys.Time is on the key clock, which omits the jumps of cluster time. An int64 time is Unix
// time. [State.UnixTime] and [State.KeyTimeAt] convert them.

// A Ring holds a domain's keys of one algorithm.
//
// A domain in CNAME mode may be imported with a pasted key, at a selector for which it gets no
// CNAME. That key has an extra slot at the end of the ring. The extra slot has no target (a name at
// authd for a CNAME to point to), and never gets another key.
type Ring struct {
	keys.Ring
	Algorithm keys.Algorithm
	// Dropped is set if the domain no longer signs with the algorithm. The ring is removed when its
	// retired keys have been revoked.
	Dropped bool
}

// AdvanceDomain is the command that does whatever is due for a domain: it moves the keys, assesses
// the problems again, or purges the domain. The command does not name the work. Each node derives
// that from the state when it applies the command, so a duplicate or a proposal from a former
// leader is harmless.
type AdvanceDomain struct {
	ID ID `cbor:"1,keyasint"`
	// Keys has at most one fresh key per algorithm. Those that no slot needs are discarded.
	Keys []keys.Key `cbor:"2,keyasint,omitempty"`
	// Rotate allows a planned switch. The leader checks the customer's DNS first.
	Rotate bool `cbor:"3,keyasint,omitempty"`
}

func (AdvanceDomain) Code() apply.Code { return 48 }

func (w *writer) advanceDomain(c AdvanceDomain) Result {
	if _, ok := w.domains.Get(c.ID.tableKey()); !ok {
		return Result{ID: c.ID}
	}
	isExpired := func(d *Domain) bool { return d.DeleteAt != 0 && d.DeleteAt <= w.time }
	e := w.editDomain(c.ID, func(_, d *Domain) Result {
		if r := w.checkFreshKeys(d, c.Keys); r != nil {
			return rejected(r)
		}
		w.stepKeys(d, c.Keys, c.Rotate)
		if isExpired(d) && d.State == DomainDeleting {
			// DeleteAt is in cluster time, but retired keys wait by the key clock, which omits
			// jumps. After a jump, a purge could thus remove keys that mail in transit needs.
			d.DeleteAt = max(d.DeleteAt, w.lastRevocation(d))
		}
		return resultChanged
	})
	if e.Rejection == nil && isExpired(e.next) {
		w.purgeDomain(e.next)
		e.Changed = true
	}
	return e.Result
}

// stepKeys takes the steps that are due in the rings of d, such as publishing, activating or
// revoking a key. It can publish only the newly generated keys in fresh. It switches keys for a
// scheduled or requested rotation only if rotate is set.
//
// [writer.editDomain] also calls it, with no fresh keys and without rotate, if the command acts on
// d or has changed its VerifiedAt. Any such edit can therefore revoke a key, or replace an active
// key that is stolen or unreachable.
func (w *writer) stepKeys(d *Domain, fresh []keys.Key, rotate bool) {
	now, timing := w.KeyTime(), w.KeyTiming()
	for i := range d.Rings {
		r := &d.Rings[i]
		key := keyOf(fresh, r.Algorithm)
		for {
			f, _ := w.keyFacts(d, r, &w.watermarks, now)
			if due := w.rotationDueAt(d, r); rotate && due <= now {
				f.RotateBefore = due
			}
			step, ok := r.Next(&f, timing)
			if slot, at := w.abandonedNextKey(d, r); !ok && at != 0 && at <= w.time {
				step, ok = keys.Step{Slot: slot, To: keys.Empty}, true
			}
			lacksFreshKey := step.To == keys.NextKey && key.Payload == ""
			if !ok || lacksFreshKey {
				// If a fresh key is lacking, dueTimes asks the leader for one. That delays no
				// revocation or switch that is due, because Next returns those first.
				break
			}
			if step.To == keys.Empty && r.Slots[step.Slot].Stolen {
				d.StolenKeyCachedUntil = max(d.StolenKeyCachedUntil, w.goneFromCaches(w.time))
			}
			r.Apply(step, key, now)
			if step.To == keys.NextKey {
				key = keys.Key{} // A key may fill only one slot.
			}
		}
	}
}

// abandonedNextKey returns the slot of a next key in r, a ring of d, that must be revoked because d
// is being deleted, and the Unix time at which that is due. The time is 0 if there is no such key
// yet.
//
// A deleted domain keeps its next key at first, so that it can sign at once if it is restored. But
// the domain may be kept for much longer, so that its link host works for delivered mail, and no
// key should stay in DNS for that long. So the next key is revoked with the last retired key,
// though not before domainDeletionDelay has passed.
func (st State) abandonedNextKey(d *Domain, r *Ring) (slot int, at int64) {
	if d.State != DomainDeleting || r.mayHaveMailInTransit() || st.version4KeepsNoLinkHost() {
		return 0, 0
	}
	for i, s := range r.Slots {
		if s.Stage == keys.NextKey {
			return i, d.DeletingSince + domainDeletionDelay
		}
	}
	return 0, 0
}

func keyOf(list []keys.Key, a keys.Algorithm) keys.Key {
	for _, k := range list {
		if k.Algorithm() == a {
			return k
		}
	}
	return keys.Key{}
}

// keyFacts returns what [keys.Ring.Next] needs to know about r, a ring of d, at now. It leaves
// RotateBefore 0, so the result allows no scheduled or requested rotation.
//
// A record that the customer has just added counts only when older answers have expired from
// caches. The second result is the next time at which that happens, or [keys.Never].
func (st State) keyFacts(d *Domain, r *Ring, m *Watermarks, now keys.Time) (keys.Facts, keys.Time) {
	reaches, next := st.reaches(d, r, now)
	return keys.Facts{
		Now:              now,
		Servers:          m.Servers,
		Reach:            reaches,
		Stopped:          d.isStopped(r),
		AwaitRecordUntil: st.awaitRecordUntil(d, r),
		Hidden:           st.platformConfig.NodesHidden(),
		FastestServer:    m.FastestServer,
		StaleAfter:       st.staleAfter(d, r),
	}, next
}

// firstKeyTimeout is how long a domain's first key waits for a node that has not confirmed that it
// has the key, in seconds. It is twice the time after which such a node is stale, and sends
// resolvers to another node instead of denying the key.
const firstKeyTimeout = 20

// staleAfter returns how long the first key of r, a ring of d, must wait for a node that lacks it;
// see [keys.Facts.StaleAfter]. A short wait is enough if the node will be stale by then, and answer
// SERVFAIL, so that resolvers ask another. It returns 0, which selects the normal wait, if r has
// signed before, if d is not verified, or if a server might answer that the key does not exist.
//
// A secondary might, because it never knows that it is behind. And even a stale node denies the
// names that it lacks in a delegated zone that it already serves. That can happen if another
// delegated domain is at or above d, or if r was added to a zone that was in use.
func (st State) staleAfter(d *Domain, r *Ring) keys.Time {
	if r.Used || d.State != DomainVerified || st.version5WaitsLongForFirstKey() {
		return 0
	}
	for range st.platformConfig.Secondaries() {
		return 0
	}
	if d.Mode == zone.ModeDelegated && d.signedBeforeNextKeyOf(r) {
		return 0
	}
	isOtherZone := func(other *Domain) bool { return other.ID != d.ID && other.Mode == zone.ModeDelegated }
	for n := range d.Name.Suffixes() {
		if slices.ContainsFunc(st.OnceVerifiedDomainsNamed(n), isOtherZone) {
			return 0
		}
	}
	return min(firstKeyTimeout, st.KeyTiming().PropagationTimeout)
}

// signedBeforeNextKeyOf reports whether any key of d had already signed when the next key of r was
// published.
func (d *Domain) signedBeforeNextKeyOf(r *Ring) bool {
	i := slices.IndexFunc(r.Slots, func(s keys.Slot) bool { return s.Stage == keys.NextKey })
	for s := range d.allSlots() {
		if i >= 0 && s.Stage >= keys.Active && s.FirstSigned <= r.Slots[i].Since {
			return true
		}
	}
	return false
}

// forgetUse marks the rings of d as never used, once d is deleted and all its keys are revoked. Its
// empty key records are then served with a TTL of 0, like those of a new domain, so no resolver
// caches them. If the domain is restored later, its new key therefore need not wait an hour for
// caches, unless resolvers may still have answers from before this call.
//
// A domain that was never verified is left alone. If its rings count as used, another system has
// served its names, and resolvers may have cached those answers.
func (w *writer) forgetUse(d *Domain) {
	if d.State != DomainDeleting || d.WasNeverVerified() || d.hasKeys() || !d.hasUsedRing() || w.version5RemembersUse() {
		return
	}
	for i := range d.Rings {
		d.Rings[i].Used = false
	}
	w.delayNewKeys(d)
}

// delayNewKeys keeps any new key of d from starting to sign until resolvers have dropped the
// answers that they have now.
func (w *writer) delayNewKeys(d *Domain) {
	for _, item := range w.healthItems(d) {
		if item.Subject.IsKeyOrNSRecord() {
			d.health.DelayNewKey(item.Subject, w.KeyTimeAt(w.goneFromCaches(w.time)))
		}
	}
}

func (d *Domain) hasUsedRing() bool {
	return slices.ContainsFunc(d.Rings, func(r Ring) bool { return r.Used })
}

// awaitRecordUntil returns until when a stolen key of r, a ring of d, may go on signing while the
// record of the next key is in doubt, or 0 if it may not; see [keys.Facts.AwaitRecordUntil].
//
// One failed check may be a passing fault, and retiring the stolen key without a successor would
// stop mail. So the key waits, by default until 65 minutes after the theft was reported. That
// leaves time to end the theft within [keys.Timing.MaxExposure]. See
// TestStolenKeyOutlastsOneFailedCheck. The table shows the cases for the CNAME of a next key, with
// the variables of this function:
//
//	Last check                 confirmed  from                Wait?
//	missed it, unconfirmed     Reachable  0                   yes
//	found it again             Reachable  when caches expire  if that is by the deadline
//	confirmed that it is gone  Missing    0                   no
func (st State) awaitRecordUntil(d *Domain, r *Ring) keys.Time {
	if d.exposedSince == 0 || d.State != DomainVerified {
		return 0
	}
	timing := st.KeyTiming()
	deadline := d.exposedSince + timing.PropagationTimeout + timing.Cache
	for i, s := range r.Slots {
		if s.Stage != keys.NextKey || s.Stolen {
			continue
		}
		// Waiting helps only if no failure is confirmed. A next key counts as unreachable after the
		// first failed check, but an active key only after a confirmed one. So ask as if it were
		// active.
		confirmed, _ := st.reach(d, r, i, keys.Active)
		_, from := st.reach(d, r, i, keys.NextKey)
		if confirmed == keys.Reachable && from <= deadline {
			return deadline
		}
	}
	return 0
}

func (d *Domain) isStopped(r *Ring) bool { return r.Dropped || d.State == DomainDeleting }

// needsCustomer reports whether r, a ring of d, cannot rotate until the customer adds a record,
// because their DNS leads to no slot other than that of the active key.
func (st State) needsCustomer(d *Domain, r *Ring) bool {
	reaches, _ := st.reaches(d, r, keys.Never) // as they will be when caches have expired
	for i, reach := range reaches {
		if reach == keys.Reachable && i != r.Active() {
			return false
		}
	}
	return true
}

// rotationDueAt returns the time from which the active key of r, a ring of d, is due for rotation,
// or [keys.Never] if no key is active. That is the end of the pool's period with the domain's
// jitter, or earlier if somebody has requested a rotation. The switch itself also needs a next key
// that is ready.
//
// Once that time has come, callers also use it as [keys.Facts.RotateBefore], which makes a key due
// if its Since is earlier. The result must therefore be later than the active key's Since.
func (st State) rotationDueAt(d *Domain, r *Ring) keys.Time {
	active := r.Active()
	if active < 0 {
		return keys.Never
	}
	s := &r.Slots[active]
	if s.Since == 0 {
		// [keys.Ring.Apply] sets Since to 0 when a retired key stands in for a failed successor.
		// Such a key is due at once. FirstSigned is above 0, and never in the future.
		return s.FirstSigned
	}
	due := s.Since + st.rotationPolicy(d).JitteredPeriod(d.ID[:])
	for _, q := range d.requests {
		if s.Since < q.before && st.isOpen(q) {
			// q.before has normally passed. But a key that became active in this second must wait
			// for the next. Otherwise q would cover its successor too, and cause a second switch.
			due = min(due, q.before)
		}
	}
	return due
}

// A PlannedStep is a step in the life of a key, such as its activation or revocation, with the Unix
// time at which it is expected.
type PlannedStep struct {
	keys.Step
	At int64
}

// forecast iterates over the steps that ring, which belongs to d, is expected to take from start
// on. It changes nothing. Like stepKeys, it asks the ring for each step, but when none is due, it
// skips ahead in time.
//
// It assumes that the leader acts at once and has fresh keys, that name servers get each change
// after lag, and that the customer changes nothing. It plans no rotation after the first switch,
// and ends when time alone brings no further step.
//
// It also ends, silently, after 32 steps and waits. [State.Exposure] may then be unable to say when
// a stolen key stops verifying. lastRevocation never reaches that limit: the ring of a deleted
// domain retires its active key, and then needs at most one wait and one step for each slot, plus
// one wait for a scheduled rotation.
func (st State) forecast(d *Domain, ring *Ring, start, lag keys.Time) iter.Seq[PlannedStep] {
	const maxRounds = 32 // steps and waits; replacing every key of a ring takes about 20
	return func(yield func(PlannedStep) bool) {
		r, now := ring.clone(), start
		marks, timing := st.watermarks, st.KeyTiming()
		rotateAt := st.rotationDueAt(d, &r)
		for round := 0; round < maxRounds && now != keys.Never; round++ {
			// Pretend that the name servers get any next key that they still lack. noteWaits
			// records when the newest was published, and caughtUp adds a mark at now+lag if needed.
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
			// The zero Key stands for a fresh one. It has no public half, so IsLost is false.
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

// lastRevocation returns the Unix time at which d, which is being deleted, is expected to revoke
// its last retired key, or 0 if it has none.
func (st State) lastRevocation(d *Domain) (at int64) {
	for i := range d.Rings {
		for step := range st.forecast(d, &d.Rings[i], st.KeyTime(), 0) {
			at = max(at, step.At)
		}
	}
	return at
}

// restartNextKeys restarts the wait of the next keys of d, a delegated domain that has just been
// verified, if secondaries serve delegated zones. They get the zone only now, so its keys are new
// to them. Until then they may deny the keys, because they have another tenant's version of the
// zone, or only its parent.
func (w *writer) restartNextKeys(d *Domain) {
	if d.Mode != zone.ModeDelegated || !w.platformConfig.HasSecondaryForDelegatedZones() {
		return
	}
	for s := range d.allSlots() {
		if s.Stage == keys.NextKey {
			s.Since = w.KeyTime()
		}
	}
}

// updateRings gives a delegated domain the algorithms of its pool, and removes the rings that are
// no longer needed. It also removes the slot of an imported key that has no CNAME, once that key is
// revoked and no longer pasted. A domain in CNAME mode keeps its algorithms, because its customer
// would have to add a record for each new slot.
func (st State) updateRings(d *Domain) {
	if d.Mode == zone.ModeCNAME {
		for i := range d.Rings {
			r := &d.Rings[i]
			last := len(r.Slots) - 1
			// An extra slot outlasts its key for as long as the customer keeps the pasted key. DNS
			// checks then still look at that record, and an emergency can still report it.
			if d.TargetIndex(r, last) < 0 && r.Slots[last].Stage == keys.Empty && !d.HasKeyCopy(r, last) {
				r.Slots = r.Slots[:last]
			}
		}
		return
	}
	algorithms := st.rotationPolicy(d).Algorithms
	hasSuccessor := false // whether one of the pool's algorithms has an active key
	for _, a := range algorithms {
		if d.ring(a) == nil {
			r := newDelegatedRing(d.ID, a)
			r.Used = d.Rings[0].Used // The domain may have had these selectors before.
			d.Rings = append(d.Rings, r)
		}
		hasSuccessor = hasSuccessor || d.ring(a).Active() >= 0
	}
	for i := range d.Rings {
		r := &d.Rings[i]
		// If the pool changes from RSA to Ed25519, dropping RSA at once would stop mail. So the RSA
		// key signs until an Ed25519 key does.
		isNeeded := !hasSuccessor && r.Active() >= 0
		r.Dropped = !slices.Contains(algorithms, r.Algorithm) && !isNeeded
	}
	d.Rings = slices.DeleteFunc(d.Rings, func(r Ring) bool {
		return r.Dropped && !r.mayHaveMailInTransit() && d.exposedSince == 0
	})
}

func (r Ring) clone() Ring {
	r.Slots = slices.Clone(r.Slots)
	return r
}

// mayHaveMailInTransit reports whether r has an active or retired key.
func (r Ring) mayHaveMailInTransit() bool {
	return slices.ContainsFunc(r.Slots, func(s keys.Slot) bool { return s.Stage >= keys.Active })
}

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

// hasSigned reports whether the latest key in any slot of d has been active. It skips next keys:
// after a restore, those have a FirstSigned as a precaution, although they may never have signed.
// See [keys.Ring.Recover].
func (d *Domain) hasSigned() bool {
	for s := range d.allSlots() {
		if s.FirstSigned != 0 && s.Stage != keys.NextKey {
			return true
		}
	}
	return false
}

// SlotBySelector returns the slot with the given DKIM selector, even if it holds no key.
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
// It returns -1 for a delegated domain, and for an imported key whose selector has no CNAME,
// because the customer has pasted it.
func (d *Domain) TargetIndex(r *Ring, slot int) int {
	return slices.Index(d.CustomerNames.DKIMSelectors, r.Slots[slot].Selector)
}

// isExtraSlot reports whether selector is that of an imported key that only the customer publishes.
func (d *Domain) isExtraSlot(selector string) bool {
	return d.Mode == zone.ModeCNAME && !slices.Contains(d.CustomerNames.DKIMSelectors, selector)
}

// KeyRecordName returns the name at which authd serves the key record of one of the selectors of d.
// It reports false for an imported key that only the customer publishes, as a pasted key.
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
