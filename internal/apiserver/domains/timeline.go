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

// timeline is the history of one domain.
type timeline struct {
	*request.Walks
	now func() time.Time
}

func (h *timeline) Register(to *request.Routes) {
	request.Add(to, huma.Operation{
		OperationID: "domain-timeline", Method: http.MethodGet, Path: "/v1/domains/{domain}/timeline", Tags: []string{"Keys"},
		Summary: "Show what happened to a domain and its keys, and what is next",
	}, request.Reader|request.Tenant, func(ctx context.Context, in *request.DomainPath) (*struct{ Body api.Timeline }, error) {
		req := request.From(ctx)
		m := req.Machine
		d, err := req.Domain(in.Domain)
		if err != nil {
			return nil, err
		}
		out := api.Timeline{
			Domain: d.Name.Host(), ID: d.ID.String(), At: request.Moment(m.Time()),
			Keys: viewKeys(m, d, d.Ring()), Changes: []api.Event{},
			Policy: platform.ViewPolicy(m.Policy(d)), Compromised: viewCompromise(m, d, h.now()),
		}
		done, err := h.Walk(ctx)
		if err != nil {
			return nil, err
		}
		defer done()
		for e := range m.Audit().Of(d.ID.String()) {
			out.Complete = out.Complete || e.Type == "domain.added"
			if !req.Who.Sees(e.Tenant) { // it was another tenant's then
				continue
			}
			change := request.Event(m, req.Who, e)
			if req.Who.Scope == accounts.ScopeRead || req.Who.Scope == accounts.ScopeSupport {
				change.Source = ""
			}
			out.Changes = append(out.Changes, change)
		}
		return &struct{ Body api.Timeline }{out}, nil
	})
}
