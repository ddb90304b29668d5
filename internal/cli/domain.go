package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"

	"authd/api"
)

// domainCmd implements "authd domain".
type domainCmd struct {
	clientFlags

	Add     domainAddCmd     `cmd:"" help:"Add a customer's domain and print its setup link."`
	List    domainListCmd    `cmd:"" help:"List domains and their problems."`
	Show    domainShowCmd    `cmd:"" help:"Show a domain's records, keys and problems."`
	Verify  domainVerifyCmd  `cmd:"" help:"Check a customer's DNS now, and show the domain's problems."`
	Set     domainSetCmd     `cmd:"" help:"Change the From domains, pool, hosts or DMARC policy."`
	AddLink domainAddLinkCmd `cmd:"" help:"Create a secret link to the customer's setup page."`
	Rotate  domainRotateCmd  `cmd:"" help:"Switch a domain to its next DKIM key."`
	Import  domainImportCmd  `cmd:"" help:"Import domains from a CSV file."`
	Delete  domainDeleteCmd  `cmd:"" help:"Delete a domain. It can be restored for at least 16 days."`
	Restore domainRestoreCmd `cmd:"" help:"Restore a domain that is scheduled for deletion."`
	Purge   domainPurgeCmd   `cmd:"" help:"Delete a domain immediately and permanently."`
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

// remedyLabels maps the party that must fix a problem to the words that are printed before the
// remedy.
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
		if p.Command != "" {
			fmt.Fprintf(w, "  From a shell: %s\n", p.Command)
		}
	}
}

// fqdn returns name with a trailing dot, so that a zone file does not treat it as relative.
func fqdn(name string) string { return strings.TrimSuffix(name, ".") + "." }

// registeredDomain returns the domain that name's owner has registered, or "" if name is a public
// suffix.
func registeredDomain(name string) string {
	registered, _ := publicsuffix.EffectiveTLDPlusOne(name)
	return registered
}
