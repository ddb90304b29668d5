package cli

import (
	"io"
	"slices"

	"authd/api"
)

// domainListCmd implements "authd domain list".
type domainListCmd struct {
	NeedsAttention bool            `help:"List only domains that need attention, most severe first."`
	Tenant         string          `placeholder:"ID" help:"List only domains of this tenant."`
	Pool           string          `placeholder:"ID" help:"List only domains in this pool."`
	State          api.DomainState `placeholder:"STATE" enum:"pending,verified,degraded,lost,deleting," default:"" help:"List only domains in this state: pending, verified, degraded, lost or deleting."`
	DKIMFailing    bool            `help:"List only domains whose mail, according to DMARC reports, fails at a receiver where it used to pass."`
	PastedKey      bool            `help:"List only domains whose key cannot rotate because the customer published it as a TXT record and has not added a record for the next key."`
	Misconfigured  bool            `help:"List only domains with a misconfiguration that the customer must fix, such as a misnamed record."`

	Compromised bool `help:"List only domains with a compromised key whose signatures still verify."`
}

func (domainListCmd) Help() string {
	return `Domain states:

    pending     the customer has not added the records yet
    verified    the records were found
    degraded    the records are missing, or could not be checked for a day
    lost        the records have been missing for three days; mail is no longer signed
    deleting    scheduled for deletion; "authd domain restore" restores the domain

Examples:

    authd domain list
    authd domain list --needs-attention
    authd domain list --tenant acme --state pending -o json
`
}

func (c *domainListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListDomains(s.Ctx, api.DomainFilter{
		Tenant: c.Tenant, Pool: c.Pool, State: c.State, Misconfigured: c.Misconfigured, PastedKey: c.PastedKey, DKIMFailing: c.DKIMFailing, NeedsAttention: c.NeedsAttention, IncludeDNSChecks: true,
		HasCompromisedKey: c.Compromised,
	}))
	if err != nil {
		return err
	}
	if !c.NeedsAttention {
		slices.SortStableFunc(items, api.Domain.CompareNames)
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "DOMAIN", "TENANT", "MODE", "POOL", "STATE", "ID", "PROBLEM")
		for i := range items {
			d := &items[i]
			writeRow(w, d.Domain, d.Tenant, d.Mode, d.Pool, d.State, d.ID, describeDomainProblem(d))
		}
	})
}

// describeDomainProblem returns one sentence that explains why the domain's mail fails. A
// compromised key takes precedence. It returns "" if mail works, or if the domain is scheduled for
// deletion or has not migrated to authd yet.
func describeDomainProblem(d *api.Domain) string {
	if d.Compromised != nil {
		return d.Compromised.Message
	}
	if d.State == api.DomainDeleting || d.Sending == nil || d.Sending.Problem == nil {
		return ""
	}
	return d.Sending.Problem.Message
}
