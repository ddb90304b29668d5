package apiserver

import (
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// sendingIssues returns an issue for each pool whose fallback address is unusable.
func sendingIssues(st state.State, now time.Time) (list []api.Issue) {
	for p := range st.PlatformConfig().Pools() {
		if p.Fallback.IsSet() && st.FallbackRoute(p, request.ClusterTime(st, now)).Signer == nil {
			list = append(list, newIssuef("fallback_unusable", p.ID, 0, "the fallback address %s of pool %s is unusable, so mail that needs it is deferred", p.Fallback, p.ID))
		}
	}
	return list
}
