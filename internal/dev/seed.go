package dev

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/node"
)

// These values are the initial data of a local cluster. All addresses are in the documentation
// ranges (RFC 5737, RFC 3849), including those of the name servers, so that DNS answers look as
// they would in production. A loopback address would look right in dig, but would be wrong wherever
// the records are copied.
const (
	seedPlatformZone = "p-dns.test"
	seedPoolID       = "default"
	// seedBrand is the brand of the fictional platform.
	seedBrand = "mailer"
)

var (
	seedNameServers = []struct {
		label     string
		addresses []string
	}{
		{"ns1", []string{"192.0.2.53", "2001:db8::53"}},
		{"ns2", []string{"198.51.100.53", "2001:db8:1::53"}},
	}
	seedRecords = []api.RecordChange{
		{Name: "mx1", Type: "A", TTL: 3600, Values: []string{"192.0.2.25"}},
		{Name: "mx1", Type: "AAAA", TTL: 3600, Values: []string{"2001:db8::25"}},
	}
	seedPoolSpec = api.PoolSettings{
		SPF:      []string{"ip4:192.0.2.0/24", "ip6:2001:db8:25::/48"},
		MX:       []string{"mx1." + seedPlatformZone},
		Tracking: []string{"192.0.2.80", "2001:db8::80"},
	}
	seedAppearance = api.SettingsChange{
		Name:            new("Mailer"),
		HelpContact:     new("help@mailer.example"),
		Tagline:         new("Your newsletters and receipts then come from your own name."),
		TaglineLanguage: new("en"),
	}
	defaultCustomers = []demoCustomer{
		{"acme", "Acme", "send.acme.example", api.ModeDelegated},
		{"globex", "Globex", "globex.example", api.ModeCNAME},
		{demoTenant, "Initech", demoDomain, api.ModeDelegated},
	}
	// theftVictim is the customer whose key the user can steal.
	theftVictim = demoCustomer{"hooli", "Hooli", "send.hooli.example", api.ModeDelegated}
	// autoRotatedCustomer is the customer whose key the demo rotates on its own.
	autoRotatedCustomer = demoCustomer{"umbrella", "Umbrella", "send.umbrella.example", api.ModeDelegated}
)

// A demoCustomer is a simulated customer: a tenant with one domain.
type demoCustomer struct {
	tenant, name, domain string
	mode                 api.DomainMode
}

// fromDomain returns the domain that the customer uses in the From header.
func (c demoCustomer) fromDomain() string { return strings.TrimPrefix(c.domain, "send.") }

// seedCluster fills a new cluster with sample data. It then writes a marker file, so that later
// starts change nothing. Every step is idempotent, so an interrupted run can be repeated.
func (lc *localCluster) seedCluster(ctx context.Context) error {
	if lc.exists("seeded") {
		return nil
	}
	c := lc.admin
	for _, n := range seedNameServers {
		if _, err := c.SetNameserver(ctx, n.label, api.NameServerSettings{Addresses: n.addresses}); err != nil {
			return err
		}
	}
	if _, err := c.SetZone(ctx, seedPlatformZone, api.ZoneSettings{}); err != nil {
		return err
	}
	for _, change := range seedRecords {
		if _, err := c.UpdateRecord(ctx, seedPlatformZone, change); err != nil {
			return err
		}
	}
	if _, err := c.SetPool(ctx, seedPoolID, seedPoolSpec); err != nil {
		return err
	}
	appearance := seedAppearance
	appearance.SetupBaseURL = new(lc.scheme() + lc.pagesProxyAddr())
	if _, err := c.UpdateSettings(ctx, appearance); err != nil {
		return err
	}
	if lc.simulateDNS {
		if err := lc.seedCustomers(ctx, c); err != nil {
			return err
		}
		if err := lc.seedSenders(ctx, c); err != nil {
			return err
		}
	}
	err := lc.poll(ctx, 1, "all nodes to catch up", func() (bool, error) {
		status, err := c.GetStatus(ctx)
		differs := func(m api.Member) bool { return m.AppliedIndex != status.Nodes[0].AppliedIndex }
		return !slices.ContainsFunc(status.Nodes, differs), err
	})
	if err != nil {
		return err
	}
	return node.CreateSecretFile(lc.path("seeded"), nil)
}

// seedCustomers adds the simulated customers. It publishes the DNS records of all but the demo
// customer, which are left for the user to add.
func (lc *localCluster) seedCustomers(ctx context.Context, c *api.Client) error {
	if _, err := c.UpdateSettings(ctx, api.SettingsChange{DomainConnectProvider: new(seedPlatformZone)}); err != nil {
		return err
	}
	customers := append(slices.Clip(defaultCustomers), fallbackOwner)
	if lc.hasExamples {
		customers = append(customers, rotatingCustomer, suspendedCustomer) // seedSenders suspends the tenant
	} else {
		customers = append(customers, theftVictim, autoRotatedCustomer)
	}
	for _, customer := range customers {
		if _, err := addCustomer(ctx, c, customer); err != nil {
			return err
		}
	}
	customers = slices.DeleteFunc(customers, func(c demoCustomer) bool { return c.tenant == demoTenant })
	for _, customer := range customers {
		if _, err := lc.dnsProvider.addRequiredRecords(ctx, c, customer.fromDomain()); err != nil {
			return err
		}
		if lc.hasExamples {
			continue // its records count as found, until the user requests a check
		}
		if _, err := c.VerifyDomain(ctx, customer.domain); err != nil {
			return err
		}
	}
	for _, customer := range customers {
		err := lc.poll(ctx, 1, "the next key of "+customer.domain, func() (bool, error) {
			domain, err := c.GetDomain(ctx, customer.domain)
			has := map[api.KeyStage]bool{}
			for _, k := range domain.Keys {
				has[k.Stage] = true
			}
			return has[api.KeyActive] && has[api.KeyStandby], err
		})
		if err != nil {
			return err
		}
	}
	if lc.hasExamples {
		return lc.dnsProvider.seedExampleDomains(ctx, c)
	}
	return nil
}

// addCustomer adds a customer's tenant and domain unless they exist, and returns the domain.
func addCustomer(ctx context.Context, c *api.Client, customer demoCustomer) (api.Domain, error) {
	if _, err := c.AddTenant(ctx, api.AddTenantRequest{ID: customer.tenant, Name: customer.name}); err != nil {
		return api.Domain{}, err
	}
	d, err := c.GetDomain(ctx, customer.domain)
	if api.HasCode(err, api.CodeNotFound) {
		from := customer.fromDomain() // what the customer entered
		add := api.NewDomain{Tenant: customer.tenant, FromAddress: from, Mode: customer.mode, Pool: seedPoolID}
		if _, err = c.AddDomain(ctx, add); err == nil {
			d, err = c.GetDomain(ctx, customer.domain)
		}
	}
	return d, err
}

const (
	// fallbackPoolID is the only seeded pool that has a fallback address.
	fallbackPoolID = "with-fallback"
	// appTokenFile holds the token with which the user's application calls the API.
	appTokenFile = "app.token"
)

// fallbackOwner is the platform's own tenant, whose domain signs fallback mail.
var fallbackOwner = demoCustomer{seedBrand, "Mailer", "send.mailer.example", api.ModeDelegated}

// seedSenders adds the app token, and three tenants with which users can test their application.
// When it asks before a message, one tenant gets the answer fallback, one defer, and one reject.
// The existing tenant acme gets send. The domain of fallbackOwner must already be verified.
//
// The new tenants get no domains, because a pending domain would expire and change the answer.
func (lc *localCluster) seedSenders(ctx context.Context, c *api.Client) error {
	pool := seedPoolSpec
	pool.Open = new(true)
	pool.FallbackAddress = new("via-{tenant}@" + fallbackOwner.domain)
	_, err := c.SetPool(ctx, fallbackPoolID, pool)
	if err != nil {
		return err
	}
	for _, tenant := range []api.AddTenantRequest{
		{ID: "newcomer", Name: "Newcomer", Pool: fallbackPoolID},
		{ID: "waiting", Name: "Waiting"},
		{ID: suspendedCustomer.tenant, Name: suspendedCustomer.name},
	} {
		if _, err := c.AddTenant(ctx, tenant); err != nil {
			return err
		}
	}
	if _, err := c.UpdateTenant(ctx, suspendedCustomer.tenant, api.TenantPatch{Suspended: new(true)}); err != nil {
		return err
	}
	_, err = ensureToken(ctx, c, lc.path(appTokenFile), api.AddTokenRequest{
		Role: "app",
		Note: "your application in authd dev",
	})
	return err
}

// ensureToken returns the token in the file at path. If the file does not exist, it first creates
// the token and saves it there.
func ensureToken(ctx context.Context, admin *api.Client, path string, request api.AddTokenRequest) (string, error) {
	text, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return strings.TrimSpace(string(text)), err
	}
	created, err := admin.AddToken(ctx, request)
	if err != nil {
		return "", err
	}
	return string(created.Secret), node.CreateSecretFile(path, []byte(created.Secret+"\n"))
}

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

// These example customers show two situations that the platform causes, and not the customer's DNS:
// a suspended tenant, and a key rotation.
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
func (p *fakeDNSProvider) seedExampleDomains(ctx context.Context, c *api.Client) error {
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
			if err := p.editZone(s.domain, func([]demoRecord) []demoRecord {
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
	_, err = c.StartRotation(ctx, rotation)
	return err
}
