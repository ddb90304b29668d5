package cli

import (
	"cmp"
	"io"
	"iter"
	"slices"

	"authd/api"
)

type domainListCmd struct {
	Tenant   string           `placeholder:"ID" help:"List only domains of this tenant."`
	Pool     string           `placeholder:"ID" help:"List only domains in this pool."`
	State    api.DomainState  `placeholder:"STATE" enum:"pending,verified,lost,deleting," default:"" help:"List only domains in this state."`
	Status   api.DomainStatus `placeholder:"STATUS" enum:"ready,waiting,needs_operator,needs_customer," default:"" help:"List only domains with this status."`
	Problem  string           `placeholder:"CODE" help:"List only domains with this problem, such as key_copied."`
	Rotation string           `placeholder:"ID" help:"List only domains for which this rotation still waits."`

	NeedsRepair bool `help:"List only domains whose customer must repair a record that broke, or delete a stolen key. This includes lost domains."`
	RotationDue bool `help:"List only verified domains whose key is due for rotation, and say why it still signs."`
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
    lost        the records have been missing for three days; mail is deferred
    deleting    scheduled for deletion; "authd domain restore" restores the domain

SENDS says whether your application is told to send from the domain's From domains: yes, no, or partly
if only some of them work. The table is sorted by name, and JSON is not.

Examples:

    authd domain list
    authd domain list --needs-repair
    authd domain list --tenant acme --state pending -o json
    authd domain list --rotation-due
`
}

func (c *domainListCmd) Run(s *session) error {
	domains := s.listDomains(api.DomainFilter{
		Tenant:      c.Tenant,
		AllTenants:  c.Tenant == "",
		Pool:        c.Pool,
		State:       c.State,
		Status:      c.Status,
		Problem:     c.Problem,
		Rotation:    c.Rotation,
		NeedsRepair: c.NeedsRepair,
		RotationDue: c.RotationDue,
	})
	var err error
	switch {
	case s.outputJSON:
		err = printJSONArray(s.Stdout, domains)
	case c.RotationDue:
		err = printDomainTable(s.Stdout, domains, formatRow("DOMAIN", "TENANT", "SIGNS SINCE", "REASON"), formatLateKey)
	default:
		header := formatRow("DOMAIN", "TENANT", "MODE", "POOL", "STATE", "STATUS", "ID", "SENDS", "PROBLEM")
		err = printDomainTable(s.Stdout, domains, header, func(d *api.Domain) string {
			return formatRow(d.Name, d.Tenant, d.Mode, d.Pool, d.State, d.Status, d.ID, formatSends(d), d.WorstProblem())
		})
	}
	if err == nil {
		s.warnIfLeaderless()
	}
	return err
}

// printDomainTable prints a row for each domain, in the order of [api.Domain.CompareNames]. To sort
// them, it holds only the formatted rows in memory, because the domains themselves are many times
// larger.
func printDomainTable(
	w io.Writer, domains iter.Seq2[api.Domain, error], header string, format func(*api.Domain) string,
) error {
	type row struct{ zone, name, text string }
	var rows []row
	for d, err := range domains {
		if err != nil {
			return err
		}
		rows = append(rows, row{d.Zone(), d.Name, format(&d)})
	}
	slices.SortStableFunc(rows, func(a, b row) int {
		return cmp.Or(cmp.Compare(a.zone, b.zone), cmp.Compare(a.name, b.name))
	})
	lines := append(make([]string, 0, 1+len(rows)), header)
	for _, r := range rows {
		lines = append(lines, r.text)
	}
	return printLongTable(w, lines)
}

// formatSends says whether mail can be sent from all, some or none of the From domains of d.
func formatSends(d *api.Domain) string {
	switch {
	case d.CanSendFromAll():
		return "yes"
	case d.CanSend:
		return "partly"
	}
	return "no"
}

// formatLateKey returns a table row for a domain whose rotation is overdue. The row says since when
// the oldest active key of d has signed, and why it has not been replaced yet.
func formatLateKey(d *api.Domain) string {
	var oldest api.Key // each algorithm has an active key
	for _, k := range d.Keys {
		if k.Stage == api.KeyActive && (oldest.Since.IsZero() || k.Since.Before(oldest.Since)) {
			oldest = k
		}
	}
	since := formatTime(&oldest.Since)
	if oldest.Imported {
		since += " (imported)"
	}
	unknown := "unknown; the next key is ready. Run: authd status; authd domain verify " + d.ID
	return formatRow(d.Name, d.Tenant, since, cmp.Or(d.RotationWaitReason, unknown))
}
