package dnscheck

import (
	"context"
	"slices"

	"authd/cluster/state"
	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
)

// PublishedIDs holds what a customer's DNS contains at the names of a domain's required records.
// After a total loss of data, those records are the only remaining source of the domain's ID.
type PublishedIDs struct {
	// TargetsWithID lists the targets that contain a domain ID, in the order of the records.
	TargetsWithID []zone.Name
	// OtherRecords describes the remaining records, such as a pasted key or a target without an ID.
	OtherRecords []string
	// Failures describes the queries that were not answered. If there are any, TargetsWithID may be
	// incomplete.
	Failures []string
}

// FindPublishedIDs queries each required record of d at one of the customer's name servers, and
// collects the targets that contain a domain ID.
func FindPublishedIDs(
	ctx context.Context, prober Prober, st state.State, d *state.Domain,
) (result PublishedIDs, err error) {
	c := newChecker(prober, st, d)
	questions := questionsFor(d.CustomerRecords())
	r := dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, ZoneHint: d.RegisteredDomain}
	if err := c.traceUnresolvedQuestions(ctx, r); err != nil {
		return result, err
	}
	for _, q := range questions {
		t := c.traces[q]
		if len(t.Views) == 0 {
			result.Failures = append(result.Failures,
				append(t.ServerFailures, "no name server answered for "+q.Name.Host())[0])
			continue
		}
		view := t.Views[0]
		names := slices.Clone(view.Aliases)
		for _, r := range view.Records {
			if q.Type == zone.TypeNS {
				names = append(names, r.TargetName)
			}
		}
		names = slices.DeleteFunc(names, func(n zone.Name) bool { _, ok := state.FindIDInName(n); return !ok })
		if text := describeView(view); len(names) == 0 && text != "" {
			result.OtherRecords = append(result.OtherRecords, text)
		}
		result.TargetsWithID = append(result.TargetsWithID, names...)
	}
	return result, nil
}
