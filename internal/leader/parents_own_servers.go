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

// If the registrar and authd have different addresses for a name server, one of them has a typo or
// has missed a change. The side whose address does not answer is probably wrong, so the check also
// queries the addresses in authd's configuration.

const (
	// ownServerQueryTimeout limits the queries to the cluster's own name server addresses.
	ownServerQueryTimeout = 6 * time.Second
	// maxConcurrentOwnServerQueries limits how many of those addresses are queried at once.
	maxConcurrentOwnServerQueries = 8
)

// querySOAAtAddresses queries each address for the SOA record of apex, and returns the results in
// the same order.
func (l *Leader) querySOAAtAddresses(ctx context.Context, apex zone.Name, addresses []netip.Addr) []zone.ParentHost {
	ctx, cancel := context.WithTimeout(ctx, ownServerQueryTimeout)
	defer cancel()
	hosts := make([]zone.ParentHost, len(addresses))
	var group errgroup.Group
	group.SetLimit(maxConcurrentOwnServerQueries)
	for i, a := range addresses {
		group.Go(func() error {
			hosts[i] = l.cfg.QueryZoneHost(ctx, a, apex)
			return nil
		})
	}
	_ = group.Wait() // the functions never fail
	return hosts
}

// isOwnServer reports whether h serves the platform zone for this cluster: either its SOA record
// names a server in the zone, or it is a configured secondary. DNS providers such as Amazon serve
// an SOA record of their own.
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

// checkOwnServer returns an error if another server answers at h.Address in place of this cluster's
// name server.
func checkOwnServer(st state.State, apex zone.Name, h zone.ParentHost) error {
	switch {
	case h.Answer != "":
		return fmt.Errorf("the server at %s does not serve %s: %s", h.Address, apex.Host(), h.Answer)
	case !isOwnServer(st, apex, h):
		return fmt.Errorf("the server at %s is not authd: its SOA record has the primary %s", h.Address,
			h.Primary.Host())
	}
	return nil
}

// CheckServerAddresses queries the addresses and returns a message for each one at which no name
// server of this cluster answers. It returns nil if all are fine or if such checks are disabled.
// Until a platform zone exists, any DNS server is accepted.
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
	for _, h := range l.querySOAAtAddresses(ctx, apex, addresses) {
		if h.QueryProblem != "" {
			problems = append(problems, fmt.Sprintf("no name server responds at %s (%s)", h.Address,
				oneLine(h.QueryProblem)))
		} else if err := checkOwnServer(st, apex, h); err != nil && apex != zone.Root {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// queryAddressesMissingFromGlue queries the configured name server addresses that are missing from
// the parent's glue, and stores the results in view.
func (l *Leader) queryAddressesMissingFromGlue(
	ctx context.Context, st state.State, apex zone.Name, view *zone.ParentView,
) {
	if l.cfg.QueryZoneHost == nil {
		return
	}
	var unlisted []netip.Addr
	add := func(addresses []netip.Addr) {
		for _, a := range addresses {
			isQueried := func(h zone.ParentHost) bool { return h.Address == a }
			if !slices.Contains(unlisted, a) && !slices.ContainsFunc(view.Hosts, isQueried) {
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
		if s.MayBeQueried() {
			// This includes a secondary that is being removed.
			add(s.Addresses)
		}
	}
	view.OperatorHosts = l.querySOAAtAddresses(ctx, apex, unlisted)
}

// glueMismatchRemedy returns the advice for a name server whose glue differs from its configured
// addresses. If the configuration appears to be right, that is defaultRemedy, the change to make at
// the registrar.
func (c *ParentCheck) glueMismatchRemedy(
	st state.State, view *zone.ParentView, s expectedNameServer, glue []netip.Addr, defaultRemedy string,
) string {
	notServing := func(a netip.Addr, hosts []zone.ParentHost) bool {
		return slices.ContainsFunc(hosts, func(h zone.ParentHost) bool {
			return h.Address == a && !isOwnServer(st, c.Zone, h)
		})
	}
	var broken, working []netip.Addr
	for _, a := range s.addresses {
		if !slices.Contains(glue, a) && notServing(a, view.OperatorHosts) {
			broken = append(broken, a)
		}
	}
	for _, a := range glue {
		isServing := func(h zone.ParentHost) bool { return h.Address == a && isOwnServer(st, c.Zone, h) }
		if slices.ContainsFunc(view.Hosts, isServing) {
			working = append(working, a)
		}
	}
	switch {
	case len(broken) == 0:
		return defaultRemedy
	case len(glue) > 0 && len(working) == len(glue):
		return fmt.Sprintf("no change at the registrar; authd responds at %s but not at %s, "+
			"so correct the address in authd: authd nameserver set %s %s",
			formatAddresses(glue), formatAddresses(broken), s.name.FirstLabel(), formatAddresses(glue))
	}
	return fmt.Sprintf("no change at the registrar yet, because authd does not respond at %s; "+
		"start the server at that address, or correct the address with authd nameserver set", formatAddresses(broken))
}
