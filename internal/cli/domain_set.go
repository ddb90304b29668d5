package cli

import (
	"fmt"
	"io"

	"authd/api"
	"authd/internal/cmdenv"
)

type domainSetCmd struct {
	Domain       string   `arg:"" help:"Domain name or ID."`
	FromDomains  []string `placeholder:"NAME" help:"All domains of the tenant's From addresses, at most ten, and any wildcards."`
	Pool         *string  `help:"New pool."`
	DMARCPolicy  *string  `placeholder:"POLICY" help:"DMARC policy of the domain. An empty value removes it."`
	SigningScope *string  `placeholder:"NAME" help:"Highest of its From domains for which it may sign."`
	Reason       string   `help:"Reason to record in the audit log."`
	dryRunFlag

	ReturnPathDomain string `placeholder:"NAME" help:"New bounce host, if the current one was never found or named in an import."`
	TrackingDomain   string `placeholder:"NAME" help:"New link host, on the same condition."`
}

func (domainSetCmd) Help() string {
	return `Another address at one of the From domains needs no change. For one at a subdomain, list that name
in --from-domains, together with the present ones. For an unrelated name, use "authd domain add".

A domain signs only for its own name and its From domains. Only an admin can list a name above it,
except X for a delegated send.X. An empty --signing-scope permits the highest name that the customer's
DNS allows. If the change can harm mail, the command says how, and asks for confirmation.

An admin can also list *.NAME. The domain then signs for every name below NAME, except at and below a
name that another verified or formerly verified domain lists.

    authd domain set send.customer.example --pool bulk
    authd domain set customer.example --dmarc-policy "v=DMARC1; p=none; rua=mailto:dmarc@customer.example"
    authd domain set customer.example --dmarc-policy ""
    authd domain set customer.example --from-domains customer.example,news.customer.example
    authd domain set desk.example --from-domains 'desk.example,*.desk.example'
    authd domain set customer.example --tracking-domain go.customer.example
`
}

func (c *domainSetCmd) Run(s *session) error { return c.run(s, c.set) }

func (c *domainSetCmd) set(s *session) (err error) {
	reason := api.WithReason(c.Reason)
	body := api.DomainPatch{Pool: c.Pool, DMARCPolicy: c.DMARCPolicy, SigningScope: c.SigningScope}
	hosts := api.ChosenHosts{ReturnPathDomain: c.ReturnPathDomain, TrackingDomain: c.TrackingDomain}
	renamesHost := hosts != api.ChosenHosts{}
	var d api.Domain
	switch {
	case c.FromDomains != nil && len(c.FromDomains) == 0:
		return cmdenv.Usagef("--from-domains is empty: list at least one name, or omit the flag")
	case renamesHost && (len(c.FromDomains) > 0 || body != api.DomainPatch{}):
		return cmdenv.Usagef("--return-path-domain and --tracking-domain cannot be combined with other changes")
	case renamesHost:
		d, err = s.api.ChooseHosts(s.Ctx, c.Domain, hosts, reason)
	case len(c.FromDomains) > 0 && body != api.DomainPatch{}:
		return cmdenv.Usagef("--from-domains cannot be combined with other changes")
	case len(c.FromDomains) > 0:
		d, err = s.api.SetFromDomains(s.Ctx, c.Domain, c.FromDomains, reason)
	case body != api.DomainPatch{}:
		d, err = s.api.UpdateDomain(s.Ctx, c.Domain, body, reason)
	default:
		return cmdenv.Usagef("nothing to change: specify --from-domains, --pool, --dmarc-policy, --signing-scope, " +
			"--return-path-domain or --tracking-domain")
	}
	if err != nil {
		return err
	}
	return s.printTableOrJSON(d, func(w io.Writer) {
		fmt.Fprintf(w, "%s updated\n", d.Name)
		if len(c.FromDomains) > 0 || renamesHost {
			printProblems(w, d.Problems)
			if d.HasProblem(api.ProblemNotCheckedYet) {
				fmt.Fprintf(w, "\nTo check now, run: authd domain verify %s\n", d.ID)
			}
		}
		setsPolicy := c.DMARCPolicy != nil && *c.DMARCPolicy != ""
		if parent := registeredDomain(d.Name); setsPolicy && d.Mode == api.ModeDelegated && parent != d.Name {
			fmt.Fprintf(w, "If the customer added the optional DMARC CNAME record, "+
				"the policy also applies to all mail from %s\n", parent)
		}
	})
}
