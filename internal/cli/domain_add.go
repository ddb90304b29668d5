package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"authd/api"
)

type domainAddCmd struct {
	Domain string `arg:"" help:"Customer's domain name, or an email address at that domain."`
	Tenant string `placeholder:"ID" help:"Owner. Required once there is a tenant other than default."`
	Pool   string `placeholder:"ID" help:"Pool with the SPF, host and rotation settings (default: the tenant's)."`

	Mode api.DomainMode `placeholder:"MODE" enum:"delegated,cname," default:"" help:"cname (default) or delegated."`

	ReturnPathDomain string `placeholder:"NAME" help:"Bounce host, one label below the domain (default: generated)."`
	TrackingDomain   string `placeholder:"NAME" help:"Link host, one label below the domain (default: generated)."`
}

func (domainAddCmd) Help() string {
	return `Prints a setup link for the customer, followed by the DNS records to add. The setup page lists the
same records and verifies them. Repeating the command prints the existing domain with a new link.

In cname mode, the customer adds a few CNAME records. In delegated mode, the customer adds NS records
for a subdomain such as send.customer.example.

Until you add a tenant, you can omit --tenant. The domain then belongs to the tenant "default".

    authd domain add customer.example
    authd domain add news.customer.example --tenant 7731
    authd domain add customer.example --tenant 7731 --tracking-domain links.customer.example
    authd domain add customer.example --tenant 7731 --mode delegated
`
}

// firstCheckTimeout limits how long "authd domain add" waits for the first check of the new
// domain's DNS.
const firstCheckTimeout = 5 * time.Second

func (c *domainAddCmd) Run(s *session) error {
	tenant, err := s.chooseTenant(c.Tenant)
	if err != nil {
		return err
	}
	body := api.NewDomain{Tenant: tenant, FromAddress: c.Domain, Mode: c.Mode, Pool: c.Pool}
	body.ReturnPathDomain, body.TrackingDomain = c.ReturnPathDomain, c.TrackingDomain
	added, err := s.api.AddDomain(s.Ctx, body)
	if err != nil {
		return err
	}
	// A check finds a mistyped name, and records that the new ones would break. But a script that adds
	// many domains would use up the tenant's rate limit for checks. So with redirected input or
	// output, the command asks for a check only if existing records may break.
	mayBeMistyped := added.State == api.DomainPending && s.IsInteractive() && s.PrintsToTerminal()
	if !s.outputJSON && (mayBeMistyped || added.HasProblem(api.ProblemPreflightWildcardUnchecked)) {
		ctx, cancel := context.WithTimeout(s.Ctx, firstCheckTimeout)
		defer cancel()
		if d, err := s.api.VerifyDomain(ctx, added.ID); err == nil {
			added.Domain = d
		}
	}
	return s.printTableOrJSON(added, func(w io.Writer) {
		if parent := s.findDelegatedParent(&added.Domain); parent != "" {
			if added.Mode == api.ModeDelegated {
				fmt.Fprintf(w, "%s added. The customer adds no records, because authd already serves %s.\n",
					added.Name, parent)
				printFromDomains(w, &added.Domain)
				return
			}
			fmt.Fprintf(w, "authd serves %s, so the customer cannot add the records below.\n"+
				"Delete this domain, and add it again with --mode delegated. It then needs no records.\n", parent)
		}
		if added.SetupURL == "" {
			fmt.Fprintln(w, "Ask the customer to add these DNS records:")
		} else {
			fmt.Fprintf(w, "%s added to tenant %s.\nSend this setup link to the customer:\n  %s\n"+
				"Or ask the customer to add these DNS records:\n", added.Name, added.Tenant, added.SetupURL)
		}
		for _, r := range added.Records {
			writeRow(w, "  "+fqdn(r.Name), r.Type, r.Value)
		}
		if zoneName := added.Zone(); zoneName != registeredDomain(added.Name) {
			fmt.Fprintf(w, "The records belong in the DNS zone %s.\n", zoneName)
		}
		printFromDomains(w, &added.Domain)
		isListedAbove := func(p api.DomainProblem) bool { return p.Code == api.ProblemRecordMissing }
		printProblems(w, slices.DeleteFunc(added.Problems, isListedAbove))
	})
}

// printFromDomains prints the From domains of a new domain. An operator who adds the delegated
// domain send.shop.example often means to send from shop.example. If that name is not among the
// From domains, printFromDomains also prints the command that adds it.
func printFromDomains(w io.Writer, d *api.Domain) {
	fmt.Fprintf(w, "From domains: %s\n", strings.Join(d.FromDomains, ", "))
	parent, isSendDomain := strings.CutPrefix(d.Name, "send.")
	if isSendDomain && d.Mode == api.ModeDelegated && !slices.Contains(d.FromDomains, parent) {
		fmt.Fprintf(w, "To send from %s too, run: authd domain set %s --from-domains %s,%[1]s\n",
			parent, d.ID, strings.Join(d.FromDomains, ","))
	}
}

// findDelegatedParent returns the name of a verified, delegated domain of the same tenant above d,
// or "" if it finds none. It ignores failed requests, because the command has already added d, and
// must not seem to have failed.
func (s *session) findDelegatedParent(d *api.Domain) string {
	registered := registeredDomain(d.Name)
	for name := d.Name; strings.HasSuffix(name, "."+registered); {
		_, name, _ = strings.Cut(name, ".")
		parent, err := s.api.GetDomain(s.Ctx, name)
		if err == nil && parent.Name == name && parent.Tenant == d.Tenant &&
			parent.Mode == api.ModeDelegated && parent.State == api.DomainVerified {
			return name
		}
	}
	return ""
}

type domainAddLinkCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`
	api.AddSetupLinkRequest
}

func (domainAddLinkCmd) Help() string {
	return `Anyone who has the link can open the setup page without logging in. The command names the link's domain
and tenant on standard error. If you meant another domain of that name, give its ID.

    authd domain add-link send.customer.example
    authd domain add-link send.customer.example --language de --expires-at 2027-03-30T00:00:00Z
`
}

func (c *domainAddLinkCmd) Run(s *session) error {
	d, err := s.api.GetDomain(s.Ctx, c.Domain)
	if err != nil {
		return err
	}
	link, err := s.api.AddSetupLink(s.Ctx, d.ID, c.AddSetupLinkRequest)
	if err != nil {
		return err
	}
	// Several tenants can have a name, and shop.example may stand for send.shop.example, so the user
	// must see whose setup link this is. Standard output has only the link, for scripts.
	if !s.outputJSON {
		fmt.Fprintf(s.Stderr, "Setup link for %s of tenant %s (domain %s):\n", d.Name, d.Tenant, d.ID)
	}
	if link.URL == "" && !s.outputJSON {
		fmt.Fprintln(s.Stderr, "authd: the setup pages have no base URL yet, "+
			"so only the part of the link after /s/ is shown")
		fmt.Fprintln(s.Stderr, "  try: authd settings set --setup-base-url https://setup.example.com")
		link.URL = string(link.Secret)
	}
	out := domainSetupLink{SetupLink: link, DomainID: d.ID, DomainName: d.Name, Tenant: d.Tenant}
	return s.printLineOrJSON(out, "%s", link.URL)
}

// A domainSetupLink is the JSON output of "authd domain add-link".
type domainSetupLink struct {
	api.SetupLink
	DomainID   string `json:"domain_id"`
	DomainName string `json:"domain_name"`
	Tenant     string `json:"tenant"`
}
