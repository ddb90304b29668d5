package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"authd/api"
)

// domainAddCmd implements "authd domain add".
type domainAddCmd struct {
	Domain      string `arg:"" help:"Customer's domain name, or an email address at that domain."`
	Tenant      string `default:"default" placeholder:"ID" help:"Owner (default: default, added on first use)."`
	Pool        string `placeholder:"ID" help:"Pool with the SPF, host and rotation settings (default: the tenant's)."`
	DMARCPolicy string `placeholder:"POLICY" help:"DMARC policy (default: the parent domain's policy applies)."`

	Mode   api.DomainMode  `placeholder:"MODE" enum:"delegated,cname," default:"" help:"cname (default) or delegated."`
	Labels api.CNAMELabels `embed:"" prefix:"cname-labels-"`

	AllowApexDelegation bool `help:"Allow the delegation of an entire registered domain. Requires the admin role."`
}

func (domainAddCmd) Help() string {
	return `Prints a setup link for the customer, followed by the DNS records to add. The setup page lists the
same records and verifies them. The records never change. Repeating the command prints the existing
domain with a new link.

In cname mode, the customer adds a few CNAME records. In delegated mode, the customer adds NS records
for a subdomain such as send.customer.example.

    authd domain add customer.example
    authd domain add news.customer.example --tenant 7731
    authd domain add customer.example --tenant 7731 --mode delegated
    authd domain add customer.example --tenant 7731 --cname-labels-dkim s1,s2
`
}

// firstCheckTimeout limits the wait for the name servers of a new domain.
const firstCheckTimeout = 5 * time.Second

func (c *domainAddCmd) Run(s *session) error {
	if err := s.addTenantIfDefault(c.Tenant); err != nil {
		return err
	}
	body := api.NewDomain{
		Tenant:              c.Tenant,
		FromAddress:         c.Domain,
		Mode:                c.Mode,
		Pool:                c.Pool,
		DMARCPolicy:         c.DMARCPolicy,
		AllowApexDelegation: c.AllowApexDelegation,
	}
	if c.AllowApexDelegation { // use the name as given, without deriving a subdomain
		body.FromAddress = ""
		body.Domain = c.Domain
		body.Mode = api.ModeDelegated
	}
	if l := &c.Labels; len(l.DKIM) > 0 || l.Bounce != "" || l.Tracking != "" {
		body.CNAMELabels = l
	}
	added, err := s.api.AddDomain(s.Ctx, body)
	if err != nil {
		return err
	}
	if !s.outputJSON && added.HasProblem("preflight_wildcard_unchecked") {
		// Find the records that the new ones would break. If that fails, the problems say so.
		ctx, cancel := context.WithTimeout(s.Ctx, firstCheckTimeout)
		defer cancel()
		if d, err := s.api.VerifyDomain(ctx, added.ID); err == nil {
			added.Domain = d
		}
	}
	return s.printTableOrJSON(added, func(w io.Writer) {
		if added.SetupURL == "" {
			fmt.Fprintln(w, "Ask the customer to add these DNS records:")
		} else {
			fmt.Fprintf(w, "Send this setup link to the customer:\n  %s\n"+
				"Or ask the customer to add these DNS records:\n", added.SetupURL)
		}
		for _, r := range added.Records {
			writeRow(w, "  "+fqdn(r.Name), r.Type, r.Value)
		}
		if zoneName := added.Zone(); zoneName != registeredDomain(added.Name) {
			fmt.Fprintf(w, "The records belong in the DNS zone %s.\n", zoneName)
		}
		isListedAbove := func(p api.DomainProblem) bool { return p.Code == "record_missing" }
		printProblems(w, slices.DeleteFunc(added.Problems, isListedAbove))
	})
}
