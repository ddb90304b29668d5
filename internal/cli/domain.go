package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/api/english"
	"authd/internal/cmdenv"
	"authd/internal/i18n"
	"authd/internal/web/snippet"
	"authd/zone/dnsdata"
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

// firstCheckTimeout limits the wait for the name servers of a new domain.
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
	// A check finds a mistyped name, and records that the new ones would break. A script would use up
	// the tenant's checks, so with redirected input or output, only such records justify one.
	mayBeMistyped := added.State == api.DomainPending && s.IsInteractive() && s.PrintsToTerminal()
	if !s.outputJSON && (mayBeMistyped || added.HasProblem("preflight_wildcard_unchecked")) {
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
			fmt.Fprintf(w, "Send this setup link to the customer:\n  %s\n"+
				"Or ask the customer to add these DNS records:\n", added.SetupURL)
		}
		for _, r := range added.Records {
			writeRow(w, "  "+fqdn(r.Name), r.Type, r.Value)
		}
		if zoneName := added.Zone(); zoneName != registeredDomain(added.Name) {
			fmt.Fprintf(w, "The records belong in the DNS zone %s.\n", zoneName)
		}
		printFromDomains(w, &added.Domain)
		isListedAbove := func(p api.DomainProblem) bool { return p.Code == "record_missing" }
		printProblems(w, slices.DeleteFunc(added.Problems, isListedAbove))
	})
}

// printFromDomains prints the From domains of a new domain. An operator who enters the delegated
// name send.shop.example often means to send from shop.example, which is then not among them.
func printFromDomains(w io.Writer, d *api.Domain) {
	fmt.Fprintf(w, "From domains: %s\n", strings.Join(d.FromDomains, ", "))
	parent, isSendDomain := strings.CutPrefix(d.Name, "send.")
	if isSendDomain && d.Mode == api.ModeDelegated && !slices.Contains(d.FromDomains, parent) {
		fmt.Fprintf(w, "To send from %s too, run: authd domain set %s --from-domains %s,%[1]s\n",
			parent, d.ID, strings.Join(d.FromDomains, ","))
	}
}

// findDelegatedParent returns the name of a verified, delegated domain of the same tenant above d.
// It returns "" if it finds none, also if a request fails, because d has been added by then.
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
if only some of them work.

Examples:

    authd domain list
    authd domain list --needs-repair
    authd domain list --tenant acme --state pending -o json
    authd domain list --rotation-due
`
}

func (c *domainListCmd) Run(s *session) error {
	items, err := s.listDomains(api.DomainFilter{
		Tenant:      c.Tenant,
		Pool:        c.Pool,
		State:       c.State,
		Status:      c.Status,
		Problem:     c.Problem,
		Rotation:    c.Rotation,
		NeedsRepair: c.NeedsRepair,
		RotationDue: c.RotationDue,
	})
	if err != nil {
		return err
	}
	slices.SortStableFunc(items, api.Domain.CompareNames)
	defer s.warnIfLeaderless()
	if c.RotationDue {
		return s.printTableOrJSON(items, func(w io.Writer) { printLateKeys(w, items) })
	}
	return s.printTableOrJSON(items, func(w io.Writer) {
		writeRow(w, "DOMAIN", "TENANT", "MODE", "POOL", "STATE", "STATUS", "ID", "SENDS", "PROBLEM")
		for _, d := range items {
			writeRow(w, d.Name, d.Tenant, d.Mode, d.Pool, d.State, d.Status, d.ID, formatSends(&d), d.WorstProblem())
		}
	})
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

// printLateKeys prints since when each domain's oldest active key has signed, and why it still does.
func printLateKeys(w io.Writer, domains []api.Domain) {
	writeRow(w, "DOMAIN", "TENANT", "SIGNS SINCE", "REASON")
	for _, d := range domains {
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
		writeRow(w, d.Name, d.Tenant, since, cmp.Or(d.RotationWaitReason, unknown))
	}
}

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
		if d.DNSKnownAsOf != nil && d.Domain.VerifiedAt != nil && !d.Domain.HasProblem("verification_disabled") {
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
	if err == nil && !s.outputJSON && c.Domain != d.ID {
		err = c.printNamesakes(s, &d)
	}
	return cmp.Or(err, errorUnlessReady(&d))
}

// printNamesakes lists the domains other than d that the user may have meant. A name selects a domain
// that was once verified, even a deleted one, before any that is pending.
func (c *domainVerifyCmd) printNamesakes(s *session, d *api.Domain) error {
	list, err := s.listDomains(api.DomainFilter{Query: c.Domain})
	if err != nil {
		return fmt.Errorf("look for other domains named %s: %w", d.Name, err)
	}
	name, _ := dnsdata.ParseHostInput(c.Domain)
	list = slices.DeleteFunc(list, func(other api.Domain) bool {
		hasName := other.Name == d.Name || other.Name == name.Host() || slices.Contains(other.FromDomains, name.Host())
		return other.ID == d.ID || !hasName
	})
	if len(list) == 0 {
		return nil
	}
	fmt.Fprintf(s.Stdout, "\nThat is domain %s of tenant %s. To check another one of that name, give its ID:\n", d.ID, d.Tenant)
	return printObjects(s, list, "id", "name", "tenant", "state")
}

func errorUnlessReady(d *api.Domain) error {
	if d.Status != api.StatusReady {
		return fmt.Errorf("%s is not ready: its status is %s", d.Name, d.Status)
	}
	return nil
}

type domainSetCmd struct {
	Domain       string   `arg:"" help:"Domain name or ID."`
	FromDomains  []string `placeholder:"NAME" help:"All domains of the tenant's From addresses, at most ten."`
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

    authd domain set send.customer.example --pool bulk
    authd domain set customer.example --dmarc-policy "v=DMARC1; p=none; rua=mailto:dmarc@customer.example"
    authd domain set customer.example --dmarc-policy ""
    authd domain set customer.example --from-domains customer.example,news.customer.example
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
			if d.HasProblem("not_checked_yet") {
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

type domainRotateCmd struct {
	Domain string `arg:"" help:"Domain name or ID."`
	Reason string `help:"Reason to record in the audit log."`
}

func (domainRotateCmd) Help() string {
	return `Switches to the next key. The old one stays in DNS for mail in transit, and the customer need not
act. If the next key cannot sign yet, the output says why and until when, and the switch follows by
itself. If a key was stolen, use "authd rotation start-emergency".

    authd domain rotate send.customer.example
`
}

func (c *domainRotateCmd) Run(s *session) error {
	r, err := s.api.RotateKey(s.Ctx, c.Domain, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	status := new(api.Status)
	if !r.Rotated {
		status = s.backgroundStatus()
	}
	defer s.warnOf(status.Issues, status.DelaysKeys)
	return s.printTableOrJSON(r, func(w io.Writer) {
		// The planned time assumes that all name servers work.
		switch at := formatTime(r.NextRotationAt); {
		case r.Rotated:
			fmt.Fprintf(w, "%s rotated\n", r.Name)
		case at == "" || slices.ContainsFunc(status.Issues, status.DelaysKeys):
			fmt.Fprintf(w, "%s will rotate later: %s\n", r.Name, r.WaitReason)
		case len(status.Nodes) == 0:
			fmt.Fprintf(w, "%s will rotate no earlier than %s: %s\n", r.Name, at, r.WaitReason)
		default:
			fmt.Fprintf(w, "%s will rotate at %s: %s\n", r.Name, at, r.WaitReason)
		}
		fmt.Fprintln(w)
		writeRow(w, "SELECTOR", "ALGORITHM", "BITS", "STAGE", "SINCE")
		for _, k := range r.Keys {
			writeRow(w, k.Selector, k.Algorithm, k.Bits, k.Stage.Text(), formatTime(&k.Since))
		}
	})
}

// deletionArgs selects the domains to delete or purge.
type deletionArgs struct {
	Domains      []string `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant       string   `help:"Select all domains of this tenant."`
	ConfirmCount *int     `placeholder:"N" help:"With --yes, confirm in advance that N domains will be deleted."`
}

func (a *deletionArgs) find(s *session) (list []api.Domain, err error) {
	if (len(a.Domains) == 0) == (a.Tenant == "") {
		return nil, cmdenv.Usagef("specify either domains or --tenant")
	}
	if a.Tenant != "" {
		return s.listDomains(api.DomainFilter{Tenant: a.Tenant})
	}
	for _, name := range a.Domains {
		d, err := s.api.GetDomain(s.Ctx, name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		list = append(list, d)
	}
	return list, nil
}

// deleteAll calls del for each domain, and returns the name of the domain or their number. Unless
// one domain was named, the user must confirm the number, because a wrong list would stop the mail
// of all those customers.
func (a *deletionArgs) deleteAll(s *session, list []api.Domain, del func(id string) error) (string, error) {
	n := len(list)
	count := english.Count(n, "domain")
	switch {
	case n == 0:
	case a.ConfirmCount != nil && *a.ConfirmCount != n:
		const format = "nothing was changed: --confirm-count is %d, but the command would delete %s"
		return "", fmt.Errorf(format, *a.ConfirmCount, count)
	case len(a.Domains) == 1:
		return list[0].Name, del(list[0].ID)
	case a.ConfirmCount != nil && s.hasConsent():
	case !s.IsInteractive():
		const format = "nothing was changed: to delete %s, repeat the command with --yes --confirm-count %d"
		return "", fmt.Errorf(format, count, n)
	default:
		tenants := map[string]bool{}
		for _, d := range list {
			tenants[d.Tenant] = true
		}
		effect := fmt.Sprintf("This would delete %s of %s. Signing would stop immediately.\n"+
			"Links in delivered mail stop working when a domain is purged.",
			count, english.Count(len(tenants), "tenant"))
		if err := s.Confirm(effect, strconv.Itoa(n)); err != nil {
			return "", err
		}
	}
	s.stopPrompting(api.ConfirmWarn) // the number confirms them all
	bar := newProgressBar(s.Stderr, "deleted", n)
	defer bar.finish()
	for i, d := range list {
		if err := del(d.ID); err != nil {
			return "", fmt.Errorf("deleted %d of %d, then failed at %s: %w", i, n, d.Name, err)
		}
		bar.update(i + 1)
	}
	return count, nil
}

type domainDeleteCmd struct {
	deletionArgs
	Reason string `help:"Reason to record in the audit log."`
}

func (domainDeleteCmd) Help() string {
	return `Signing stops immediately. The domain's keys, SPF record and mail hosts remain in DNS until mail in
transit has been delivered. You can restore the domain with "authd domain restore" for at least 16
days, or 60 if its link host works. After that, links in its mail stop working, and its names are
never reused.

Deleting a verified domain needs confirmation. To delete several domains, you confirm their number.

    authd domain delete send.customer.example
    authd domain delete --tenant acme --reason "the contract ended"
`
}

func (c *domainDeleteCmd) Run(s *session) error {
	list, err := c.find(s)
	if err != nil {
		return err
	}
	if len(c.Domains) != 1 {
		list = slices.DeleteFunc(list, func(d api.Domain) bool { return d.State == api.DomainDeleting })
	}
	var d api.Domain
	what, err := c.deleteAll(s, list, func(id string) (err error) {
		d, err = s.api.DeleteDomain(s.Ctx, id, api.WithReason(c.Reason))
		return err
	})
	switch {
	case err != nil:
		return err
	case len(list) == 0:
		return s.printLineOrJSON(nil, "no domains to delete")
	case len(c.Domains) == 1:
		const format = "%s is scheduled for deletion. To restore it, run: authd domain restore %[1]s"
		return s.printLineOrJSON(d, format, what)
	}
	return s.printLineOrJSON(nil, "%s scheduled for deletion. To undo this, use: authd domain restore", what)
}

type domainPurgeCmd struct {
	deletionArgs
	Reason string `required:"" help:"Reason to record in the audit log."`
}

func (domainPurgeCmd) Help() string {
	return `The keys and records leave DNS at once, so mail in transit fails. The domain cannot be restored.

    authd domain purge send.customer.example --reason "added by mistake"
`
}

func (c *domainPurgeCmd) Run(s *session) error {
	list, err := c.find(s)
	if err != nil {
		return err
	}
	for i, name := range c.Domains {
		if d := &list[i]; !isNameOrID(name, d) {
			return fmt.Errorf("domain %q not found. If you mean %s, give that name or its ID", name, d.Name)
		}
	}
	what, err := c.deleteAll(s, list, func(id string) error {
		return s.confirmAndDelete(func() error { return s.api.PurgeDomain(s.Ctx, id, c.Reason) })
	})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "%s permanently deleted", what)
}

type domainRestoreCmd struct {
	Domains []string      `arg:"" optional:"" name:"domain" help:"Domain names or IDs."`
	Tenant  string        `help:"Restore the domains of this tenant."`
	Actor   string        `placeholder:"TOKEN" help:"Restore the domains that this token ID deleted."`
	Within  time.Duration `placeholder:"DURATION" help:"Restore the domains deleted within this period, such as 2h."`
}

func (domainRestoreCmd) Help() string {
	return `A restored domain keeps its names, so the customer's records need no change. If an admin restores
it within an hour of its deletion, its mail resumes at once, unless another tenant has verified the
same name. Otherwise its mail waits until authd has checked the records again, which
"authd domain verify" does at once.

With --tenant, --actor or --within, the command restores every removed domain that matches all the
given flags.

    authd domain restore send.customer.example
    authd domain restore --actor 4be0643f1d98573b --within 2h
    authd domain restore --tenant acme
`
}

func (c *domainRestoreCmd) Run(s *session) error {
	hasFilter := c.Tenant != "" || c.Actor != "" || c.Within != 0
	if (len(c.Domains) == 0) != hasFilter {
		return cmdenv.Usagef("specify either domains or at least one of --tenant, --actor and --within")
	}
	if len(c.Domains) == 1 {
		d, err := s.api.RestoreDomain(s.Ctx, c.Domains[0])
		if err != nil {
			return err
		}
		const format = "%s restored. Its mail waits for a DNS check. To check now, run: authd domain verify %[1]s"
		if !hasActiveKey(d) {
			return s.printLineOrJSON(d, format, d.Name)
		}
		return s.printLineOrJSON(d, "%s restored", d.Name)
	}
	ids := c.Domains
	if hasFilter {
		var err error
		if ids, err = c.findDeletingDomains(s); err != nil {
			return err
		}
	}
	bar := newProgressBar(s.Stderr, "restored", len(ids))
	failed, waiting := 0, 0
	for i, id := range ids {
		if d, err := s.api.RestoreDomain(s.Ctx, id); err != nil {
			if s.Ctx.Err() != nil {
				return err
			}
			failed++
			fmt.Fprintf(s.Stderr, "%s: %v\n", id, err)
		} else if !hasActiveKey(d) {
			waiting++
		}
		bar.update(i + 1)
	}
	bar.finish()
	if failed > 0 {
		return fmt.Errorf("%s restored, %d failed: run the same command again to retry",
			english.Count(len(ids)-failed, "domain"), failed)
	}
	text := english.Count(len(ids), "domain") + " restored"
	if waiting > 0 {
		text += ". Mail waits for a DNS check of " + english.Count(waiting, "domain")
	}
	return s.printLineOrJSON(nil, "%s", text)
}

func hasActiveKey(d api.Domain) bool {
	return slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyActive })
}

// findDeletingDomains returns the IDs of the deleted domains that match the command's flags.
func (c *domainRestoreCmd) findDeletingDomains(s *session) (ids []string, err error) {
	list, err := s.listDomains(api.DomainFilter{State: api.DomainDeleting, Tenant: c.Tenant})
	if err != nil {
		return nil, err
	}
	for _, d := range list {
		var details api.DomainDetails
		if c.Within != 0 || c.Actor != "" {
			if details, err = s.api.GetDomainDetails(s.Ctx, d.ID); err != nil {
				return nil, err
			}
		}
		inWindow := c.Within == 0 || details.DeletedAt != nil && time.Since(*details.DeletedAt) <= c.Within
		if inWindow && (c.Actor == "" || details.DeletedBy == c.Actor) {
			ids = append(ids, d.ID)
		}
	}
	if len(ids) == 0 {
		return nil, s.checkActor(c.Actor)
	}
	return ids, nil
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
		if p.Command != "" {
			fmt.Fprintf(w, "  From a shell: %s\n", p.Command)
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

// registeredDomain returns the domain that name's owner has registered, or "" if name is a public
// suffix.
func registeredDomain(name string) string {
	registered, _ := publicsuffix.EffectiveTLDPlusOne(name)
	return registered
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
