package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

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
	seedRecords = []struct{ name, rrType, value string }{
		{"mx1", "A", "192.0.2.25"},
		{"mx1", "AAAA", "2001:db8::25"},
	}
	seedPoolSpec = api.PoolSettings{
		SPF:      []string{"ip4:192.0.2.0/24", "ip6:2001:db8:25::/48"},
		MX:       []string{"mx1." + seedPlatformZone},
		Tracking: []string{"192.0.2.80", "2001:db8::80"},
	}
	seedAppearance = api.SettingsChange{
		Name: new("Mailer"), HelpContact: new("help@mailer.example"), Tagline: new("Your newsletters and receipts then come from your own name."), TaglineLanguage: new("en"),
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
func (d *localCluster) seedCluster(ctx context.Context, c *api.Client) error {
	markerPath := d.path("seeded")
	if _, err := os.Stat(markerPath); err == nil {
		return nil
	} else if !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, n := range seedNameServers {
		if _, err := c.SetNameserver(ctx, n.label, api.NameServerSettings{Addresses: n.addresses}); err != nil {
			return err
		}
	}
	if _, err := c.SetZone(ctx, seedPlatformZone, api.ZoneSettings{}); err != nil {
		return err
	}
	for _, r := range seedRecords {
		change := api.RecordChange{Name: r.name, Type: r.rrType, TTL: 3600, Values: []string{r.value}}
		if _, err := c.UpdateRecord(ctx, seedPlatformZone, change); err != nil {
			return err
		}
	}
	if _, err := c.SetPool(ctx, seedPoolID, seedPoolSpec); err != nil {
		return err
	}
	appearance := seedAppearance
	appearance.SetupBaseURL = new(d.scheme() + d.pagesProxyAddr())
	if _, err := c.UpdateSettings(ctx, appearance); err != nil {
		return err
	}
	if d.simulateDNS {
		if err := d.seedCustomers(ctx, c); err != nil {
			return err
		}
		if err := d.seedSenders(ctx, c); err != nil {
			return err
		}
	}
	if err := d.waitForReplication(ctx); err != nil {
		return err
	}
	return node.CreateSecretFile(markerPath, []byte(time.Now().UTC().Format(time.RFC3339)+"\n"))
}

// seedCustomers adds the simulated customers. Without --examples, it also publishes the DNS records
// of all but the demo customer, which are left for the user to add.
func (d *localCluster) seedCustomers(ctx context.Context, c *api.Client) error {
	if _, err := c.UpdateSettings(ctx, api.SettingsChange{DomainConnectProvider: new(seedPlatformZone)}); err != nil {
		return err
	}
	customers := append(slices.Clip(defaultCustomers), fallbackOwner)
	if !d.onlyDemoTenantDNS {
		customers = append(customers, theftVictim, autoRotatedCustomer)
	}
	for _, customer := range customers {
		if _, err := addCustomer(ctx, c, customer); err != nil {
			return err
		}
	}
	if d.onlyDemoTenantDNS {
		return d.dnsProvider.seedExampleDomains(ctx, c)
	}
	customers = slices.DeleteFunc(customers, func(c demoCustomer) bool { return c.tenant == demoTenant })
	for _, customer := range customers {
		if _, err := d.dnsProvider.addRequiredRecords(ctx, c, customer.fromDomain()); err != nil {
			return err
		}
		if _, err := c.VerifyDomain(ctx, customer.domain); err != nil {
			return err
		}
	}
	for _, customer := range customers {
		if err := waitForStandbyKey(ctx, c, customer.domain); err != nil {
			return err
		}
	}
	return nil
}

// waitForStandbyKey waits until a domain has an active and a standby key.
func waitForStandbyKey(ctx context.Context, c *api.Client, domain string) error {
	for {
		d, err := c.GetDomain(ctx, domain)
		if err != nil {
			return err
		}
		hasActive := slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyActive })
		hasNext := slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyStandby })
		if hasActive && hasNext {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for the standby key of %s: %w", domain, ctx.Err())
		case <-time.After(pollInterval):
		}
	}
}

// addCustomer adds a customer's tenant and domain unless they exist, and returns the domain.
func addCustomer(ctx context.Context, c *api.Client, customer demoCustomer) (api.Domain, error) {
	if _, err := c.AddTenant(ctx, api.AddTenantRequest{ID: customer.tenant, Name: customer.name}); err != nil {
		return api.Domain{}, err
	}
	d, err := c.GetDomain(ctx, customer.domain)
	if api.HasCode(err, api.CodeNotFound) {
		from := strings.TrimPrefix(customer.domain, "send.") // what the customer entered
		add := api.NewDomain{Tenant: customer.tenant, FromAddress: from, Mode: customer.mode, Pool: seedPoolID}
		if _, err = c.AddDomain(ctx, add); err == nil {
			d, err = c.GetDomain(ctx, customer.domain)
		}
	}
	return d, err
}

// waitForReplication waits until all nodes have the same applied index, and therefore give the same
// answers.
func (d *localCluster) waitForReplication(ctx context.Context) error {
	c, err := d.newAdminClient(1, startupTimeout)
	if err != nil {
		return err
	}
	for {
		cluster, err := c.GetStatus(ctx)
		if err != nil {
			return err
		}
		low, high := ^uint64(0), uint64(0)
		for _, n := range cluster.Nodes {
			low = min(low, n.AppliedIndex)
			high = max(high, n.AppliedIndex)
		}
		if low == high {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("not all nodes have caught up: %w", ctx.Err())
		case <-time.After(pollInterval):
		}
	}
}
