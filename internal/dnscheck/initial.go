package dnscheck

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// numInitialCheckServers is the number of name servers that [CheckInitial] queries.
const numInitialCheckServers = 3

// CheckInitial checks only the record that proves ownership of d and leads to its first key, and
// reports whether ownership is proven. That takes at most three queries to the customer's name
// servers, so thousands of new domains at one DNS provider are verified within minutes. The command
// omits the other records, and usually the signing scope.
func CheckInitial(ctx context.Context, prober Prober, st state.State, d *state.Domain) (command state.RecordDNSCheck, proven bool, err error) {
	c := newChecker(prober, st, d)
	required := slices.DeleteFunc(d.CustomerRecords(), func(r state.CustomerRecord) bool {
		return r.Purpose != state.PurposeDelegation && r.Purpose != state.PurposeDKIM
	})
	if len(required) == 0 {
		return NothingObservedCommand(d), false, nil
	}
	first := questionFor(required[0])
	r := dnsprobe.TraceRequest{Questions: []zone.Question{first}, ServersPerZone: numInitialCheckServers, ZoneHint: d.RegisteredDomain}
	if d.Mode == zone.ModeDelegated {
		r.ServersPerZone-- // leave one query for the DS record
	}
	if err := c.traceUnresolvedQuestions(ctx, r); err != nil {
		return command, false, err
	}
	if len(c.traces[first].Views) == 0 {
		return command, false, fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
	}
	if d.Mode == zone.ModeDelegated && slices.ContainsFunc(c.traces[first].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }) {
		if err := c.trace(ctx, 1, zone.Question{Name: d.Name, Type: zone.TypeDS}); err != nil {
			return command, false, err
		}
	}
	for _, r := range required {
		if questionFor(r) == first {
			c.report.Records = append(c.report.Records, c.classifyRecord(r))
		}
	}
	if err := c.checkDNSSEC(ctx); err != nil {
		return command, false, err
	}
	if err := c.checkNSECDenial(ctx); err != nil {
		return command, false, err
	}
	// No zone cut fits between a delegated name and a registrable domain that is its parent, so the
	// delegation itself shows that the organization authorized the domain. The next check also
	// reads the organization's DMARC Policy Records.
	if d.Mode == zone.ModeDelegated && d.Name.Parent() == d.RegisteredDomain && c.ownershipProofName() != "" {
		c.report.HighestSignableName = d.RegisteredDomain
	}
	c.report.Zone = "" // a zone cut below the registrable domain may have gone unnoticed
	return c.report.Command(), c.hasOwnershipProof(), nil
}
