package leader

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/cluster/state"
	"authd/zone"
)

// If the registrar and authd have different addresses for a name server, one of them has a typing error, or has not
// heard of a change. The side at whose address nothing answers is likely wrong. So authd also asks at its own addresses.

const (
	// ownTime bounds the questions to addresses of authd's own.
	hostQueryTimeout = 6 * time.Second
	// ownAtOnce is how many addresses are asked at a time.
	maxConcurrentHostQueries = 8
)

// askOwn asks what answers at addresses for a zone's SOA record.
func (l *Leader) queryHosts(ctx context.Context, apex zone.Name, addresses []netip.Addr) []zone.ParentHost {
	ctx, cancel := context.WithTimeout(ctx, hostQueryTimeout)
	defer cancel()
	hosts := make([]zone.ParentHost, len(addresses))
	var group errgroup.Group
	group.SetLimit(maxConcurrentHostQueries)
	for i, a := range addresses {
		group.Go(func() error {
			hosts[i] = l.cfg.QueryZoneHost(ctx, a, apex)
			return nil
		})
	}
	_ = group.Wait() // none fails
	return hosts
}

// ours says whether a host serves a platform zone for this cluster: its SOA record names a server of authd's, or it is a secondary. DNS companies
// such as Amazon have SOA records of their own.
func isOwnServer(st state.State, apex zone.Name, h zone.ParentHost) bool {
	switch {
	case h.Primary == "":
		return false
	case h.Primary.In(apex):
		return true
	}
	for s := range st.PlatformConfig().Secondaries() {
		if slices.Contains(s.Addresses, h.Address) {
			return true
		}
	}
	return false
}

// stranger says what answers at an address in place of this cluster's name server; empty: that one does.
func foreignServerProblem(st state.State, apex zone.Name, h zone.ParentHost) string {
	switch {
	case h.Answer != "":
		return fmt.Sprintf("what answers at %s does not serve %s: %s", h.Address, apex.Host(), h.Answer)
	case !isOwnServer(st, apex, h):
		return fmt.Sprintf("what answers at %s is not authd: its SOA record names %s", h.Address, h.Primary.Host())
	}
	return ""
}

// NotServing says at which addresses no name server of authd's answers, and what does instead; none: all are good, or
// nobody can ask. Before the first platform zone, any DNS server will do.
func (l *Leader) CheckServerAddresses(ctx context.Context, addresses []netip.Addr) (problems []string) {
	st := l.cfg.Node.State()
	if l.cfg.QueryZoneHost == nil || st.Settings().VerificationDisabled {
		return nil
	}
	apex := zone.Root
	for p := range st.PlatformConfig().AllZones() {
		apex = p.Apex
		break
	}
	for _, h := range l.queryHosts(ctx, apex, addresses) {
		if h.QueryProblem != "" {
			problems = append(problems, fmt.Sprintf("no name server answers at %s (%s)", h.Address, oneLine(h.QueryProblem)))
		} else if problem := foreignServerProblem(st, apex, h); problem != "" && apex != zone.Root {
			problems = append(problems, problem)
		}
	}
	return problems
}

// askOurs asks at authd's own addresses of a platform zone that its parent does not give.
func (l *Leader) queryUnlistedAddresses(ctx context.Context, st state.State, apex zone.Name, view *zone.ParentView) {
	if l.cfg.QueryZoneHost == nil {
		return
	}
	var unlisted []netip.Addr
	add := func(addresses []netip.Addr) {
		for _, a := range addresses {
			if !slices.Contains(unlisted, a) && !slices.ContainsFunc(view.Hosts, func(h zone.ParentHost) bool { return h.Address == a }) {
				unlisted = append(unlisted, a)
			}
		}
	}
	for _, s := range expectedNameServers(st, apex) {
		if s.required {
			add(s.addresses)
		}
	}
	for s := range st.PlatformConfig().Secondaries() {
		if s.MayBeQueried() { // also while it leaves
			add(s.Addresses)
		}
	}
	view.OperatorHosts = l.queryHosts(ctx, apex, unlisted)
}

// side says what to do about a name server for which the parent has other addresses than authd. do is what to enter at
// the registrar if authd is right.
func (c *ParentCheck) addressRemedy(st state.State, view *zone.ParentView, s expectedNameServer, glue []netip.Addr, defaultRemedy string) string {
	notServing := func(a netip.Addr, hosts []zone.ParentHost) bool {
		return slices.ContainsFunc(hosts, func(h zone.ParentHost) bool { return h.Address == a && !isOwnServer(st, c.Zone, h) })
	}
	var broken, working []netip.Addr
	for _, a := range s.addresses {
		if !slices.Contains(glue, a) && notServing(a, view.OperatorHosts) {
			broken = append(broken, a)
		}
	}
	for _, a := range glue {
		if slices.ContainsFunc(view.Hosts, func(h zone.ParentHost) bool { return h.Address == a && isOwnServer(st, c.Zone, h) }) {
			working = append(working, a)
		}
	}
	switch {
	case len(broken) == 0:
		return defaultRemedy
	case len(glue) > 0 && len(working) == len(glue):
		return fmt.Sprintf("nothing at the registrar: authd answers at %s, and not at %s, so authd has a wrong address: %s %s %s",
			formatAddresses(glue), formatAddresses(broken), s.moveCommand, s.name.FirstLabel(), formatAddresses(glue))
	}
	return fmt.Sprintf("nothing at the registrar yet, because authd does not answer at %s: start the server at that address, or correct the address with %s", formatAddresses(broken), s.moveCommand)
}
