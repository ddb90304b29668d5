package health

import (
	"cmp"
	"slices"

	"authd/keys"
)

// This file decides what is wrong with a domain, how much that matters, and who must act. The same
// missing record can stop all mail or be harmless, depending on which key signs. So we combine the
// facts from the customer's DNS with the state of the keys, and choose one of three severities:
//
//   - Blocking means that the application is told not to send from the domain. A problem of a From
//     name stops only that name's mail.
//   - A warning means that something is wrong, but mail is approved.
//   - A tip is optional, and leaves the domain ready.
//
// Suppose that shop.example has three key records, and signs with the first. Once a check has
// confirmed it, the loss of the first is blocking until another key signs. The loss of the second,
// or of the bounce host's record, is a warning. If the platform adds a link host after the domain
// was verified, that missing record is a tip, because the customer was never asked for it.
//
// The customer must repair their own DNS, and the operator all else. While authd only waits for a
// check or a key, nobody must act. If that takes too long, it becomes the operator's problem.
//
// For an item, diagnose says what is wrong, and severity how much that matters. Any other problem
// gets its severity where it is added. Nothing changes a severity afterward.
//
// A new problem of one item goes in diagnose, and one of the whole domain in addProblems. Add a row
// to TestCases. TestEveryInput checks that every wait ends, and that the remedies work.

// Assess recomputes the stored problems from the findings and env. No other function decides what
// is wrong with a domain. A second call with the same env must give the same problems. They are
// sorted by severity, and then in the order in which they were found.
func (h *Health) Assess(env *Env) {
	h.excuseNewRecords(env)
	h.followItems(env)

	a := assessment{observation: &h.observation, env: env}
	if env.Deleting {
		a.add(Blocking, Problem{Code: CodeDomainDeleting, Responsible: Nobody, Until: env.DeleteAt})
	} else {
		a.addProblems()
		a.addTips()
		a.blameObstacle()
	}
	a.addTheftProblems() // last, because nothing may hide them
	slices.SortStableFunc(a.list, func(p, q Problem) int { return cmp.Compare(q.Severity, p.Severity) })

	h.problems = a.list
	h.isSuspended = env.Suspended
	h.regression.dropRepaired(h.problems)
	h.endVersion4Regression()
	h.hasProof = !h.isLongSilent(env.Now) && slices.ContainsFunc(env.Items, func(item Item) bool {
		return item.Subject.IsKeyOrNSRecord() && h.get(item.Subject).leadsTo(item.Key)
	})
	if len(h.problems) == 0 {
		h.provider = ""
	}
	if h.problems.Status() == Ready {
		h.dropPastCacheTimes(env.KeyNow)
	}
}

// An assessment collects the problems during one call of [Health.Assess]. It only reads the stored
// findings.
type assessment struct {
	*observation
	env  *Env
	list Problems
}

func (a *assessment) add(severity Severity, p Problem) {
	p.Severity = severity
	a.list = append(a.list, p)
}

// addProblems adds all that is wrong with the domain's keys, the customer's name servers, and each
// record and From name.
func (a *assessment) addProblems() {
	best, cachedUntil := a.bestKeyPath()
	a.addKeyProblem(best, cachedUntil)
	if a.blind {
		a.add(Warning, forOperator(wholeDomain, CodeOutboundDNSBlocked))
	}
	a.addServersProblem()
	for _, item := range a.env.Items {
		if p, ok := a.diagnose(item); ok {
			a.add(a.severity(item, p, best), p)
		}
	}
	if a.env.Verified && slices.ContainsFunc(a.env.Items, a.awaitsMigration) {
		a.add(Warning, forOperator(wholeDomain, CodeImportUnfinished))
	}
	if f := a.get(storedScope); f.is(unconfirmedBad) { // The signing scope may be about to narrow.
		a.add(Warning, a.awaitingCheck(wholeDomain, Advice{Code: CodeNotCheckedYet}, f.since))
	}
}

// A keyPath says how far one of the customer's records leads receivers toward a key that signs.
// Only the algorithm on which delivery depends counts. A greater value is better, and a domain is
// judged by its best record, so the order of the constants matters. For example, one working NS
// record is enough.
//
// A platform zone that is down therefore adds no problem while receivers find the signing key
// through another zone, or as a pasted key. Otherwise it stops mail
// (TestUnresolvablePlatformZones).
type keyPath uint8

const (
	noPath       keyPath = iota // nowhere that helps; always so if the domain is not verified
	partlyToSlot                // like toSlot, but only at some of the customer's servers
	toSlot                      // to a slot in which a new key can start to sign
	toDownZone                  // to such a slot or to the signing key, but their zone is down
	toSigningKey                // to the key that signs, so mail verifies
)

// bestKeyPath returns the best [keyPath] among the customer's records, and the time until which
// resolvers may still have an older answer for that record.
func (a *assessment) bestKeyPath() (best keyPath, cachedUntil keys.Time) {
	for _, item := range a.env.Items {
		path, until := a.keyPath(item)
		isEqualButSooner := path == best && until < cachedUntil
		if path > best || isEqualButSooner {
			best, cachedUntil = path, until
		}
	}
	return best, cachedUntil
}

func (a *assessment) keyPath(item Item) (path keyPath, cachedUntil keys.Time) {
	f := a.get(item.Subject)
	reach, from := f.reachOfNewKey()
	switch {
	case !a.env.Verified || !item.Needed:
		return noPath, 0
	case item.KeySigns && f.leadsTo(item.Key):
		path, cachedUntil = toSigningKey, f.failureCachedUntil
	case item.ExtraSlot || reach == keys.Missing:
		return noPath, 0
	case reach == keys.Reachable:
		path, cachedUntil = toSlot, from
	default:
		path, cachedUntil = partlyToSlot, from
	}
	if item.ZoneDown && !f.isCopy() { // A pasted key works without the platform's zone.
		return toDownZone, 0
	}
	return path, cachedUntil
}

// addKeyProblem adds a problem if receivers may fail to verify signatures although the customer's
// records are not at fault: no key signs yet, a platform zone is down, or resolvers still have an
// old answer. Its arguments are the results of bestKeyPath. If a record is at fault, that record's
// own problem stops the mail instead; see stopsMail.
func (a *assessment) addKeyProblem(best keyPath, cachedUntil keys.Time) {
	signs := func(item Item) bool { return item.Needed && item.KeySigns }
	switch best {
	case toSigningKey:
		if until := a.env.unixTime(cachedUntil); a.env.Now < until {
			a.add(Warning, Problem{Code: CodeOldAnswerCached, Responsible: Nobody, Until: until})
		}
	case toDownZone:
		a.add(Blocking, forOperator(wholeDomain, CodePlatformZoneDown))
	case toSlot, partlyToSlot:
		// If a key signs, its record is to blame. If none does, mail waits for authd to start one.
		if !slices.ContainsFunc(a.env.Items, signs) {
			due := max(a.changedAt, a.env.unixTime(a.env.KeyDueAt), a.env.unixTime(cachedUntil))
			a.add(Blocking, a.awaiting(wholeDomain, Advice{Code: CodeKeyNotReady}, due+keyTimeout, CodeKeyDelayed))
		}
	}
}

// addServersProblem adds a problem if the customer's name servers fail to answer. If none of them
// answers, the mail of a verified domain is stopped only after a day.
func (a *assessment) addServersProblem() {
	f := a.get(Servers)
	p := forCustomer(Servers, f.Advice)
	switch f.condition() {
	case unconfirmedPartial, unconfirmedBad:
		a.add(Warning, a.awaitingCheck(Servers, f.Advice, f.since))
	case confirmedPartial:
		a.add(Warning, p)
	case confirmedBad:
		if a.env.Verified && !a.isLongSilent(a.env.Now) {
			p.Until = f.since + silenceTimeout
			a.add(Warning, p)
		} else {
			a.add(Blocking, p)
		}
	}
}

// diagnose returns what is wrong with item, a record or From name, and who must act. It reports
// whether anything is wrong.
func (a *assessment) diagnose(item Item) (Problem, bool) {
	s, f, isVerified := item.Subject, a.get(item.Subject), a.env.Verified

	// These cases come first, because the condition of the fact matters less, or not at all. For
	// example, a stolen key that is pasted lets forged mail verify, whatever else is true of it.
	switch {
	case s.IsFromName() && !isVerified:
		// Anyone can add any name. Until the domain is verified, its tenant learns nothing about
		// other tenants, and gets no advice to weaken DMARC.
		return Problem{}, false
	case s == Policy && f.is(unseen):
		return Problem{}, false // Only a check knows whether the customer has a policy already.
	case item.OutsideScope && a.env.ScopeLabelCount != 0:
		return forOperator(s, CodeFromOutsideScope), true
	case item.OutsideScope && !f.is(confirmedBad):
		// A check has yet to find the scope. If the name is confirmedBad, that may be why none has,
		// so we go on to show that failure instead.
		return a.awaitingCheck(s, Advice{Code: CodeNotCheckedYet}, a.changedAt), true
	case a.isStolenCopy(item):
		return forCustomer(s, Advice{Code: CodeStolenKeyPublished}), true
	case a.isObsoleteCopy(item):
		return forCustomer(s, Advice{Code: CodeKeyCopyObsolete}), true
	case item.ExtraSlot && !(item.KeySigns && isVerified):
		return Problem{}, false // The customer need not restore a record that no mail uses.
	}

	switch f.condition() {
	case unseen:
		if !isVerified { // A new customer has yet to add the record, so we ask without a check.
			return forCustomer(s, Advice{Code: CodeRecordMissing}), true
		}
		return a.awaitingCheck(s, Advice{Code: CodeNotCheckedYet}, f.since), true
	case assumed:
		return a.awaitingCheck(s, Advice{Code: CodeNotCheckedYet}, f.since), true
	case unconfirmedPartial, unconfirmedBad: // The customer is not asked to act on a doubt.
		return a.awaitingCheck(s, f.Advice, f.since), true
	case renamed, confirmedPartial, confirmedBad:
		return forCustomer(s, f.Advice), true
	case copied:
		if item.ExtraSlot && f.leadsTo(item.Key) {
			return Problem{}, false // It can only be pasted. The other slots ask for their CNAMEs.
		}
		p := forCustomer(s, f.Advice)
		p.Code = CodeKeyCopied // A pasted key cannot follow a rotation, even if it verifies now.
		return p, true
	case setUp:
		// A correct key record or NS record normally verifies the domain. If it has not, we say why.
		if !isVerified && s.isDelegation() { // Package state refused it, as in another tenant's zone.
			return forOperator(s, CodeNameTaken), true
		}
		// Only a fresh check can verify the domain. If it lacks a second record, the others say so.
		if !isVerified && s.isKeyRecord() && !a.lacksKeyRecord(a.env) {
			return a.awaitingCheck(s, Advice{Code: CodeOldAnswerCached}, a.changedAt), true
		}
	}
	return Problem{}, false
}

// severity returns whether p, the problem of item, stops mail, is a warning, or is only a tip. best
// is the result of bestKeyPath.
func (a *assessment) severity(item Item, p Problem, best keyPath) Severity {
	f := a.get(item.Subject)
	switch {
	case a.isObsoleteCopy(item), item.Subject == Policy && f.excused:
		return Tip
	case a.stopsMail(item, best):
		return Blocking
	case p.isStolenKey(), !f.excused:
		return Warning
	}
	// The record is excused: the customer was never asked for it, and mail flows without it. So they
	// need not repair it once the domain is verified.
	isOptionalRepair := p.Responsible == Customer && a.env.Verified
	// Nor does anybody wait for the first check of a record such as a link host that is new in the pool.
	isOptionalCheck := p.Responsible != Customer && f.is(unseen, assumed) && a.env.excusesIfNew(item.Subject)
	if isOptionalRepair || isOptionalCheck {
		return Tip
	}
	return Warning
}

// stopsMail reports whether mail must stop if anything is wrong with item, a record or From name.
// best is the result of bestKeyPath.
func (a *assessment) stopsMail(item Item, best keyPath) bool {
	f := a.get(item.Subject)
	switch {
	case item.Subject.IsFromName(): // Its mail would be unsigned, or might fail DMARC.
		return item.OutsideScope || !f.countsAsWorking()
	case !item.Needed:
		return false
	case best == noPath: // No record helps, so each of them is to blame.
		return true
	}
	// The signing key has only one key record. NS records can stand in for each other.
	return item.Subject.isKeyRecord() && item.KeySigns && !f.leadsTo(item.Key)
}

// isStolenCopy reports whether the customer has pasted a stolen key in place of the record of item,
// so that forged mail still verifies.
func (a *assessment) isStolenCopy(item Item) bool {
	return a.get(item.Subject).isCopy() && item.KeyStolen
}

// isObsoleteCopy reports whether the record of item is the customer's TXT record of an imported key
// that authd has since revoked. The key is not stolen, so the record is harmless, but it can be
// deleted.
func (a *assessment) isObsoleteCopy(item Item) bool {
	return a.get(item.Subject).isCopy() && !item.KeyStolen && item.ExtraSlot && item.Key == ""
}

// awaitsMigration reports whether the record of item is still as it was before the import.
//
// Such a record leads to the former system, or is a pasted key. Mail may verify, but authd cannot
// rotate the key. The customer was never asked to change the record, so its own problem is only a
// tip. The caller therefore warns the operator, or the domain would look ready although its
// migration is unfinished.
func (a *assessment) awaitsMigration(item Item) bool {
	// An import excuses all records, and each stays excused until a check finds it setUp.
	wasNeverSetUp := func(item Item) bool { return item.Subject.IsKeyOrNSRecord() && a.get(item.Subject).excused }
	f := a.get(item.Subject)
	hasContent := f.isCopy() || f.Advice.Observed != "" // as opposed to being missing
	if !wasNeverSetUp(item) || !hasContent || f.is(assumed, unconfirmedPartial, unconfirmedBad) {
		return false
	}
	if !item.ExtraSlot {
		return true
	}
	// The record of an extra slot can never be setUp. So it counts only while its key signs, and
	// another slot still lacks its CNAME.
	lacksCNAME := func(other Item) bool { return !other.ExtraSlot && wasNeverSetUp(other) }
	return item.KeySigns && slices.ContainsFunc(a.env.Items, lacksCNAME)
}

func (a *assessment) addTips() {
	for _, tip := range a.tips {
		a.add(Tip, forCustomer(wholeDomain, tip))
	}
	if !a.env.Verified && !a.get(Servers).countsAsWorking() { // No check has got an answer.
		for _, code := range a.env.UncheckedTips {
			a.add(Tip, forCustomer(wholeDomain, Advice{Code: code}))
		}
	}
	a.list = append(a.list, a.env.OperatorTips...)
}

// blameObstacle rewrites the problems while checks cannot see the customer's records, because
// authd's queries are blocked or none of the customer's name servers answers. The last findings may
// then be out of date, and authd would not notice a repair. So each problem that comes from a
// finding keeps its severity, but now names that obstacle, and the party that must remove it.
func (a *assessment) blameObstacle() {
	servers := a.get(Servers)
	for i := range a.list {
		p := &a.list[i]
		isOutsideScope := p.Code == CodeFromOutsideScope && p.Responsible == Operator
		switch {
		case p.Subject == wholeDomain, p.Severity == Tip, isOutsideScope:
			// It rests on no fact, or nobody needs to act on it.
		case a.blind:
			p.Advice, p.Responsible = Advice{Code: CodeOutboundDNSBlocked}, Operator
		case servers.is(confirmedBad):
			p.Advice, p.Responsible = servers.Advice, Customer
		}
	}
}

// addTheftProblems adds the warnings that forged mail can verify: one while authd or caches still
// have a stolen key, and one for each stolen key that the customer has pasted. The latter is
// normally listed already, but not if the domain is being deleted, or if blameObstacle has
// rewritten its problem.
func (a *assessment) addTheftProblems() {
	for _, item := range a.env.Items {
		listed, _ := a.list.About(item.Subject)
		if a.isStolenCopy(item) && !listed.isStolenKey() {
			a.add(Warning, forCustomer(item.Subject, Advice{Code: CodeStolenKeyPublished}))
		}
	}
	compromised := Advice{Code: CodeKeyCompromised}
	switch {
	case a.env.TheftDeadline != 0:
		a.add(Warning, a.awaiting(wholeDomain, compromised, a.env.TheftDeadline, CodeKeyCompromised))
	case a.env.Now < a.env.StolenKeyCachedUntil:
		a.add(Warning, Problem{Advice: compromised, Responsible: Nobody, Until: a.env.StolenKeyCachedUntil})
	}
}

// The next four functions return a problem of s, to which add gives its severity.

func forCustomer(s Subject, advice Advice) Problem {
	return Problem{Advice: advice, Subject: s, Responsible: Customer}
}

func forOperator(s Subject, code string) Problem {
	return Problem{Code: code, Subject: s, Responsible: Operator}
}

// awaiting returns a problem of s that should end by itself before the deadline. Until then, it has
// the given advice, and nobody must act. Afterward, it has the code lateCode, and the operator must
// act.
func (a *assessment) awaiting(s Subject, advice Advice, deadline int64, lateCode string) Problem {
	if a.env.Now >= deadline {
		return forOperator(s, lateCode)
	}
	return Problem{Advice: advice, Subject: s, Responsible: Nobody, Until: deadline}
}

// awaitingCheck returns a problem of s that began at since, and that the next DNS check will
// settle. Nobody must act, unless that check fails to happen within an hour.
func (a *assessment) awaitingCheck(s Subject, advice Advice, since int64) Problem {
	return a.awaiting(s, advice, since+checkTimeout, CodeCheckDelayed)
}
