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

	Show settingsShowCmd `cmd:"" help:"Show the platform's settings, branding and storage version."`
	Set  settingsSetCmd  `cmd:"" help:"Change the platform's settings, branding or storage version."`
}

func (settingsCmd) Help() string {
	return `    authd settings show
    authd settings set --name Acme
`
}

type settingsShowCmd struct {
}

func (settingsShowCmd) Help() string {
	return `    authd settings show
`
}

func (c *settingsShowCmd) Run(s *session) error {
	var result struct {
		platformSettings
		Storage api.StorageVersion `json:"storage"`
	}
	cluster, err := s.api.GetStatus(s.Ctx)
	if err != nil {
		return err
	}
	result.Settings, result.Storage = cluster.Settings, cluster.StorageVersion
	if result.Appearance, err = s.api.GetAppearance(s.Ctx); err != nil {
		return err
	}
	return s.printTableOrJSON(result, func(w io.Writer) {
		result.print(w)
		fmt.Fprintln(w)
		printStorageVersion(w, &result.Storage)
	})
}

type settingsSetCmd struct {
	BrandLabel      *string `placeholder:"WORD" help:"Prefix of the record names that new customers add to their DNS."`
	HiddenPrimaries *bool   `negatable:"" help:"Send resolvers only to secondaries, so that the nodes need no public addresses. See docs/how-to/hidden.md."`
	DMARCReportHost *string `placeholder:"HOST" help:"Host in a platform zone that receives DMARC reports. An empty value disables reports."`
	ACMEDirectory   *string `placeholder:"ADDRESS" help:"ACME directory URL of the CA from which authd obtains a public certificate. An empty value disables ACME."`

	Name            *string `group:"look" help:"Platform name shown to customers."`
	Color           *string `group:"look" placeholder:"#RRGGBB" help:"Background color of the primary button."`
	Logo            *string `group:"look" placeholder:"FILE" help:"Logo in PNG or SVG format, at most 37 kB. An image at least twice as wide as it is high replaces the name. Without a logo, the name's first letter is shown."`
	HomeURL         *string `group:"look" placeholder:"URL" help:"URL to which the logo links."`
	ReturnURL       *string `group:"look" placeholder:"URL" help:"URL to which customers return after setup. Pages of that site may embed the setup page in a frame."`
	HelpContact     *string `group:"look" placeholder:"ADDRESS" help:"Support email address or URL for customers."`
	Tagline         *string `group:"look" placeholder:"SENTENCE" help:"Introductory sentence that describes the benefit to the customer. Requires --tagline-language."`
	TaglineLanguage *string `group:"look" placeholder:"TAG" help:"Language of --tagline, such as en or pt-BR. The sentence is hidden when the page is shown in another language."`
	SetupBaseURL    *string `group:"look" placeholder:"URL" help:"Public base URL of the customer pages, used in setup links."`

	DomainConnectProvider string `alone:"" group:"one-click" placeholder:"DOMAIN" help:"Your own domain, which identifies you to DNS providers. Generates or replaces the key that signs Domain Connect links."`

	RaiseStorageVersion bool `alone:"" group:"storage" help:"Raise the storage version now. You can no longer downgrade afterwards."`
	PinStorageVersion   bool `alone:"" group:"storage" help:"Pin the storage version, so that you can still downgrade."`
	UnpinStorageVersion bool `alone:"" group:"storage" help:"Remove the pin, so that the storage version is raised automatically."`

	Reason string `with:"domain-connect-provider,raise-storage-version,pin-storage-version,unpin-storage-version" help:"With --domain-connect-provider or a storage version flag, the reason to record in the audit log."`
}

func (settingsSetCmd) Help() string {
	return `Only the given settings change. An empty value clears a setting.

    authd settings set --brand-label mailer
    authd settings set --name Acme --color '#1d56c9' --logo acme.png
    authd settings set --setup-base-url https://setup.acme.example --help-contact help@acme.example
    authd settings set --dmarc-report-host reports.p-dns.test

The --dmarc-report-host flag publishes the host's MX record and the record that authorizes receivers to send
reports there. Nodes with a [dmarc_reports] section in authd.toml receive the reports.

The --acme-directory flag obtains and renews a certificate for setup.ZONE and api.ZONE (see
docs/how-to/certificates.md). By setting it, you agree to the CA's terms of service.

    authd settings set --acme-directory https://acme-v02.api.letsencrypt.org/directory

A tenant can have its own branding, in which case only the page's address identifies your platform.
An empty name restores the platform's branding.


With one-click setup (Domain Connect), the customer's DNS provider adds all records. See
docs/how-to/one-click.md for the procedure.

    authd settings set --domain-connect-provider acme.example

Repeating this command generates a new key. The previous key remains in DNS, because customers may
have links that it signed. If the key was stolen, run the command twice.

The cluster's data has a storage version, and each release supports versions up to a maximum. New
features require a higher storage version. The leader raises it after all nodes have run the new
release for one day. Until then, you can downgrade every node to the previous release.

    authd settings set --pin-storage-version --reason "testing the new release for a week"
    authd settings set --raise-storage-version
`
}

func (c *settingsSetCmd) Run(s *session) error {
	switch {
	case c.RaiseStorageVersion || c.PinStorageVersion || c.UnpinStorageVersion:
		return c.changeStorageVersion(s)
	case c.DomainConnectProvider != "":
		d, err := s.api.UpdateDomainConnect(s.Ctx, c.DomainConnectProvider, api.WithReason(c.Reason))
		if err != nil {
			return err
		}
		return s.printLineOrJSON(d, "Domain Connect links are now signed with a new key. The public key is published at %s", d.PublicKeyDNSName)
	}
	change, err := c.appearanceChange()
	if err != nil {
		return err
	}
	if change == (api.AppearanceChange{}) && c.settingsChange() == (api.SettingsChange{}) {
		return cmdenv.Usagef("no setting to change. To see the current settings, run: authd settings show")
	}
	return c.updatePlatformSettings(s, change)
}

// settingsChange returns the changes to the cluster settings that the flags request.
func (c *settingsSetCmd) settingsChange() api.SettingsChange {
	return api.SettingsChange{BrandLabel: c.BrandLabel, HiddenPrimaries: c.HiddenPrimaries, DMARCReportHost: c.DMARCReportHost, ACMEDirectory: c.ACMEDirectory}
}

// appearanceChange returns the changes to the customer-facing appearance that the flags request.
func (c *settingsSetCmd) appearanceChange() (api.AppearanceChange, error) {
	change := api.AppearanceChange{
		Name: c.Name, Color: c.Color, HomeURL: c.HomeURL, ReturnURL: c.ReturnURL, HelpContact: c.HelpContact, Tagline: c.Tagline, TaglineLanguage: c.TaglineLanguage, SetupBaseURL: c.SetupBaseURL,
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

// updatePlatformSettings applies the requested changes, if any, and prints all settings.
func (c *settingsSetCmd) updatePlatformSettings(s *session, appearance api.AppearanceChange) error {
	var result platformSettings
	var err error
	if change := c.settingsChange(); change == (api.SettingsChange{}) {
		result.Settings, err = s.api.GetSettings(s.Ctx)
	} else {
		result.Settings, err = s.api.UpdateSettings(s.Ctx, change)
	}
	if err != nil {
		return err
	}
	if appearance == (api.AppearanceChange{}) {
		result.Appearance, err = s.api.GetAppearance(s.Ctx)
	} else {
		result.Appearance, err = s.api.UpdateAppearance(s.Ctx, appearance)
	}
	if err != nil {
		return err
	}
	return s.printTableOrJSON(result, result.print)
}

// platformSettings is the output of "authd settings set".
type platformSettings struct {
	api.Settings
	Appearance api.Appearance `json:"appearance"`
}

func (p *platformSettings) print(w io.Writer) {
	printSettings(w, &p.Settings)
	fmt.Fprintln(w, "\nBranding:")
	printAppearance(w, &p.Appearance)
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
		{"BRAND LABEL", settings.BrandLabel},
		{"VERIFY DOMAINS", yesNo(!settings.VerificationDisabled)},
		{"HIDDEN PRIMARIES", yesNo(settings.HiddenPrimaries != nil && *settings.HiddenPrimaries)},
		{"DMARC REPORT HOST", reports},
		{"ACME DIRECTORY", acme},
	} {
		writeRow(w, field[0], field[1])
	}
}

func printAppearance(w io.Writer, a *api.Appearance) {
	logo := "none (the name's first letter is shown)"
	if a.Logo != "" {
		logo = "unknown format (set by a newer release)"
		if l, err := api.ParseLogo(a.Logo); err == nil {
			logo = fmt.Sprintf("%s, %d bytes", l.Format, l.SizeBytes)
		}
	}
	for _, field := range [][2]string{
		{"NAME", a.Name}, {"COLOR", a.Color}, {"LOGO", logo},
		{"HOME URL", a.HomeURL}, {"RETURN URL", a.ReturnURL}, {"HELP CONTACT", a.HelpContact},
		{"TAGLINE", a.Tagline}, {"TAGLINE LANGUAGE", a.TaglineLanguage}, {"SETUP BASE URL", a.SetupBaseURL},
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
		return "", fmt.Errorf("logo %s is larger than %d bytes: use a smaller image (128 x 128 pixels is enough)", file, maxLogoSize)
	}
	prefix := api.LogoPNGPrefix
	if bytes.HasPrefix(bytes.TrimSpace(b), []byte("<")) {
		prefix = api.LogoSVGPrefix
	}
	return prefix + base64.StdEncoding.EncodeToString(b), nil
}
