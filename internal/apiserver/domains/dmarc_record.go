package domains

import (
	"cmp"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// This file derives, from a domain's problems, the DMARC record that authd offers to its customer.

// asksForPolicy reports whether p says that the customer has no DMARC record, and names one to add.
func asksForPolicy(p health.Problem) bool {
	code := i18n.ProblemCode(p.Code)
	return code == api.ProblemDMARCMissing || code == api.ProblemDMARCMissingWithReporting
}

// namesOffer reports whether p asks the customer to add the DMARC record that authd suggests to
// customers without a policy, or to correct a mistake in that record.
func namesOffer(p health.Problem) bool {
	isMistake := p.Args.Values()["record"] != "" && !isAcceptedOffer(p)
	return isMistake || asksForPolicy(p)
}

func isAcceptedOffer(p health.Problem) bool { return p.Code == dnscheck.CodeOfferAccepted }

// mustRestorePolicy reports whether the customer of d once had a DMARC policy of their own, which
// is now missing or broken. They should restore that policy instead of adding the record that authd
// suggests, because theirs may have been stricter, such as p=reject.
func mustRestorePolicy(d *state.Domain) bool {
	p, ok := d.Problems().About(health.Policy)
	return ok && p.Severity != health.Tip && !slices.ContainsFunc(d.Problems(), isAcceptedOffer)
}

// AddDMARCRecord adds to s, the data of d's setup page, the DMARC record that authd suggests to the
// customer, if there is one and it is not already a required record. If d has the problem that its
// DMARC policy is missing, AddDMARCRecord also makes that problem refer to the record.
func AddDMARCRecord(s *api.Setup, st state.State, d *state.Domain) {
	r, p, ok := offeredRecord(st, d)
	isRequired := slices.ContainsFunc(s.Domain.Records, func(other api.Record) bool { return other.Name == r.Name })
	if !ok || isRequired {
		return
	}
	s.DMARCRecord = &r
	if !asksForPolicy(p) {
		return
	}
	s.DMARCRecordName = p.Args.Values()["name"]
	isIt := func(shown api.DomainProblem) bool { return shown.Code == i18n.ProblemCode(p.Code) }
	if i := slices.IndexFunc(s.Domain.Problems, isIt); i >= 0 {
		s.Domain.Problems[i].Record = r.Name
	}
}

// offeredRecord returns the DMARC record that authd suggests to the customer of d, and the problem
// of d that holds the suggestion. ok is false if authd suggests none.
func offeredRecord(st state.State, d *state.Domain) (r api.Record, p health.Problem, ok bool) {
	problems := d.Problems()
	if mustRestorePolicy(d) {
		return r, p, false
	}
	i := slices.IndexFunc(problems, namesOffer)
	// With any other problem of the policy, the customer has a record that ours would stand beside.
	hasOtherRecord := slices.ContainsFunc(problems, func(p health.Problem) bool {
		return i18n.ReportsMissingPolicy(p.Code)
	})
	if i < 0 && !hasOtherRecord {
		i = slices.IndexFunc(problems, isAcceptedOffer)
	}
	if i < 0 {
		return r, p, false
	}
	p = problems[i]
	args, apex := p.Args.Values(), d.CustomerZoneApex()
	name, err := dnsdata.ParseName(args["name"] + "." + apex.Host())
	if err != nil || args["value"] == "" {
		return r, p, false // the state drops a check's arguments if they are too large
	}
	// The customer may have delegated _dmarc to another provider.
	for _, tip := range problems {
		if tip.Code == "dns-at-other-provider" && tip.Args.Values()["zone"] == name.Host() {
			apex = name
		}
	}
	r = api.Record{
		Purpose:      api.PurposeDMARC,
		Type:         cmp.Or(args["type"], "TXT"),
		Name:         name.Host(),
		Zone:         apex.Host(),
		RelativeName: name.RelativeHost(apex),
		Value:        args["value"],
		TTL:          state.CustomerRecordTTL,
		Observed:     args["observed"],
	}
	if i18n.ProblemCode(p.Code) == api.ProblemDMARCMissingWithReporting {
		r.Type = "CNAME"
	}
	if r.Type == "CNAME" {
		r.Value = strings.TrimSuffix(r.Value, ".") + "."
	}
	switch {
	case isAcceptedOffer(p):
		r.Status = api.RecordFound
	case r.Type == "CNAME" && r.Value != st.OfferedDMARCTarget(d).String():
		return r, p, false // the settings have changed since the check
	case asksForPolicy(p):
		r.Status, r.Fix = api.RecordMissing, api.FixAdd
	default:
		r.Status, r.Fix = recordStatus(p)
	}
	return r, p, true
}
