package health

import "slices"

// This file decides when to ask a customer for a repair. Many customers never add all of their
// records, and should not be told again and again. So only a regression counts: a problem of the
// customer's that appears, or gets worse, after the domain was verified.

// A regression lists the records and From names whose problems have appeared or got worse since the
// domain was verified. Only those does authd ask the customer to repair.
//
// Suppose that shop.example never added its third key record, which is a warning. It then deletes
// the other two, so all three are blocking. The first two have appeared, and the third has worsened.
// Once the customer restores those two, the third is a warning again, and nothing is left to repair.
type regression struct {
	appeared subjectSet // they had no problem, and count until they have none again
	worsened subjectSet // they had a warning, and count while they are blocking
}

// dropRepaired removes from r each record or From name that the customer has repaired. That is so
// if, according to the current problems, it is no worse than before it broke.
func (r *regression) dropRepaired(problems Problems) {
	r.appeared &= problems.customerSubjects(Warning)
	r.worsened &= problems.customerSubjects(Blocking)
}

// customerSubjects returns the subjects at which the customer has a problem of at least the given
// severity.
func (list Problems) customerSubjects(least Severity) (set subjectSet) {
	for _, p := range list {
		if p.Responsible == Customer && p.Severity >= least {
			set.add(p.Subject)
		}
	}
	return set
}

// NeedsRepair reports whether the customer should be asked to act: either something has broken
// since the domain was verified, or they have pasted a key that is stolen. While the tenant is
// suspended, only the stolen key counts.
func (h *Health) NeedsRepair() bool {
	hasRegression := h.regression != regression{} || h.hasRegressed
	mustRepairNow := hasRegression && !h.isSuspended
	return mustRepairNow || slices.ContainsFunc(h.problems, Problem.isStolenKey)
}

// NoteRegression remembers each record or From name at which the customer has a new or worse
// problem, until it is repaired; see [Health.NeedsRepair]. Call it after [Health.Assess], with the
// previous problems and the time of the domain's verification.
func (h *Health) NoteRegression(old Problems, verifiedAt int64) {
	h.addRegression(h.withHiddenProblems(old, verifiedAt))
}

func (h *Health) addRegression(old Problems) {
	known := old.customerSubjects(Warning)
	for _, p := range h.problems {
		switch {
		case !h.asksMore(p, old):
		case !known.has(p.Subject):
			h.regression.appeared.add(p.Subject)
		case p.Severity == Blocking:
			h.regression.worsened.add(p.Subject)
		}
	}
}

// withHiddenProblems completes old, the previous problems, for a comparison with the current ones.
// While a domain is deleted, or authd's queries are blocked, that problem hides the customer's own.
// Afterward, records that the customer never added would look newly broken. So in those cases, the
// result also has a warning for each such record.
func (h *Health) withHiddenProblems(old Problems, verifiedAt int64) Problems {
	hidesOthers := func(p Problem) bool {
		return p.Code == CodeDomainDeleting || p.Code == CodeOutboundDNSBlocked
	}
	if !slices.ContainsFunc(old, hidesOthers) {
		return old
	}
	return slices.Concat(old, h.unfinishedSetup(verifiedAt))
}

// unfinishedSetup returns a warning for each record that has been wrong ever since the domain was
// verified, and that the customer has thus never set up.
func (h *Health) unfinishedSetup(verifiedAt int64) (list Problems) {
	for _, f := range h.facts {
		if !f.is(assumed, setUp, copied) && f.since <= verifiedAt {
			list = append(list, Problem{Subject: f.Subject, Severity: Warning, Responsible: Customer})
		}
	}
	return list
}

// AsksMoreThan reports whether the customer has a problem that old lacks, or has in a milder form.
// Tips do not count.
func (h *Health) AsksMoreThan(old Problems) bool {
	return slices.ContainsFunc(h.problems, func(p Problem) bool { return h.asksMore(p, old) })
}

// asksMore reports whether p asks the customer for something that the problems in old did not. It
// is [Health.AsksMoreThan] for one problem.
func (h *Health) asksMore(p Problem, old Problems) bool {
	if p.Subject.IsFromName() && h.get(p.Subject).excused {
		return false // Nobody has asked for this name, and it has never worked.
	}
	// An import excuses the servers until they first answer. If they have been silent ever since,
	// we have not seen anything break, so only stopped mail and a stolen key count.
	servers := h.get(Servers)
	haveNeverAnswered := servers.excused && servers.is(confirmedBad)
	isObservedWarning := p.Severity == Warning && !haveNeverAnswered
	matters := p.Severity == Blocking || p.isStolenKey() || isObservedWarning
	return p.Responsible == Customer && matters && !slices.ContainsFunc(old, p.isCoveredBy)
}

// isCoveredBy reports whether the earlier problem old already asked as much of the customer as p
// does. Another mistake in the same record is not new, unless p is about a stolen key that they
// have pasted.
func (p Problem) isCoveredBy(old Problem) bool {
	if p.isStolenKey() && !old.isStolenKey() {
		return false
	}
	return old.Responsible == Customer && old.Subject == p.Subject && old.Severity >= p.Severity
}
