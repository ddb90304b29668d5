package console

import (
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// All pages describe a domain's problem with the functions in this file. They use the last DNS
// check, because the domain's state changes later, and not for every misconfiguration.

// nameServersDownSince returns when the name servers of d stopped responding, or nil if they
// respond.
func nameServersDownSince(d *api.Domain) *time.Time {
	if d.DNSCheck == nil {
		return nil
	}
	return d.DNSCheck.UnreachableSince
}

// isPendingAndUnreachable reports whether d is pending and its last DNS check got no response. A
// single such check does not set [nameServersDownSince] yet.
func isPendingAndUnreachable(d *api.Domain) bool {
	return d.State == api.DomainPending && slices.ContainsFunc(d.Records, func(r api.Record) bool {
		return r.AdviceData != nil && r.AdviceData.MessageCode == "nameservers-unreachable"
	})
}

// hasUnconfirmedKeyProblem reports whether the last DNS check found a problem with a DKIM or
// delegation record that its status does not reflect yet.
func hasUnconfirmedKeyProblem(r api.Record) bool {
	return (r.Purpose == api.PurposeDKIM || r.Purpose == api.PurposeDelegation) && (r.Status == api.RecordFound || r.Status == api.RecordUnknown) && r.Fix != "" && r.Fix != api.FixWait
}

// hasStartedSetup reports whether the customer's DNS contains any of the required records, even a
// misconfigured one.
func hasStartedSetup(d *api.Domain) bool {
	return slices.ContainsFunc(d.Records, func(r api.Record) bool {
		return r.Status == api.RecordFound || r.Status == api.RecordIncorrect || r.Fix != "" && r.Fix != api.FixAdd
	})
}

// describeDomainProblem returns a sentence about the most important problem with the mail or DNS of
// d. It returns "" if there is none, or if the customer has not started the setup. If mail does not
// work, the sentence comes from the API.
func describeDomainProblem(d *api.Domain, now time.Time) string {
	notStarted := d.State == api.DomainPending && !hasStartedSetup(d)
	switch at := nameServersDownSince(d); {
	case isTenantSuspended(d):
	case at != nil:
		return "The customer’s name servers have been unreachable since " + formatTimeTodayOrDate(now, *at) + "."
	case d.Unresolvable, isPendingAndUnreachable(d):
		return "The customer’s name servers are unreachable."
	case notStarted && d.Misconfigured:
		return "The customer added the records incorrectly. The setup page shows the details."
	case notStarted, d.State == api.DomainDeleting:
		return ""
	}
	if d.Sending != nil && d.Sending.Problem != nil {
		return localizeTimes(now, i18n.ToSentence(d.Sending.Problem.Message))
	}
	if d.RecordNeededForNextKey != nil {
		return "Rotation is blocked until the customer adds the DNS record " + strings.Join(slices.Compact(d.RecordNeededForNextKey.CandidateNames), " or ") + "."
	}
	for _, r := range d.Records {
		// Mail works, so report the first record that has a lesser problem.
		switch {
		case r.SafeToDelete, r.Fix == api.FixWait, r.Fix == "" && (r.Status == api.RecordFound || r.Status == api.RecordUnknown):
		case r.Fix != "" && r.Fix != api.FixAdd, r.Status == api.RecordIncorrect:
			return r.RelativeName + ": " + describeRecordProblem(&r)
		case !hasTXTKey(d) || r.Purpose == api.PurposeBounce:
			// An imported customer with a pasted key has not added the other records yet.
			return "The DNS record " + r.Name + " is missing."
		}
	}
	return ""
}

// describeRecordProblem returns the advice for r without its remedy.
func describeRecordProblem(r *api.Record) string {
	if r.AdviceData != nil {
		if problem, _ := i18n.English().FormatProblemAndRemedy(i18n.Message{Code: r.AdviceData.MessageCode, Values: r.AdviceData.MessageArgs}); problem != "" {
			return problem
		}
	}
	if r.Advice != "" {
		return i18n.ToSentence(r.Advice)
	}
	return "DNS returns a different record."
}

// formatTimeTodayOrDate returns the time of day if t is today, and otherwise the date. The result
// can follow "since".
func formatTimeTodayOrDate(now, t time.Time) string {
	if formatDay(now, t) == "today" {
		return formatTimeOfDay(now, t)
	}
	return formatDay(now, t)
}
