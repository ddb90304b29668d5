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

// firstServers is how many name servers the first check asks.
const initialCheckServers = 3

// First asks only what proves a domain and finds its first key, with three questions at most to the customer's name
// servers. So thousands of new customers at one DNS host are verified within minutes. The command says nothing of
// the other records, and seldom for which names above its own the domain signs. found: the domain is proven.
func CheckInitial(ctx context.Context, prober Prober, st state.State, d *state.Domain) (command state.RecordDNSCheck, proven bool, err error) {
	c := newChecker(prober, st, d)
	required := slices.DeleteFunc(d.CustomerRecords(), func(r state.CustomerRecord) bool {
		return r.Purpose != state.PurposeDelegation && r.Purpose != state.PurposeDKIM
	})
	if len(required) == 0 {
		return EmptyResult(d), false, nil
	}
	first := questionFor(required[0])
	r := dnsprobe.TraceRequest{Questions: []zone.Question{first}, ServersPerZone: initialCheckServers, ZoneHint: d.RegisteredDomain}
	if d.Mode == zone.ModeDelegated {
		r.ServersPerZone-- // one question is left for the DS record
	}
	if err := c.traceNew(ctx, r); err != nil {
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
	// No other zone fits between a delegated name and the organisation's domain directly above it. So the
	// delegation shows without more questions that the organisation let the domain in. The next check reads the
	// organisation's DMARC records too.
	if d.Mode == zone.ModeDelegated && d.Name.Parent() == d.RegisteredDomain && c.proofName() != "" {
		c.report.SigningScope = d.RegisteredDomain
	}
	c.report.Zone = "" // a zone that begins below the registered domain may not have shown
	return c.report.Command(), c.hasOwnershipProof(), nil
}
