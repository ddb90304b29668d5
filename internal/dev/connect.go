package dev

import (
	"context"
	"strings"

	"authd/api"
	"authd/internal/domainconnect"
)

// Example DNS knows Domain Connect, and the template of this cluster. So the set-up page has a button that adds all
// records with one click.

// oneClick is the provider's part of Domain Connect.
func (p *controlPanel) domainConnectProvider(addr string) *domainconnect.FakeProvider {
	return &domainconnect.FakeProvider{
		Name: "Example DNS", URL: "http://" + addr, Zone: demoZone,
		AddRecords: func(added []api.Record) error {
			return p.editZone(demoZone, func(records []demoRecord) []demoRecord { return mergeDemoRecords(demoZone, records, added) })
		},
		LookupTemplate: func(ctx context.Context, path string) (api.DomainConnectTemplate, bool) {
			id, err := p.demoDomainID(ctx)
			if err != nil {
				return api.DomainConnectTemplate{}, false
			}
			t, err := p.client.DomainConnectTemplate(ctx, id)
			return t, err == nil && domainconnect.TemplatePath(t) == path
		},
		LookupTXT: func(ctx context.Context, name string) ([]string, error) {
			return lookupPlatformTXT(ctx, p.client, name)
		},
	}
}

// platformTexts are the TXT records of a name in a platform zone, as the nodes answer them.
func lookupPlatformTXT(ctx context.Context, c *api.Client, name string) (texts []string, err error) {
	_, zone, _ := strings.Cut(name, ".")
	served, err := c.ServedRecords(ctx, api.ZoneRecords(zone))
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

// announce says in DNS where the provider's part of Domain Connect is.
func (e *exampleDNS) publishDomainConnect(addr string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.domainConnectAddr = addr
	return e.publishRecords(e.records)
}
