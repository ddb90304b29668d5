package dev

import (
	"context"
	"slices"
	"strings"

	"authd/api"
)

// devStates are domains whose names say their state, so that developers can build pages and programs against them.
// Their customer is the one whose records nobody counts as found: each state follows from what authd finds in DNS.
var exampleDomains = []struct {
	domain string
	// dns is what the customer has at Example DNS, one after the other. None: the provider does not know the domain.
	edits []customerEdit
}{
	{"doubled.example", []customerEdit{doubleZoneSuffix}},
	{"exchanged.example", []customerEdit{swapNamesAndValues}},
	{"proxied.example", []customerEdit{proxyRecords}},
	{"quoted.example", []customerEdit{pasteQuotedKey}},
	{"silent.example", nil},
	{"degraded.example", []customerEdit{enterCorrectRecords, deleteAllRecords}},
	{"lost.example", []customerEdit{enterCorrectRecords, pointAtOtherTenant}},
}

// Two more states come from the platform, and not from DNS.
var (
	suspendedCustomer = demoCustomer{"suspended", "Suspended", "suspended.example", "cname"}
	rotatingCustomer  = demoCustomer{"globex", "Globex", "rotating.example", "cname"}
)

// customerDNS is what a customer makes of the records that they must add. Another tenant's domain has others.
type customerEdit func(records, others []api.Record) []api.Record

func enterCorrectRecords(records, _ []api.Record) []api.Record { return records }

func deleteAllRecords(_, _ []api.Record) []api.Record { return nil }

// anothers: the records point to somebody else's domain.
func pointAtOtherTenant(records, others []api.Record) []api.Record {
	for i := range records {
		records[i].Value = others[i].Value
	}
	return records
}

// namesDoubled: the customer typed whole names, and the provider added the domain to each.
func doubleZoneSuffix(records, _ []api.Record) []api.Record {
	for i, r := range records {
		records[i].Name = r.Name + r.Name[len(r.Host):]
	}
	return records
}

// exchanged: the customer entered each value as the name, and each name as the value.
func swapNamesAndValues(records, _ []api.Record) []api.Record {
	for i, r := range records {
		records[i].Name, records[i].Value = strings.TrimSuffix(r.Value, ".")+r.Name[len(r.Host):], r.Name+"."
	}
	return records
}

// proxied: DNS answers with addresses of the provider's proxy, and not with the CNAME records.
func proxyRecords(records, _ []api.Record) []api.Record {
	for i := range records {
		records[i].Type, records[i].Value = "A", "192.0.2.91"
	}
	return records
}

// keyInQuotes: the customer pasted the key with quotation marks, and the provider took them for a part of it.
func pasteQuotedKey(records, _ []api.Record) []api.Record {
	i := slices.IndexFunc(records, func(r api.Record) bool { return r.TXTValue != "" })
	if i < 0 {
		return nil
	}
	records[i].Type, records[i].Value = "TXT", `"`+records[i].TXTValue+`"`
	return records[i : i+1]
}

// seedStates adds the domains, and has authd check what their customers did.
func (e *exampleDNS) seedExampleDomains(ctx context.Context, c *api.Client) error {
	other, err := addCustomer(ctx, c, rotatingCustomer)
	if err != nil {
		return err
	}
	for _, s := range exampleDomains {
		d, err := addCustomer(ctx, c, demoCustomer{demoTenant, "Initech", s.domain, "cname"})
		if err != nil {
			return err
		}
		for _, edit := range s.edits {
			records := edit(slices.Clone(d.Records), other.Records)
			if err := e.editZone(s.domain, func([]demoRecord) []demoRecord {
				return mergeDemoRecords(s.domain, initialDemoRecords(s.domain), records)
			}); err != nil {
				return err
			}
			if _, err := c.VerifyDomain(ctx, s.domain); err != nil {
				return err
			}
		}
	}
	// It stops after one of the tenant's two domains, so it is under way for as long as somebody likes.
	if _, err := c.StartRotation(ctx, api.NewBulkRotation{
		Scope: api.RotationScope{Tenant: rotatingCustomer.tenant}, Canary: []int{50, 100}, Reason: "an example",
	}); err != nil {
		return err
	}
	if _, err := addCustomer(ctx, c, suspendedCustomer); err != nil {
		return err
	}
	_, err = c.SuspendTenant(ctx, suspendedCustomer.tenant)
	return err
}
