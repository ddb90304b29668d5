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
const firstServers = 3

// First asks only what proves a domain and finds its first key, with three questions at most to the customer's name
// servers. So thousands of new customers at one DNS host are verified within minutes. The command says nothing of
// the other records, and seldom for which names above its own the domain signs. found: the domain is proven.
func CheckInitial(ctx context.Context, ask Prober, m state.State, d *state.Domain) (command state.RecordDNSCheck, found bool, err error) {
	l := newChecker(ask, m, d)
	wanted := slices.DeleteFunc(d.CustomerRecords(), func(r state.CustomerRecord) bool {
		return r.Purpose != state.PurposeDelegation && r.Purpose != state.PurposeDKIM
	})
	if len(wanted) == 0 {
		return EmptyResult(d), false, nil
	}
	first := questionFor(wanted[0])
	r := dnsprobe.TraceRequest{Questions: []zone.Question{first}, ServersPerZone: firstServers, ZoneHint: d.RegisteredDomain}
	if d.Mode == zone.ModeDelegated {
		r.ServersPerZone-- // one question is left for the DS record
	}
	if err := l.request(ctx, r); err != nil {
		return command, false, err
	}
	if len(l.traces[first].Views) == 0 {
		return command, false, fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(l.report.Failures, "; "))
	}
	if d.Mode == zone.ModeDelegated && slices.ContainsFunc(l.traces[first].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }) {
		if err := l.trace(ctx, 1, zone.Question{Name: d.Name, Type: zone.TypeDS}); err != nil {
			return command, false, err
		}
	}
	for _, r := range wanted {
		if questionFor(r) == first {
			l.report.Records = append(l.report.Records, l.judge(r))
		}
	}
	if err := l.veto(ctx); err != nil {
		return command, false, err
	}
	if err := l.denial(ctx); err != nil {
		return command, false, err
	}
	// No other zone fits between a delegated name and the organisation's domain directly above it. So the
	// delegation shows without more questions that the organisation let the domain in. The next check reads the
	// organisation's DMARC records too.
	if d.Mode == zone.ModeDelegated && d.Name.Parent() == d.RegisteredDomain && l.proof() != "" {
		l.report.SigningScope = d.RegisteredDomain
	}
	l.report.Zone = "" // a zone that begins below the registered domain may not have shown
	return l.report.Command(), l.proven(), nil
}
