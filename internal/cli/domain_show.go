package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/cmdenv"
	"authd/internal/i18n"
	"authd/internal/web/snippet"
)

type domainShowCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`

	Records string `enum:"text,zone,cloudflare,route53,domain-connect," default:"" placeholder:"FORMAT" help:"Print only the records."`

	Language string `with:"records" placeholder:"TAG" help:"Language of --records, such as de or pt-BR (default: en)."`
	LogoURL  string `placeholder:"URL" help:"JPEG, PNG or SVG logo for a Domain Connect template."`
}

func (domainShowCmd) Help() string {
	return `Prints the records that the customer must add, the domain's problems, and its keys.

All commands also accept the name that the customer entered: customer.example matches
send.customer.example. If several tenants have the name, use the domain's ID.

    authd domain show send.customer.example
    authd domain show send.customer.example --records zone >> customer.example.zone

The formats of --records are text (instructions), zone (a zone file), cloudflare and route53
(Terraform), and domain-connect (a template; see docs/how-to/setup-page.md).

The next key is only published, the active key signs, and a retired key stays published for mail in
transit until it is revoked.
`
}

func (c *domainShowCmd) Run(s *session) error {
	switch {
	case c.Records == "domain-connect" && c.Language != "":
		return cmdenv.Usagef("--language has no effect with --records domain-connect")
	case c.Records == "domain-connect":
		return c.printTemplate(s)
	case c.LogoURL != "":
		return cmdenv.Usagef("--logo-url requires --records domain-connect")
	case c.Records != "":
		return c.printRecordSnippet(s)
	}
	var options []api.RequestOption
	if !s.outputJSON {
		options = append(options, api.WithAge())
	}
	d, err := s.api.GetDomainDetails(s.Ctx, c.Domain, options...)
	if api.HasCode(err, api.CodeForbidden) {
		// An application's token may read only the domain itself.
		d.Domain, err = s.api.GetDomain(s.Ctx, c.Domain)
	}
	if err != nil {
		return err
	}
	status := s.backgroundStatus()
	defer s.warnOf(status.Issues, status.AffectsDomains)
	return s.printTableOrJSON(d, func(w io.Writer) {
		printDomain(w, &d.Domain)
		if d.DNSKnownAsOf != nil && d.Domain.VerifiedAt != nil && !d.Domain.HasProblem(api.ProblemVerificationDisabled) {
			fmt.Fprintf(w, "\nauthd knows the customer's DNS as of %s.\n", formatTime(d.DNSKnownAsOf))
		}
		if len(d.Keys) > 0 {
			fmt.Fprintf(w, "\nKeys, which sign only for the domain and its listed From domains, up to %s:\n\n",
				d.SigningScope)
			printKeys(w, d.Keys)
			if slices.ContainsFunc(status.Issues, status.DelaysKeys) {
				fmt.Fprintln(w, "A fault of the cluster can delay the times under UNTIL.")
			}
		}
		printDMARCResults(w, &d)
	})
}

// printRecordSnippet prints the records that the customer must add, in the format given by
// --records.
func (c *domainShowCmd) printRecordSnippet(s *session) error {
	catalog, err := i18n.Load("")
	if err != nil {
		return err
	}
	language := catalog.Find(cmp.Or(c.Language, "en"))
	if language == nil {
		return cmdenv.Usagef("--language must be one of %s", strings.Join(catalog.Tags(), ", "))
	}
	d, err := s.api.GetDomainDetails(s.Ctx, c.Domain, api.WithLanguage(language.Tag))
	if err != nil {
		return err
	}
	text, err := snippet.Render(d.Setup, c.Records, snippet.Options{Language: language})
	if err != nil {
		return err
	}
	if s.outputJSON {
		return printJSON(s.Stdout, map[string]string{"format": c.Records, "text": text})
	}
	_, err = io.WriteString(cmdenv.Unwrapped(s.Stdout), text)
	return err
}

func (c *domainShowCmd) printTemplate(s *session) error {
	d, err := s.api.GetDomainDetails(s.Ctx, c.Domain)
	if err != nil {
		return err
	}
	t := d.DomainConnectTemplate
	if t == nil {
		return errors.New("no template: one-click setup is off, or the domain has custom record names. " +
			"See docs/how-to/setup-page.md")
	}
	t.LogoURL = c.LogoURL
	fmt.Fprintln(s.Stderr, "Save this template as", t.FileName())
	return printJSON(s.Stdout, t)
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

// relativeNames returns the names of d's records relative to the customer's zone, as a DNS control
// panel expects them. It omits a record that belongs in another zone, because the problem that is
// reported for that record says where to add it.
func relativeNames(d *api.Domain) (names []string) {
	for _, r := range d.Records {
		if r.Zone == d.Zone() {
			names = append(names, r.RelativeName)
		}
	}
	return slices.Compact(names)
}

func printKeys(w io.Writer, keys []api.KeyDetails) {
	writeRow(w, "SELECTOR", "ALGORITHM", "BITS", "STAGE", "SINCE", "UNTIL")
	for _, k := range keys {
		stage := k.Stage.Text()
		if k.Imported {
			stage += ", imported"
		}
		if k.Leaked {
			stage += ", stolen"
		}
		writeRow(w, k.Selector, k.Algorithm, k.Bits, stage, formatTime(&k.Since), formatTime(k.Until))
	}
}

// printDMARCResults prints a summary of the DMARC reports for a domain, if there are any.
func printDMARCResults(w io.Writer, d *api.DomainDetails) {
	r := d.DMARCResults
	if r == nil {
		return
	}
	fmt.Fprintf(w, "\nDMARC reports through %s:\n", formatDate(r.LastReportedDay))
	for _, k := range d.Keys {
		if text := k.DMARCSummary(); text != "" {
			fmt.Fprintf(w, "  %s: %s\n", k.Selector, text)
		}
	}
	if text := r.FailureMessage(); text != "" {
		fmt.Fprintf(w, "  %s\n", text)
	}
	if r.FailedMessages == 0 {
		return
	}
	fmt.Fprintf(w, "  Since %s, %s failed DMARC. Top sources:\n",
		formatDate(*r.FailedCountSince), english.Count(int(r.FailedMessages), "message"))
	for _, s := range r.TopFailedSources {
		fmt.Fprintf(w, "    %s  %d  %s\n", s.Address, s.FailedMessages, dmarcSourceOwnerLabels[s.OwnerKind])
	}
}

// dmarcSourceOwnerLabels maps the owner of a sending server in a DMARC report to its display text.
var dmarcSourceOwnerLabels = map[string]string{
	"platform": "your server",
	"other":    "third party",
	"unknown":  "unknown owner",
}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }
