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
func First(ctx context.Context, ask Prober, m state.Machine, d *state.Domain) (command state.NoteDNSCheck, found bool, err error) {
	l := newChecker(ask, m, d)
	wanted := slices.DeleteFunc(d.CustomerRecords(), func(r state.Record) bool {
		return r.Purpose != state.PurposeDelegation && r.Purpose != state.PurposeDKIM
	})
	if len(wanted) == 0 {
		return Nothing(d), false, nil
	}
	first := questionFor(wanted[0])
	r := dnsprobe.Request{Questions: []zone.Question{first}, Servers: firstServers, Near: d.Registrable}
	if d.Mode == zone.Delegated {
		r.Servers-- // one question is left for the DS record
	}
	if err := l.request(ctx, r); err != nil {
		return command, false, err
	}
	if len(l.traces[first].Views) == 0 {
		return command, false, fmt.Errorf("%w: %s", ErrUnasked, strings.Join(l.report.Silent, "; "))
	}
	if d.Mode == zone.Delegated && slices.ContainsFunc(l.traces[first].Views, func(v dnsprobe.View) bool { return v.Outcome == dnsprobe.Records }) {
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
	if d.Mode == zone.Delegated && d.Name.Parent() == d.Registrable && l.proof() != "" {
		l.report.Top = d.Registrable
	}
	l.report.Zone = "" // a zone that begins below the registered domain may not have shown
	return l.report.Command(), l.proven(), nil
}
