package health

import (
	"slices"

	"authd/keys"
)

// A fact is what we remember about one subject. The latest finding alone cannot tell whether a
// failure is new, or whether resolvers still cache an earlier answer, so a fact adds that history.
//
// Rules ask for a fact's [condition]. Its Result serves only to compare it with a later finding.
type fact struct {
	Finding
	unconfirmed bool  // see [fact.condition]
	assumed     bool  // likewise
	excused     bool  // see [Health.Excuse]
	since       int64 // when Result last changed, or the wait for a check began; 0 if found Good

	// After a repair, resolvers still have the old answer for a while. failureCachedUntil is when
	// they have dropped one with which mail failed: a confirmed Bad one, or the copy of a wrong key.
	failureCachedUntil keys.Time
	// Other answers are no reason to alarm the customer, but could hide a key that starts to sign
	// here: an unconfirmed or Partial one, any copy, and whatever preceded the first check.
	// noNewKeyUntil is when resolvers have dropped those as well. Only key and NS records have it.
	noNewKeyUntil keys.Time
}

func goodFact(s Subject) fact { return fact{Subject: s, Result: Good} }

// A condition is what a fact means. Each fact is in exactly one.
type condition uint8

const (
	// No check has looked at the subject yet.
	unseen  condition = iota // nothing is known
	renamed                  // it was Bad under its former name; see [Health.Rename]
	assumed                  // an import vouches for it; see [Health.Assume]

	// The last check found it Good.
	setUp  // it is just what authd asked for
	copied // it is a copy

	// A check found it worse than before, which may be a passing fault.
	unconfirmedPartial
	unconfirmedBad

	// The failure counts.
	confirmedPartial
	confirmedBad
)

func (f fact) condition() condition {
	switch {
	case f.Result == unchecked && f.Advice.Code == "":
		return unseen
	case f.Result == unchecked:
		return renamed
	case f.assumed:
		return assumed
	case f.Result == Good && f.isCopy():
		return copied
	case f.Result == Good:
		return setUp
	case f.Result == Partial && f.unconfirmed:
		return unconfirmedPartial
	case f.Result == Partial:
		return confirmedPartial
	case f.unconfirmed:
		return unconfirmedBad
	}
	return confirmedBad
}

// is reports whether f is in one of the given conditions.
func (f fact) is(list ...condition) bool { return slices.Contains(list, f.condition()) }

// countsAsWorking reports whether mail may rely on the subject. A subject that has worked gets the
// benefit of the doubt until it is confirmedBad.
func (f fact) countsAsWorking() bool { return !f.is(unseen, renamed, confirmedBad) }

// isCopy reports whether any server has a copy. That can be so in other conditions than copied, as
// when the other servers have nothing.
func (f fact) isCopy() bool { return f.CopyOf != 0 }

// leadsTo reports whether receivers find key, the text of a DKIM record, through this subject. A
// CNAME or NS record leads to whatever key authd serves, but a copy only to the one that it holds.
func (f fact) leadsTo(key string) bool {
	return f.countsAsWorking() && (!f.isCopy() || f.CopyOf == HashKey(key))
}

// reachOfNewKey returns the link that f offers to a key that has yet to sign, and when caches stop
// hiding it. Such a key can wait, so it gets no benefit of the doubt.
func (f fact) reachOfNewKey() (reach keys.Reach, from keys.Time) {
	switch {
	case f.is(setUp):
		return keys.Reachable, f.cachedUntil()
	case f.is(unconfirmedPartial, confirmedPartial) && !f.isCopy():
		return keys.Partial, f.cachedUntil()
	}
	return keys.Missing, 0
}

// cachedUntil returns when resolvers have dropped all answers from before the last repair.
func (f fact) cachedUntil() keys.Time { return max(f.failureCachedUntil, f.noNewKeyUntil) }
