package health

import (
	"cmp"
	"math/bits"
	"slices"
	"strings"

	"authd/keys"
)

// This file holds what a domain remembers from one check to the next. The latest finding about a
// record cannot tell whether a failure is new, or whether resolvers still cache an earlier answer.
// A fact adds that history, which [fact.after] and [fact.awaitCaches] maintain.
//
// Every node keeps this in memory for every domain, so a healthy subject takes only one bit.

// An observation holds the latest finding about each subject.
type observation struct {
	good      subjectSet // the subjects about which there is nothing more to say
	facts     []fact     // the others, in order of subject
	tips      []Advice
	provider  string
	blind     bool  // the last check was blind; [Health.Record] does not always store that
	changedAt int64 // see [Health.ChangedAt]
}

type subjectSet uint64

func (set subjectSet) has(s Subject) bool { return set&(1<<s) != 0 }
func (set *subjectSet) add(s Subject)     { *set |= 1 << s }

// A fact is a stored finding.
type fact struct {
	Finding
	unconfirmed bool  // Result has become worse, and no later check has confirmed that
	assumed     bool  // no check has seen it, but an admin's import vouches for it
	excused     bool  // imported, or newly required; see [Health.Excuse]
	since       int64 // when Result last changed; 0 if a check found it good

	// After a repair, resolvers may still have the old answer. failureCachedUntil is when they have dropped
	// the last confirmed failure, or the copy of a wrong key. noNewKeyUntil also covers lesser doubts
	// about a key record or NS record: an unconfirmed or partial failure, any copy, and the time
	// before its first check. A key that is to start signing waits for both.
	failureCachedUntil, noNewKeyUntil keys.Time
}

func goodFact(s Subject) fact { return fact{Finding: Finding{Subject: s, Result: Good}} }

func (f fact) isBroken() bool { return f.Result == Bad && !f.unconfirmed }

// isRenamed reports whether the record was missing before [Health.Rename], and awaits a check.
func (f fact) isRenamed() bool { return f.Result == unchecked && f.Advice.Code != "" }

// countsAsWorking reports whether the record counts as published. It still does during an unconfirmed
// failure.
func (f fact) countsAsWorking() bool { return f.Result != unchecked && !f.isBroken() }

// outlastsSilence reports whether mail from a From name still flows if its DMARC policy cannot be
// read. It does for a day after the last good result.
func (f fact) outlastsSilence(now int64) bool {
	return f.Result == Good || f.Result == Partial && now < f.since+silenceTimeout
}

// isSetUp reports whether all servers lead to authd, which establishes ownership and allows a
// planned switch. A copy does neither, because domains may share a key.
func (f fact) isSetUp() bool { return f.Result == Good && f.CopyOf == 0 && !f.assumed }

// isPartialLink reports whether at least half of the servers lead to authd, but not all, and none
// has a copy.
func (f fact) isPartialLink() bool { return f.Result == Partial && f.CopyOf == 0 }

// leadsTo reports whether receivers find key, the text of a DKIM record, through this subject. A
// CNAME or NS record leads to whatever key authd serves, but a copy only to the one that it holds.
func (f fact) leadsTo(key string) bool {
	return f.countsAsWorking() && (f.CopyOf == 0 || f.CopyOf == HashKey(key))
}

// get returns the fact about s, whose result is unchecked if none is stored.
func (o *observation) get(s Subject) fact {
	if o.good.has(s) {
		return goodFact(s)
	}
	for i := range o.facts {
		if o.facts[i].Subject == s {
			return o.facts[i]
		}
	}
	return fact{Finding: Finding{Subject: s, TTL: assumedTTL}}
}

// has reports whether anything is stored about s, if only that it awaits a check.
func (o *observation) has(s Subject) bool {
	return o.good.has(s) || slices.ContainsFunc(o.facts, func(f fact) bool { return f.Subject == s })
}

// set stores f. Like remove, it copies the slice, which older versions of the domain share.
func (o *observation) set(f fact) {
	if o.get(f.Subject) == f {
		return
	}
	o.remove(1 << f.Subject)
	if f == goodFact(f.Subject) {
		o.good.add(f.Subject)
		return
	}
	o.facts = append(slices.Clip(o.facts), f)
	slices.SortFunc(o.facts, func(a, b fact) int { return cmp.Compare(a.Subject, b.Subject) })
}

func (o *observation) remove(set subjectSet) {
	o.good &^= set
	isInSet := func(f fact) bool { return set.has(f.Subject) }
	if slices.ContainsFunc(o.facts, isInSet) {
		o.facts = slices.DeleteFunc(slices.Clone(o.facts), isInSet)
	}
}

func (o *observation) equal(p *observation) bool {
	return o.good == p.good && o.provider == p.provider && o.blind == p.blind && o.changedAt == p.changedAt &&
		slices.Equal(o.facts, p.facts) && slices.Equal(o.tips, p.tips)
}

func (o *observation) isLongSilent(now int64) bool {
	f := o.get(Servers)
	return f.isBroken() && now >= f.since+silenceTimeout
}

// after returns the fact that replaces f. A first result or a better one counts at once. A worse
// one is unconfirmed until a check that may confirm failures repeats it, at least [ConfirmAfter]
// later. No confirmation is needed if a user requested the check, or if no mail is at stake.
func (f *fact) after(found Finding, c *Check, hasMailToLose bool, now int64) fact {
	next := fact{Finding: found, failureCachedUntil: f.failureCachedUntil, noNewKeyUntil: f.noNewKeyUntil}
	if f.Result != unchecked {
		next.TTL = max(f.TTL, found.TTL) // caches may hold any answer since the last good one
	}
	next.excused = f.excused && !next.isSetUp()
	switch {
	case next.isSetUp():
		next.Finding = goodFact(f.Subject).Finding
	case found.Result == Good:
		// This is a copy that verifies, so its hash and TTL are kept.
	case found.Result == f.Result, f.isRenamed():
		mayConfirm := c.MayConfirm || c.PointsToOtherTenant
		next.since = f.since
		next.unconfirmed = f.unconfirmed && !(mayConfirm && now >= f.since+ConfirmAfter)
	default:
		next.since = now
		next.unconfirmed = f.Result != unchecked && found.Result > f.Result
	}
	if c.Requested || !hasMailToLose {
		next.unconfirmed = false
	}
	// An unconfirmed failure counts as present. Without its hash, a copy would then pass for a
	// CNAME, which leads to every key.
	if next.unconfirmed && f.CopyOf != 0 {
		next.CopyOf = f.CopyOf
	}
	return next
}

// awaitCaches sets the times at which resolvers will have dropped the answers that f improves on.
func (f *fact) awaitCaches(old *fact, item Item, c *Check, env *Env) {
	var ttl int64
	// Before the first check, we assume that caches keep an answer for assumedTTL. But if the
	// domain has no key, the next one waits that long itself, because receivers may have queried
	// its record. One wait covers both.
	isCoveredByKey := env.Keyless && old.Result == unchecked && f.Subject.IsKeyOrNSRecord()
	if item.MayBeCached && !isCoveredByKey {
		ttl = int64(old.TTL)
	}
	// With a cached NSEC record, a resolver can deny even a name that it never queried (RFC 8198).
	if f.Subject.IsKeyOrNSRecord() && old.Result != Good {
		ttl = max(ttl, min(int64(c.NSECTTL), maxNSECTTL))
	}
	if ttl == 0 {
		return
	}
	expiry := env.KeyNow + keys.Time(min(ttl+keys.ClockSkewMargin, env.MaxTTL))
	if old.Result != unchecked && !old.leadsTo(item.Key) && f.leadsTo(item.Key) {
		f.failureCachedUntil = max(f.failureCachedUntil, expiry)
	}
	isBetter := old.Result == unchecked || old.Result > f.Result || old.CopyOf != f.CopyOf
	if f.Subject.IsKeyOrNSRecord() && f.Result != Bad && isBetter {
		f.noNewKeyUntil = max(f.noNewKeyUntil, expiry)
	}
}

// maxObservationSize limits an encoded observation, in bytes, because its text comes from name
// servers that anyone can run.
const maxObservationSize = 2048

// conflictPrefix begins the codes of the tips that warn of records that the new ones would break.
const conflictPrefix = "preflight-"

// trim drops the least useful text until o fits in maxObservationSize.
func (o *observation) trim() {
	// Each subject counts with room for its times, so that a check is always trimmed alike.
	fits := func() bool {
		const fixedSize, factSize, tipSize = 24, 40, 6
		size := fixedSize + len(o.provider) + factSize*bits.OnesCount64(uint64(o.good))
		for _, f := range o.facts {
			size += factSize + f.Advice.size()
		}
		for _, tip := range o.tips {
			size += tipSize + tip.size()
		}
		return size <= maxObservationSize
	}
	if fits() {
		return
	}
	o.facts = slices.Clone(o.facts)
	o.tips = slices.Clone(o.tips)
	for i := len(o.facts) - 1; i >= 0 && !fits(); i-- {
		o.facts[i].Advice.Observed = ""
	}
	for i := len(o.tips) - 1; i >= 0 && !fits(); i-- {
		if !strings.HasPrefix(o.tips[i].Code, conflictPrefix) {
			o.tips = slices.Delete(o.tips, i, i+1)
		}
	}
	for i := len(o.facts) - 1; i >= 0 && !fits(); i-- {
		o.facts[i].Advice.Args = ""
	}
	for i := len(o.tips) - 1; i >= 0 && !fits(); i-- {
		o.tips[i] = Advice{Code: o.tips[i].Code}
	}
	for len(o.tips) > 0 && !fits() {
		o.tips = o.tips[:len(o.tips)-1]
	}
}

func (a *Advice) size() int { return len(a.Code) + len(a.Args) + len(a.Observed) }
