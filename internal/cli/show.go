package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/i18n"
	"authd/internal/snippet"
)

// domainShowCmd implements "authd domain show".
type domainShowCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`

	Records string `enum:"text,zone,cloudflare,route53,domain-connect," default:"" placeholder:"FORMAT" help:"Print only the records."`

	Language string `with:"records" placeholder:"TAG" help:"Language of --records, such as de or pt-BR (default: en)."`
	LogoURL  string `placeholder:"URL" help:"JPEG, PNG or SVG logo for a Domain Connect template."`
}

func (domainShowCmd) Help() string {
	return `Prints the records that the customer must add, the domain's problems, its keys, and its grants:
everything that allows a sender to pass DMARC as the domain.

All commands also accept the name that the customer entered: customer.example matches
send.customer.example. If several tenants have the name, use the domain's ID.

    authd domain show send.customer.example
    authd domain show send.customer.example --records zone >> customer.example.zone

The formats of --records are text (instructions), zone (a zone file), cloudflare and route53
(Terraform), and domain-connect (a template; see docs/how-to/one-click.md).

A standby key is published, an active key signs, and a retired key stays published for mail in
transit until it is revoked.
`
}

func (c *domainShowCmd) Run(s *session) error {
	switch {
	case c.Records == "domain-connect":
		return c.printTemplate(s)
	case c.LogoURL != "":
		return cmdenv.Usagef("--logo-url requires --records domain-connect")
	case c.Records != "":
		return c.printRecordSnippet(s)
	}
	d, err := s.api.GetDomainDetails(s.Ctx, c.Domain)
	if api.HasCode(err, api.CodeForbidden) {
		// An application's token may read only the domain itself.
		d.Domain, err = s.api.GetDomain(s.Ctx, c.Domain)
	}
	if err != nil {
		return err
	}
	return s.printTableOrJSON(d, func(w io.Writer) {
		printDomain(w, &d.Domain)
		if d.ReplyHostMissing {
			fmt.Fprintf(w, "\nnote: no mail host receives replies to mail from %s, so they are lost. "+
				"To set one, run: authd pool set %s --reply-host HOST\n", d.Domain.Name, d.Domain.Pool)
		}
		if len(d.Keys) > 0 {
			fmt.Fprintf(w, "\nKeys, which sign for %s and its subdomains:\n\n", d.SigningScope)
			printKeys(w, d.Keys)
		}
		printDMARCResults(w, &d)
		printGrants(w, "Grants that allow sending as this domain:", d.Grants)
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
	_, err = io.WriteString(s.Stdout, text)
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
			"See docs/how-to/one-click.md")
	}
	t.LogoURL = c.LogoURL
	fmt.Fprintln(s.Stderr, "Save this template as", t.FileName())
	return printJSON(s.Stdout, t)
}

type domainAddLinkCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`
	api.AddSetupLinkRequest
}

func (domainAddLinkCmd) Help() string {
	return `Anyone who has the link can open the setup page without logging in.

    authd domain add-link send.customer.example
    authd domain add-link send.customer.example --language de --expires-at 2027-03-30T00:00:00Z
`
}

func (c *domainAddLinkCmd) Run(s *session) error {
	link, err := s.api.AddSetupLink(s.Ctx, c.Domain, c.AddSetupLinkRequest)
	if err != nil {
		return err
	}
	if link.URL == "" && !s.outputJSON {
		fmt.Fprintln(s.Stderr, "authd: the setup pages have no base URL yet, "+
			"so only the part of the link after /s/ is shown")
		fmt.Fprintln(s.Stderr, "  try: authd settings set --setup-base-url https://setup.example.com")
		link.URL = string(link.Secret)
	}
	return s.printLineOrJSON(link, "%s", link.URL)
}
