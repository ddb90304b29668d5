package health

import (
	"cmp"
	"math/bits"
	"slices"
	"strings"

	"authd/keys"
)

// An observation holds what DNS checks have shown about each [Subject] of one domain. Every node
// keeps one in memory for every domain, so a healthy subject takes only one bit.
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

const allFromNames subjectSet = (1<<firstDelegation - 1<<firstFromName) | (1<<Policy - 1<<firstLateFromName)

// moveFromNames updates set after the domain's list of From names has changed. former holds the old
// index of each name in the new list, or -1.
func (set *subjectSet) moveFromNames(former []int) {
	old := *set
	*set &^= allFromNames
	for i, j := range former {
		if j >= 0 && old.has(FromName(j)) {
			set.add(FromName(i))
		}
	}
}

// get returns what is stored about s. If nothing is, the result says that no check has looked at s.
func (o *observation) get(s Subject) fact {
	if o.good.has(s) {
		return goodFact(s)
	}
	for i := range o.facts {
		if o.facts[i].Subject == s {
			return o.facts[i]
		}
	}
	return fact{Subject: s, TTL: assumedTTL}
}

// has reports whether anything is stored about s, if only that it awaits a check.
func (o *observation) has(s Subject) bool {
	return o.good.has(s) || slices.ContainsFunc(o.facts, func(f fact) bool { return f.Subject == s })
}

// set stores f. Like remove, it copies the slice of facts before it changes it, because older
// versions of the domain share that slice.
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

// isLongSilent reports whether none of the customer's name servers has answered for a day.
func (o *observation) isLongSilent(now int64) bool {
	f := o.get(Servers)
	return f.is(confirmedBad) && now >= f.since+silenceTimeout
}

// lacksKeyRecord reports whether the domain needs two DKIM records to be verified, and has fewer.
// With only one, its key could never rotate.
func (o *observation) lacksKeyRecord(env *Env) bool {
	found := 0
	for _, item := range env.Items {
		if item.Subject.isKeyRecord() && item.Needed && o.get(item.Subject).is(setUp) {
			found++
		}
	}
	return env.NeedsTwoKeyRecords && found < 2
}

// followItems adapts the stored facts to env.Items, the records and From names that the domain has
// now. For each new one, it notes when the wait for its first check began. It drops the facts about
// those that the domain no longer has.
func (o *observation) followItems(env *Env) {
	current := subjectSet(1<<Servers | 1<<storedScope)
	for _, item := range env.Items {
		current.add(item.Subject)
		f := o.get(item.Subject)
		if item.KeyStolen && item.KeyImported {
			// The customer may have pasted this stolen key. Once the key is revoked, a check cannot
			// recognize a pasted key that it has not seen before. So any wrong record matters.
			f.excused = false
		}
		switch {
		case item.Subject == Policy: // Nothing waits for its first check.
		case env.VerificationDisabled && env.Verified && f.is(unseen, renamed, assumed):
			f = fact{Subject: f.Subject, Result: Good, CopyOf: f.CopyOf}
		case f.is(unseen, renamed) && f.since == 0:
			f.since = env.Now
			o.changedAt = env.Now
		}
		o.set(f)
	}
	o.remove(^current)
	o.changedAt = cmp.Or(o.changedAt, env.Now)
}

// dropPastCacheTimes clears the times until which resolvers had old answers, if those have passed,
// so that the domain takes less memory. It is called only for a domain that is ready, because the
// deadlines of problems are computed from those times.
func (o *observation) dropPastCacheTimes(now keys.Time) {
	for _, f := range o.facts {
		if f.cachedUntil() <= now {
			f.failureCachedUntil, f.noNewKeyUntil = 0, 0
			o.set(f)
		}
	}
}

// maxObservationSize limits an encoded observation, in bytes, because its text comes from name
// servers that anyone can run.
const maxObservationSize = 2048

// conflictPrefix begins the code of each tip which warns that adding authd's records would break
// records that the customer already has.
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
