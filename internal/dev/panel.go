package dev

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"html/template"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/apiserver/listen"
)

//go:embed panel.html
var panelHTML string

var panelTemplate = template.Must(template.New("panel").Parse(panelHTML))

// A dnsControlPanel is the web interface of Example DNS. It accepts only requests for loopback
// hosts.
type dnsControlPanel struct {
	*fakeDNSProvider
	client *api.Client // used to look up the records that the platform requires
}

// startControlPanel starts the HTTP server for the control panel, Domain Connect, and the demo
// endpoints /customer, /steal and /kill.
func (lc *localCluster) startControlPanel() (*http.Server, error) {
	p := &dnsControlPanel{fakeDNSProvider: lc.dnsProvider, client: lc.admin}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		p.renderPage(w, http.StatusOK, demoRecord{Zone: zoneFromRequest(r)}, "")
	})
	for path, action := range map[string]func(r *http.Request) (result string, err error){
		"/add":    func(r *http.Request) (string, error) { return "added", p.addRecord(recordFromForm(r)) },
		"/delete": func(r *http.Request) (string, error) { return "deleted", p.deleteRecord(recordFromForm(r)) },
		"/all": func(r *http.Request) (string, error) {
			n, err := p.addRequiredRecords(r.Context(), p.client, zoneFromRequest(r))
			return "added " + english.Count(n, "record"), err
		},
	} {
		mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
			result, err := action(r)
			if err == nil {
				p.verifyZone(r.Context(), zoneFromRequest(r))
			}
			p.writeResult(w, r, result, err)
		})
	}
	mux.HandleFunc("GET /customer", p.redirectToSetupPage)
	mux.HandleFunc("POST /steal", func(w http.ResponseWriter, r *http.Request) {
		result, err := lc.simulateKeyTheft(r.Context())
		p.writeResult(w, r, result, err)
	})
	mux.HandleFunc("POST /kill", func(w http.ResponseWriter, r *http.Request) {
		result, err := lc.killLeader()
		p.writeResult(w, r, result, err)
	})
	mux.Handle("/v2/", p.domainConnectProvider())
	l, err := net.Listen("tcp", p.panelAddr)
	if err != nil {
		return nil, fmt.Errorf("start Example DNS control panel: %w", err)
	}
	const maxFormBytes = 64 << 10
	handler := http.MaxBytesHandler(http.NewCrossOriginProtection().Handler(mux), maxFormBytes)
	server := &http.Server{
		Handler:           listen.RequireLoopbackHost(handler),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       10 * time.Second,
		WriteTimeout:      time.Minute,
	}
	go func() { _ = server.Serve(l) }() // Serve returns when the panel is closed
	return server, nil
}

// verifyZone has authd check the domains in a zone, so that the user sees the effect of an edit at
// once. If that fails, a scheduled check finds the edit later.
func (p *dnsControlPanel) verifyZone(ctx context.Context, zoneName string) {
	const timeout = 10 * time.Second // the user may have stopped the nodes
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for d, err := range p.client.ListDomains(ctx, api.DomainFilter{AllTenants: true}) {
		if err == nil && strings.HasSuffix("."+d.Name, "."+zoneName) {
			_, _ = p.client.VerifyDomain(ctx, d.ID)
		}
	}
}

// recordFromForm returns the DNS record described by the request's form fields.
func recordFromForm(r *http.Request) demoRecord {
	formValue := func(field string) string { return strings.TrimSpace(r.PostFormValue(field)) }
	return demoRecord{formValue("name"), strings.ToUpper(formValue("type")), formValue("value"), zoneFromRequest(r)}
}

// zoneFromRequest returns the customer zone named by the request's "domain" parameter, or demoZone
// by default.
func zoneFromRequest(r *http.Request) string {
	return cmp.Or(strings.ToLower(strings.TrimSpace(r.FormValue("domain"))), demoZone)
}

// writeResult reports the outcome of an action: as a page or redirect to a browser, and as one line
// of text to other clients.
func (p *dnsControlPanel) writeResult(w http.ResponseWriter, r *http.Request, result string, err error) {
	isBrowser := strings.Contains(r.Header.Get("Accept"), "text/html")
	switch {
	case err == nil && isBrowser:
		http.Redirect(w, r, "/?domain="+url.QueryEscape(zoneFromRequest(r)), http.StatusSeeOther)
	case err == nil:
		fmt.Fprintln(w, result)
	case isBrowser:
		p.renderPage(w, http.StatusUnprocessableEntity, recordFromForm(r), err.Error())
	default:
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
	}
}

// renderPage writes the control panel's page. It fills the form from input, and shows errText if
// that is not empty.
func (p *dnsControlPanel) renderPage(w http.ResponseWriter, status int, input demoRecord, errText string) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; "+
		"frame-ancestors 'none'")
	w.WriteHeader(status)
	records := p.listRecords()
	_ = panelTemplate.Execute(w, map[string]any{ // an error means that the browser has disconnected
		"Zone":      input.Zone,
		"ErrorText": errText,
		"Input":     input,
		"Types":     []string{"NS", "CNAME", "TXT", "MX", "A", "AAAA"},
		"Records":   recordsInZone(input.Zone, records),
		"Zones":     sortedZoneNames(records),
	})
}

// redirectToSetupPage creates a setup link for the demo customer's domain and redirects the browser
// to it.
func (p *dnsControlPanel) redirectToSetupPage(w http.ResponseWriter, r *http.Request) {
	var link api.SetupLink
	id, err := p.demoDomainID(r.Context())
	if err == nil {
		link, err = p.client.AddSetupLink(r.Context(), id, api.AddSetupLinkRequest{})
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	http.Redirect(w, r, link.URL, http.StatusSeeOther)
}

// demoDomainID returns the ID of the demo customer's domain, or its name if it is not found. The
// name alone can be ambiguous, because the user may add it to other tenants.
func (p *dnsControlPanel) demoDomainID(ctx context.Context) (id string, err error) {
	for d, err := range p.client.ListDomains(ctx, api.DomainFilter{Tenant: demoTenant}) {
		if err != nil || d.Name == demoDomain {
			return d.ID, err
		}
	}
	return demoDomain, nil
}
