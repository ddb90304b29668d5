package cli

import (
	"io"
	"slices"

	"authd/api"
)

// domainListCmd implements "authd domain list".
type domainListCmd struct {
	Wrong     bool            `help:"Only domains that need attention, worst first."`
	Tenant    string          `placeholder:"ID" help:"Only domains of this tenant."`
	Pool      string          `placeholder:"ID" help:"Only domains in this pool."`
	State     api.DomainState `placeholder:"STATE" enum:"pending,verified,degraded,lost,leaving," default:"" help:"Only domains that are pending, verified, degraded, lost or leaving."`
	MailFails bool            `help:"Only domains whose mail fails at a receiver where it passed before, as DMARC reports say."`
	Pasted    bool            `help:"Only domains whose key can't rotate: the customer pasted it as a TXT record, and has not added a record for the next key."`
	Mistaken  bool            `help:"Only domains whose customer has to fix a mistake, such as a record with a wrong name."`

	Compromised bool `help:"Only domains with a stolen or otherwise compromised key whose signatures still verify."`
}

func (domainListCmd) Help() string {
	return `The states of a domain:

    pending     the customer has not added the records yet
    verified    the records are there
    degraded    the records are gone, or nobody could check them for a day
    lost        the records have been gone for three days: mail is no longer signed
    leaving     removed. "authd domain restore" brings it back

Examples:

    authd domain list
    authd domain list --wrong
    authd domain list --tenant acme --state pending -o json
`
}

func (c *domainListCmd) Run(s *session) error {
	items, err := collectAll(s.api.Domains(s.Ctx, api.DomainFilter{
		Tenant: c.Tenant, Pool: c.Pool, State: c.State, Misconfigured: c.Mistaken, NeedsTXTKey: c.Pasted, DKIMFailing: c.MailFails, NeedsAttention: c.Wrong, IncludeDNSChecks: true,
		Compromised: c.Compromised,
	}))
	if err != nil {
		return err
	}
	if !c.Wrong {
		slices.SortStableFunc(items, api.Domain.CompareNames)
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "DOMAIN", "TENANT", "MODE", "POOL", "STATE", "ID", "WHAT IS WRONG")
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
	if d.Mail != nil && d.Mail.Compromised != nil {
		return d.Mail.Compromised.Message
	}
	if d.State == api.DomainDeleting || d.Mail == nil || d.Mail.Problem == nil || d.Mail.Problem.Code == api.DiagnosisNotMigrated {
		return ""
	}
	return d.Mail.Problem.Message
}
