package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/internal/cmdenv"
)

// domainCmd implements "authd domain".
type domainCmd struct {
	clientFlags

	Add      domainAddCmd      `cmd:"" help:"Add a customer's domain and print its setup link."`
	List     domainListCmd     `cmd:"" help:"List domains and their problems."`
	Show     domainShowCmd     `cmd:"" help:"Show a domain's records, keys and problems."`
	Verify   domainVerifyCmd   `cmd:"" help:"Check a customer's DNS now, and show the domain's problems."`
	Set      domainSetCmd      `cmd:"" help:"Change the From domains, pool, DMARC policy, mode or signing scope."`
	AddLink  domainAddLinkCmd  `cmd:"" help:"Create a secret link to the customer's setup page."`
	Rotate   domainRotateCmd   `cmd:"" help:"Switch a domain to its next DKIM key."`
	Transfer domainTransferCmd `cmd:"" help:"Give a domain to another tenant."`
	Import   domainImportCmd   `cmd:"" help:"Import domains from a CSV file."`
	Delete   domainDeleteCmd   `cmd:"" help:"Delete a domain. It can be restored for at least 16 days."`
	Restore  domainRestoreCmd  `cmd:"" help:"Restore a domain that is scheduled for deletion."`
	Purge    domainPurgeCmd    `cmd:"" help:"Delete a domain immediately and permanently."`
	Recover  domainRecoverCmd  `cmd:"" help:"Rebuild domains from customers' DNS after all backups are lost."`
}

func (domainCmd) Help() string {
	return `    authd domain add customer.example --tenant acme
    authd domain list
    authd domain show customer.example
    authd domain set send.customer.example --pool bulk
    authd domain import customers.csv
    authd domain delete send.customer.example
    authd domain restore send.customer.example
`
}

// domainVerifyCmd implements "authd domain verify".
type domainVerifyCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`
}

func (domainVerifyCmd) Help() string {
	return `Queries the customer's name servers without a cache, which can take a few seconds. The result takes
effect at once, so a missing record can stop the domain's mail.

    authd domain verify customer.example

The exit status is 0 only if the domain is ready.
`
}

func (c *domainVerifyCmd) Run(s *session) error {
	d, err := s.api.VerifyDomain(s.Ctx, c.Domain)
	if err != nil {
		return err
	}
	err = s.printTableOrJSON(d, func(w io.Writer) {
		fmt.Fprintf(w, "%s: %s\n\n", d.Name, d.Status)
		for _, r := range d.Records {
			writeRow(w, r.Status, fqdn(r.Name), r.Type, r.Value)
		}
		printProblems(w, d.Problems)
	})
	return cmp.Or(err, errorUnlessReady(&d))
}

func errorUnlessReady(d *api.Domain) error {
	if d.Status != api.StatusReady {
		return fmt.Errorf("%s is not ready: its status is %s", d.Name, d.Status)
	}
	return nil
}

// printDomain prints a domain with its records and problems.
func printDomain(w io.Writer, d *api.Domain) {
	fmt.Fprintf(w, "%s: %s, %s, tenant %s, pool %s\n", d.Name, d.Mode, d.State, d.Tenant, d.Pool)
	fmt.Fprintf(w, "ID: %s\nStatus: %s\n", d.ID, d.Status)
	fmt.Fprintf(w, "From domains: %s\n", strings.Join(d.FromDomains, ", "))
	if d.DMARCPolicy != "" {
		fmt.Fprintf(w, "DMARC policy: %q\n", d.DMARCPolicy)
	}
	if d.State == api.DomainDeleting && d.DeleteAt != nil {
		fmt.Fprintf(w, "It can be restored until %s.\n", formatTime(d.DeleteAt))
	} else if d.DeleteAt != nil {
		fmt.Fprintf(w, "Unless the records are added, it will be deleted at %s.\n", formatTime(d.DeleteAt))
	}
	fmt.Fprint(w, "\nRequired records in the customer's DNS:\n\n")
	for _, r := range d.Records {
		writeRow(w, fqdn(r.Name), r.TTL, "IN", r.Type, r.Value)
	}
	if d.Status == api.StatusNeedsCustomer {
		fmt.Fprintf(w, "\nMost DNS control panels append %s to each name. In that case, enter only: %s\n"+
			"Turn off proxying (\"DNS only\"), and do not add DS records.\n"+
			"To check the records, run: authd domain verify %s\n",
			d.Zone(), strings.Join(relativeNames(d), ", "), d.Name)
	}
	printProblems(w, d.Problems)
}

// remedyLabels introduces a remedy with the party that must act.
var remedyLabels = map[api.ResponsibleParty]string{
	api.ResponsibleCustomer: "Action for the customer",
	api.ResponsibleOperator: "Action for you",
	api.ResponsibleNone:     "No action needed",
}

// printProblems prints each distinct problem with its remedy, after an empty line.
func printProblems(w io.Writer, problems []api.DomainProblem) {
	printed := map[string]bool{}
	for _, p := range problems {
		if len(printed) == 0 {
			fmt.Fprintln(w)
		}
		// Silent name servers and the like are listed for the domain, and again for each record.
		isGeneral := func(q api.DomainProblem) bool { return q.Record == "" && q.Text() == p.Text() }
		if slices.ContainsFunc(problems, isGeneral) {
			p.Record = ""
		}
		if printed[p.Record+p.Text()] {
			continue
		}
		printed[p.Record+p.Text()] = true
		fmt.Fprintf(w, "%s: %s\n", p.Severity, p.Summary())
		label := remedyLabels[p.Responsible]
		if p.Responsible == api.ResponsibleNone && p.Until != nil {
			label += " before " + formatTime(p.Until)
		}
		if p.Remedy != "" {
			fmt.Fprintf(w, "  %s: %s\n", label, p.Remedy)
		}
	}
}

// relativeNames returns the names of d's records as a DNS control panel expects them. It omits
// records that belong in another zone, which their problems point out.
func relativeNames(d *api.Domain) (names []string) {
	for _, r := range d.Records {
		if r.Zone == d.Zone() {
			names = append(names, r.RelativeName)
		}
	}
	return slices.Compact(names)
}

// fqdn returns name with a trailing dot, so that a zone file does not treat it as relative.
func fqdn(name string) string { return strings.TrimSuffix(name, ".") + "." }

type domainSetCmd struct {
	Domain       string   `arg:"" help:"Domain name or ID."`
	FromDomains  []string `placeholder:"NAME" help:"All domains of the tenant's From addresses, at most ten."`
	Pool         *string  `help:"New pool. A planned rotation replaces the key that the old pool's signers hold."`
	DMARCPolicy  *string  `placeholder:"POLICY" help:"DMARC policy of the domain. An empty value removes it."`
	SigningScope *string  `placeholder:"NAME" help:"Highest parent domain in From: addresses for which it signs."`
	Reason       string   `help:"Reason to record in the audit log."`

	Mode *api.DomainMode `enum:"delegated,cname" placeholder:"MODE" help:"delegated or cname."`
}

func (domainSetCmd) Help() string {
	return `The mode can be changed only until the domain is first verified, and changes the records that the
customer must add. An empty signing scope permits the highest that the customer's DNS allows.

    authd domain set send.customer.example --pool bulk
    authd domain set customer.example --dmarc-policy "v=DMARC1; p=none; rua=mailto:dmarc@customer.example"
    authd domain set customer.example --dmarc-policy ""
    authd domain set customer.example --from-domains customer.example,news.customer.example
    authd domain set customer.example --mode cname
`
}

func (c *domainSetCmd) Run(s *session) (err error) {
	reason := api.WithReason(c.Reason)
	body := api.DomainPatch{Pool: c.Pool, DMARCPolicy: c.DMARCPolicy, SigningScope: c.SigningScope, Mode: c.Mode}
	var d api.Domain
	switch {
	case len(c.FromDomains) > 0 && body != api.DomainPatch{}:
		return cmdenv.Usagef("--from-domains cannot be combined with other changes")
	case len(c.FromDomains) > 0:
		d, err = s.api.SetFromDomains(s.Ctx, c.Domain, c.FromDomains, reason)
	case body != api.DomainPatch{}:
		d, err = s.api.UpdateDomain(s.Ctx, c.Domain, body, reason)
	default:
		return cmdenv.Usagef("nothing to change: specify --from-domains, --pool, --dmarc-policy, --mode " +
			"or --signing-scope")
	}
	if err != nil {
		return err
	}
	return s.printTableOrJSON(d, func(w io.Writer) {
		if c.Mode != nil {
			printDomain(w, &d)
			return
		}
		fmt.Fprintf(w, "%s updated\n", d.Name)
		if len(c.FromDomains) > 0 {
			printProblems(w, d.Problems)
		}
		setsPolicy := c.DMARCPolicy != nil && *c.DMARCPolicy != ""
		if parent := registeredDomain(d.Name); setsPolicy && d.Mode == api.ModeDelegated && parent != d.Name {
			fmt.Fprintf(w, "If the customer added the optional DMARC CNAME record, "+
				"the policy also applies to all mail from %s\n", parent)
		}
	})
}

// registeredDomain returns the domain that name's owner has registered, or "" if name is a public
// suffix.
func registeredDomain(name string) string {
	registered, _ := publicsuffix.EffectiveTLDPlusOne(name)
	return registered
}
