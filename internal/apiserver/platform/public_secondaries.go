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

// The machine counts the name servers that resolvers can ask. Whether these answer now is asked here, because a mistake would reach
// resolvers at once.

// askServers says at which addresses no name server of this cluster answers.
type askServers func(ctx context.Context, addresses []netip.Addr) (silent []string)

// beforeHiding refuses to hide the nodes while a secondary does not answer.
func (ask askServers) beforeHiding(ctx context.Context, m state.State) error {
	for _, secondary := range m.PlatformConfig().PublicSecondaries() {
		if silent := ask(ctx, secondary.Addresses); len(silent) > 0 {
			return request.Errorf(http.StatusConflict, api.CodeConflict, "hidden_nodes", "resolvers would ask the secondary %s, and %s: repair it first, or take it out with authd server off", secondary.Name, strings.Join(silent, "; "))
		}
	}
	return nil
}

// lastThatAnswers refuses to take away a name server or secondary if resolvers have no other one that answers.
func (ask askServers) lastThatAnswers(ctx context.Context, m state.State, name string) error {
	all := make(map[string][]netip.Addr) // whom resolvers ask for all customers
	for s := range m.PlatformConfig().PublicServers() {
		all[s.Label] = s.Addresses
	}
	if m.PlatformConfig().NodesHidden() {
		for _, secondary := range m.PlatformConfig().PublicSecondaries() {
			all[secondary.Name] = secondary.Addresses
		}
	}
	if all[name] == nil || len(all) == 1 || len(ask(ctx, all[name])) == len(all[name]) {
		return nil
	}
	delete(all, name)
	var warnings []string
	for _, other := range slices.Sorted(maps.Keys(all)) {
		silent := ask(ctx, all[other])
		if len(silent) < len(all[other]) {
			return nil
		}
		warnings = append(warnings, silent...)
	}
	return request.Errorf(http.StatusConflict, api.CodeConflict, "name", "%s is the only name server that answers resolvers for all customers: first repair another one. %s", name, strings.Join(warnings, "; "))
}
