package domainconnect

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"html/template"
	"net/http"
	"net/url"

	"authd/api"
)

// A FakeProvider is an HTTP handler that acts as the Domain Connect DNS provider of one zone, for
// "authd dev" and tests. Its paths begin with /v2/. It does not authenticate the zone's owner, so
// it must be served only on loopback.
type FakeProvider struct {
	// Name is the provider's display name, URL is its base URL, and Zone is the customer's zone.
	Name, URL, Zone string
	// LookupTemplate returns the template that is registered at path, and reports whether there is
	// one.
	LookupTemplate func(ctx context.Context, path string) (api.DomainConnectTemplate, bool)
	// LookupTXT returns the TXT records of a name.
	LookupTXT func(ctx context.Context, name string) ([]string, error)
	// AddRecords adds records to the zone and removes those that conflict with them; see
	// [MergeRecords].
	AddRecords func(records []api.Record) error
}

//go:embed agree.html
var consentHTML string

var consentTemplate = template.Must(template.New("agree").Parse(consentHTML))

// A consentPage holds the data of the page on which the customer approves the change.
type consentPage struct {
	Provider, Platform, Account, Service, Zone, ErrorText string
	Records                                               []api.Record
}

// ServeHTTP implements http.Handler.
func (p *FakeProvider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v2/{zone}/settings", func(w http.ResponseWriter, r *http.Request) {
		if r.PathValue("zone") != p.Zone {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]string{"providerId": "dns.example", "providerName": p.Name, "urlSyncUX": p.URL, "urlAPI": p.URL})
	})
	const templates = "/v2/domainTemplates/providers/{provider}/services/{service}"
	mux.HandleFunc("GET "+templates, func(w http.ResponseWriter, r *http.Request) {
		if _, ok := p.LookupTemplate(r.Context(), r.URL.Path); !ok {
			http.NotFound(w, r)
		}
	})
	mux.HandleFunc(templates+"/apply", p.serveApply)
	mux.ServeHTTP(w, r)
}

// serveApply shows the requested change, and applies it once the customer approves.
func (p *FakeProvider) serveApply(w http.ResponseWriter, r *http.Request) {
	page := consentPage{Provider: p.Name, Zone: p.Zone}
	t, records, err := p.parseApplyRequest(r)
	if err != nil {
		page.ErrorText = err.Error()
		p.render(w, http.StatusBadRequest, page)
		return
	}
	page.Platform = t.ProviderName
	page.Service = t.ServiceName
	page.Records = records
	if t.SharedProviderName {
		page.Account = r.URL.Query().Get(accountParam)
	}
	if r.Method != http.MethodPost {
		p.render(w, http.StatusOK, page)
		return
	}
	redirect, err := url.Parse(r.URL.Query().Get("redirect_uri"))
	if err != nil {
		redirect = &url.URL{}
	}
	query := redirect.Query()
	if state := r.URL.Query().Get("state"); state != "" {
		query.Set("state", state)
	}
	if r.PostFormValue("agree") != "yes" {
		query.Set("error", "access_denied")
		query.Set("error_description", "user_cancel")
	} else if err := p.AddRecords(records); err != nil {
		page.ErrorText = err.Error()
		p.render(w, http.StatusUnprocessableEntity, page)
		return
	}
	if redirect.Host == "" {
		fmt.Fprintln(w, "You can close this window.")
		return
	}
	redirect.RawQuery = query.Encode()
	http.Redirect(w, r, redirect.String(), http.StatusSeeOther)
}

// parseApplyRequest verifies a signed URL and returns its template and the records that it asks
// for.
func (p *FakeProvider) parseApplyRequest(r *http.Request) (api.DomainConnectTemplate, []api.Record, error) {
	t, ok := p.LookupTemplate(r.Context(), r.URL.Path[:len(r.URL.Path)-len("/apply")])
	if !ok {
		return t, nil, fmt.Errorf("%s does not know this template", p.Name)
	}
	query := r.URL.Query()
	if query.Get("domain") != p.Zone {
		return t, nil, fmt.Errorf("%s does not have the domain %q", p.Name, query.Get("domain"))
	}
	texts, err := p.LookupTXT(r.Context(), query.Get("key")+"."+t.SyncPubKeyDomain)
	if err != nil {
		return t, nil, err
	}
	if err := verifySignature(r.URL.RawQuery, texts); err != nil {
		return t, nil, err
	}
	records, err := ExpandRecords(t, p.Zone, query.Get("host"), query.Get)
	return t, records, err
}

func (p *FakeProvider) render(w http.ResponseWriter, status int, page consentPage) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'")
	w.WriteHeader(status)
	_ = consentTemplate.Execute(w, page) // fails only if the client has disconnected
}
