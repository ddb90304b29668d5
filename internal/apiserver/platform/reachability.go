package platform

import (
	"context"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// The state machine only counts the name servers that resolvers can query. The checks in this file
// test whether they answer now, because a mistake would affect resolvers immediately.

// A nameServerProbe queries addresses and returns a message for each one at which no name server of
// this cluster answers.
type nameServerProbe func(ctx context.Context, addresses []netip.Addr) (problems []string)

// checkCanHideNodes returns an error if a public secondary does not answer, since resolvers would
// depend on it once the nodes are hidden.
func (probe nameServerProbe) checkCanHideNodes(ctx context.Context, st state.State) error {
	for _, secondary := range st.PlatformConfig().PublicSecondaries() {
		if problems := probe(ctx, secondary.Addresses); len(problems) > 0 {
			return request.Errorf(http.StatusConflict, api.CodeConflict, "hidden_primaries", "resolvers would query secondary %s, but %s; fix it first, or run: authd nameserver mark-down", secondary.Name, strings.Join(problems, "; "))
		}
	}
	return nil
}

// checkNotLastReachable returns an error if name is the only name server or secondary that still
// answers resolvers.
func (probe nameServerProbe) checkNotLastReachable(ctx context.Context, st state.State, name string) error {
	public := make(map[string][]netip.Addr) // the servers that resolvers query for all customers
	for s := range st.PlatformConfig().PublicServers() {
		public[s.Label] = s.Addresses
	}
	if st.PlatformConfig().NodesHidden() {
		for _, secondary := range st.PlatformConfig().PublicSecondaries() {
			public[secondary.Name] = secondary.Addresses
		}
	}
	if public[name] == nil || len(public) == 1 || len(probe(ctx, public[name])) == len(public[name]) {
		return nil
	}
	delete(public, name)
	var warnings []string
	for _, other := range slices.Sorted(maps.Keys(public)) {
		problems := probe(ctx, public[other])
		if len(problems) < len(public[other]) {
			return nil
		}
		warnings = append(warnings, problems...)
	}
	return request.Errorf(http.StatusConflict, api.CodeConflict, "nameserver", "%s is the only reachable name server that serves all customers; fix another one first. %s", name, strings.Join(warnings, "; "))
}
