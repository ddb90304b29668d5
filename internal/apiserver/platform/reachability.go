package platform

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/internal/apiserver/request"
	"authd/internal/leader/nameservers"
	"authd/state"
	"authd/state/platform"
)

// The state machine only counts the name servers that resolvers can query. The checks in this file
// test whether they answer now, because a mistake would affect resolvers immediately.

// checkCanHideNodes returns an error if a public secondary does not answer. Hiding the nodes takes
// them out of the NS records, so that resolvers depend on the secondaries alone.
func (a *API) checkCanHideNodes(ctx context.Context, st state.State) error {
	for _, secondary := range st.PlatformConfig().PublicSecondaries() {
		if problems := a.Leader.CheckServerAddresses(ctx, secondary.Addresses); len(problems) > 0 {
			return request.Conflict("hidden_primaries",
				"resolvers would query secondary %s, but %s; fix it first, or run: authd nameserver set NAME --down",
				secondary.Name, strings.Join(problems, "; "))
		}
	}
	return nil
}

// checkCanPublishNodes returns an error if it is not safe to list the nodes in the NS records
// again, after only secondaries were listed. The nodes serve no DNSSEC signatures, which resolvers
// may still expect, and they may have moved to private addresses.
func (a *API) checkCanPublishNodes(ctx context.Context, st state.State) error {
	if err := a.checkCanDisableDNSSEC(ctx, "hidden_primaries"); err != nil {
		return err
	}
	for s := range st.PlatformConfig().NameServers() {
		private := slices.DeleteFunc(slices.Clone(s.Addresses), func(a netip.Addr) bool { return !a.IsPrivate() })
		if len(private) > 0 && len(a.Leader.CheckServerAddresses(ctx, private)) > 0 {
			return request.Conflict("hidden_primaries", "%s has the private address %s, which resolvers cannot reach; "+
				"first give it public addresses with authd nameserver set", s.Label, private[0])
		}
	}
	return nil
}

// checkNotLastReachable returns an error if name is the only name server or secondary that still
// answers resolvers.
func (a *API) checkNotLastReachable(ctx context.Context, st state.State, name string) error {
	public := make(map[string][]netip.Addr) // the servers that resolvers query for all customers
	for s := range st.PlatformConfig().PublicServers() {
		public[s.Label] = s.Addresses
	}
	if st.PlatformConfig().NodesHidden() {
		for _, secondary := range st.PlatformConfig().PublicSecondaries() {
			public[secondary.Name] = secondary.Addresses
		}
	}
	if public[name] == nil || len(public) == 1 {
		return nil
	}
	if len(a.Leader.CheckServerAddresses(ctx, public[name])) == len(public[name]) {
		return nil // it does not answer either
	}
	delete(public, name)
	var warnings []string
	for _, other := range slices.Sorted(maps.Keys(public)) {
		problems := a.Leader.CheckServerAddresses(ctx, public[other])
		if len(problems) < len(public[other]) {
			return nil
		}
		warnings = append(warnings, problems...)
	}
	return request.Conflict("name",
		"%s is the only reachable name server that serves all customers; fix another one first. %s",
		name, strings.Join(warnings, "; "))
}

// checkCanDisableDNSSEC returns an error if the platform zones are signed and a parent zone has a
// DS record, or resolvers may still cache one. Validating resolvers would reject all unsigned
// answers.
func (a *API) checkCanDisableDNSSEC(ctx context.Context, field string) error {
	st := request.FromContext(ctx).State
	if _, isSigned := st.PlatformConfig().DNSSECSigningSecondary(); !isSigned {
		return nil
	}
	for p := range st.PlatformConfig().AllZones() {
		c := a.Leader.CheckParent(ctx, p.Apex)
		if c.Status == nameservers.ParentStatusUnknown {
			return request.Conflict(field, "cannot determine whether the parent zone has a DS record for %s, "+
				"which must be deleted first; retry later. %s", p.Apex.Host(), c.Detail)
		}
		for _, s := range c.Servers {
			if len(s.DS) > 0 {
				return request.Conflict(field, "the parent zone has a DS record for %s, "+
					"so resolvers would reject unsigned answers; delete it at the registrar, wait two days, "+
					"and retry", p.Apex.Host())
			}
		}
		if !c.DSCachedUntil.IsZero() {
			return request.Conflict(field, "resolvers may still have the DS record of %s cached, "+
				"and would reject unsigned answers; retry after %s",
				p.Apex.Host(), c.DSCachedUntil.UTC().Format(time.RFC3339))
		}
	}
	return nil
}

// checkSecondaryCaughtUp returns an error unless s has all changes. A secondary that is behind must
// not be marked up, because it may lack the keys that sign now.
func (a *API) checkSecondaryCaughtUp(ctx context.Context, s *platform.Secondary) error {
	states, _ := a.Leader.ListSecondaryStates(ctx)
	known := false
	for _, c := range states {
		if c.Name != s.Name || c.IsRejectingZone(a.Writer.LocalNode.State().Time()) {
			continue
		}
		known = true
		if c.BehindSince == 0 && c.Problem != "" {
			return request.Conflict("name", "%s cannot be marked up yet. %s: %s", s.Name, c.Zone.Host(), c.Problem)
		}
		if c.BehindSince != 0 {
			return request.Conflict("name", "%s has an outdated copy of %s; start it, "+
				"and mark it up once authd nameserver list shows that it is up to date", s.Name, c.Zone.Host())
		}
	}
	if !known {
		return request.Conflict("name",
			"cannot check whether %s is up to date, because the cluster has no leader; retry shortly", s.Name)
	}
	return nil
}

// checkNewAddresses returns an error if authd does not answer at an address that c adds. A typo
// would otherwise be passed on to the registrar.
func (a *API) checkNewAddresses(ctx context.Context, cfg *platform.Config, c platform.PutNameServer) error {
	old, exists := cfg.NameServer(c.Label)
	added := slices.DeleteFunc(slices.Clone(c.Addresses), func(address netip.Addr) bool {
		isKnown := exists && slices.Contains(old.Addresses, address)
		isHidden := cfg.NodesHidden() && address.IsPrivate() // only secondaries need to reach it
		return isKnown || isHidden
	})
	if len(added) == 0 {
		return nil
	}
	if problems := a.Leader.CheckServerAddresses(ctx, added); len(problems) > 0 {
		return request.InvalidField("addresses", "%s; correct the address, or start the server there. "+
			"To skip this check, set force=true (authd nameserver add … --force, or authd nameserver set … --force)",
			strings.Join(problems, "; "))
	}
	return nil
}
