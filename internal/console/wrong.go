package console

import (
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// What is wrong with a domain is said in the same words on each page. It follows the last DNS check: the
// domain's state changes later, and not for each mistake.

// silentSince is since when nobody answers for a domain; nil: somebody does.
func unreachableSince(d *api.Domain) *time.Time {
	if d.DNSCheck == nil {
		return nil
	}
	return d.DNSCheck.UnreachableSince
}

// dnsUnreachable says whether the last DNS check got no answer for a domain that waits for its records. One such check is no news yet.
func isPendingAndUnreachable(d *api.Domain) bool {
	return d.State == "pending" && slices.ContainsFunc(d.Records, func(r api.Record) bool {
		return r.AdviceData != nil && r.AdviceData.Code == "servers-silent"
	})
}

// doubted says whether the last DNS check found a key's record wrong that does not count as wrong.
func hasUnconfirmedKeyProblem(r api.Record) bool {
	return (r.Purpose == "dkim" || r.Purpose == "delegation") && (r.Status == "found" || r.Status == "unknown") && r.Fix != "" && r.Fix != "wait"
}

// begun says whether a customer's DNS has one of the records, or an attempt at one.
func hasStartedSetup(d *api.Domain) bool {
	return slices.ContainsFunc(d.Records, func(r api.Record) bool {
		return r.Status == "found" || r.Status == "wrong" || r.Fix != "" && r.Fix != "add"
	})
}

// troubleWith says why a domain's mail does not work, or what is wrong with its DNS; empty: nothing, or the customer has not begun.
// If mail does not work, the sentence is that of the API.
func describeDomainProblem(d *api.Domain, now time.Time) string {
	notStarted := d.State == "pending" && !hasStartedSetup(d)
	switch at := unreachableSince(d); {
	case isTenantSuspended(d):
	case at != nil:
		return "The customer’s name servers have not answered since " + formatSince(now, *at) + "."
	case d.Unresolvable, isPendingAndUnreachable(d):
		return "The customer’s name servers do not answer."
	case notStarted && d.Misconfigured:
		return "The customer tried to add the records, but something is wrong. The set-up page says what."
	case notStarted, d.State == "leaving":
		return ""
	}
	if d.Mail != nil && d.Mail.Problem != nil {
		return localizeTimes(now, i18n.ToSentence(d.Mail.Problem.Message))
	}
	if d.NeedsRecord != nil {
		return "The next key cannot sign before the customer adds the record of " + strings.Join(slices.Compact(d.NeedsRecord.Records), " or ") + "."
	}
	for _, r := range d.Records { // mail works without these
		switch {
		case r.OnlyForTXTKeys(), r.SafeToRemove, r.Fix == "wait", r.Fix == "" && (r.Status == "found" || r.Status == "unknown"):
		case r.Fix != "" && r.Fix != "add", r.Status == "wrong":
			return r.Host + ": " + describeRecordProblem(&r)
		case !hasTXTKey(d) || r.Purpose == "bounce": // otherwise it is for a later key, or cannot be added
			return "The record of " + r.Name + " is missing."
		}
	}
	return ""
}

// whatIsWrong is the first part of a record's advice. The second part is the remedy.
func describeRecordProblem(r *api.Record) string {
	if r.AdviceData != nil {
		if problem, _ := i18n.English().FormatParts(i18n.Message{Code: r.AdviceData.Code, Values: r.AdviceData.Values}); problem != "" {
			return problem
		}
	}
	if r.Advice != "" {
		return i18n.ToSentence(r.Advice)
	}
	return "Something else is there."
}

// clockOrDay is a moment after "since".
func formatSince(now, t time.Time) string {
	if formatDay(now, t) == "today" {
		return formatTimeOfDay(now, t)
	}
	return formatDay(now, t)
}
