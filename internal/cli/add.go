package cli

import (
	"fmt"
	"io"

	"authd/api"
	"authd/internal/mailvendor"
)

// domainAddCmd implements "authd domain add".
type domainAddCmd struct {
	Domain string            `arg:"" help:"What the customer typed: a domain, or an address of theirs."`
	Tenant string            `default:"default" placeholder:"ID" help:"The account at your platform that the domain belongs to: the ID that your application has for it. A new one is added (default: ${default})."`
	Mode   api.DomainMode    `placeholder:"MODE" enum:"delegated,cname," default:"" help:"cname: the customer adds five CNAMEs. delegated: the customer adds NS records for a name such as send.customer.example (default: as the pool says, usually cname)."`
	Pool   string            `default:"default" placeholder:"ID" help:"Pool of domains that share SPF, mail hosts and key rotation (default: ${default})."`
	Label  map[string]string `placeholder:"NAME=VALUE" help:"Labels of your own, such as plan=pro."`
	DMARC  string            `name:"dmarc" placeholder:"POLICY" help:"DMARC policy of the domain (default: that of the domain above it applies)."`

	Selector []string `placeholder:"NAME" help:"Selectors in the customer's DNS, two or three, in mode cname (default: your platform's word and a number)."`
	Bounce   string   `placeholder:"NAME" help:"Bounce host in the customer's DNS, in mode cname."`
	Click    string   `placeholder:"NAME" help:"Link host in the customer's DNS, in mode cname."`
	Override bool     `help:"Allow a whole registered domain in delegated mode (admin)."`
}

func (domainAddCmd) Help() string {
	return `Prints a link for the customer: the page says which records to add, and checks them. Below are the same records. They never change.
The same command again prints the same domain, with a new link.

Examples:

    authd domain add customer.example
    authd domain add news.customer.example --tenant 7731
    authd domain add customer.example --tenant 7731 --mode delegated
    authd domain add customer.example --tenant 7731 --selector s1,s2
`
}

func (c *domainAddCmd) Run(s *session) error {
	body := api.NewDomain{Tenant: c.Tenant, From: c.Domain, Mode: c.Mode, Pool: c.Pool, Labels: c.Label, DMARC: c.DMARC, OverrideSuffixCheck: c.Override}
	if c.Override { // use the name as given, without deriving a subdomain
		body.From = ""
		body.Domain = c.Domain
		body.Mode = api.ModeDelegated
	}
	if len(c.Selector) > 0 || c.Bounce != "" || c.Click != "" {
		body.Names = &api.CNAMELabels{DKIM: c.Selector, Bounce: c.Bounce, Tracking: c.Click}
	}
	added, err := s.api.AddDomain(s.Ctx, body)
	if err != nil {
		return err
	}
	preflight := s.preflightDelegation(&added.Domain)
	// A tenant's token cannot read the pool. The error is ignored, because the records are enough.
	pool, _ := s.api.Pool(s.Ctx, added.Pool)
	return s.printTableOrJSON(added, func(w io.Writer) {
		if added.SetupURL == "" {
			fmt.Fprintln(w, "The customer adds these records:")
		} else {
			fmt.Fprintf(w, "Send this link to the customer. It says what to do:\n  %s\nOr these records:\n", added.SetupURL)
		}
		for _, r := range added.Records {
			if !r.OnlyForTXTKeys() {
				writeRow(w, "  "+fqdn(r.Name), r.Type, r.Value)
			}
		}
		if added.Mode == api.ModeCNAME && mailvendor.HasOwnKeys(pool.Vendor) {
			fmt.Fprintf(w, "The mail vendor %s signs with its own key, and finds it through *._domainkey.\n", pool.Vendor)
		}
		if zoneName, _ := relativeHostNames(added.Records); zoneName != added.RegisteredDomain {
			fmt.Fprintf(w, "The records belong in the DNS zone %s.\n", zoneName)
		}
		warnIfRepliesUndeliverable(w, &added.Domain)
		if preflight != nil && !preflight.IsConflictFree() {
			printDelegationConflicts(w, added.Domain.Domain, preflight)
		}
	})
}
