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

func (h *API) registerSnippets(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "domain-snippet", Method: http.MethodGet, Path: "/v1/domains/{domain}/snippet", Tags: []string{"Domains"},
		Summary: "The records that the customer must add, as text to copy",
	}, request.AccessRead|request.AccessTenantOrApp, func(ctx context.Context, in *struct {
		request.DomainPath
		Format string `query:"format" enum:"text,zone,cloudflare,route53" default:"text" doc:"text: steps for a person. zone: lines of a zone file. cloudflare and route53: Terraform."`
		Paste  bool   `query:"paste" doc:"TXT records with the keys, for a customer who cannot add CNAMEs."`

		Language string `query:"language" maxLength:"35" example:"de" doc:"The language of the steps. Left out: that of the tenant, or else English."`
	}) (*struct{ Body api.Snippet }, error) {
		req := request.FromContext(ctx)
		d, err := req.FindDomain(in.Domain)
		if err != nil {
			return nil, err
		}
		language, err := request.ParseLanguage(h.catalog, in.Language)
		if err != nil {
			return nil, err
		}
		if t, ok := req.State.Accounts().Tenant(d.Tenant); ok && language == "" {
			language = t.Language
		}
		s := api.Setup{Appearance: tenantAppearance(req.State, d.Tenant), Account: tenantDisplayName(req.State, d.Tenant), Domain: domains.ViewDomainWithKeys(req.State, d)}
		leaderCtx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
		defer cancel()
		applyLastCheckToRecords(h.dnsChecker.FillLastCheck(leaderCtx, d, &s.Domain), s.Domain.Records)
		s.Domain.SetupDone = s.Domain.IsSetupComplete()
		h.addPreflight(ctx, d, &s)
		if pool, ok := req.State.PlatformConfig().Pool(d.Pool); ok && in.Paste && !d.UsesOnlyTXTKeys() && signing.VendorUsesOwnKeys(pool.Vendor) {
			return nil, request.InvalidField("paste", "the mail vendor %s signs with its own key, and finds it only through CNAMEs or a delegation", pool.Vendor)
		}
		text, err := snippet.Render(s, in.Format, snippet.Options{UseTXTKeys: in.Paste, Language: h.catalog.Find(language)})
		if err != nil {
			return nil, err // a bug: authd generated the records
		}
		return &struct{ Body api.Snippet }{api.Snippet{Format: in.Format, Text: text}}, nil
	})
}
