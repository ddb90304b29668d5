package domains

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/health"
	"authd/internal/apiserver/request"
)

func registerOverview(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "get-overview", Method: http.MethodGet, Path: "/v1/overview", Tags: []string{"Domains"},
		Summary: "Count the domains by status and by state",
	}, getOverview)
}

func getOverview(ctx context.Context, _ *struct{}) (*struct{ Body api.Overview }, error) {
	return &struct{ Body api.Overview }{Count(request.FromContext(ctx).State)}, nil
}

var domainStates = [...]state.DomainState{
	state.DomainPending, state.DomainVerified, state.DomainLost, state.DomainDeleting,
}

// Count returns the number of domains with each status and in each state. It reads only counters.
func Count(st state.State) api.Overview {
	out := api.Overview{ByStatus: map[api.DomainStatus]int{}, ByState: map[api.DomainState]int{}}
	for s := range health.NumStatuses {
		out.ByStatus[api.DomainStatus(s.String())] = st.DomainCountWithStatus(s)
		out.Total += st.DomainCountWithStatus(s)
	}
	for _, s := range domainStates {
		out.ByState[api.DomainState(s.String())] = st.DomainCountInState(s)
	}
	return out
}
