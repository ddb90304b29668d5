package keys

import (
	"cmp"
	"sort"
)

// This file decides when a DKIM key is published, signs, and is revoked.
//
// A key cannot simply be overwritten. Receivers cache its record, and verify mail days after it was
// signed. So the next key must be in DNS early, and the previous one must stay. The customer edits
// their DNS only once, so the keys take turns in fixed selectors, called slots. This is how the
// three slots of shop.example go through a rotation and a theft:
//
//	                                    k1       k2       k3
//	day 0                               active   next     empty
//	day 90: a rotation is due           retired  active   next
//	day 112: k1's mail has arrived      empty    active   next
//	day 170: k2 is reported as stolen   next     retired  active
//	ten minutes later                   next     empty    active
//
// A mail server fetches the active key. It may go on signing for a while without asking again,
// which is its lease. Durations in comments are those of [DefaultTiming].
//
// Every node must take the same steps, so a change to the rules needs a storage version.
// test/keymodel explores the rules, and its TestMutations matches pieces of this file's text.
// testdata/rotations has more examples.

// A Time is a reading of the key clock, in seconds. That is the clock by which keys wait for their
// next step. It shows the cluster's time minus all forward jumps of that time, so that a wrong
// system clock cannot shorten a wait. It may therefore stop, but never runs faster than real time.
// Readings are positive.
type Time int64

// Never is a [Time] that is later than any real one. It stands for an event that will not happen.
const Never Time = 1 << 60

// A Stage says where a slot is in the life cycle of its key: empty, next key, active or retired.
type Stage uint8

const (
	Empty   Stage = iota // the record has an empty p= tag
	NextKey              // the key is published, and has not signed; the API says "standby"
	Active               // mail servers get the key
	Retired              // the key stays published for mail in transit
)

// String returns the stage's name in the API.
func (s Stage) String() string { return [...]string{"empty", "standby", "active", "retired"}[s] }

// A Slot is a selector and the key that is published under it.
type Slot struct {
	Selector string
	Key      Key
	Stage    Stage
	Since    Time // when the stage began; 0 for a retired key that is active again

	// Stolen is set when the key is reported as stolen, and stays set until the slot gets a new
	// key. The owner of shop.example may have pasted the public key into a TXT record instead of
	// adding the CNAME. Revoking the key does not remove that record, so authd must go on warning
	// about it.
	Stolen bool

	// FirstSigned is when mail servers may first have got the key, or 0. It too stays until the
	// slot gets a new key. [Ring.Next] does not read it, but replicated code in package state does,
	// for example to decide whether a thief can have fetched the key.
	FirstSigned Time
}

// A Ring holds a domain's keys of one algorithm. At most one is active.
type Ring struct {
	Slots []Slot
	Used  bool // a key may have signed, so receivers may have cached the records
}

// A Reach is what the customer's DNS has at a selector, and so says whether receivers find the
// slot's key. A new record counts only when the answer that it replaced has expired from caches.
type Reach uint8

const (
	Missing   Reach = iota // nothing that verifies
	Reachable              // a CNAME or delegation that leads to the slot
	Pasted                 // a TXT record with the slot's key, which authd cannot replace or revoke
	Partial                // like Reachable, but only at half or more of the customer's name servers
)

// Facts holds all that [Ring.Next] needs to know besides the ring itself, such as the time, the
// progress of the name servers, and which slots receivers reach.
type Facts struct {
	Now          Time
	Servers      Watermark // since when all nodes and secondaries have served each change
	Reach        []Reach   // by slot
	RotateBefore Time      // a key that was activated earlier is due for rotation; 0 if none is
	Stopped      bool      // the domain or algorithm is being deleted

	// One check that misses a next key's record makes the slot's Reach Missing, although the record
	// is probably still there. The record is then "in doubt", until a check confirms the failure,
	// or until one finds the record and caches have expired. Retiring a stolen key meanwhile could
	// stop mail for nothing, so rule 6 of [Ring.Next] waits until AwaitRecordUntil. It is 0 if no
	// next key is worth waiting for.
	AwaitRecordUntil Time

	// Hidden is set if receivers query only secondaries, and not the nodes. No receiver can then
	// find a new key before a secondary has it. So even an urgent ring waits for FastestServer, the
	// watermark of the secondary that is furthest ahead.
	Hidden        bool
	FastestServer Watermark

	// StaleAfter applies to the first key of a ring. It is how soon after the key's publication
	// each server that lacks it is stale, and answers SERVFAIL, so that resolvers ask another
	// server. It is 0 if a server might answer that the key does not exist instead.
	StaleAfter Time
}

// Timing holds the waits of the life cycle, in seconds.
type Timing struct {
	Cache              Time // how long a resolver may keep an answer
	PropagationTimeout Time // how long an urgent switch waits for a name server
	Grace              Time // how long mail servers have to drop a stolen key
	Lease              Time // the greatest age of the data with which a mail server may sign
	Transit            Time // how long a signature must verify
}

// DefaultTiming returns the waits of a production cluster. Replicated commands depend on them, so a
// change needs a storage version.
func DefaultTiming() Timing {
	const minute, day = 60, 24 * 3600
	return Timing{
		Cache:              60 * minute,
		PropagationTimeout: 5 * minute,
		Grace:              10 * minute,
		Lease:              7 * day,
		Transit:            15 * day, // DKIM2 signatures are valid for 14 days (draft-ietf-dkim-dkim2-spec)
	}
}

// TTL returns the TTL of key records, in seconds. It is half of the time for which authd waits for
// caches, because some resolvers keep an answer too long.
func (t Timing) TTL() uint32 { return uint32(t.Cache / 2) }

// MaxExposure returns how long after the last report of a theft receivers may still accept a stolen
// key, unless the customer has pasted it. In the worst case, the same 75 minutes pass twice:
//
//   - Another stolen key must leave its slot (Grace). The successor that is published there must
//     reach the name servers (PropagationTimeout) and the caches (Cache) before it signs.
//   - Mail servers must then drop the stolen key (Grace), and its revocation must reach the name
//     servers and the caches too.
func (t Timing) MaxExposure() Time { return 2 * (t.Grace + t.PropagationTimeout + t.Cache) }

// A Step moves a slot to another stage.
type Step struct {
	Slot int
	To   Stage
}

// Next returns the step that is due, and reports whether there is one. The caller applies the step,
// and asks again.
//
// A ring is urgent if it has no active key, or if that key is stolen, has lost its private half, or
// is in a slot that receivers do not reach (see [Reach]). A successor must be neither stolen nor
// lost, and receivers must reach its slot. A Partial reach counts only as an urgent ring's last
// resort. The first rule that applies wins:
//
//  1. Revoke a key that is not active: a stolen one after 10 minutes in its stage, any other
//     retired one after 22 days, and a lost next key at once.
//  2. If the ring is stopped, because its domain or algorithm is being deleted, retire the active
//     key. No later rule applies.
//  3. If the ring is urgent or a rotation is due, activate the newest next key that receivers can
//     see. That normally takes an hour; see [Ring.visibleBefore]. The old key retires.
//  4. If the ring is urgent, activate the key that retired last among the possible successors.
//  5. If receivers reach no next key, publish a fresh key in the first empty slot that they reach.
//     A pasted key does not count here, because its record would not lead to the fresh key.
//  6. If no other slot can hold a successor soon, retire a stolen or lost active key to free its
//     own slot, unless it is pasted. The ring then has no key to sign with. Unless the key is lost,
//     this rule waits until [Facts.AwaitRecordUntil].
//
// So even a stolen key normally signs until a successor is ready, and the customer's mail does not
// stop. But if shop.example has only the CNAME for k1, rule 6 retires a stolen key at once. The
// slot gets a fresh key 10 minutes later, which signs after another hour.
//
// Next never waits for a mail server. It relies on each one to stop signing when its lease ends.
//
// A new rule must keep Next monotonic, because [Ring.Due] does a binary search. Once Next returns a
// step that needs no fresh key, it must return such a step at every later f.Now, if nothing else
// changes (TestDueAgreesWithNext).
func (r *Ring) Next(f *Facts, t Timing) (Step, bool) {
	// Rule 1. If a key retired before drained, its leases have ended, and its last mail has
	// arrived. Grace counts from the start of the stage, and not from the report of the theft. So a
	// key that retired yesterday is revoked as soon as it is reported.
	drained := f.Now - t.Transit - t.Lease
	for i, s := range r.Slots {
		if s.Stage == Empty || s.Stage == Active {
			continue
		}
		isPastGrace := s.Stolen && s.Since < f.Now-t.Grace
		hasDrained := s.Stage == Retired && s.Since < drained
		if isPastGrace || hasDrained {
			return Step{i, Empty}, true
		}
		if s.Stage == NextKey && s.Key.IsLost() {
			return Step{i, Empty}, true
		}
	}

	active := r.Active()
	if f.Stopped {
		// Rule 2.
		return Step{active, Retired}, active >= 0
	}

	urgent := r.IsUrgent(f)
	// The remaining rules look for slots with this reach. Mail fails at some receivers if the reach
	// is partial, so only an urgent ring uses such a slot, and only as the last resort.
	reach := Reachable
	if urgent && !r.hasBetterThanPartial(f) {
		reach = Partial
	}
	// Rule 3. A ring that is not urgent has an active key.
	if urgent || r.Slots[active].Since < f.RotateBefore {
		if i := r.newest(f, NextKey, reach, r.visibleBefore(f, t, urgent)); i >= 0 {
			return Step{i, Active}, true
		}
	}
	// Rule 4. No next key is ready, but a retired key is still in DNS, so it needs no wait.
	if i := r.newest(f, Retired, reach, f.Now+1); urgent && i >= 0 {
		return Step{i, Active}, true
	}

	empty := r.first(f, Empty, reach)
	unusable := active >= 0 && !r.Slots[active].isUsable()
	switch {
	case r.first(f, NextKey, reach) >= 0:
		// The successor exists. If it is stolen too, rule 1 soon frees its slot.
	case empty >= 0:
		// Rule 5.
		return Step{empty, NextKey}, true
	case f.Now < f.AwaitRecordUntil && active >= 0 && !r.Slots[active].Key.IsLost():
		// The successor's record is only in doubt, so the active key goes on signing. A lost key
		// cannot sign, so it gains nothing by waiting.
	case unusable && f.Reach[active] != Pasted && !r.freesSlotSoon(f, reach):
		// Rule 6. Retiring a pasted key would not help: the customer's TXT record would still
		// verify a thief's mail, and would not lead to a new key in this slot.
		return Step{active, Retired}, true
	}
	return Step{}, false
}

// Due returns the first time from f.Now on at which [Ring.Next] activates, retires or revokes a
// key, if the other facts do not change. It returns [Never] if there is none. It ignores steps that
// publish a key, because those wait for the leader to generate one.
func (r *Ring) Due(f Facts, t Timing) Time {
	const horizon = 1 << 22 // 48 days, which is longer than any wait
	start := f.Now
	isDue := func(wait int) bool {
		f.Now = start + Time(wait)
		step, ok := r.Next(&f, t)
		return ok && step.To != NextKey
	}
	switch {
	case isDue(0):
		return start
	case !isDue(horizon):
		return Never
	}
	// The binary search requires that once a step is due, one is also due at every later time.
	return start + Time(sort.Search(horizon, isDue))
}

// IsUrgent reports whether r needs another key at once. It does if it has no active key, or if the
// active key is stolen, has lost its private half, or cannot be found through the customer's DNS.
func (r *Ring) IsUrgent(f *Facts) bool {
	active := r.Active()
	return active < 0 || !r.Slots[active].isUsable() || f.Reach[active] == Missing
}

// isUsable reports whether authd, and no thief, has the private key.
func (s *Slot) isUsable() bool { return !s.Stolen && !s.Key.IsLost() }

// hasBetterThanPartial reports whether a ring that urgently needs a key can get one that all
// receivers find, and not only those that ask some of the customer's name servers. That takes a
// [Reachable] slot, or a retired key that the customer has pasted and that is neither stolen nor
// lost.
//
// A Reachable slot does not count if its active or retired key has lost its private half, and is
// not stolen. Such a key cannot sign, but keeps the slot for 22 days after it retires.
func (r *Ring) hasBetterThanPartial(f *Facts) bool {
	for i, s := range r.Slots {
		isDraining := s.Stage >= Active && s.Key.IsLost() && !s.Stolen
		canHoldKey := f.Reach[i] == Reachable && !isDraining
		hasPastedKey := f.Reach[i] == Pasted && s.Stage == Retired && s.isUsable()
		if canHoldKey || hasPastedKey {
			return true
		}
	}
	return false
}

// visibleBefore returns the time before which a next key must have been published to sign now.
//
// A receiver may use an answer that any name server gave an hour ago. So all name servers must have
// had the key by then, and a planned rotation waits indefinitely for one that is behind.
//
// A ring is urgent if its mail already fails or can be forged, so it cannot afford that wait. It
// assumes that the servers have a key after the propagation timeout, so it waits 65 minutes at
// most, unless f.Hidden is set. The price is that a name server that is cut off, but still answers
// receivers, denies the new key.
//
// A ring's first key does not wait for caches, because receivers have had no reason to ask for it.
// If a customer's own test looked up the selector too early, the first mail can fail at that
// resolver. Nor does it wait for a silent server beyond [Facts.StaleAfter].
func (r *Ring) visibleBefore(f *Facts, t Timing, urgent bool) Time {
	oldestAnswer := f.Now
	if r.Used {
		oldestAnswer -= t.Cache
	}
	served := f.Servers.AsOf(oldestAnswer)
	if !urgent {
		return served
	}
	timedOut := oldestAnswer - t.PropagationTimeout
	if !r.Used && f.StaleAfter != 0 {
		timedOut = oldestAnswer - f.StaleAfter
	}
	if f.Hidden {
		timedOut = min(timedOut, f.FastestServer.AsOf(oldestAnswer))
	}
	return max(served, timedOut)
}

// newest returns the slot that most recently entered the given stage before the given time, or -1
// if there is none. It considers only slots that have the given reach or a pasted key, and skips
// keys that are stolen or have lost their private half.
func (r *Ring) newest(f *Facts, stage Stage, reach Reach, before Time) int {
	best := -1
	for i, s := range r.Slots {
		if s.Stage != stage || s.Since >= before || !s.isUsable() {
			continue
		}
		if f.Reach[i] != reach && f.Reach[i] != Pasted {
			continue
		}
		if best < 0 || s.Since > r.Slots[best].Since {
			best = i
		}
	}
	return best
}

// first returns the first slot that has the given stage and reach, or -1.
func (r *Ring) first(f *Facts, stage Stage, reach Reach) int {
	for i, s := range r.Slots {
		if s.Stage == stage && f.Reach[i] == reach {
			return i
		}
	}
	return -1
}

// freesSlotSoon reports whether a slot with the given reach will soon be empty. That is so if its
// key is retired and stolen, because such a key is revoked after ten minutes, and not after 22
// days.
func (r *Ring) freesSlotSoon(f *Facts, reach Reach) bool {
	for i, s := range r.Slots {
		if s.Stage == Retired && s.Stolen && f.Reach[i] == reach {
			return true
		}
	}
	return false
}

// Active returns the slot whose key signs, or -1.
func (r *Ring) Active() int {
	for i, s := range r.Slots {
		if s.Stage == Active {
			return i
		}
	}
	return -1
}

// Apply performs a step without checking it. The step normally comes from [Ring.Next], but package
// state also builds steps itself, to set up a new ring, and to stop signing in an emergency. A step
// to [Active] also retires the key that was active. fresh is the newly generated key that a step to
// [NextKey] publishes. Other steps ignore it.
func (r *Ring) Apply(step Step, fresh Key, now Time) {
	s, since := &r.Slots[step.Slot], now
	switch step.To {
	case Empty:
		s.Key = Key{}
	case NextKey:
		*s = Slot{Selector: s.Selector, Key: fresh}
	case Active:
		if old := r.Active(); old >= 0 {
			r.Apply(Step{old, Retired}, Key{}, now)
		}
		if s.Stage == Retired {
			since = 0 // it was replaced for a reason, so its next rotation is due at once
		} else {
			s.FirstSigned = cmp.Or(s.FirstSigned, now)
		}
		r.Used = true
	}
	s.Stage, s.Since = step.To, since
}

// Recover adjusts a ring that was restored from a backup. The old cluster may have run on after the
// backup, so any key may have signed or been replaced in DNS since. Next keys and retired keys
// therefore start their waits again. And in case of a later theft, a next key counts as one that
// mail servers have fetched.
func (r *Ring) Recover(now Time) {
	for i := range r.Slots {
		s := &r.Slots[i]
		if s.Stage == NextKey {
			s.FirstSigned = cmp.Or(s.FirstSigned, s.Since)
		}
		if s.Stage != Active {
			s.Since = now
		}
	}
	r.Used = true // perhaps only after the backup
}
