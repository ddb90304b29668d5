package health

import (
	"cmp"
	"slices"
)

// Env holds the replicated facts that do not come from the customer's DNS.
type Env struct {
	Now    int64
	Jumps  int64 // the sum of the clock's jumps, during which no cache aged
	MaxTTL int64 // the longest that a resolver caches an answer, in seconds

	Verified, Deleting, Suspended bool
	NeverChecked                  bool // verification is disabled, so new subjects count as good
	Keyless                       bool // no slot has a key
	OffersNewRecords              bool // a record that the platform newly requires is only a tip

	Items []Item
	Scope uint8 // the number of labels in the signing scope, or 0 if it is unknown
	// KeyDueAt is when a key can sign at the earliest, if none does and the customer's DNS allows
	// it.
	KeyDueAt int64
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

// An Item is a subject of the domain, with what the state knows about it.
type Item struct {
	Subject Subject
	Queried bool   // receivers may have cached an answer for the record
	Refusal string // for a From name, the code of the reason why mail servers do not sign for it

	// The rest describes the slots to which a key record or NS record leads.
	Key      string // the record of the slot's key, or ""
	Needed   bool   // the algorithm is the one on which delivery depends
	Active   bool   // the key signs
	Leaked   bool   // the key, or the last one in the slot, has leaked
	Imported bool   // the key was imported
	Pasted   bool   // the slot has no target, so its record can only be a copy
	ZoneDown bool   // the target's platform zone does not resolve
}

// Assess replaces the stored problems. It is the only function that judges a domain.
func (h *Health) Assess(env *Env) {
	h.offerNewRecords(env)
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
		return item.Subject.LeadsToKey() && f.leadsTo(item.Key)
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
		if max(f.visibleAt, f.settledAt)+env.Jumps <= env.Now {
			f.visibleAt, f.settledAt = 0, 0
			h.set(f)
		}
	}
}

// offerNewRecords calls [Health.MarkImported] for each record that was not required until now. The
// platform has then changed, and the customer has broken nothing.
func (h *Health) offerNewRecords(env *Env) {
	for _, item := range env.Items {
		if env.offers(item.Subject) && !h.has(item.Subject) {
			h.MarkImported(item.Subject)
		}
	}
}

// offers reports whether the record s is a tip if a change of settings makes it required.
func (env *Env) offers(s Subject) bool {
	return env.OffersNewRecords && (s == Bounce || s == Tracking || s == DMARC)
}

// followItems starts the wait for a check of each new subject, and drops former subjects.
func (o *observation) followItems(env *Env) {
	current := subjectSet(1<<Servers | 1<<scope)
	for _, item := range env.Items {
		current.add(item.Subject)
		f := o.get(item.Subject)
		if item.Leaked && item.Imported {
			// Once the key is revoked, a check cannot recognize a copy that it has not seen before.
			f.imported = false
			o.set(f)
		}
		switch {
		case env.NeverChecked && env.Verified && (f.Result == unchecked || f.assumed):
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

type assessment struct {
	*observation
	*Env
	list Problems
}

func (a *assessment) assessRecords() {
	hasPath := a.Verified && a.assessKey()
	a.assessServers()
	for _, item := range a.Items {
		s, f := item.Subject, a.get(item.Subject)
		switch {
		case s.isFromName() && !a.Verified:
			// A claim learns nothing about other tenants, and gets no advice to weaken DMARC.
		case item.Refusal == CodeNotCheckedYet && f.isBroken(): // which may be why the scope is unknown
			a.assessItem(item, Blocking)
		case item.Refusal == CodeNotCheckedYet:
			a.awaitCheck(Problem{Advice: Advice{Code: item.Refusal}, Subject: s, Severity: Blocking}, a.changedAt)
		case item.Refusal != "":
			a.list = append(a.list, Problem{Advice{Code: item.Refusal}, s, Blocking, Operator, 0})
		case s.isFromName() && !f.isPresent(),
			item.Needed && !hasPath,
			item.Needed && item.Active && s < firstDelegation && !f.leadsTo(item.Key):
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
	if f := a.get(Servers); !a.Verified && !f.isPresent() {
		for _, code := range a.UncheckedTips {
			a.add(Problem{Advice: Advice{Code: code}, Responsible: Customer})
		}
	}
	a.list = append(a.list, a.Tips...)
}

// awaitsMigration reports whether a check found the key record of item as it was before the import.
// A pasted key cannot change, so it waits for the other key records.
func (a *assessment) awaitsMigration(item Item) bool {
	f := a.get(item.Subject)
	isPresent := f.CopyOf != 0 || f.Advice.Observed != ""
	if !item.Subject.LeadsToKey() || !f.imported || f.assumed || f.unconfirmed || !isPresent {
		return false
	}
	return !item.Pasted || item.Active && slices.ContainsFunc(a.Items, func(other Item) bool {
		return other.Subject.LeadsToKey() && !other.Pasted && a.get(other.Subject).imported
	})
}

// assessLeaks adds the warnings that forged mail can verify. No other problem hides them.
func (a *assessment) assessLeaks() {
	for _, item := range a.Items {
		p, _ := a.list.About(item.Subject)
		if item.Leaked && a.get(item.Subject).CopyOf != 0 && !p.isStolenKey() {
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
// so, it adds the reason why some receivers cannot verify a signature yet, if there is one.
func (a *assessment) assessKey() bool {
	var active, successor, partial []int64 // from when each record counts
	isZoneDown := false
	for _, item := range a.Items {
		f := a.get(item.Subject)
		leadsToActive := item.Active && f.leadsTo(item.Key)
		switch {
		case !item.Needed, !leadsToActive && (!f.isProof() && !f.isPartialLink() || item.Pasted):
		case item.ZoneDown && f.CopyOf == 0:
			isZoneDown = true
		case leadsToActive:
			active = append(active, f.visibleAt+a.Jumps)
		case f.isProof():
			successor = append(successor, max(f.visibleAt, f.settledAt)+a.Jumps)
		default:
			partial = append(partial, max(f.visibleAt, f.settledAt)+a.Jumps)
		}
	}
	if len(successor) == 0 {
		successor = partial
	}
	switch {
	case len(active) > 0:
		if at := slices.Min(active); a.Now < at {
			a.add(Problem{Advice: Advice{Code: CodeOldAnswerCached}, Severity: Warning, Until: at})
		}
	case isZoneDown:
		a.add(OperatorProblem(CodePlatformZoneDown, Blocking))
	case len(successor) == 0:
		return false
	case !slices.ContainsFunc(a.Items, func(item Item) bool { return item.Needed && item.Active }):
		// Otherwise the active key's record has the problem, and restoring it is the remedy.
		due := max(a.KeyDueAt, a.changedAt, slices.Min(successor))
		a.await(Problem{Advice: Advice{Code: CodeKeyNotReady}, Severity: Blocking}, due+keyTimeout, CodeKeyDelayed)
	}
	return true
}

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

// assessItem adds the problem of item, if it has one.
func (a *assessment) assessItem(item Item, severity Severity) {
	f := a.get(item.Subject)
	p := Problem{f.Advice, item.Subject, severity, Customer, 0}
	switch {
	case item.Leaked && f.CopyOf != 0:
		p.Advice = Advice{Code: CodeStolenKeyPublished}
	case item.Pasted && item.Key == "" && f.CopyOf != 0:
		p.Advice, p.Severity = Advice{Code: CodeKeyCopyObsolete}, Tip
	case item.Pasted && (!item.Active || !a.Verified):
		return
	case f.Result == unchecked && !a.Verified, f.isRenamed():
		p.Code = CodeRecordMissing
	case f.Result == unchecked, f.assumed:
		p.Code = CodeNotCheckedYet
		if f.imported && a.offers(item.Subject) {
			p.Severity = Tip // nobody waits for a record that the customer was never asked for
		}
		a.awaitCheck(p, f.since)
		return
	case f.unconfirmed:
		a.awaitCheck(p, f.since)
		return
	case f.Result != Good:
	case item.Pasted && f.leadsTo(item.Key):
		return // the other slots ask for their CNAMEs
	case f.CopyOf != 0:
		p.Code = CodeKeyCopied
	case item.Subject >= firstDelegation && !a.Verified:
		p.Code, p.Responsible = CodeNameTaken, Operator // the proof was refused
	case item.Subject.LeadsToKey() && !a.Verified:
		p.Code = CodeOldAnswerCached
		a.awaitCheck(p, a.changedAt)
		return
	default:
		return
	}
	if f.imported && a.Verified && p.Severity == Warning && !p.isStolenKey() {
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

// add lists p. If authd could not see a repair, it names the reason for that instead.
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
