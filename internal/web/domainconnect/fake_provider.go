package domainconnect

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"strings"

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
	// CheckSignature, if not nil, verifies the query string of a request to apply the template t.
	CheckSignature func(t api.DomainConnectTemplate, query string) error
	// AddRecords adds records to the zone and removes those that conflict with them.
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
		_ = json.NewEncoder(w).Encode(map[string]string{
			"providerId": "dns.example", "providerName": p.Name, "urlSyncUX": p.URL, "urlAPI": p.URL,
		})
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

// parseApplyRequest returns the template of a URL and the records that it asks for. It verifies the
// signature only if CheckSignature is set.
func (p *FakeProvider) parseApplyRequest(r *http.Request) (api.DomainConnectTemplate, []api.Record, error) {
	t, ok := p.LookupTemplate(r.Context(), r.URL.Path[:len(r.URL.Path)-len("/apply")])
	if !ok {
		return t, nil, fmt.Errorf("%s does not know this template", p.Name)
	}
	query := r.URL.Query()
	if query.Get("domain") != p.Zone {
		return t, nil, fmt.Errorf("%s does not have the domain %q", p.Name, query.Get("domain"))
	}
	if p.CheckSignature != nil {
		if err := p.CheckSignature(t, r.URL.RawQuery); err != nil {
			return t, nil, err
		}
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

// ExpandRecords returns the records that a provider adds for the template t, given the values of
// its variables.
func ExpandRecords(
	t api.DomainConnectTemplate, domain, host string, values func(variable string) string,
) ([]api.Record, error) {
	parent := strings.TrimPrefix(host+"."+domain, ".")
	var out []api.Record
	for _, r := range t.Records {
		if r.Host == "" || r.Host == "@" {
			return nil, errors.New("cannot add a CNAME or NS record at the base name")
		}
		pointsTo, err := expandVariables(r.PointsTo, values)
		if err != nil {
			return nil, err
		}
		host, err := expandVariables(r.Host, values)
		if err != nil {
			return nil, err
		}
		out = append(out, api.Record{Name: host + "." + parent, Type: r.Type, Value: pointsTo + ".", TTL: r.TTL})
	}
	return out, nil
}

// expandVariables replaces each %name% in text with the value of that variable.
func expandVariables(text string, values func(string) string) (string, error) {
	parts := strings.Split(text, "%")
	if len(parts)%2 == 0 {
		return "", fmt.Errorf("%q has an unterminated variable", text)
	}
	for i := 1; i < len(parts); i += 2 {
		value := values(parts[i])
		if value == "" {
			return "", fmt.Errorf("variable %s has no value", parts[i])
		}
		parts[i] = value
	}
	return strings.Join(parts, ""), nil
}
