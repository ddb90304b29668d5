package keys

import (
	"cmp"
	"sort"
)

// A Time is a reading of the key clock, in seconds. The key clock is cluster
// time minus all its jumps, so it may stop, but never outruns real time.
// Readings are positive.
type Time int64

// Never is later than any reading of the key clock.
const Never Time = 1 << 60

// A Stage is the position of a slot in the cycle.
type Stage uint8

const (
	Empty   Stage = iota // the record has an empty p= tag
	Standby              // the key is published, and has not signed
	Active               // signers get the key
	Retired              // the key stays published for mail in transit
)

// String returns the stage's name in the API.
func (s Stage) String() string { return [...]string{"empty", "standby", "active", "retired"}[s] }

// A Slot is a selector and the key that is published under it.
type Slot struct {
	Selector string
	Key      Key
	Stage    Stage
	Since    Time // when the stage began; 0 for a key that is active again
	Leaked   bool // outlasts the key, because a pasted copy may do so too

	// FirstSigned is when signers may first have got the key, or 0. It outlasts the key too. No rule
	// reads it: it tells an emergency whether a thief can have the key.
	FirstSigned Time
}

// A Ring holds a domain's keys of one algorithm. At most one is active.
type Ring struct {
	Slots []Slot
	Used  bool // a key may have signed, so receivers may have cached the records
}

// A Link is what the customer's DNS has at a selector. A new record counts only
// when the answer that it replaced has expired from caches.
type Link uint8

const (
	Missing Link = iota // nothing that verifies
	Linked              // a CNAME or delegation that leads to the slot
	Pasted              // a TXT copy of the key
	Partial             // like Linked, but only at half or more of the customer's name servers
)

// Facts is all that the rules know about the world outside a ring.
type Facts struct {
	Now          Time
	Servers      Watermark // of all nodes and secondaries
	Links        []Link    // by slot
	RotateBefore Time      // a key that was activated earlier is due for rotation
	Stopped      bool      // the domain or algorithm is being deleted

	// AwaitLinkUntil is how long a leaked key may wait for the link of a standby that is only in
	// doubt, before it retires to free its own slot. It is 0 if there is no such standby.
	AwaitLinkUntil Time

	// Hidden is set if receivers query only secondaries. Even an urgent key must then reach one of
	// them, whose progress is FastestServer.
	Hidden        bool
	FastestServer Watermark
}

// Timing holds the waits of the life cycle, in seconds.
type Timing struct {
	Cache              Time // how long a resolver may keep an answer
	PropagationTimeout Time // how long an urgent switch waits for a name server
	Grace              Time // how long signers have to drop a leaked key
	Lease              Time // the greatest age of the data with which a signer may sign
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

// TTL returns the TTL of key records, in seconds. The other half of the cache period allows for
// resolvers that keep an answer too long.
func (t Timing) TTL() uint32 { return uint32(t.Cache / 2) }

// MaxExposure returns how long after the last report of a leak a key may verify, unless it is
// pasted.
func (t Timing) MaxExposure() Time { return 2 * (t.Grace + t.PropagationTimeout + t.Cache) }

// A Step moves a slot to another stage.
type Step struct {
	Slot int
	To   Stage
}

// Next returns the step that is due, and reports whether there is one. It prefers revoking a key to
// switching keys, and that to publishing a standby.
//
// Even a leaked key signs until a successor is ready, so that the customer's mail does not stop. It
// retires sooner only if no other slot can hold a successor, and not even then if it is pasted: the
// thief's mail would verify all the same.
//
// Next never waits for a signer. It relies on each one to stop signing when its lease ends.
func (r *Ring) Next(f *Facts, t Timing) (Step, bool) {
	// If a key retired before this time, its leases have ended, and its last mail has arrived.
	drained := f.Now - t.Transit - t.Lease
	for i, s := range r.Slots {
		if s.Stage == Empty || s.Stage == Active {
			continue
		}
		if s.Leaked && s.Since < f.Now-t.Grace || s.Stage == Retired && s.Since < drained {
			return Step{i, Empty}, true
		}
		if s.Stage == Standby && s.Key.IsLost() {
			return Step{i, Empty}, true
		}
	}

	active := r.Active()
	if f.Stopped {
		return Step{active, Retired}, active >= 0
	}

	urgent := r.IsUrgent(f)
	// Mail through a partial link fails at some receivers, so it is the last resort.
	link := Linked
	if urgent && !r.hasBetterThanPartial(f) {
		link = Partial
	}
	if urgent || r.Slots[active].Since < f.RotateBefore {
		if i := r.newest(f, Standby, link, r.visibleBefore(f, t, urgent)); i >= 0 {
			return Step{i, Active}, true
		}
	}
	// No standby is ready, but receivers can still find a retired key.
	if i := r.newest(f, Retired, link, f.Now+1); urgent && i >= 0 {
		return Step{i, Active}, true
	}

	empty := r.first(f, Empty, link)
	unusable := active >= 0 && !r.Slots[active].isUsable()
	switch {
	case r.first(f, Standby, link) >= 0:
		// The successor exists.
	case empty >= 0:
		return Step{empty, Standby}, true
	case f.Now < f.AwaitLinkUntil && active >= 0 && !r.Slots[active].Key.IsLost():
		// The successor probably exists.
	case unusable && f.Links[active] != Pasted && !r.freesSlotSoon(f, link):
		// No other slot can hold a successor, so mail must wait for this one.
		return Step{active, Retired}, true
	}
	return Step{}, false
}

// Due returns the first time from f.Now on at which [Ring.Next] returns a step that needs no fresh
// key, if the other facts do not change. It returns [Never] if there is none.
func (r *Ring) Due(f Facts, t Timing) Time {
	const horizon = 1 << 22 // 48 days, which is longer than any wait
	start := f.Now
	isDue := func(wait int) bool {
		f.Now = start + Time(wait)
		step, ok := r.Next(&f, t)
		return ok && step.To != Standby
	}
	switch {
	case isDue(0):
		return start
	case !isDue(horizon):
		return Never
	}
	return start + Time(sort.Search(horizon, isDue))
}

// IsUrgent reports whether r lacks a good active key.
func (r *Ring) IsUrgent(f *Facts) bool {
	active := r.Active()
	return active < 0 || !r.Slots[active].isUsable() || f.Links[active] == Missing
}

// isUsable reports whether authd, and no thief, has the private key.
func (s *Slot) isUsable() bool { return !s.Leaked && !s.Key.IsLost() }

// hasBetterThanPartial reports whether an urgent ring can get a key that all receivers find.
func (r *Ring) hasBetterThanPartial(f *Facts) bool {
	for i, s := range r.Slots {
		isDraining := s.Stage >= Active && s.Key.IsLost() && !s.Leaked // for weeks
		if f.Links[i] == Linked && !isDraining || f.Links[i] == Pasted && s.Stage == Retired && s.isUsable() {
			return true
		}
	}
	return false
}

// visibleBefore returns the time before which a key must have been published
// for all receivers to see it now.
//
// An urgent ring waits only for the propagation timeout, because its mail already fails or can be
// forged. A name server that is cut off, but still answers receivers, then denies the new key.
//
// A first key does not wait for caches, because receivers have had no reason to ask for it. If a
// customer's own test looked up the selector too early, the first mail can fail at that resolver.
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
	if f.Hidden {
		timedOut = min(timedOut, f.FastestServer.AsOf(oldestAnswer))
	}
	return max(served, timedOut)
}

// newest returns the last slot to enter stage before the given time, or -1.
// It skips keys that are leaked or lost, and slots that neither have the link nor are pasted.
func (r *Ring) newest(f *Facts, stage Stage, link Link, before Time) int {
	best := -1
	for i, s := range r.Slots {
		if s.Stage != stage || s.Since >= before || !s.isUsable() || f.Links[i] != link && f.Links[i] != Pasted {
			continue
		}
		if best < 0 || s.Since > r.Slots[best].Since {
			best = i
		}
	}
	return best
}

// first returns the first slot in stage that has the link, or -1.
func (r *Ring) first(f *Facts, stage Stage, link Link) int {
	for i, s := range r.Slots {
		if s.Stage == stage && f.Links[i] == link {
			return i
		}
	}
	return -1
}

// freesSlotSoon reports whether a slot with the link has a retired key that waits only for the
// grace period.
func (r *Ring) freesSlotSoon(f *Facts, link Link) bool {
	for i, s := range r.Slots {
		if s.Stage == Retired && s.Leaked && f.Links[i] == link {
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

// Apply performs a step that [Ring.Next] has just returned.
// Only a step to [Standby] uses the fresh key.
func (r *Ring) Apply(step Step, fresh Key, now Time) {
	s, since := &r.Slots[step.Slot], now
	switch step.To {
	case Empty:
		s.Key = Key{}
	case Standby:
		*s = Slot{Selector: s.Selector, Key: fresh}
	case Active:
		if old := r.Active(); old >= 0 {
			r.Apply(Step{old, Retired}, Key{}, now)
		}
		if s.Stage == Retired {
			since = 0 // it was replaced for a reason, so it is due again
		} else {
			s.FirstSigned = cmp.Or(s.FirstSigned, now)
		}
		r.Used = true
	}
	s.Stage, s.Since = step.To, since
}

// Recover restarts the waits of a ring from a backup, because any of its keys may have signed or
// been replaced since.
func (r *Ring) Recover(now Time) {
	for i := range r.Slots {
		s := &r.Slots[i]
		if s.Stage == Standby {
			s.FirstSigned = cmp.Or(s.FirstSigned, s.Since)
		}
		if s.Stage != Active {
			s.Since = now
		}
	}
	r.Used = true // perhaps only after the backup
}
