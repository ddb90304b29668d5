package cli

import (
	"io"
	"slices"

	"authd/api"
)

// domainListCmd implements "authd domain list".
type domainListCmd struct {
	Tenant   string           `placeholder:"ID" help:"List only domains of this tenant."`
	Pool     string           `placeholder:"ID" help:"List only domains in this pool."`
	State    api.DomainState  `placeholder:"STATE" enum:"pending,verified,lost,deleting," default:"" help:"List only domains in this state."`
	Status   api.DomainStatus `placeholder:"STATUS" enum:"ready,waiting,needs_operator,needs_customer," default:"" help:"List only domains with this status."`
	Problem  string           `placeholder:"CODE" help:"List only domains with this problem, such as key_copied."`
	Rotation string           `placeholder:"ID" help:"List only domains for which this rotation still waits."`
}

func (domainListCmd) Help() string {
	return `The status says who must act:

    ready           nobody
    waiting         nobody; the problems end by themselves
    needs_operator  you
    needs_customer  the owner of the domain's DNS

The state says whether the tenant may use the name:

    pending     the records have never been found
    verified    the records were found
    lost        the records have been missing for three days; mail is no longer signed
    deleting    scheduled for deletion; "authd domain restore" restores the domain

Examples:

    authd domain list
    authd domain list --status needs_customer --state verified
    authd domain list --tenant acme --state pending -o json
`
}

func (c *domainListCmd) Run(s *session) error {
	items, err := collectAll(s.api.ListDomains(s.Ctx, api.DomainFilter{
		Tenant:   c.Tenant,
		Pool:     c.Pool,
		State:    c.State,
		Status:   c.Status,
		Problem:  c.Problem,
		Rotation: c.Rotation,
	}))
	if err != nil {
		return err
	}
	slices.SortStableFunc(items, api.Domain.CompareNames)
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "DOMAIN", "TENANT", "MODE", "POOL", "STATE", "STATUS", "ID", "PROBLEM")
		for _, d := range items {
			writeRow(w, d.Name, d.Tenant, d.Mode, d.Pool, d.State, d.Status, d.ID, d.WorstProblem())
		}
	})
}
