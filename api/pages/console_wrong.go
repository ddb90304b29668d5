package pages

import (
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/words"
)

// What is wrong with a domain is said in the same words on each page. It follows the last DNS check: the
// domain's state changes later, and not for each mistake.

// silentSince is since when nobody answers for a domain; nil: somebody does.
func silentSince(d *api.Domain) *time.Time {
	if d.DNSCheck == nil {
		return nil
	}
	return d.DNSCheck.SilentSince
}

// dnsUnreachable says whether the last DNS check got no answer for a domain that waits for its records. One such check is no news yet.
func dnsUnreachable(d *api.Domain) bool {
	return d.State == "pending" && slices.ContainsFunc(d.Records, func(r api.Record) bool {
		return r.AdviceData != nil && r.AdviceData.Code == "servers-silent"
	})
}

// doubted says whether the last DNS check found a key's record wrong that does not count as wrong.
func doubted(r api.Record) bool {
	return (r.Purpose == "dkim" || r.Purpose == "delegation") && (r.Status == "found" || r.Status == "unknown") && r.Fix != "" && r.Fix != "wait"
}

// troubleWith says why a domain's mail does not work, or what is wrong with its DNS; empty: nothing, or the customer has not begun.
func troubleWith(d *api.Domain, now time.Time) string {
	problem := wrongWith(d, now)
	if suspended(d) || problem == "" && d.State == "verified" && d.Mail != nil && d.Mail.Problem != nil {
		return timed(now, words.Sentence(d.Mail.Problem.Says))
	}
	if problem == "" && (d.State == "degraded" || d.State == "lost") {
		return d.Broke()
	}
	if problem == "" && d.Mistaken {
		return "The customer tried to add the records, but something is wrong. The set-up page says what."
	}
	return problem
}

// wrongWith says what is wrong with a domain's DNS; empty: nothing, or the customer has not begun.
func wrongWith(d *api.Domain, now time.Time) string {
	if at := silentSince(d); at != nil {
		return "The customer’s name servers have not answered since " + clockOrDay(now, *at) + "."
	}
	if d.Unresolvable {
		return "The customer’s name servers have not answered for a day."
	}
	if dnsUnreachable(d) {
		return "The customer’s name servers do not answer."
	}
	if d.NeedsRecord != nil {
		return "The next key cannot sign before the customer adds the record of " + strings.Join(slices.Compact(d.NeedsRecord.Records), " or ") + "."
	}
	pasted := d.State == "verified" && hasPasted(d)
	var missing, wrong []api.Record
	for _, r := range d.Records {
		switch {
		case r.ForPaste(), r.SafeToRemove, r.Fix == "wait", r.Fix == "" && (r.Status == "found" || r.Status == "unknown"):
		case r.Fix != "" && r.Fix != "add", r.Status == "wrong":
			wrong = append(wrong, r)
		case !pasted || r.Purpose == "bounce": // otherwise it is for a later key, or cannot be added
			missing = append(missing, r)
		}
	}
	if len(wrong) > 0 {
		text := wrong[0].Host + ": " + whatIsWrong(&wrong[0])
		if more := len(wrong) + len(missing) - 1; more > 0 {
			text += " " + words.Count(more, "more record") + either(more == 1, " needs", " need") + " a change."
		}
		return text
	}
	switch n := len(missing); {
	case n == 0, d.State == "pending" && n == len(d.Records):
		return ""
	case n == 1:
		text := "The record of " + missing[0].Name + " is missing"
		if at := missing[0].Since; at != nil {
			text += " since " + clockOrDay(now, *at)
		}
		return text + "."
	}
	var names []string
	for _, r := range missing {
		names = append(names, r.Host)
	}
	return words.Count(len(missing), "record") + " are missing: " + listOf(slices.Compact(names)) + "." // NS records have the same name
}

// whatIsWrong is the first part of a record's advice. The second part is the remedy.
func whatIsWrong(r *api.Record) string {
	if r.AdviceData != nil {
		if wrong, _ := words.English().Parts(words.Message{Code: r.AdviceData.Code, Values: r.AdviceData.Values}); wrong != "" {
			return wrong
		}
	}
	if r.Advice != "" {
		return words.Sentence(r.Advice)
	}
	return "Something else is there."
}

// clockOrDay is a moment after "since".
func clockOrDay(now, t time.Time) string {
	if day(now, t) == "today" {
		return hour(now, t)
	}
	return day(now, t)
}
