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
//	12:00  A scheduled check misses the record, which becomes unconfirmedBad. Mail is still
//	       approved, with a warning on which nobody must act.
//	12:05  A second check makes it confirmedBad. The customer must act, and mail is not approved
//	       while this key is the active one. Package state switches to another key if it can.
//	13:00  A check finds the record, which is setUp again, and mail is approved at once.
//	13:11  The TTL and a minute for clock skew have passed. The warning about cached answers ends
//	       (failureCachedUntil), and a new key may start to sign at this record (noNewKeyUntil).
//
// Had the record been back at 12:05, mail would never have stopped, and only noNewKeyUntil would
// have been set.
//
// These are all the transitions. A Good finding always counts at once, and gives setUp or copied.
//
//	Condition               Partial finding       Bad finding
//	unseen, renamed         confirmedPartial      confirmedBad
//	assumed, setUp, copied  unconfirmedPartial    unconfirmedBad
//	unconfirmedPartial      confirmedPartial (*)  unconfirmedBad
//	confirmedPartial        confirmedPartial      unconfirmedBad
//	unconfirmedBad          confirmedPartial      confirmedBad (*)
//	confirmedBad            confirmedPartial      confirmedBad
//
// (*) This takes a check that may confirm failures, at least ConfirmAfter later. Until then, the
// condition stays.
//
// Nothing is unconfirmed if no mail is at stake, or if the check has [Check.CountsAtOnce].
//
// TestTransitions guards this table, and TestReachWaitsForCaches the times.

// An Outcome tells the caller of [Health.Record] what a DNS check means for the domain's state and
// signing scope.
type Outcome struct {
	ConfirmsFailure bool // a subject went from unconfirmed to confirmedBad
	ProvesOwnership bool
	EndsOwnership   bool
	ScopeLabelCount uint8 // the new value of [Env.ScopeLabelCount]
}

// Record stores a valid check. The caller must then call [Health.Assess].
func (h *Health) Record(c *Check, env *Env) Outcome {
	// The operator's firewall can make all checks blind at once, and storing that would cause a
	// write for every domain. So we begin to store it only if somebody waits for the result, as the
	// user who asked for it does, or a customer whose mail has stopped.
	isAwaited := c.CountsAtOnce || !h.problems.CanSend()
	h.blind = c.Blind && (h.blind || isAwaited)

	// If the pool has just gained a record, this check may come before the next Assess.
	h.excuseNewRecords(env)

	r := recorder{observation: &h.observation, check: c, env: env}
	r.isMailAtStake = env.Verified && !h.isLongSilent(env.Now)
	r.outcome.ScopeLabelCount = r.recordScope()

	// A blind check says nothing against the servers. But it finds them Good if the key resolves
	// for others, and that ends a silence.
	servers := c.finding(Servers)
	if !c.Blind || servers.Result == Good {
		r.record(Item{Subject: Servers}, servers)
	}

	// If the check could not see the items, they keep their facts, and ownership stays as it is.
	if !c.Blind && servers.Result != Bad {
		for _, item := range env.Items {
			r.record(item, c.finding(item.Subject))
		}
		h.tips = c.Tips
		h.provider = c.Provider
		r.outcome.ProvesOwnership = slices.ContainsFunc(env.Items, r.provesOwnership) && !h.lacksKeyRecord(env)
		r.outcome.EndsOwnership = !slices.ContainsFunc(env.Items, r.keepsOwnership)
	}
	h.trim()
	return r.outcome
}

// A recorder holds the working data of one call of [Health.Record]. Of its methods, only record and
// recordScope modify anything.
type recorder struct {
	*observation
	check *Check
	env   *Env
	// isMailAtStake is set if the domain is verified, and its servers have not been silent for a day.
	// No other domain can have mail that the wait for a confirmation would protect.
	isMailAtStake bool
	outcome       Outcome
}

// record stores found, the current check's finding about item, together with the history that must
// be kept. It does nothing if the check did not look at item.
func (r *recorder) record(item Item, found Finding) {
	if found.Result == unchecked {
		return
	}
	old := r.get(item.Subject)
	if found.Advice.Code == CodeDMARCUnreachable && r.toleratesUnreadablePolicy(old) {
		found.Result = Partial // warns, but does not stop mail
	}
	// The first finding about the policy shows no change in the customer's DNS.
	isFirstPolicy := item.Subject == Policy && old.is(unseen)
	old.excused = old.excused || isFirstPolicy
	next := r.nextFact(old, found)
	next.failureCachedUntil, next.noNewKeyUntil = r.nextCacheTimes(item, old, next)
	r.set(next)
	if next.Result != old.Result && !isFirstPolicy {
		r.changedAt = r.env.Now
	}
	if old.is(unconfirmedPartial, unconfirmedBad) && next.is(confirmedBad) {
		r.outcome.ConfirmsFailure = true
	}
}

// toleratesUnreadablePolicy reports whether mail from a From name stays approved although a check
// could not read its DMARC policy. old is what was known about the name before. The policy has
// probably not changed, so if the name's mail was flowing, it goes on for another day. During that
// day, the caller stores the result as [Partial], which only warns.
func (r *recorder) toleratesUnreadablePolicy(old fact) bool {
	// Until a check has found the signing scope, the domain may not have sent from this name.
	isSending := r.isMailAtStake && r.env.ScopeLabelCount != 0
	isFirstDay := old.is(unconfirmedPartial, confirmedPartial) && r.env.Now < old.since+silenceTimeout
	return isSending && (old.is(assumed, setUp, copied) || isFirstDay)
}

// nextFact returns the fact that replaces old after the finding found. It leaves out the times
// until which resolvers have old answers, which nextCacheTimes computes.
func (r *recorder) nextFact(old fact, found Finding) fact {
	if found.Result == Good && found.CopyOf == 0 {
		return goodFact(found.Subject) // setUp, and no longer excused
	}
	next := fact{Finding: found, unconfirmed: r.needsConfirmation(old, found), excused: old.excused}
	if !old.is(unseen, renamed) {
		next.TTL = max(old.TTL, found.TTL) // caches may hold any answer since the last good one
	}
	switch {
	case found.Result == Good:
		// A pasted key that verifies is no failure, so it needs no time.
	case found.Result == old.Result, old.is(renamed):
		next.since = old.since // the same failure goes on
	default:
		next.since = r.env.Now
	}
	// An unconfirmed failure counts as working. Without its hash, a pasted key would then pass for
	// a CNAME, which leads to every key.
	if next.unconfirmed && old.isCopy() {
		next.CopyOf = old.CopyOf
	}
	return next
}

// needsConfirmation reports whether found is a failure that counts only once a later check repeats
// it, because it may be a passing fault. old is what was known before.
func (r *recorder) needsConfirmation(old fact, found Finding) bool {
	switch {
	case r.check.CountsAtOnce, !r.isMailAtStake, old.is(unseen, renamed):
		return false
	case old.is(unconfirmedPartial, unconfirmedBad) && found.Result == old.Result:
		mayConfirm := r.check.MayConfirm || r.check.PointsToOtherTenant
		return !mayConfirm || r.env.Now < old.since+ConfirmAfter
	}
	return found.Result.isWorseThan(old.Result)
}

// nextCacheTimes returns the values of failureCachedUntil and noNewKeyUntil for next, the fact that
// replaces old. They stay as they are in old, unless the record has improved. Resolvers may then
// still have the worse answer, so the times are extended until that answer expires.
func (r *recorder) nextCacheTimes(item Item, old, next fact) (failureCachedUntil, noNewKeyUntil keys.Time) {
	failureCachedUntil, noNewKeyUntil = old.failureCachedUntil, old.noNewKeyUntil
	ttl := r.oldAnswerTTL(item, old)
	if ttl == 0 {
		return failureCachedUntil, noNewKeyUntil
	}
	expiry := r.env.KeyNow + keys.Time(min(ttl+keys.ClockSkewMargin, r.env.MaxTTL))

	isFirstCheck := old.is(unseen, renamed)
	isRepaired := !isFirstCheck && !old.leadsTo(item.Key) && next.leadsTo(item.Key)
	if isRepaired {
		failureCachedUntil = max(failureCachedUntil, expiry)
	}
	isImproved := isFirstCheck || old.Result.isWorseThan(next.Result) || old.CopyOf != next.CopyOf
	if item.Subject.IsKeyOrNSRecord() && isImproved && !next.is(unconfirmedBad, confirmedBad) {
		noNewKeyUntil = max(noNewKeyUntil, expiry)
	}
	return failureCachedUntil, noNewKeyUntil
}

// oldAnswerTTL returns how long resolvers may keep the answer that the record of item gave before
// the current check, in seconds. old is what was known about that answer.
func (r *recorder) oldAnswerTTL(item Item, old fact) (ttl int64) {
	isKeyOrNS := item.Subject.IsKeyOrNSRecord()
	// We never saw the answer from before the first check, and guess that it lasts for an hour. If
	// the domain has no key, the next one will wait for an hour after it is published, because
	// receivers may have queried its name. That wait covers our guess, so we add none.
	isCoveredByNextKey := r.env.Keyless && isKeyOrNS && old.is(unseen, renamed)
	if item.MayBeCached && !isCoveredByNextKey {
		ttl = int64(old.TTL)
	}
	// With a cached NSEC record, a resolver can deny even a name that it never queried (RFC 8198).
	if isKeyOrNS && !old.is(assumed, setUp, copied) {
		ttl = max(ttl, min(int64(r.check.NSECTTL), maxNSECTTL))
	}
	return ttl
}

// recordScope returns the signing scope that applies after the check. The scope is the highest name
// for which the domain may sign, as a number of labels, so a greater number is a narrower scope.
//
// If eu.shop.example becomes a zone of its own, the scope of news.eu.shop.example narrows from two
// labels to three. That stops its mail from shop.example, so it needs confirmation like a lost
// record. To reuse the rules for that, we record a failure of the special subject storedScope,
// which stands for "the stored scope still holds". It is removed once the failure is confirmed or
// gone.
func (r *recorder) recordScope() uint8 {
	stored, found := r.env.ScopeLabelCount, r.check.SigningScopeLabelCount
	switch {
	case found == 0: // The check did not determine the scope.
		return stored
	case stored != 0 && found > stored:
		if r.get(storedScope).is(unseen) {
			r.set(goodFact(storedScope)) // or the failure would be confirmed at once
		}
		r.record(Item{Subject: storedScope}, Finding{Subject: storedScope, Result: Bad})
		if r.get(storedScope).is(unconfirmedBad) {
			return stored
		}
	case r.check.Blind:
		// The owner of a child zone can block our queries, and must neither gain nor keep a
		// parent's name by that. So a blind check can narrow the scope, but do nothing else to it
		// (TestBlindCheckOnlyEndsSilenceAndNarrowsScope).
		return stored
	}
	r.remove(1 << storedScope) // Any wait for a confirmation is over.
	return found
}

// provesOwnership reports whether the current check found that item, a DKIM or NS record, leads to
// authd on all of the customer's name servers. A pasted key proves nothing, because domains may
// share a key.
func (r *recorder) provesOwnership(item Item) bool {
	s := item.Subject
	return s.IsKeyOrNSRecord() && !item.ExtraSlot && r.check.finding(s).Result == Good && r.get(s).is(setUp)
}

// keepsOwnership reports whether item is a DKIM or NS record that keeps a verified domain from
// becoming lost. It does until it has been wrong for [LostAfter], or is confirmed to point to
// another tenant.
func (r *recorder) keepsOwnership(item Item) bool {
	f := r.get(item.Subject)
	isGone := f.is(confirmedBad) && (r.check.PointsToOtherTenant || r.env.Now >= f.since+LostAfter)
	return item.Subject.IsKeyOrNSRecord() && !isGone
}
