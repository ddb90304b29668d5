package dev

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"html/template"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/listen"
	"authd/internal/i18n"
)

//go:embed panel.html
var panelText string

var panelPage = template.Must(template.New("panel").Parse(panelText))

// panel is the web page of Example DNS, for loopback only.
type panel struct {
	*exampleDNS
	client *api.Client // of the cluster, for the records that it asks for
	http   *http.Server
}

// openPanel serves the page, and what else a visitor opens.
func (d *devCluster) openPanel(client *api.Client) (*panel, error) {
	p, at := &panel{exampleDNS: d.played, client: client}, d.panel()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		p.show(w, http.StatusOK, demoRecord{Zone: zoneIn(r)}, "")
	})
	for path, change := range map[string]func(r *http.Request) (result string, err error){
		"/add":    func(r *http.Request) (string, error) { return "added", p.add(recordIn(r)) },
		"/delete": func(r *http.Request) (string, error) { return "deleted", p.delete(recordIn(r)) },
		"/all": func(r *http.Request) (string, error) {
			n, err := p.addAll(r.Context(), p.client, zoneIn(r))
			if err == nil {
				// Have the domain verified before the visitor's next command. If this fails, as for
				// an ambiguous name, the leader finds the records within seconds.
				_, _ = p.client.VerifyDomain(r.Context(), zoneIn(r))
			}
			return "added " + i18n.FormatCount(n, "record"), err
		},
	} {
		mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
			result, err := change(r)
			p.reply(w, r, result, err)
		})
	}
	mux.HandleFunc("GET /customer", p.openSetup)
	mux.HandleFunc("POST /steal", func(w http.ResponseWriter, r *http.Request) {
		result, err := d.steal(r.Context())
		p.reply(w, r, result, err)
	})
	mux.Handle("/v2/", p.oneClick(at))
	if err := p.announce(at); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", at)
	if err != nil {
		return nil, fmt.Errorf("opening the page of Example DNS: %w", err)
	}
	const formBytes = 64 << 10
	p.http = &http.Server{
		Handler:           listen.RequireLoopbackHost(http.MaxBytesHandler(http.NewCrossOriginProtection().Handler(mux), formBytes)),
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 10 * time.Second, WriteTimeout: time.Minute,
	}
	go func() { _ = p.http.Serve(l) }() // it ends with close
	return p, nil
}

func (p *panel) close() error { return errors.Join(p.http.Close(), p.exampleDNS.close()) }

// recordIn is the record in a form.
func recordIn(r *http.Request) demoRecord {
	text := func(field string) string { return strings.TrimSpace(r.PostFormValue(field)) }
	return demoRecord{text("name"), strings.ToUpper(text("type")), text("value"), zoneIn(r)}
}

// zoneIn is the customer's domain that a request is about.
func zoneIn(r *http.Request) string {
	return cmp.Or(strings.ToLower(strings.TrimSpace(r.FormValue("domain"))), demoZone)
}

// reply answers a browser with the page, and curl with a line.
func (p *panel) reply(w http.ResponseWriter, r *http.Request, result string, err error) {
	browser := strings.Contains(r.Header.Get("Accept"), "text/html")
	switch {
	case err == nil && browser:
		http.Redirect(w, r, "/?domain="+url.QueryEscape(zoneIn(r)), http.StatusSeeOther)
	case err == nil:
		fmt.Fprintln(w, result)
	case browser:
		p.show(w, http.StatusUnprocessableEntity, recordIn(r), err.Error())
	default:
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
	}
}

// show writes the page. typed is what stands in the form, and wrong why it was not taken.
func (p *panel) show(w http.ResponseWriter, status int, typed demoRecord, wrong string) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'")
	w.WriteHeader(status)
	all := p.list()
	_ = panelPage.Execute(w, struct { // an error: the browser is gone
		Zone, ErrorText string
		Input           demoRecord
		Types           []string
		Records         []demoRecord
		Zones           []string
	}{typed.Zone, wrong, typed, []string{"NS", "CNAME", "TXT", "MX", "A", "AAAA"}, recordsIn(typed.Zone, all), zonesOf(all)})
}

// openSetup sends the visitor to the set-up page of the new customer, as the platform's link does.
func (p *panel) openSetup(w http.ResponseWriter, r *http.Request) {
	var link api.SetupLink
	id, err := p.demo(r.Context())
	if err == nil {
		link, err = p.client.AddSetupLink(r.Context(), id, api.NewSetupLink{})
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	http.Redirect(w, r, link.URL, http.StatusSeeOther)
}

// demo is the ID of the new customer's domain. Visitors may add the same name to other tenants.
func (p *panel) demo(ctx context.Context) (id string, err error) {
	for d, err := range p.client.Domains(ctx, api.DomainFilter{Tenant: demoTenant}) {
		if err != nil || d.Domain == demoDomain {
			return d.ID, err
		}
	}
	return demoDomain, nil
}
