package health

import (
	"slices"

	"authd/keys"
)

// These durations are in seconds.
const (
	minute = 60
	hour   = 60 * minute

	// ConfirmAfter is how old a worse result must be before a scheduled check can confirm it.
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
// modify shared memory, so an assignment copies it. Change the stored findings only through the
// methods set and remove. A new field needs code in [Health.Equal] and [Health.Code].
type Health struct {
	observation
	problems     Problems
	hasProof     bool       // see [Health.HasProof]
	isSuspended  bool       // only for the views; no problem depends on it
	regression   regression `since:"5"`
	hasRegressed bool       // takes the place of regression in storage version 4
}

// Package state calls the methods from Trust to DelayNewKey when a domain changes without a check.
// Like [Health.Record], they leave the problems outdated until [Health.Assess].

// Trust records s as correct, as if a DNS check had found it so. It is for a record that needs no
// check.
func (h *Health) Trust(s Subject) { h.set(goodFact(s)) }

// Assume lets s count as working until a DNS check looks at it. It is for imports. If s is a pasted
// key, copyOf identifies that key, and otherwise it is 0.
func (h *Health) Assume(s Subject, copyOf KeyHash, now int64) {
	h.set(fact{Subject: s, Result: Good, CopyOf: copyOf, assumed: true, since: now})
}

// Excuse records that the customer was never asked for s, because the domain was imported or s is
// newly required. If s is missing, they have then broken nothing, so they get a tip in place of a
// warning. That ends when a check finds s set up, or when an imported key at s is reported as
// stolen.
//
// Excuse is also called for a From name that authd has listed by itself. A problem of such a name
// still stops its mail, but does not count as something that the customer broke and must repair.
func (h *Health) Excuse(s Subject) {
	f := h.get(s)
	f.excused = true
	h.set(f)
}

// excuseNewRecords calls [Health.Excuse] for each record that was not required when the customer
// set the domain up, so that its absence gives only a tip.
func (h *Health) excuseNewRecords(env *Env) {
	for _, item := range env.Items {
		if env.excusesIfNew(item.Subject) && !h.has(item.Subject) {
			h.Excuse(item.Subject)
		}
	}
}

// Discard forgets all that is known about s, as if no DNS check had ever looked at it.
func (h *Health) Discard(s Subject) { h.remove(1 << s) }

// RequireRecheck makes each record and From name that counts as working await a new DNS check. It
// is for restoring a deleted domain, which was not checked in the meantime. It still remembers
// pasted keys, because they may be stolen.
func (h *Health) RequireRecheck() {
	for s := Servers + 1; s < Policy; s++ { // No mail relies on the finding about the policy.
		if f := h.get(s); f.countsAsWorking() {
			h.set(fact{
				Subject: s, Result: unchecked, CopyOf: f.CopyOf, TTL: f.TTL,
				excused:            f.excused,
				failureCachedUntil: f.failureCachedUntil,
				noNewKeyUntil:      f.noNewKeyUntil,
			})
		}
	}
	h.Discard(storedScope)
}

// Rename notes that s, a record that does not work, has a new name. If a check had found it wrong,
// it counts as missing under the new name. The customer is thus still asked to add it, and its
// absence at the next check does not look like something that has newly broken.
func (h *Health) Rename(s Subject, now int64) {
	if f := h.get(s); f.is(unconfirmedBad, confirmedBad) {
		h.set(fact{
			Subject: s, Result: unchecked, Advice: Advice{Code: CodeRecordMissing}, TTL: assumedTTL,
			excused: f.excused,
			since:   f.since,
		})
	}
	h.changedAt = now
}

// MoveFromNames keeps the findings about From names when their list changes. former holds the old
// index of each name in the new list, or -1.
func (h *Health) MoveFromNames(former []int) {
	if slices.Contains(former, -1) && h.get(Policy).is(setUp) {
		h.Discard(Policy) // The new name may never have had one.
	}
	old := h.observation
	h.remove(allFromNames)
	for i, j := range former {
		if j >= 0 {
			f := old.get(FromName(j))
			f.Subject = FromName(i)
			h.set(f)
		}
	}
	h.regression.appeared.moveFromNames(former)
	h.regression.worsened.moveFromNames(former)
}

// DelayNewKey keeps any key that receivers find through the record s from starting to sign before
// the given time.
func (h *Health) DelayNewKey(s Subject, until keys.Time) {
	f := h.get(s)
	f.noNewKeyUntil = max(f.noNewKeyUntil, until)
	h.set(f)
}

// Reach tells package keys whether receivers find a slot's key through the record s. stage is the
// slot's stage, and key the text of its key's TXT record. Before the time from, resolvers may still
// have an older answer, so the caller must treat the result as [keys.Missing].
//
// It takes more evidence to start a key than to keep one. The active key counts as reachable until
// a failure is confirmed, and never waits for caches. Any other key becomes unreachable with the
// first Bad finding, and waits for caches after a repair. A pasted key counts only if it is active
// or retired.
func (h *Health) Reach(s Subject, stage keys.Stage, key string) (reach keys.Reach, from keys.Time) {
	f := h.get(s)
	switch {
	case !f.leadsTo(key):
		return keys.Missing, 0
	case stage == keys.Active && f.isCopy():
		return keys.Pasted, 0
	case stage == keys.Active && f.is(unconfirmedPartial, confirmedPartial):
		return keys.Partial, 0
	case stage == keys.Active:
		return keys.Reachable, 0
	case stage == keys.Retired && f.isCopy() && f.is(assumed, copied):
		return keys.Pasted, f.cachedUntil()
	}
	return f.reachOfNewKey()
}

// CountsAsWorking reports whether mail may rely on s, a record or From name. It may once a check
// has found s correct at half or more of the customer's name servers, or an import vouches for it.
// A failure ends that only when a later check has confirmed it.
func (h *Health) CountsAsWorking(s Subject) bool { return h.get(s).countsAsWorking() }

// IsFailureCached reports whether resolvers may still have an answer from before s was repaired.
func (h *Health) IsFailureCached(s Subject, now keys.Time) bool {
	return now < h.get(s).failureCachedUntil
}

// CopyAt returns the key that the customer has pasted in place of the record s, or 0.
func (h *Health) CopyAt(s Subject) KeyHash { return h.get(s).CopyOf }

// HasTip reports whether the last DNS check gave a tip with the given code, even if
// [Health.Problems] does not list it.
func (h *Health) HasTip(code string) bool {
	return slices.ContainsFunc(h.tips, func(tip Advice) bool { return tip.Code == code })
}

// TTL returns how long caches may keep the incorrect answer, or the pasted key, that a check saw at
// s, in seconds.
func (h *Health) TTL(s Subject) int64 { return int64(h.get(s).TTL) }

// HasProof reports whether the customer's DNS still leads to a slot of the domain, and so shows
// that they still use it. That takes less than a first verification: it is enough that one DKIM or
// NS record counts as working, or that the slot's key is pasted. It is false once none of the
// customer's name servers has answered for a day.
func (h *Health) HasProof() bool { return h.hasProof }

// ProofDeadline returns the Unix time at which [Health.HasProof] becomes false because the
// customer's name servers will not have answered for a day. It returns 0 if no such wait is
// running.
func (h *Health) ProofDeadline() int64 {
	if f := h.get(Servers); h.hasProof && f.is(confirmedBad) {
		return f.since + silenceTimeout
	}
	return 0
}

// Problems returns the result of the last [Health.Assess]. The caller must not modify it.
func (h *Health) Problems() Problems { return h.problems }

// ShownProblems returns the problems that users see. If the tenant is suspended, that comes first,
// followed by [Health.Problems]. The caller must not modify the list.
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

// Provider returns the name of the customer's DNS provider, as the last check found it. It is "" if
// that is unknown, or if the domain has no problems.
func (h *Health) Provider() string { return h.provider }

// ChangedAt returns the Unix time at which a check last gave a different [Result], or a new record
// or From name began to await its check. A change of only the [Advice] does not count.
func (h *Health) ChangedAt() int64 { return h.changedAt }

// UnconfirmedSince returns the Unix time at which a check first saw the oldest failure that no
// later check has confirmed yet, or 0 if there is none.
func (h *Health) UnconfirmedSince() (since int64) {
	for _, f := range h.facts {
		if f.is(unconfirmedPartial, unconfirmedBad) && (since == 0 || f.since < since) {
			since = f.since
		}
	}
	return since
}

// AwaitsCheck reports whether the domain has a record or From name at which no DNS check has looked
// yet.
func (h *Health) AwaitsCheck() bool {
	return slices.ContainsFunc(h.facts, func(f fact) bool { return f.is(unseen, renamed, assumed) })
}

// IsAssumed reports whether an import vouches for a record that no check has seen yet.
func (h *Health) IsAssumed() bool {
	return slices.ContainsFunc(h.facts, func(f fact) bool { return f.is(assumed) })
}

// Differs reports whether found differs from the stored finding in more than its advice.
//
// It returns false for the first finding about the DMARC policy. After an upgrade, no domain has
// such a finding, and a difference would make all of them need a full check at once. This way, each
// gets the finding with its next regular full check.
func (h *Health) Differs(found Finding) bool {
	f := h.get(found.Subject)
	if f.Subject == Policy && f.is(unseen) {
		return false
	}
	return f.Result != found.Result || f.CopyOf != found.CopyOf || f.is(assumed)
}

// Equal reports whether h and other have the same encoding.
func (h *Health) Equal(other *Health) bool {
	return h.equal(&other.observation) && h.hasProof == other.hasProof && h.isSuspended == other.isSuspended &&
		h.regression == other.regression && h.hasRegressed == other.hasRegressed &&
		slices.Equal(h.problems, other.problems)
}
