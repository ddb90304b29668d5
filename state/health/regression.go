package health

import "slices"

// This file decides when to ask a customer for a repair. Many customers never add all of their
// records, and should not be told again and again. So only a regression counts: a problem of the
// customer's that appears, or gets worse, after the domain was verified.

// NeedsRepair reports whether the customer must repair a regression, or delete the copy of a stolen
// key. A repair can wait until a suspension ends.
func (h *Health) NeedsRepair() bool {
	return h.hasRegressed && !h.isSuspended || slices.ContainsFunc(h.problems, Problem.isStolenKey)
}

// NoteRegression remembers any regression, until the customer has no problems but tips. Call it
// after [Health.Assess], with the previous problems and the time of the domain's verification.
func (h *Health) NoteRegression(old Problems, verifiedAt int64) {
	hidesOthers := func(p Problem) bool {
		return p.Code == CodeDomainDeleting || p.Code == CodeOutboundDNSBlocked
	}
	if slices.ContainsFunc(old, hidesOthers) {
		// A deletion or a blind check hid the customer's problems, so they would all look new now.
		// A record that has been wrong since the verification is an unfinished setup, not a
		// regression. So this comparison treats its warning as part of old.
		for _, f := range h.facts {
			if !f.is(assumed, setUp, copied) && f.since <= verifiedAt {
				old = append(slices.Clip(old), Problem{Subject: f.Subject, Severity: Warning, Responsible: Customer})
			}
		}
	}
	h.hasRegressed = h.hasRegressed || h.AsksMoreThan(old)
}

// AsksMoreThan reports whether the customer has a problem that old lacks, or has in a milder form.
// Tips do not count.
func (h *Health) AsksMoreThan(old Problems) bool {
	// An import excuses the servers until they first answer. If they have been silent ever since,
	// we have not seen anything break, so only stopped mail and a stolen key count.
	servers := h.get(Servers)
	haveNeverAnswered := servers.excused && servers.is(confirmedBad)
	return slices.ContainsFunc(h.problems, func(p Problem) bool {
		matters := p.Severity == Blocking || p.isStolenKey() || p.Severity == Warning && !haveNeverAnswered
		return p.Responsible == Customer && matters && !slices.ContainsFunc(old, p.isCoveredBy)
	})
}

// isCoveredBy reports whether old already asked as much of the customer as p does. Another mistake
// in the same record is not new, unless it is the copy of a stolen key.
func (p Problem) isCoveredBy(old Problem) bool {
	if p.isStolenKey() && !old.isStolenKey() {
		return false
	}
	return old.Responsible == Customer && old.Subject == p.Subject && old.Severity >= p.Severity
}
