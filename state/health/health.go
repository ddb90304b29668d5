// Package health turns what DNS checks saw into a domain's list of problems. Data flows one way:
//
//	Check → Health.Record → observation → Health.Assess → Problems → every view
//
// The package is pure and replicated, so a changed rule needs a new storage version. Only the state
// machine holds a [Health], so no view can form its own verdict.
//
// An int64 time is cluster time, in Unix seconds. Waits for caches use [keys.Time] instead, because
// no cache ages when cluster time jumps.
//
// # Terms
//
//   - A subject is one thing that a check looks at, such as a record, a From name (a domain in the
//     From header), or the customer's name servers as a whole.
//   - A finding is what one check saw of one subject. It is [Good] if all answering servers are
//     correct, [Partial] if at least half are, and otherwise [Bad].
//   - A fact is the latest finding about a subject, with what we must remember of its past. A
//     domain's facts make up its observation.
//   - An item is a subject with what authd knows without a check, such as whether its key signs.
//   - A key record is the customer's CNAME at a DKIM selector. It leads to a slot, in which authd
//     publishes one key after another. A copy, or pasted key, is a TXT record in its place.
//   - The customer's name servers are silent if none of them answers.
//   - A check is blind if authd's queries are blocked, although receivers may get answers.
//   - An admin can import a domain that already sends mail. Its active key's record and its From
//     names are then assumed: they count as good until they are checked.
package health

import (
	"slices"

	"authd/keys"
)

// This file decides when to believe a check. DNS providers have brief faults, so one bad answer
// must not stop a customer's mail. And resolvers cache, so one good answer does not mean that all
// receivers see a repair. We therefore store each finding at once, and delay its consequences.
//
// Suppose that shop.example deletes the record of its active key, and later restores it. Resolvers
// cache its negative answers for ten minutes.
//
//	12:00  A scheduled check misses the record. The fact is Bad, but unconfirmed. Mail is still
//	       approved, with a warning on which nobody must act.
//	12:05  A second check confirms the failure. The customer must act, and mail is not approved
//	       while this key is the active one. Package state switches to another key if it can.
//	13:00  A check finds the record again, and mail is approved at once. The fact's failureCachedUntil and
//	       noNewKeyUntil become 13:11, which allows for the TTL and a minute of clock skew.
//	13:11  failureCachedUntil ends the warning about cached answers, which only an active key has.
//	       noNewKeyUntil allows a key to start signing at this record again.
//
// Had the record been back at 12:05, mail would never have stopped, and only noNewKeyUntil would have
// been set. Had a user requested the check at 12:00, it would have needed no confirmation.
//
// Each finding changes its subject's fact as follows. [fact.after] does that, and
// [fact.awaitCaches] then sets the two times.
//
//	Fact                Finding             New fact
//	unchecked           any                 the finding, which counts at once
//	Good or Partial     worse               the finding, unconfirmed (12:00)
//	unconfirmed         the same            confirmed, if ConfirmAfter has passed (12:05)
//	Partial or Bad      better              the finding, which counts at once (13:00)
//
// A finding needs no confirmation if its check was requested, or if no mail is at stake. Otherwise,
// confirming takes [Check.MayConfirm] or [Check.PointsToOtherTenant].
//
// A fact is broken if it is Bad and confirmed. It is present if it is neither broken nor unchecked.
// And it is a proof if it is Good, and neither a copy nor assumed.
//
// A fact's since is when it became Partial or Bad, or began to wait for a check. Its imported mark
// survives every finding but a proof. TestHistories guards confirmation, and TestLinkWaitsForCaches
// guards the times.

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
// modify shared memory, so an assignment copies it. Change facts only through set and remove. A new
// field needs code in [Health.Equal] and [Health.code].
type Health struct {
	observation
	problems Problems
	hasProof bool // see [Health.HasProof]
	// isSuspended repeats [Env.Suspended] for the views. Nothing else in a Health depends on it.
	isSuspended bool
	// hasBroken means that the customer gained a problem after verification. [Health.NoteBreakage]
	// sets it, and [Health.Assess] clears it once they have none but tips.
	hasBroken bool
}

// An Outcome is what a check means for the rest of the domain.
type Outcome struct {
	ConfirmsFailure bool  // the check confirmed that a subject is bad
	ProvesOwnership bool  // the customer's DNS proves ownership
	EndsOwnership   bool  // the customer has withdrawn that proof
	Scope           uint8 // the new value of [Env.Scope]
}

// Record stores a valid check. The caller must then call [Health.Assess].
//
// It records the signing scope, then the name servers, and then the items. If the check is blind or
// the servers are silent, the items keep their facts. Such a check neither proves ownership nor
// ends it.
func (h *Health) Record(c *Check, env *Env) Outcome {
	out := Outcome{Scope: env.Scope}
	// The operator's firewall can make all checks blind at once, and storing that would cause a
	// write for every domain. So we begin to store it only if a user asked for the check, or the
	// domain already has a blocking problem.
	h.blind = c.Blind && (h.blind || c.Requested || !h.problems.CanSend())
	h.excuseNewRecords(env) // a check may precede the sweep that follows a change of the pool
	// Waiting for a confirmation protects mail that flows. A domain has none if it is not verified,
	// or if its servers have been silent for a day.
	hasMailToLose := env.Verified && !h.isLongSilent(env.Now)
	record := func(found Finding, item Item) {
		old := h.get(found.Subject)
		if found.Result == unchecked {
			return
		}
		// A DMARC policy that cannot be read has not necessarily changed. If the From name worked
		// until now, we store Partial for the first day, which warns but does not stop its mail.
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

	// The signing scope is the highest name for which the domain may sign, as a number of labels.
	// If eu.shop.example becomes a zone of its own, the scope of news.eu.shop.example narrows from
	// 2 to 3. That stops its mail from shop.example, so it needs confirmation like a lost record.
	// The subject scope therefore stands for "the stored scope still holds". The first such check
	// takes it from Good to Bad and unconfirmed. The one that confirms it applies the new scope,
	// and removes the fact.
	//
	// Any other scope applies immediately and ends the wait, unless the check is blind. The owner
	// of a child zone can block our queries, and must neither gain nor keep a parent's name by
	// that. So a blind check can only narrow (TestBlindCheckOnlyEndsSilenceAndNarrowsScope).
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
	// A blind check finds the servers good if the key resolves for others, which ends a silence.
	if !c.Blind || servers.Result == Good {
		record(servers, Item{})
	}
	if c.Blind || servers.Result == Bad {
		h.trim()
		return out
	}
	// One key record or NS record proves ownership, if this very check found it on all answering
	// servers. The proof is gone when all those records have confirmed failures. Each must also
	// have been bad for LostAfter, unless the records now point to another tenant.
	out.EndsOwnership = true
	for _, item := range env.Items {
		record(c.finding(item.Subject), item)
		if f := h.get(item.Subject); item.Subject.IsKeyOrNSRecord() {
			isFresh := c.finding(item.Subject).Result == Good
			out.ProvesOwnership = out.ProvesOwnership || isFresh && f.isSetUp() && !item.ExtraSlot
			out.EndsOwnership = out.EndsOwnership && f.isBroken() && (c.PointsToOtherTenant || env.Now >= f.since+LostAfter)
		}
	}

	h.tips = c.Tips
	h.provider = c.Provider
	h.trim()
	return out
}

// Package state calls Trust, Assume, Excuse, RequireRecheck, Rename and MoveFromNames when a domain
// changes without a check. Like Record, they leave the problems stale until [Health.Assess].

// Trust records s as good, because it needs no check.
func (h *Health) Trust(s Subject) { h.set(goodFact(s)) }

// Assume counts s as present until it is checked. copyOf is as in [Finding].
func (h *Health) Assume(s Subject, copyOf KeyHash, now int64) {
	h.set(fact{Finding: Finding{Subject: s, Result: Good, CopyOf: copyOf}, assumed: true, since: now})
}

// Excuse records that the customer was never asked for s. Despite the name, that has two
// causes: the domain was imported, or s is newly required, as when its pool gains a link host.
//
// The customer has then broken nothing, so a warning about the record becomes a tip. A blocking
// problem stays one. The mark ends when a check finds s good and no copy, or when the imported key
// at s leaks.
func (h *Health) Excuse(s Subject) {
	f := h.get(s)
	f.excused = true
	h.set(f)
}

// AsksMoreThan reports whether the customer has a problem that old lacks, or has in a milder form.
// Problems are matched by subject, so another mistake in the same record is not new, unless it is
// the copy of a stolen key. Tips do not count.
func (h *Health) AsksMoreThan(old Problems) bool {
	// An import marks Servers as imported, and their first good finding clears the mark. If they
	// are silent and still marked, we have not seen anything break. Only stopped mail and a stolen
	// key count then.
	servers := h.get(Servers)
	hasNeverAnswered := servers.excused && servers.isBroken()
	return slices.ContainsFunc(h.problems, func(p Problem) bool {
		covers := func(o Problem) bool {
			// An old problem covers a stolen copy only if it already asked to delete that copy.
			hasAdvice := !p.isStolenKey() || o.isStolenKey()
			return o.Responsible == Customer && o.Subject == p.Subject && o.Severity >= p.Severity && hasAdvice
		}
		isUrgent := p.Severity == Blocking || p.isStolenKey() || p.Severity == Warning && !hasNeverAnswered
		return p.Responsible == Customer && isUrgent && !slices.ContainsFunc(old, covers)
	})
}

// NoteBreakage remembers for [Health.NeedsRepair] whether the customer has gained a problem. Call
// it after [Health.Assess], with the previous problems and the time of the domain's verification.
func (h *Health) NoteBreakage(old Problems, verifiedAt int64) {
	hidesOthers := func(p Problem) bool {
		return p.Code == CodeDomainDeleting || p.Code == CodeOutboundDNSBlocked
	}
	if slices.ContainsFunc(old, hidesOthers) {
		// A deletion or a blind check hid the customer's problems, so they would all look new now.
		// A record that has been wrong since the verification is an unfinished setup, not a
		// breakage. So this comparison treats its warning as part of old.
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

// RequireRecheck makes each item that was present count as unchecked. It is for restoring a deleted domain,
// which was not checked in the meantime. It remembers copies, whose keys may be stolen.
func (h *Health) RequireRecheck() {
	for s := Servers + 1; s < numSubjects; s++ {
		if f := h.get(s); f.countsAsWorking() {
			h.set(fact{
				Finding:            Finding{Subject: s, CopyOf: f.CopyOf, TTL: f.TTL},
				excused:            f.excused,
				failureCachedUntil: f.failureCachedUntil,
				noNewKeyUntil:      f.noNewKeyUntil,
			})
		}
	}
	h.remove(1 << scope)
}

// Rename makes s, a record that is not present, count as unchecked under a new name. If it was
// Bad, the fact keeps its since and has the advice to add the record. The customer's task thus goes
// on, and the next check does not see a new breakage.
func (h *Health) Rename(s Subject, now int64) {
	if f := h.get(s); f.Result == Bad {
		h.set(fact{
			Finding: Finding{Subject: s, Advice: Advice{Code: CodeRecordMissing}, TTL: assumedTTL},
			excused: f.excused,
			since:   f.since,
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

// Link tells package keys whether receivers find a slot's key through the record s. stage is the
// slot's stage, and key the text of its key's TXT record. The link is missing until from.
//
// It takes more evidence to start a key than to keep one. The active key keeps its link during an
// unconfirmed failure, and never waits for caches. Any other key loses its link with the first Bad
// finding, and waits for caches after a repair. A copy counts only for an active or retired key.
func (h *Health) Link(s Subject, stage keys.Stage, key string) (link keys.Link, from keys.Time) {
	f := h.get(s)
	from = max(f.failureCachedUntil, f.noNewKeyUntil)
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
	case f.isSetUp():
		return keys.Linked, from
	case f.isPartialLink():
		return keys.Partial, from
	}
	return keys.Missing, 0
}

// DelayLink lets no new key start at the record s before the given time.
func (h *Health) DelayLink(s Subject, until keys.Time) {
	f := h.get(s)
	f.noNewKeyUntil = max(f.noNewKeyUntil, until)
	h.set(f)
}

// CountsAsWorking reports whether the record s counts as published. It still does during an unconfirmed
// failure.
func (h *Health) CountsAsWorking(s Subject) bool { return h.get(s).countsAsWorking() }

// IsFailureCached reports whether resolvers may still have an answer from before s was repaired.
func (h *Health) IsFailureCached(s Subject, now keys.Time) bool {
	return now < h.get(s).failureCachedUntil
}

// CopyAt returns the key of which the record s is a TXT copy, or 0.
func (h *Health) CopyAt(s Subject) KeyHash { return h.get(s).CopyOf }

// HasTip reports whether the last check gave a tip with the given code, even if a problem hides it.
func (h *Health) HasTip(code string) bool {
	return slices.ContainsFunc(h.tips, func(tip Advice) bool { return tip.Code == code })
}

// TTL returns how long caches may keep the incorrect answer or the copy at s, in seconds.
func (h *Health) TTL(s Subject) int64 { return int64(h.get(s).TTL) }

// HasProof reports whether the customer's DNS still leads to a key slot of the domain. That takes
// less than [Outcome.ProvesOwnership]: a partial or assumed record, an unconfirmed failure, or a copy of the
// slot's key is enough. It is false once the name servers have been silent for a day.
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
