package dev

import (
	"context"
	"slices"
	"strings"

	"authd/api"
)

// devStates are domains whose names say their state, so that developers can build pages and programs against them.
// Their customer is the one whose records nobody counts as found: each state follows from what authd finds in DNS.
var devStates = []struct {
	domain string
	// dns is what the customer has at Example DNS, one after the other. None: the provider does not know the domain.
	dns []customerDNS
}{
	{"doubled.example", []customerDNS{namesDoubled}},
	{"exchanged.example", []customerDNS{exchanged}},
	{"proxied.example", []customerDNS{proxied}},
	{"quoted.example", []customerDNS{keyInQuotes}},
	{"silent.example", nil},
	{"degraded.example", []customerDNS{asInstructed, deleted}},
	{"lost.example", []customerDNS{asInstructed, anothers}},
}

// Two more states come from the platform, and not from DNS.
var (
	devSuspended = devCustomer{"suspended", "Suspended", "suspended.example", "cname"}
	devRotating  = devCustomer{"globex", "Globex", "rotating.example", "cname"}
)

// customerDNS is what a customer makes of the records that they must add. Another tenant's domain has others.
type customerDNS func(records, others []api.Record) []api.Record

func asInstructed(records, _ []api.Record) []api.Record { return records }

func deleted(_, _ []api.Record) []api.Record { return nil }

// anothers: the records point to somebody else's domain.
func anothers(records, others []api.Record) []api.Record {
	for i := range records {
		records[i].Value = others[i].Value
	}
	return records
}

// namesDoubled: the customer typed whole names, and the provider added the domain to each.
func namesDoubled(records, _ []api.Record) []api.Record {
	for i, r := range records {
		records[i].Name = r.Name + r.Name[len(r.Host):]
	}
	return records
}

// exchanged: the customer entered each value as the name, and each name as the value.
func exchanged(records, _ []api.Record) []api.Record {
	for i, r := range records {
		records[i].Name, records[i].Value = strings.TrimSuffix(r.Value, ".")+r.Name[len(r.Host):], r.Name+"."
	}
	return records
}

// proxied: DNS answers with addresses of the provider's proxy, and not with the CNAME records.
func proxied(records, _ []api.Record) []api.Record {
	for i := range records {
		records[i].Type, records[i].Value = "A", "192.0.2.91"
	}
	return records
}

// keyInQuotes: the customer pasted the key with quotation marks, and the provider took them for a part of it.
func keyInQuotes(records, _ []api.Record) []api.Record {
	at := slices.IndexFunc(records, func(r api.Record) bool { return r.TXTValue != "" })
	if at < 0 {
		return nil
	}
	records[at].Type, records[at].Value = "TXT", `"`+records[at].TXTValue+`"`
	return records[at : at+1]
}

// seedStates adds the domains, and has authd check what their customers did.
func (e *exampleDNS) seedStates(ctx context.Context, c *api.Client) error {
	other, err := addCustomer(ctx, c, devRotating)
	if err != nil {
		return err
	}
	for _, s := range devStates {
		d, err := addCustomer(ctx, c, devCustomer{demoTenant, "Initech", s.domain, "cname"})
		if err != nil {
			return err
		}
		for _, did := range s.dns {
			records := did(slices.Clone(d.Records), other.Records)
			if err := e.change(s.domain, func([]demoRecord) []demoRecord { return replace(s.domain, demoBefore(s.domain), records) }); err != nil {
				return err
			}
			if _, err := c.VerifyDomain(ctx, s.domain); err != nil {
				return err
			}
		}
	}
	// It stops after one of the tenant's two domains, so it is under way for as long as somebody likes.
	if _, err := c.StartRotation(ctx, api.NewBulkRotation{
		Scope: api.RotationScope{Tenant: devRotating.tenant}, Canary: []int{50, 100}, Reason: "an example",
	}); err != nil {
		return err
	}
	if _, err := addCustomer(ctx, c, devSuspended); err != nil {
		return err
	}
	_, err = c.SuspendTenant(ctx, devSuspended.tenant)
	return err
}
