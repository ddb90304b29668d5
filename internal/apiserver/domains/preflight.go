package domains

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/zone"
)

// showPreflight checks the DNS of a name that need not have been added. The response does not
// reveal whether a tenant has the name.
func (c *DNSChecker) showPreflight(ctx context.Context, in *struct {
	Name string         `path:"name" maxLength:"1024" example:"send.customer.example"`
	Mode api.DomainMode `query:"mode" enum:"delegated,cname" default:"delegated" doc:"The mode in which the domain would be added."`
}) (*struct{ Body api.DNSPreflight }, error) {
	n, err := request.ParseMailDomain("name", in.Name)
	if err != nil {
		return nil, err
	}
	mode, err := parseMode(in.Mode)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	ctx, budget, err := c.AcquireQueryBudget(ctx, request.FromContext(ctx).State, "", false)
	if err != nil {
		return nil, err
	}
	defer budget.ReleaseAndCharge()
	out, err := c.Preflight(ctx, request.FromContext(ctx).State, "", n, mode)
	if err != nil {
		return nil, err
	}
	return &struct{ Body api.DNSPreflight }{out}, nil
}

// Preflight inspects the DNS of n for records that adding it in the given mode would break. Its
// queries are scheduled as the tenant's.
func (c *DNSChecker) Preflight(ctx context.Context, st state.State, tenant string, n zone.Name, mode zone.Mode) (api.DNSPreflight, error) {
	found, err := dnscheck.Preflight(ctx, c.prober, st, tenant, n, mode)
	if errors.Is(err, dnscheck.ErrNoResponse) {
		return api.DNSPreflight{}, request.Errorf(http.StatusBadGateway, api.CodeUpstreamDNSFailure, "", "no name server responded for %s: %s", n.Host(), err)
	}
	if err != nil {
		return api.DNSPreflight{}, fmt.Errorf("check DNS of %s: %w", n.Host(), err)
	}
	out := api.DNSPreflight{
		Domain: found.Name, Zone: found.Zone, NameServers: found.NameServers, CAA: found.CAA, DMARCPolicy: found.DMARC,
		ConflictingRecords: make([]api.ExistingRecord, len(found.Conflicts)), SubdomainPresence: string(found.Subdomains),
	}
	out.Notes, out.NotesData = viewNotes(found.Notes)
	if p := found.Provider; p != nil {
		out.DNSProvider = p.Name
		out.NeedsTrailingDot = p.NeedsTrailingDot
		if p.HelpURL != "" || p.DelegationUnsupported {
			out.ProviderHints = &api.DNSProviderHints{HelpURL: p.HelpURL, FieldLabels: p.FieldLabels, DelegationUnsupported: p.DelegationUnsupported}
		}
	}
	for _, e := range found.Inherited {
		out.InheritedRecords = append(out.InheritedRecords, api.ExistingRecord(e))
	}
	for i, e := range found.Conflicts {
		out.ConflictingRecords[i] = api.ExistingRecord(e)
	}
	return out, nil
}
