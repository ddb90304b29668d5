package setup

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/internal/snippet"
)

func (h *API) registerSnippets(to *request.Routes) {
	request.Add(to, huma.Operation{
		OperationID: "domain-snippet", Method: http.MethodGet, Path: "/v1/domains/{domain}/snippet", Tags: []string{"Domains"},
		Summary: "The records that the customer must add, as text to copy",
	}, request.Reader|request.Tenant, func(ctx context.Context, in *struct {
		request.DomainPath
		Format string `query:"format" enum:"text,zone,cloudflare,route53" default:"text" doc:"text: steps for a person. zone: lines of a zone file. cloudflare and route53: Terraform."`
		Paste  bool   `query:"paste" doc:"TXT records with the keys, for a customer who cannot add CNAMEs."`

		Language string `query:"language" maxLength:"35" example:"de" doc:"The language of the steps. Left out: that of the tenant, or else English."`
	}) (*struct{ Body api.Snippet }, error) {
		req := request.From(ctx)
		d, err := req.Domain(in.Domain)
		if err != nil {
			return nil, err
		}
		language, err := request.Language(h.words, in.Language)
		if err != nil {
			return nil, err
		}
		if t, ok := req.Machine.Accounts().Tenant(d.Tenant); ok && language == "" {
			language = t.Language
		}
		s := api.Setup{Appearance: appearanceOf(req.Machine, d.Tenant), Account: accountName(req.Machine, d.Tenant), Domain: domains.ViewWithKeys(req.Machine, d)}
		asking, cancel := context.WithTimeout(ctx, leaderTime)
		defer cancel()
		showNow(h.dnsChecks.Last(asking, d, &s.Domain), s.Domain.Records)
		s.Domain.Done = s.Domain.AllSet()
		h.surveyed(ctx, d, &s)
		if pool, ok := req.Machine.Zones().Pool(d.Pool); ok && in.Paste && !d.Pastes() && signing.OwnKeys(pool.Vendor) {
			return nil, request.Invalid("paste", "the mail vendor %s signs with its own key, and finds it only through CNAMEs or a delegation", pool.Vendor)
		}
		text, err := snippet.Write(s, in.Format, snippet.Options{Paste: in.Paste, Words: h.words.Find(language)})
		if err != nil {
			return nil, err // our own records are wrong
		}
		return &struct{ Body api.Snippet }{api.Snippet{Format: in.Format, Text: text}}, nil
	})
}
