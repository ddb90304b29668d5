// Package health turns what DNS checks saw into a domain's list of problems. Data flows one way:
//
//	Check → Health.Record → observation → Health.Assess → Problems → every view
//
// What a check saw is stored at once, and only its consequence is delayed: a worse result is
// nobody's warning until a later check confirms it.
//
// The package is pure. Only the state machine holds a [Health], so no view can form its own
// verdict. Times are in Unix seconds.
package health

import (
	"cmp"
	"math/bits"
	"slices"
	"strings"

	"authd/keys"
)

// These are in seconds.
const (
	minute = 60
	hour   = 60 * minute

	// ConfirmAfter is the least time between a worse result and the scheduled check that confirms
	// it.
	ConfirmAfter = 5 * minute
	// LostAfter is how long all records that prove ownership must be gone before it ends. It spans
	// a weekend, when customers tend to change DNS providers.
	LostAfter = 72 * hour

	checkTimeout   = hour      // a check that takes longer to happen is the operator's problem
	keyTimeout     = minute    // and so is a key that is later than this
	silenceTimeout = 24 * hour // how long mail is approved while no name server answers
	assumedTTL     = hour      // of an answer that no check saw, which was most likely negative
	maxNSECTTL     = 3 * hour  // by default, no resolver caches a negative answer for longer
)

// Health holds what checks saw of one domain, and the problems that follow. Its methods never
// modify shared memory, so an assignment copies it.
type Health struct {
	observation
	problems Problems
	hasProof bool
	// isSuspended repeats [Env.Suspended] for the views. Nothing else in a Health depends on it.
	isSuspended bool
	// hasBroken is set from when the customer gains a problem after verification until they have none.
	hasBroken bool
}

// An observation holds the latest finding about each subject.
type observation struct {
	good      subjectSet // the subjects about which there is nothing more to say
	facts     []fact     // the others, in order of subject
	tips      []Advice
	provider  string
	blind     bool
	changedAt int64
}

type subjectSet uint64

func (set subjectSet) has(s Subject) bool { return set&(1<<s) != 0 }
func (set *subjectSet) add(s Subject)     { *set |= 1 << s }

// A fact is a stored finding.
type fact struct {
	Finding
	unconfirmed bool
	assumed     bool  // an admin's import vouches for it
	imported    bool  // see [Health.MarkImported]
	since       int64 // when Result last changed; 0 if a check found it good

	// visibleAt is when caches have dropped the last confirmed failure, and settledAt when they
	// have dropped any other answer. Both exclude [Env.Jumps].
	visibleAt, settledAt int64
}

func goodFact(s Subject) fact { return fact{Finding: Finding{Subject: s, Result: Good}} }

func (f *fact) isBroken() bool { return f.Result == Bad && !f.unconfirmed }

// isRenamed reports whether the record was missing before [Health.Rename], and awaits a check.
func (f *fact) isRenamed() bool { return f.Result == unchecked && f.Advice.Code != "" }

// isPresent reports whether the record counts as published.
func (f *fact) isPresent() bool { return f.Result != unchecked && !f.isBroken() }

// outlastsSilence reports whether mail from a From name still flows if its DMARC policy cannot be
// read. It does for a day after the last good result.
func (f *fact) outlastsSilence(now int64) bool {
	return f.Result == Good || f.Result == Partial && now < f.since+silenceTimeout
}

// isProof reports whether all servers lead to authd, which establishes ownership and allows a
// planned switch. A copy does neither, because domains may share a key.
func (f *fact) isProof() bool { return f.Result == Good && f.CopyOf == 0 && !f.assumed }

// isPartialLink reports whether at least half of the servers lead to authd, but not all, and none
// has a copy.
func (f *fact) isPartialLink() bool { return f.Result == Partial && f.CopyOf == 0 }

// leadsTo reports whether receivers find the key with the given record.
func (f *fact) leadsTo(key string) bool {
	return f.isPresent() && (f.CopyOf == 0 || f.CopyOf == HashKey(key))
}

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

// An Outcome is what a check means for the rest of the domain.
type Outcome struct {
	ConfirmsFailure bool  // the check confirmed that a subject is bad
	Proven          bool  // the customer's DNS proves ownership
	Gone            bool  // the customer has withdrawn that proof
	Scope           uint8 // the new value of [Env.Scope]
}

// Record stores a valid check. The caller must then call [Health.Assess].
func (h *Health) Record(c *Check, env *Env) Outcome {
	out := Outcome{Scope: env.Scope}
	// The operator's firewall must not cause a write for every working domain.
	h.blind = c.Blind && (h.blind || c.Requested || !h.problems.CanSend())
	h.offerNewRecords(env) // a check may precede the sweep that follows a change of the pool
	hasMailToLose := env.Verified && !h.isLongSilent(env.Now)
	record := func(found Finding, item Item) {
		old := h.get(found.Subject)
		if found.Result == unchecked {
			return
		}
		isSending := hasMailToLose && env.Scope != 0
		if found.Advice.Code == CodeDMARCUnreachable && isSending && old.outlastsSilence(env.Now) {
			found.Result = Partial
		}
		next := old.after(found, c, hasMailToLose, env.Now)
		next.awaitCaches(&old, item, c, env)
		if next.Result != old.Result {
			h.changedAt = env.Now
		}
		out.ConfirmsFailure = out.ConfirmsFailure || old.unconfirmed && next.isBroken()
		h.set(next)
	}

	// More labels mean a narrower scope, which needs confirmation like any other loss.
	if labels := c.SigningScopeLabelCount; labels != 0 {
		isNarrower := env.Scope != 0 && labels > env.Scope
		if isNarrower {
			if h.get(scope).Result == unchecked {
				h.set(goodFact(scope))
			}
			record(Finding{Subject: scope, Result: Bad}, Item{})
		}
		if isNarrower && !h.get(scope).unconfirmed || !isNarrower && !c.Blind {
			out.Scope = labels
			h.remove(1 << scope)
		}
	}

	servers := c.finding(Servers)
	if !c.Blind || servers.Result == Good {
		record(servers, Item{})
	}
	if c.Blind || servers.Result == Bad {
		h.trim()
		return out
	}
	out.Gone = true
	for _, item := range env.Items {
		record(c.finding(item.Subject), item)
		if f := h.get(item.Subject); item.Subject.LeadsToKey() {
			isFresh := c.finding(item.Subject).Result == Good
			out.Proven = out.Proven || isFresh && f.isProof() && !item.Pasted
			out.Gone = out.Gone && f.isBroken() && (c.PointsToOtherTenant || env.Now >= f.since+LostAfter)
		}
	}

	h.tips = c.Tips
	h.provider = c.Provider
	h.trim()
	return out
}

// after returns the fact that replaces f. It holds all the hysteresis.
func (f *fact) after(found Finding, c *Check, hasMailToLose bool, now int64) fact {
	next := fact{Finding: found, visibleAt: f.visibleAt, settledAt: f.settledAt}
	if f.Result != unchecked {
		next.TTL = max(f.TTL, found.TTL) // caches may hold any answer since the last good one
	}
	next.imported = f.imported && !next.isProof()
	switch {
	case next.isProof():
		next.Finding = goodFact(f.Subject).Finding
	case found.Result == Good:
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
	if next.unconfirmed && f.CopyOf != 0 {
		next.CopyOf = f.CopyOf
	}
	return next
}

// awaitCaches sets the times at which resolvers will have dropped the answers that f improves on.
func (f *fact) awaitCaches(old *fact, item Item, c *Check, env *Env) {
	var ttl int64
	// A key that is published after this check waits as long as assumedTTL by itself.
	isCoveredByKey := env.Keyless && old.Result == unchecked && f.Subject.LeadsToKey()
	if item.Queried && !isCoveredByKey {
		ttl = int64(old.TTL)
	}
	if f.Subject.LeadsToKey() && old.Result != Good {
		ttl = max(ttl, min(int64(c.NSECTTL), maxNSECTTL))
	}
	if ttl == 0 {
		return
	}
	expiry := env.Now - env.Jumps + min(ttl+keys.ClockSkewMargin, env.MaxTTL)
	if old.Result != unchecked && !old.leadsTo(item.Key) && f.leadsTo(item.Key) {
		f.visibleAt = max(f.visibleAt, expiry)
	}
	isBetter := old.Result == unchecked || old.Result > f.Result || old.CopyOf != f.CopyOf
	if f.Subject.LeadsToKey() && f.Result != Bad && isBetter {
		f.settledAt = max(f.settledAt, expiry)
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

// Trust records s as good, because it needs no check.
func (h *Health) Trust(s Subject) { h.set(goodFact(s)) }

// Assume counts s as present until it is checked. copyOf is as in [Finding].
func (h *Health) Assume(s Subject, copyOf KeyHash, now int64) {
	h.set(fact{Finding: Finding{Subject: s, Result: Good, CopyOf: copyOf}, assumed: true, since: now})
}

// MarkImported records that the customer was never asked for s, because the domain was imported or
// the platform requires s only now. Until s is right, it is not their problem, unless mail stops or
// the imported key leaks.
func (h *Health) MarkImported(s Subject) {
	f := h.get(s)
	f.imported = true
	h.set(f)
}

// AsksMoreThan reports whether the customer has a problem that old lacks, or has in a milder form.
func (h *Health) AsksMoreThan(old Problems) bool {
	servers := h.get(Servers)
	hasNeverAnswered := servers.imported && servers.isBroken()
	return slices.ContainsFunc(h.problems, func(p Problem) bool {
		covers := func(o Problem) bool {
			hasAdvice := !p.isStolenKey() || o.isStolenKey()
			return o.Responsible == Customer && o.Subject == p.Subject && o.Severity >= p.Severity && hasAdvice
		}
		isUrgent := p.Severity == Blocking || p.isStolenKey() || p.Severity == Warning && !hasNeverAnswered
		return p.Responsible == Customer && isUrgent && !slices.ContainsFunc(old, covers)
	})
}

// NoteBreakage follows [Health.Assess] for a domain that had the problems in old after it was
// verified at the given time.
func (h *Health) NoteBreakage(old Problems, verifiedAt int64) {
	hidesOthers := func(p Problem) bool {
		return p.Code == CodeDomainDeleting || p.Code == CodeOutboundDNSBlocked
	}
	if slices.ContainsFunc(old, hidesOthers) {
		// An unfinished setup that reappears is no breakage.
		for _, f := range h.facts {
			if f.Result != Good && f.since <= verifiedAt {
				old = append(slices.Clip(old), Problem{Subject: f.Subject, Severity: Warning, Responsible: Customer})
			}
		}
	}
	h.hasBroken = h.hasBroken || h.AsksMoreThan(old)
}

// NeedsRepair reports whether the customer must repair something that broke, or delete a leaked key.
// What they never finished does not count, and a repair can wait until a suspension ends.
func (h *Health) NeedsRepair() bool {
	return h.hasBroken && !h.isSuspended || slices.ContainsFunc(h.problems, Problem.isStolenKey)
}

// Forget makes all that was present count as unchecked. It remembers copies, which may be stolen.
func (h *Health) Forget() {
	for s := Servers + 1; s < numSubjects; s++ {
		if f := h.get(s); f.isPresent() {
			h.set(fact{
				Finding:   Finding{Subject: s, CopyOf: f.CopyOf, TTL: f.TTL},
				imported:  f.imported,
				visibleAt: f.visibleAt,
				settledAt: f.settledAt,
			})
		}
	}
	h.remove(1 << scope)
}

// Rename makes s, a record that is not present, count as unchecked under a new name. If it was
// missing, the customer's task goes on, so that the next check does not see a new breakage.
func (h *Health) Rename(s Subject, now int64) {
	if f := h.get(s); f.Result == Bad {
		h.set(fact{
			Finding:  Finding{Subject: s, Advice: Advice{Code: CodeRecordMissing}, TTL: assumedTTL},
			imported: f.imported,
			since:    f.since,
		})
	}
	h.changedAt = now
}

// MoveFromNames keeps the findings about From names when their list changes. former holds the old
// index of each name in the new list, or -1.
func (h *Health) MoveFromNames(former []int) {
	old := h.observation
	h.remove((1<<MaxFromNames - 1) << firstFromName)
	for i, j := range former {
		if j >= 0 {
			f := old.get(FromName(j))
			f.Subject = FromName(i)
			h.set(f)
		}
	}
}

// Link returns what the record s has for a slot in the given stage, whose key has the given record.
// The link counts from the returned time, which excludes [Env.Jumps], and is missing until then.
func (h *Health) Link(s Subject, stage keys.Stage, key string) (link keys.Link, from int64) {
	f := h.get(s)
	from = max(f.visibleAt, f.settledAt)
	switch {
	case !f.leadsTo(key):
		return keys.Missing, 0
	case stage == keys.Active && f.isPartialLink():
		return keys.Partial, 0
	case stage == keys.Active && f.CopyOf == 0: // an unconfirmed failure never retires a key
		return keys.Linked, 0
	case stage == keys.Active:
		return keys.Pasted, 0
	case stage == keys.Retired && f.Result == Good && f.CopyOf != 0:
		return keys.Pasted, from
	case f.isProof():
		return keys.Linked, from
	case f.isPartialLink():
		return keys.Partial, from
	}
	return keys.Missing, 0
}

// DelayLink lets no new key start at the record s before the given time, which excludes [Env.Jumps].
func (h *Health) DelayLink(s Subject, until int64) {
	f := h.get(s)
	f.settledAt = max(f.settledAt, until)
	h.set(f)
}

// Present reports whether the record s counts as published, and from when no cache denies that. The
// time excludes [Env.Jumps].
func (h *Health) Present(s Subject) (from int64, ok bool) {
	f := h.get(s)
	return f.visibleAt, f.isPresent()
}

// CopyAt returns the key of which the record s is a TXT copy, or 0.
func (h *Health) CopyAt(s Subject) KeyHash { return h.get(s).CopyOf }

// HasTip reports whether the last check gave a tip with the given code, even if a problem hides it.
func (h *Health) HasTip(code string) bool {
	return slices.ContainsFunc(h.tips, func(tip Advice) bool { return tip.Code == code })
}

// TTL returns how long caches may keep the incorrect answer or the copy at s, in seconds.
func (h *Health) TTL(s Subject) int64 { return int64(h.get(s).TTL) }

// HasProof reports whether the customer's DNS still leads to a key slot of the domain.
func (h *Health) HasProof() bool { return h.hasProof }

// ProofDeadline returns when time alone next changes [Health.HasProof], in Unix seconds, or 0.
func (h *Health) ProofDeadline() int64 {
	if f := h.get(Servers); h.hasProof && f.isBroken() {
		return f.since + silenceTimeout
	}
	return 0
}

// Problems returns the result of the last [Health.Assess]. The caller must not modify it.
func (h *Health) Problems() Problems { return h.problems }

// ShownProblems returns the problems that users see: a suspension, and then [Health.Problems]. The
// caller must not modify the list.
func (h *Health) ShownProblems() Problems {
	if !h.isSuspended {
		return h.problems
	}
	suspension := OperatorProblem(CodeTenantSuspended, Blocking)
	if len(h.problems) > 0 && h.problems[0].Code == CodeDomainDeleting { // nobody must act
		suspension.Responsible, suspension.Until = Nobody, h.problems[0].Until
	}
	return append(Problems{suspension}, h.problems...)
}

// IsSuspended reports whether the tenant was suspended at the last [Health.Assess].
func (h *Health) IsSuspended() bool { return h.isSuspended }

// Provider returns the last [Check.Provider], or "" if there are no problems.
func (h *Health) Provider() string { return h.provider }

// ChangedAt returns when a result or the set of subjects last changed, in Unix seconds. Changes of
// the advice alone do not count.
func (h *Health) ChangedAt() int64 { return h.changedAt }

// UnconfirmedSince returns when the oldest unconfirmed result was first seen in Unix seconds, or 0.
func (h *Health) UnconfirmedSince() (since int64) {
	for _, f := range h.facts {
		if f.unconfirmed && (since == 0 || f.since < since) {
			since = f.since
		}
	}
	return since
}

// AwaitsCheck reports whether a subject has not been checked.
func (h *Health) AwaitsCheck() bool {
	return slices.ContainsFunc(h.facts, func(f fact) bool { return f.Result == unchecked || f.assumed })
}

// IsAssumed reports whether an import vouches for a record that no check has seen yet.
func (h *Health) IsAssumed() bool {
	return slices.ContainsFunc(h.facts, func(f fact) bool { return f.assumed })
}

// Differs reports whether found differs from the stored finding in more than its advice.
func (h *Health) Differs(found Finding) bool {
	f := h.get(found.Subject)
	return f.Result != found.Result || f.CopyOf != found.CopyOf || f.assumed
}

// Equal reports whether h and other have the same encoding.
func (h *Health) Equal(other *Health) bool {
	return h.equal(&other.observation) && h.hasProof == other.hasProof && h.hasBroken == other.hasBroken &&
		h.isSuspended == other.isSuspended && slices.Equal(h.problems, other.problems)
}
