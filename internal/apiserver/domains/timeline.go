package domains

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
)

// A timelineHandler serves the history of a domain and its keys.
type timelineHandler struct {
	*request.ScanLimiter
	now func() time.Time
}

func (h *timelineHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "get-domain-timeline", Method: http.MethodGet, Path: "/v1/domains/{domain}/timeline", Tags: []string{"Keys"},
		Summary: "Get the past and upcoming events of a domain and its keys",
	}, request.AccessRead|request.AccessApp, func(ctx context.Context, in *request.DomainPath) (*struct{ Body api.DomainTimeline }, error) {
		req := request.FromContext(ctx)
		st := req.State
		d, err := req.FindDomain(in.Domain)
		if err != nil {
			return nil, err
		}
		out := api.DomainTimeline{
			Domain: d.Name.Host(), DomainID: d.ID.String(), GeneratedAt: request.UnixTime(st.Time()),
			Keys: viewKeys(st, d, d.Ring()), Changes: []api.Event{},
			Policy: platform.ViewPolicy(st.RotationPolicy(d)), Compromised: viewCompromise(st, d, h.now()),
		}
		release, err := h.Acquire(ctx)
		if err != nil {
			return nil, err
		}
		defer release()
		for e := range st.AuditLog().EventsOfDomain(d.ID.String()) {
			out.HasFullHistory = out.HasFullHistory || e.Type == "domain.added"
			change := api.Event(*e)
			if req.Caller.Scope == accounts.ScopeRead || req.Caller.Scope == accounts.ScopeSupport {
				change.ClientAddress = ""
			}
			out.Changes = append(out.Changes, change)
		}
		return &struct{ Body api.DomainTimeline }{out}, nil
	})
}
