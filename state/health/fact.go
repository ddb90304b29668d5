package health

import (
	"slices"

	"authd/keys"
)

// A fact is what we remember about one [Subject], such as a record. The latest finding alone cannot
// tell whether a failure is new, or whether resolvers still cache an earlier answer, so a fact adds
// that history.
//
// To learn what a fact means, call [fact.condition]. Use the Result field only to compare the fact
// with a later finding.
type fact struct {
	Finding
	unconfirmed bool  // see [fact.condition]
	assumed     bool  // likewise
	excused     bool  // see [Health.Excuse]
	since       int64 // when Result last changed, or the wait for a check began; 0 if found Good

	// After a repair, resolvers still have the old answer for a while. failureCachedUntil is when
	// they have dropped one with which mail failed: a confirmed Bad one, or a wrong pasted key.
	failureCachedUntil keys.Time
	// Other answers are no reason to alarm the customer, but could hide a key that starts to sign
	// here: an unconfirmed or Partial one, any pasted key, and whatever preceded the first check.
	// noNewKeyUntil is when resolvers have dropped those as well. Only key and NS records have it.
	noNewKeyUntil keys.Time
}

func goodFact(s Subject) fact { return fact{Subject: s, Result: Good} }

// A condition sums up what checks have shown about a record or another [Subject]: for example, that
// none has looked yet, that it is set up, or that its failure is confirmed. Each [fact] has exactly
// one.
type condition uint8

const (
	// No check has looked at the subject yet.
	unseen  condition = iota // nothing is known
	renamed                  // it was Bad under its former name; see [Health.Rename]
	assumed                  // an import vouches for it; see [Health.Assume]

	// The last check found it Good.
	setUp  // it is just what authd asked for
	copied // it is a pasted key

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

// is reports whether [fact.condition] returns one of the given values for f.
func (f fact) is(list ...condition) bool { return slices.Contains(list, f.condition()) }

// countsAsWorking reports whether mail may rely on the record or From name that f describes. That
// is false until a check has found it or an import vouches for it. It then stays true until a
// failure is confirmed, because one failed check may be a passing fault.
func (f fact) countsAsWorking() bool { return !f.is(unseen, renamed, confirmedBad) }

// isCopy reports whether any of the customer's name servers has a pasted key in place of the CNAME.
// That does not imply that the record works: the other servers may have nothing.
func (f fact) isCopy() bool { return f.CopyOf != 0 }

// leadsTo reports whether receivers find key, the text of a DKIM record, through the record that f
// describes. A CNAME or NS record leads to whatever key authd serves, but a TXT record with a
// pasted key only to the key that it holds.
func (f fact) leadsTo(key string) bool {
	return f.countsAsWorking() && (!f.isCopy() || f.CopyOf == HashKey(key))
}

// reachOfNewKey returns whether receivers would find a key that has yet to sign through the record
// that f describes, and from when, since resolvers may still have an older answer. Unlike an active
// key, such a key can wait. So even an unconfirmed Bad finding makes the result [keys.Missing].
func (f fact) reachOfNewKey() (reach keys.Reach, from keys.Time) {
	switch {
	case f.is(setUp):
		return keys.Reachable, f.cachedUntil()
	case f.is(unconfirmedPartial, confirmedPartial) && !f.isCopy():
		return keys.Partial, f.cachedUntil()
	}
	return keys.Missing, 0
}

// cachedUntil returns when resolvers will have dropped all answers that they got before the
// customer last added or repaired the record.
func (f fact) cachedUntil() keys.Time { return max(f.failureCachedUntil, f.noNewKeyUntil) }
