package dev

import (
	"context"
	"slices"
	"strings"

	"authd/api"
)

// exampleDomains lists the domains that --examples adds. Each is named after the state or
// misconfiguration that it shows, for developers to test against. They belong to demoTenant, the
// only tenant whose DNS is really checked, so each state results from an actual check.
var exampleDomains = []struct {
	domain string
	// edits are the customer's successive changes at Example DNS.
	edits []customerEdit
}{
	{"doubled.example", []customerEdit{appendZoneNameTwice}},
	{"exchanged.example", []customerEdit{swapNamesAndValues}},
	{"proxied.example", []customerEdit{replaceWithProxyAddress}},
	{silentZone, nil},
	{"removed.example", []customerEdit{enterCorrectRecords, deleteAllRecords}},
	{"lost.example", []customerEdit{enterCorrectRecords, pointAtOtherTenant}},
}

// These customers show two states that the platform causes, and not the customer's DNS.
var (
	suspendedCustomer = demoCustomer{"suspended", "Suspended", "suspended.example", api.ModeCNAME}
	rotatingCustomer  = demoCustomer{"globex", "Globex", "rotating.example", api.ModeCNAME}
)

// A customerEdit simulates a customer who enters the required records, possibly with a mistake, and
// returns the records that end up in DNS. The others argument holds the records of another tenant's
// domain.
type customerEdit func(records, others []api.Record) []api.Record

func enterCorrectRecords(records, _ []api.Record) []api.Record { return records }

func deleteAllRecords(_, _ []api.Record) []api.Record { return nil }

// pointAtOtherTenant is a customerEdit that points the records at another tenant's domain.
func pointAtOtherTenant(records, others []api.Record) []api.Record {
	for i := range records {
		records[i].Value = others[i].Value
	}
	return records
}

// appendZoneNameTwice is a customerEdit in which the customer enters fully qualified names, and the
// provider appends the zone name again.
func appendZoneNameTwice(records, _ []api.Record) []api.Record {
	for i, r := range records {
		records[i].Name = r.Name + r.Name[len(r.RelativeName):]
	}
	return records
}

// swapNamesAndValues is a customerEdit that enters each record's value as its name, and its name as
// its value.
func swapNamesAndValues(records, _ []api.Record) []api.Record {
	for i, r := range records {
		records[i].Name = strings.TrimSuffix(r.Value, ".") + r.Name[len(r.RelativeName):]
		records[i].Value = r.Name + "."
	}
	return records
}

// replaceWithProxyAddress is a customerEdit in which the provider answers with the address of its
// HTTP proxy instead of the CNAME records.
func replaceWithProxyAddress(records, _ []api.Record) []api.Record {
	for i := range records {
		records[i].Type = "A"
		records[i].Value = "192.0.2.91"
	}
	return records
}

// seedExampleDomains adds the example domains, applies each customer's edits, and has authd check
// the result.
func (e *fakeDNSProvider) seedExampleDomains(ctx context.Context, c *api.Client) error {
	other, err := addCustomer(ctx, c, rotatingCustomer)
	if err != nil {
		return err
	}
	for _, s := range exampleDomains {
		d, err := addCustomer(ctx, c, demoCustomer{demoTenant, "Initech", s.domain, api.ModeCNAME})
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
	rotation := api.StartRotationRequest{Reason: "an example"}
	rotation.Tenant = rotatingCustomer.tenant
	if _, err := c.StartRotation(ctx, rotation); err != nil {
		return err
	}
	_, err = addCustomer(ctx, c, suspendedCustomer) // seedSenders suspends the tenant
	return err
}
