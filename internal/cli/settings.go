package cli

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/textfile"
	"authd/internal/web/logo"
)

// settingsCmd implements "authd settings".
type settingsCmd struct {
	clientFlags

	Show settingsShowCmd `cmd:"" help:"Show the platform's settings, branding and storage version."`
	Set  settingsSetCmd  `cmd:"" help:"Change the platform's settings or branding."`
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
	settings, err := s.api.GetSettings(s.Ctx)
	if err != nil {
		return err
	}
	if err := s.printSettings(settings); err != nil || s.outputJSON {
		return err
	}
	status, err := s.api.GetStatus(s.Ctx)
	if err != nil {
		return err
	}
	fmt.Fprintln(s.Stdout)
	return s.printTableOrJSON(nil, func(w io.Writer) { printStorageVersion(w, &status.StorageVersion) })
}

type settingsSetCmd struct {
	api.SettingsChange
	Reason string `help:"Reason to record in the audit log."`
}

func (settingsSetCmd) Help() string {
	return `Only the given settings change. An empty value clears a setting.

    authd settings set --brand-label mailer
    authd settings set --name Acme --color '#1d56c9' --logo acme.png
    authd settings set --setup-base-url https://setup.acme.example --help-contact help@acme.example
    authd settings set --dmarc-report-host reports.p-dns.test

A logo may have 37 kB. If it is at least twice as wide as it is high, it replaces the name.

The --dmarc-report-host flag publishes the host's MX record and the record that authorizes receivers to send
reports there. Nodes with a [dmarc_reports] section in authd.toml receive the reports.

The --acme-directory flag obtains and renews a certificate for setup.ZONE and api.ZONE (see
docs/how-to/operations.md). By setting it, you agree to the CA's terms of service.

    authd settings set --acme-directory https://acme-v02.api.letsencrypt.org/directory

With one-click setup (Domain Connect), the customer's DNS provider adds all records. See
docs/how-to/setup-page.md for the procedure.

    authd settings set --domain-connect-provider acme.example

To replace the key that signs its links, clear the provider and set it again.

The cluster's data has a storage version, and each release supports versions up to a maximum. New
features require a higher storage version. The leader raises it after all nodes have run the new
release for one day. Until then, you can downgrade every node to the previous release.

    authd settings set --storage-version-pinned --reason "testing the new release for a week"
`
}

func (c *settingsSetCmd) Run(s *session) (err error) {
	if c.SettingsChange == (api.SettingsChange{}) {
		return cmdenv.Usagef("no setting to change. To see the current settings, run: authd settings show")
	}
	if c.Logo != nil {
		if *c.Logo, err = readLogo(*c.Logo); err != nil {
			return err
		}
	}
	settings, err := s.api.UpdateSettings(s.Ctx, c.SettingsChange, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printSettings(settings)
}

func (s *session) printSettings(settings api.Settings) error {
	if l, err := logo.ParseSize(settings.Logo); err == nil && !s.outputJSON {
		settings.Logo = fmt.Sprintf("%s, %d bytes", l.Format, l.SizeBytes)
	}
	return s.printObject(settings)
}

// maxLogoSize is the maximum size of a logo file in bytes. Base64 encoding adds a third, and the
// API accepts 50,000 bytes.
const maxLogoSize = 37_000

// readLogo returns the contents of a PNG or SVG file as a data URL. It returns "" if file is empty.
func readLogo(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	b, err := textfile.ReadAtMost(file, maxLogoSize+1)
	if err != nil {
		return "", fmt.Errorf("reading the logo: %w", err)
	}
	if len(b) > maxLogoSize {
		return "", fmt.Errorf("logo %s is larger than %d bytes: use a smaller image (128 x 128 pixels is enough)",
			file, maxLogoSize)
	}
	prefix := logo.PNGPrefix
	if bytes.HasPrefix(bytes.TrimSpace(b), []byte("<")) {
		prefix = logo.SVGPrefix
	}
	return prefix + base64.StdEncoding.EncodeToString(b), nil
}

func printStorageVersion(w io.Writer, version *api.StorageVersion) {
	writeRow(w, "NODE", "MAX STORAGE VERSION", "VERSION")
	for _, n := range version.Nodes {
		if n.MaxSupported == 0 {
			writeRow(w, n.NodeID, "?", "unreachable")
			continue
		}
		writeRow(w, n.NodeID, n.MaxSupported, n.SoftwareVersion)
	}
	printStorageVersionSummary(w, version)
}

// printStorageVersionSummary prints the storage version, and whether and for how long a downgrade
// is still possible.
func printStorageVersionSummary(w io.Writer, version *api.StorageVersion) {
	fmt.Fprintf(w, "The cluster uses storage version %d.\n", version.StorageVersion)
	if version.BlockedBy != "" {
		fmt.Fprintf(w, "The storage version cannot be raised: %s.\n", version.BlockedBy)
	} else if version.Pinned {
		fmt.Fprintln(w,
			"The storage version is pinned. To unpin it, run: authd settings set --no-storage-version-pinned")
	} else if version.MaxSupportedByAll > version.StorageVersion && version.AutoRaiseAt != nil {
		fmt.Fprintf(w, "It will be raised to %d at %s. Until then, you can downgrade to the previous release.\n",
			version.MaxSupportedByAll, formatTime(version.AutoRaiseAt))
	}
}
