package dev

import (
	"context"
	"strings"

	"authd/api"
	"authd/internal/domainconnect"
)

// Example DNS supports Domain Connect and knows this cluster's template, so the setup page shows a
// button that adds all records with one click.

// domainConnectProvider returns the handler for the DNS provider's side of Domain Connect, to be
// served at addr.
func (p *dnsControlPanel) domainConnectProvider(addr string) *domainconnect.FakeProvider {
	return &domainconnect.FakeProvider{
		Name: "Example DNS",
		URL:  "http://" + addr,
		Zone: demoZone,
		AddRecords: func(added []api.Record) error {
			defer p.verifyZone(context.Background(), demoZone)
			return p.editZone(demoZone,
				func(records []demoRecord) []demoRecord { return mergeDemoRecords(demoZone, records, added) })
		},
		LookupTemplate: func(ctx context.Context, path string) (api.DomainConnectTemplate, bool) {
			id, err := p.demoDomainID(ctx)
			if err != nil {
				return api.DomainConnectTemplate{}, false
			}
			d, err := p.client.GetDomainDetails(ctx, id)
			if err != nil || d.DomainConnectTemplate == nil {
				return api.DomainConnectTemplate{}, false
			}
			return *d.DomainConnectTemplate, domainconnect.TemplatePath(*d.DomainConnectTemplate) == path
		},
		LookupTXT: func(ctx context.Context, name string) ([]string, error) {
			return lookupPlatformTXT(ctx, p.client, name)
		},
	}
}

// lookupPlatformTXT returns the TXT records that the nodes serve for a name directly below a
// platform zone's apex.
func lookupPlatformTXT(ctx context.Context, c *api.Client, name string) (texts []string, err error) {
	_, zone, _ := strings.Cut(name, ".")
	served, err := c.ListServedRecords(ctx, zone)
	if err != nil {
		return nil, err
	}
	for _, r := range served.Items {
		if r.Type != "TXT" || strings.TrimSuffix(r.Name, ".") != name {
			continue
		}
		for _, v := range r.Values {
			texts = append(texts, strings.Trim(v, `"`))
		}
	}
	return texts, nil
}

// publishDomainConnect publishes addr in the _domainconnect TXT record, through which authd
// discovers the provider's Domain Connect endpoint.
func (e *fakeDNSProvider) publishDomainConnect(addr string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.domainConnectAddr = addr
}
