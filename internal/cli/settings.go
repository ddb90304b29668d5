package cli

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"os"

	"authd/api"
	"authd/internal/cmdenv"
)

// settingsCmd implements "authd settings".
type settingsCmd struct {
	clientFlags

	Brand        *string `placeholder:"WORD" help:"Your platform's word. The names that new customers add to their DNS begin with it."`
	HiddenNodes  *bool   `negatable:"" help:"Resolvers ask secondaries alone, so that the nodes need no public addresses: docs/hidden.md."`
	RewriteBelow *string `placeholder:"DOMAIN" help:"A domain that you use for nothing else. Tenants send as names below it while their customers' domains cannot sign; empty: none."`
	Reports      *string `placeholder:"HOST" help:"A host in a platform zone to which receivers send DMARC reports; empty: none."`
	ACME         *string `name:"acme" placeholder:"ADDRESS" help:"The ACME directory of a CA from which authd gets a public certificate; empty: none."`

	Name         *string `group:"look" help:"The platform's name, as customers know it."`
	Color        *string `group:"look" placeholder:"#RRGGBB" help:"Fills the main button."`
	Logo         *string `group:"look" placeholder:"FILE" help:"A PNG or SVG, 37 kB at most; empty: the first letter of the name. An image at least twice as wide as it is high replaces the name."`
	Home         *string `group:"look" placeholder:"URL" help:"The address that the logo links to."`
	Return       *string `group:"look" placeholder:"URL" help:"Where customers go when all is set up. Pages of this site can show the set-up page in a frame."`
	Contact      *string `group:"look" placeholder:"ADDRESS" help:"An e-mail address, or the address of a page, for customers' questions."`
	Lead         *string `group:"look" placeholder:"SENTENCE" help:"One sentence: what the customer gets. It needs --lead-language."`
	LeadLanguage *string `group:"look" placeholder:"TAG" help:"The language of this sentence, such as en or pt-BR. Customers who read the page in another language do not see the sentence."`
	Address      *string `group:"look" placeholder:"URL" help:"Where customers reach the pages. Links to set-up pages begin with it."`
	Tenant       string  `group:"look" placeholder:"ID" help:"All this only for the customers of one tenant."`

	OneClick     string `alone:"" group:"one-click" placeholder:"DOMAIN" help:"Your own domain, by which DNS providers know you. Makes the key that signs links to them, or a new one."`
	Template     string `alone:"" group:"one-click" placeholder:"DOMAIN" help:"Write the template that DNS providers need once, for all domains whose records have the same names as those of this customer's domain."`
	TemplateLogo string `with:"template" group:"one-click" placeholder:"URL" help:"With --template: your logo, as JPEG, PNG or SVG. DNS providers may show it."`
	Reason       string `with:"one-click" group:"one-click" help:"With --one-click: why, for the audit."`
}

func (settingsCmd) Help() string {
	return `Without flags, the command shows the settings. An empty value clears a setting.

    authd settings --brand mailer
    authd settings --name Acme --color '#1d56c9' --logo acme.png
    authd settings --address https://setup.acme.example --contact help@acme.example
    authd settings --reports reports.p-dns.test

--reports makes the host's MX record, and the record that lets receivers send reports there. The mail is taken by nodes that have
[reports] in their authd.toml.

--acme gets a certificate for setup.ZONE and api.ZONE, and renews it: docs/certificates.md. You agree to the CA's terms.

    authd settings --acme https://acme-v02.api.letsencrypt.org/directory

A tenant can have a look of its own. Its customers then see nothing of yours except the address. An empty name
restores your look.

    authd settings --tenant initech --name Initech --logo initech.svg --contact help@initech.example
    authd settings --tenant initech --name ""

With one click, a customer's DNS provider adds all records (Domain Connect). docs/one-click.md has each step:

    authd settings --one-click acme.example
    authd settings --template send.customer.example

Repeating the first command makes a new key. The old key stays in DNS, because customers may have links that it signed. If it was
stolen, type the command twice. The second command writes PROVIDER.SERVICE.json. The template's name has a hash of its records.
If your platform's names change, you need another one.
`
}

func (c *settingsCmd) Run(s *session) error {
	switch {
	case c.Template != "":
		return writeDomainConnectTemplate(s, c.Template, c.TemplateLogo)
	case c.OneClick != "":
		d, err := s.api.SetDomainConnect(s.Ctx, c.OneClick, api.WithReason(c.Reason))
		if err != nil {
			return err
		}
		return s.printLineOrJSON(d, "links are signed; the public key is at %s", d.Key)
	}
	change, err := c.appearanceChange()
	if err != nil {
		return err
	}
	if c.Tenant != "" {
		if c.settingsChange() != (api.SettingsChange{}) {
			return cmdenv.Usagef("--tenant: a tenant has only a look of its own")
		}
		a, err := c.updateTenantAppearance(s, change)
		if err != nil {
			return err
		}
		return s.printTableOrJSON(a, func(w io.Writer) { printAppearance(w, &a) })
	}
	return c.updatePlatformSettings(s, change)
}

// settingsChange returns the changes to the cluster settings that the flags request.
func (c *settingsCmd) settingsChange() api.SettingsChange {
	return api.SettingsChange{Brand: c.Brand, FromRewriteBase: c.RewriteBelow, HiddenNodes: c.HiddenNodes, DMARCReportHost: c.Reports, ACMEDirectory: c.ACME}
}

// appearanceChange returns the changes to the customer-facing appearance that the flags request.
func (c *settingsCmd) appearanceChange() (api.AppearanceChange, error) {
	change := api.AppearanceChange{
		Name: c.Name, Color: c.Color, HomeURL: c.Home, ReturnURL: c.Return, Help: c.Contact, Tagline: c.Lead, TaglineLanguage: c.LeadLanguage, Address: c.Address,
	}
	if c.Logo != nil {
		logo, err := readLogo(*c.Logo)
		if err != nil {
			return change, err
		}
		change.Logo = &logo
	}
	return change, nil
}

func (c *settingsCmd) updateTenantAppearance(s *session, change api.AppearanceChange) (api.Appearance, error) {
	if change == (api.AppearanceChange{}) {
		return s.api.TenantAppearance(s.Ctx, c.Tenant)
	}
	return s.api.ChangeTenantAppearance(s.Ctx, c.Tenant, change)
}

// updatePlatformSettings applies the requested changes, if any, and prints all settings.
func (c *settingsCmd) updatePlatformSettings(s *session, appearance api.AppearanceChange) error {
	var result struct {
		api.Settings
		Appearance api.Appearance `json:"appearance"`
	}
	var err error
	if change := c.settingsChange(); change == (api.SettingsChange{}) {
		result.Settings, err = s.api.Settings(s.Ctx)
	} else {
		result.Settings, err = s.api.ChangeSettings(s.Ctx, change)
	}
	if err != nil {
		return err
	}
	if appearance == (api.AppearanceChange{}) {
		result.Appearance, err = s.api.Appearance(s.Ctx)
	} else {
		result.Appearance, err = s.api.ChangeAppearance(s.Ctx, appearance)
	}
	if err != nil {
		return err
	}
	return s.printTableOrJSON(result, func(w io.Writer) {
		printSettings(w, &result.Settings)
		fmt.Fprintln(w, "\nCustomers see:")
		printAppearance(w, &result.Appearance)
	})
}

func printSettings(w io.Writer, settings *api.Settings) {
	reports, acme := "", ""
	if settings.DMARCReportHost != nil {
		reports = *settings.DMARCReportHost
	}
	if settings.ACMEDirectory != nil {
		acme = *settings.ACMEDirectory
	}
	for _, field := range [][2]string{
		{"BRAND", settings.Brand}, {"VERIFICATION", map[bool]string{false: "on", true: "off"}[settings.VerificationDisabled]},
		{"REWRITE BELOW", settings.FromRewriteBase}, {"NODES", map[bool]string{false: "public", true: "hidden"}[settings.HiddenNodes != nil && *settings.HiddenNodes]}, {"REPORTS", reports}, {"ACME", acme},
	} {
		writeRow(w, field[0], field[1])
	}
}

func printAppearance(w io.Writer, a *api.Appearance) {
	logo := "the first letter of the name"
	if a.Logo != "" {
		logo = "an image of a newer release"
		if l, err := api.ParseLogo(a.Logo); err == nil {
			logo = fmt.Sprintf("%s, %d bytes", l.Format, l.Bytes)
		}
	}
	for _, field := range [][2]string{
		{"NAME", a.Name}, {"COLOR", a.Color}, {"LOGO", logo}, {"HOME", a.HomeURL}, {"RETURN", a.ReturnURL}, {"CONTACT", a.Help}, {"LEAD", a.Tagline}, {"LEAD LANGUAGE", a.TaglineLanguage}, {"ADDRESS", a.Address},
	} {
		writeRow(w, field[0], field[1])
	}
}

// maxLogoSize is the maximum size of a logo file in bytes. Base64 encoding adds a third, and the
// API accepts 50,000 bytes.
const maxLogoSize = 37_000

// readLogo returns the contents of a PNG or SVG file as a data URL. It returns "" if file is empty.
func readLogo(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	f, err := os.Open(file)
	if err != nil {
		return "", fmt.Errorf("reading the logo: %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxLogoSize+1))
	if err != nil {
		return "", fmt.Errorf("reading the logo: %w", err)
	}
	if len(b) > maxLogoSize {
		return "", fmt.Errorf("reading the logo: %s has more than %d bytes, and every page embeds it: make it smaller, 128 x 128 pixels are enough", file, maxLogoSize)
	}
	prefix := api.LogoPNGPrefix
	if bytes.HasPrefix(bytes.TrimSpace(b), []byte("<")) {
		prefix = api.LogoSVGPrefix
	}
	return prefix + base64.StdEncoding.EncodeToString(b), nil
}
