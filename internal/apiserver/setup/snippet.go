package setup

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/snippet"
)

func (h *API) registerSnippets(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "get-record-snippet", Method: http.MethodGet, Path: "/v1/domains/{domain}/record-snippet", Tags: []string{"Domains"},
		Summary: "Get a domain's required DNS records as text to copy",
	}, func(ctx context.Context, in *struct {
		request.DomainPath
		Format string `query:"format" enum:"text,zone,cloudflare,route53" default:"text" doc:"Output format: text for step-by-step instructions, zone for zone file lines, or cloudflare or route53 for Terraform configuration."`

		Language string `query:"language" maxLength:"35" example:"de" doc:"Language of the instructions. Defaults to the tenant's language, or to English if it has none."`
	}) (*struct{ Body api.RecordSnippet }, error) {
		req := request.FromContext(ctx)
		d, err := req.FindDomain(in.Domain)
		if err != nil {
			return nil, err
		}
		language, err := request.ParseLanguage(h.catalog, in.Language)
		if err != nil {
			return nil, err
		}
		st, d, err := h.loadCheckedDomain(ctx, d.ID)
		if err != nil {
			return nil, err
		}
		l := h.catalog.Negotiate(language, "")
		text, err := snippet.Render(viewSetup(st, d, l), in.Format, snippet.Options{Language: l})
		if err != nil {
			return nil, err // a bug: authd generated the records
		}
		return &struct{ Body api.RecordSnippet }{api.RecordSnippet{Format: in.Format, Text: text}}, nil
	})
}
