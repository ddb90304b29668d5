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
//   - Blocking means that the application is told not to send from the domain. The usual causes are
//     that it is not verified, that receivers cannot find a key that signs, or that it cannot pass
//     DMARC for a From name. The last stops only that name's mail.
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
// The table shows which predicates of a [fact] hold for each result. f.leadsTo(key) means that f is
// present, and is no copy of another key. None of them considers [Item.ZoneDown].
//
//	unchecked         none
//	Good              isPresent; isSetUp unless it is a copy (CopyOf != 0) or assumed
//	Partial           isPresent; isPartialLink unless it is a copy
//	Bad, unconfirmed  isPresent
//	Bad, confirmed    isBroken
//
// A new problem of one record goes in assessItem, and one of the whole domain in assessRecords. Add
// a row to TestCases. TestEveryInput checks that every wait ends, and that the remedies work.
// These rules are replicated, so a change needs a new storage version.

// Env holds the replicated facts that do not come from the customer's DNS.
type Env struct {
	Now    int64
	KeyNow keys.Time // the same moment on the key clock
	MaxTTL int64     // the longest that a resolver caches an answer, in seconds

	Verified, Deleting, Suspended bool
	VerificationDisabled          bool // verification is disabled, so new subjects count as good
	Keyless                       bool // no slot has a key
	ExcusesNewRecords             bool // a record that the platform newly requires is only a tip

	Items []Item
	Scope uint8 // the number of labels in the signing scope, or 0 if it is unknown
	// KeyDueAt is when the keys' own waits end. If no key signs, none is late before then.
	KeyDueAt keys.Time
	// DeleteAt is when the domain is purged, if Deleting is set.
	DeleteAt int64
	// LeakDeadline is when authd must have revoked all leaked keys, or 0 if it serves none.
	LeakDeadline int64
	// LeakCachedUntil is when caches have dropped the leaked keys that are revoked.
	LeakCachedUntil int64
	Tips            []Problem // for the operator
	// UncheckedTips holds the codes of the tips for the customer until a check has looked for
	// conflicts.
	UncheckedTips []string
}

// unixTime returns the cluster time at which the key clock reads t, unless it jumps again.
func (env *Env) unixTime(t keys.Time) int64 { return env.Now + int64(t-env.KeyNow) }

// An Item is a subject of the domain, with what the state knows about it.
type Item struct {
	Subject     Subject
	MayBeCached bool   // receivers may have cached an answer for the record
	Refusal     string // for a From name, the code of the reason why mail servers do not sign for it

	// The rest describes the slots to which a key record or NS record leads.
	Key string // the record of the slot's key, or ""
	// Needed is set if the algorithm is the one on which delivery depends, which is usually RSA.
	Needed      bool
	KeySigns    bool // the key signs
	KeyLeaked   bool // the key, or the last one in the slot, was reported as stolen
	KeyImported bool // the key was imported
	// ExtraSlot marks an import's extra slot. It holds a key that the customer published as a TXT
	// record before they came to authd. It has no target, that is, no name at authd to which a
	// CNAME could point. This is narrower than keys.Pasted, which stands for a copy at any slot, as
	// [Finding.CopyOf] does.
	ExtraSlot bool
	ZoneDown  bool // the target's platform zone does not resolve
}

// Assess replaces the stored problems. It is the only function that judges a domain. A second call
// with the same env must give the same problems. They are sorted by severity, and then as added.
func (h *Health) Assess(env *Env) {
	h.excuseNewRecords(env)
	h.followItems(env)
	a := assessment{observation: &h.observation, Env: env}
	if env.Deleting { // It only waits to be purged, so nobody must act.
		a.add(Problem{Advice: Advice{Code: CodeDomainDeleting}, Severity: Blocking, Until: env.DeleteAt})
	} else {
		a.assessRecords()
	}
	a.assessLeaks()
	slices.SortStableFunc(a.list, func(p, q Problem) int { return cmp.Compare(q.Severity, p.Severity) })
	h.problems = a.list
	h.isSuspended = env.Suspended
	h.hasBroken = h.hasBroken && h.problems.Status() == NeedsCustomer
	ledToKey := slices.ContainsFunc(env.Items, func(item Item) bool {
		f := h.get(item.Subject)
		return item.Subject.IsKeyOrNSRecord() && f.leadsTo(item.Key)
	})
	h.hasProof = ledToKey && !h.isLongSilent(env.Now)
	if len(h.problems) == 0 {
		h.provider = ""
	}
	if h.problems.Status() != Ready {
		return
	}
	// No deadline depends on past waits now, and dropping them keeps a healthy domain small.
	for _, f := range h.facts {
		if max(f.failureCachedUntil, f.noNewKeyUntil) <= env.KeyNow {
			f.failureCachedUntil, f.noNewKeyUntil = 0, 0
			h.set(f)
		}
	}
}

// excuseNewRecords calls [Health.Excuse] for each record that was not required until now. The
// platform has then changed, and the customer has broken nothing.
func (h *Health) excuseNewRecords(env *Env) {
	for _, item := range env.Items {
		if env.excusesNew(item.Subject) && !h.has(item.Subject) {
			h.Excuse(item.Subject)
		}
	}
}

// excusesNew reports whether the record s is a tip if a change of settings makes it required.
func (env *Env) excusesNew(s Subject) bool {
	return env.ExcusesNewRecords && (s == Bounce || s == Tracking || s == DMARC)
}

// followItems starts the wait for a check of each new subject, and drops former subjects.
func (o *observation) followItems(env *Env) {
	current := subjectSet(1<<Servers | 1<<scope)
	for _, item := range env.Items {
		current.add(item.Subject)
		f := o.get(item.Subject)
		if item.KeyLeaked && item.KeyImported {
			// The customer may publish a copy of this stolen key. Once the key is revoked, a check
			// cannot recognize a copy that it has not seen before. So we clear f.excused, which
			// would make a wrong record a mere tip. Unlike item.KeyImported, it means that the
			// customer was never asked for the record.
			f.excused = false
			o.set(f)
		}
		switch {
		case env.VerificationDisabled && env.Verified && (f.Result == unchecked || f.assumed):
			o.set(fact{Finding: Finding{Subject: f.Subject, Result: Good, CopyOf: f.CopyOf}})
		case f.Result == unchecked && f.since == 0:
			f.since = env.Now
			o.set(f)
			o.changedAt = env.Now
		}
	}
	o.remove(^current)
	o.changedAt = cmp.Or(o.changedAt, env.Now)
}

// An assessment collects the problems during one call of [Health.Assess].
type assessment struct {
	*observation
	*Env
	list Problems
}

// assessRecords adds the problems of a domain that is not being deleted. An item takes three steps:
//
//  1. This function chooses the severity that a problem would have.
//  2. assessItem decides whether there is one, its code, and who must act. It may lower the
//     severity to a tip, but never raises it.
//  3. add replaces the advice and who must act, if checks cannot see the customer's DNS.
func (a *assessment) assessRecords() {
	hasPath := a.Verified && a.assessKey()
	a.assessServers()
	for _, item := range a.Items {
		s, f := item.Subject, a.get(item.Subject)
		switch {
		case s.IsFromName() && !a.Verified:
			// Anyone can add any name. Until the domain is verified, its tenant learns nothing
			// about other tenants, and gets no advice to weaken DMARC.
		case item.Refusal == CodeNotCheckedYet && f.isBroken():
			// The From name waits for a check to find the signing scope. Its own failure may be why
			// none has, so we show that failure instead of the wait.
			a.assessItem(item, Blocking)
		case item.Refusal == CodeNotCheckedYet:
			a.awaitCheck(Problem{Advice: Advice{Code: item.Refusal}, Subject: s, Severity: Blocking}, a.changedAt)
		case item.Refusal != "":
			// The signing scope excludes the name. We bypass add, which could hide that reason.
			a.list = append(a.list, Problem{Advice{Code: item.Refusal}, s, Blocking, Operator, 0})
		case s.IsFromName() && !f.countsAsWorking(),
			item.Needed && !hasPath,
			item.Needed && item.KeySigns && s < firstDelegation && !f.leadsTo(item.Key):
			// A problem of this item stops mail in three cases:
			//
			//   - It is a From name, such as shop.example for the domain send.shop.example. Its
			//     DMARC check has confirmed a failure, or it is neither checked nor assumed.
			//   - It should lead to a key, and either the domain is not verified, or no record
			//     leads to the active key or to a slot for a new one.
			//   - It is the active key's own record, and receivers do not find the key there.
			//     NS records, the subjects from firstDelegation up, are exempt: one is enough.
			//
			// The last two apply only to the algorithm on which delivery depends.
			a.assessItem(item, Blocking)
		default:
			a.assessItem(item, Warning)
		}
	}
	if a.Verified && slices.ContainsFunc(a.Items, a.awaitsMigration) {
		a.add(OperatorProblem(CodeImportUnfinished, Warning))
	}
	if f := a.get(scope); f.unconfirmed {
		a.awaitCheck(Problem{Advice: Advice{Code: CodeNotCheckedYet}, Severity: Warning}, f.since)
	}
	for _, tip := range a.tips {
		a.add(Problem{Advice: tip, Responsible: Customer})
	}
	if f := a.get(Servers); !a.Verified && !f.countsAsWorking() {
		for _, code := range a.UncheckedTips {
			a.add(Problem{Advice: Advice{Code: code}, Responsible: Customer})
		}
	}
	a.list = append(a.list, a.Tips...)
}

// awaitsMigration reports whether a check found the key record of item as it was before the import:
// something is at its name, but it has never led to authd on all servers. Wrong and missing records
// are both Bad, so Advice.Observed, the text of the answer, tells them apart.
//
// The record of an extra slot can never lead to authd. It counts only while its key signs, and one
// of the ordinary key records has yet to lead there.
func (a *assessment) awaitsMigration(item Item) bool {
	f := a.get(item.Subject)
	isPresent := f.CopyOf != 0 || f.Advice.Observed != ""
	if !item.Subject.IsKeyOrNSRecord() || !f.excused || f.assumed || f.unconfirmed || !isPresent {
		return false
	}
	return !item.ExtraSlot || item.KeySigns && slices.ContainsFunc(a.Items, func(other Item) bool {
		return other.Subject.IsKeyOrNSRecord() && !other.ExtraSlot && a.get(other.Subject).excused
	})
}

// assessLeaks adds the warnings that forged mail can verify. It runs last, and lists a stolen copy
// directly, because add may have replaced the warning that assessItem gave.
func (a *assessment) assessLeaks() {
	for _, item := range a.Items {
		p, _ := a.list.About(item.Subject)
		if item.KeyLeaked && a.get(item.Subject).CopyOf != 0 && !p.isStolenKey() {
			a.list = append(a.list, Problem{Advice{Code: CodeStolenKeyPublished}, item.Subject, Warning, Customer, 0})
		}
	}
	p := Problem{Advice: Advice{Code: CodeKeyCompromised}, Severity: Warning}
	switch {
	case a.LeakDeadline != 0:
		a.await(p, a.LeakDeadline, p.Code)
	case a.Now < a.LeakCachedUntil:
		a.await(p, a.LeakCachedUntil, p.Code)
	}
}

// assessKey reports whether a record leads to the active key, or to a slot for its successor. If
// so, it adds the reason why some receivers cannot verify a signature yet, if there is one. If not,
// the caller makes the problems of the records themselves blocking.
//
// The best record decides, so one working NS record is enough. A platform zone that is down adds no
// problem, not even a warning, while the active key is reached through another zone or a copy.
// Otherwise, if a usable record points into that zone, mail is blocked and the operator must act
// (TestUnresolvablePlatformZones).
func (a *assessment) assessKey() bool {
	// Each list has the times from which caches no longer hide its records. A needed record goes in
	// the first list that fits, if any, unless it depends on a platform zone that is down:
	//
	//	active     leads to the key that signs, even as a copy or during an unconfirmed failure
	//	successor  Good, and neither a copy, assumed, nor at an extra slot
	//	partial    Partial, and neither a copy nor at an extra slot
	var active, successor, partial []keys.Time
	isZoneDown := false
	for _, item := range a.Items {
		f := a.get(item.Subject)
		leadsToActive := item.KeySigns && f.leadsTo(item.Key)
		switch {
		case !item.Needed, !leadsToActive && (!f.isSetUp() && !f.isPartialLink() || item.ExtraSlot):
		case item.ZoneDown && f.CopyOf == 0: // a copy works without the platform zone
			isZoneDown = true
		case leadsToActive:
			active = append(active, f.failureCachedUntil)
		case f.isSetUp():
			successor = append(successor, max(f.failureCachedUntil, f.noNewKeyUntil))
		default:
			partial = append(partial, max(f.failureCachedUntil, f.noNewKeyUntil))
		}
	}
	if len(successor) == 0 {
		successor = partial // a key uses such a record only as the last resort
	}
	switch {
	case len(active) > 0:
		if at := slices.Min(active); a.KeyNow < at {
			a.add(Problem{Advice: Advice{Code: CodeOldAnswerCached}, Severity: Warning, Until: a.unixTime(at)})
		}
	case isZoneDown:
		a.add(OperatorProblem(CodePlatformZoneDown, Blocking))
	case len(successor) == 0:
		return false
	case !slices.ContainsFunc(a.Items, func(item Item) bool { return item.Needed && item.KeySigns }):
		// A slot is usable, but no key signs yet, so mail waits for authd. If a key did sign, its
		// record would have the blocking problem, and restoring that record would be the remedy.
		due := max(a.changedAt, a.unixTime(max(a.KeyDueAt, slices.Min(successor))))
		a.await(Problem{Advice: Advice{Code: CodeKeyNotReady}, Severity: Blocking}, due+keyTimeout, CodeKeyDelayed)
	}
	return true
}

// assessServers adds the problems of reaching the customer's name servers. A confirmed silence is a
// warning for the first day, and then blocking. It blocks at once if the domain is not verified.
func (a *assessment) assessServers() {
	if a.blind {
		a.add(OperatorProblem(CodeOutboundDNSBlocked, Warning))
	}
	switch f := a.get(Servers); {
	case f.unconfirmed:
		a.awaitCheck(Problem{Advice: f.Advice, Subject: Servers, Severity: Warning}, f.since)
	case f.Result == Partial:
		a.add(Problem{f.Advice, Servers, Warning, Customer, 0})
	case f.Result == Bad && (!a.Verified || a.isLongSilent(a.Now)):
		a.add(Problem{f.Advice, Servers, Blocking, Customer, 0})
	case f.Result == Bad:
		a.add(Problem{f.Advice, Servers, Warning, Customer, f.since + silenceTimeout})
	}
}

// assessItem adds the problem of item, if it has one. By default, that is the customer's problem,
// with the check's advice. The first matching case wins, so their order matters:
//
//   - The copy of a stolen key comes first, because it lets forged mail verify, whatever else is
//     true of the record.
//   - An extra slot that is not in use comes before all failures. Otherwise we would ask the
//     customer to restore a record that no longer matters.
//   - Unchecked and unconfirmed results come before confirmed ones, so that the customer of a
//     verified domain is not asked to act on a doubt.
func (a *assessment) assessItem(item Item, severity Severity) {
	f := a.get(item.Subject)
	p := Problem{f.Advice, item.Subject, severity, Customer, 0}
	switch {
	case item.KeyLeaked && f.CopyOf != 0:
		p.Advice = Advice{Code: CodeStolenKeyPublished}
	case item.ExtraSlot && item.Key == "" && f.CopyOf != 0:
		p.Advice, p.Severity = Advice{Code: CodeKeyCopyObsolete}, Tip
	case item.ExtraSlot && (!item.KeySigns || !a.Verified):
		return
	case f.Result == unchecked && !a.Verified, f.isRenamed():
		// The customer has yet to add this record, so we ask for it without waiting for a check.
		p.Code = CodeRecordMissing
	case f.Result == unchecked, f.assumed:
		p.Code = CodeNotCheckedYet
		if f.excused && a.excusesNew(item.Subject) {
			p.Severity = Tip // nobody waits for a record that the customer was never asked for
		}
		a.awaitCheck(p, f.since)
		return
	case f.unconfirmed:
		a.awaitCheck(p, f.since)
		return
	case f.Result != Good:
		// The failure is confirmed, and p already describes it. All later cases have a good result.
	case item.ExtraSlot && f.leadsTo(item.Key):
		return // the other slots ask for their CNAMEs
	case f.CopyOf != 0:
		// A copy cannot follow a rotation, even if it verifies now.
		p.Code = CodeKeyCopied
	case item.Subject >= firstDelegation && !a.Verified:
		// Subjects from firstDelegation up are NS records. This one is right, but package state has
		// refused it as proof, as it does inside another tenant's zone.
		p.Code, p.Responsible = CodeNameTaken, Operator
	case item.Subject.IsKeyOrNSRecord() && !a.Verified:
		// The key record is right, but has not verified the domain. Only another check can do that.
		p.Code = CodeOldAnswerCached
		a.awaitCheck(p, a.changedAt)
		return
	default:
		return
	}
	// The customer was never asked for this record, and mail flows without it.
	if f.excused && a.Verified && p.Severity == Warning && !p.isStolenKey() {
		p.Severity = Tip
	}
	a.add(p)
}

// awaitCheck adds a problem that the next check will settle.
func (a *assessment) awaitCheck(p Problem, since int64) {
	a.await(p, since+checkTimeout, CodeCheckDelayed)
}

// await adds p as nobody's problem until the deadline, and then as the operator's, with lateCode.
func (a *assessment) await(p Problem, deadline int64, lateCode string) {
	if a.Now < deadline {
		p.Responsible, p.Until = Nobody, deadline
	} else {
		p.Responsible, p.Advice = Operator, Advice{Code: lateCode}
	}
	a.add(p)
}

// add lists p. While checks are blind or the name servers are silent, a subject's fact may be out
// of date, and authd could not see a repair. Its problem then keeps its severity, but names that
// obstacle and who must remove it. Tips and problems of the whole domain (Subject 0) are exempt.
func (a *assessment) add(p Problem) {
	switch servers := a.get(Servers); {
	case p.Subject == 0, p.Severity == Tip:
	case a.blind:
		p.Advice, p.Responsible = Advice{Code: CodeOutboundDNSBlocked}, Operator
	case servers.isBroken():
		p.Advice, p.Responsible = servers.Advice, Customer
	}
	a.list = append(a.list, p)
}

// OperatorProblem returns a problem of the whole domain for which the operator is responsible.
func OperatorProblem(code string, severity Severity) Problem {
	return Problem{Advice: Advice{Code: code}, Severity: severity, Responsible: Operator}
}
