package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/agent"
	"authd/internal/cmdenv"
)

// exportZonesAndKeysCmd implements "authd export".
type exportZonesAndKeysCmd struct {
	clientFlags

	Dir string `arg:"" type:"path" help:"Output directory. It must be empty or not exist."`
}

func (exportZonesAndKeysCmd) Help() string {
	return `Writes zone files for any name server, and the active private keys for OpenDKIM or another program.
README.txt in the directory explains how to use them. The export does not include later changes.

The nodes hand out only keys that sign now. The export therefore has no key for a domain that is
lost, or whose tenant is suspended. The command warns of such domains, and lists them in omitted.txt.

Anyone who can read the files can sign mail as your customers, so they are readable only by your
user. Delete them when you no longer need them.

    authd export /root/authd-export
`
}

// exportTokenTTL is the lifetime of the temporary token that "authd export" uses to fetch private
// keys.
const exportTokenTTL = time.Hour

func (c *exportZonesAndKeysCmd) Run(s *session) error {
	if entries, err := os.ReadDir(c.Dir); len(entries) > 0 {
		return cmdenv.Usagef("%s is not empty: specify an empty or new directory", c.Dir)
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	zones, domains, err := s.buildZoneFiles()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(c.Dir, "zones"), 0o700); err != nil {
		return err
	}
	for name, text := range zones {
		if err := os.WriteFile(filepath.Join(c.Dir, "zones", name+".zone"), text, 0o600); err != nil {
			return err
		}
	}
	keys, err := s.exportKeys(filepath.Join(c.Dir, "opendkim"))
	if err != nil {
		return fmt.Errorf("writing the private keys: %w", err)
	}
	readme := filepath.Join(c.Dir, "README.txt")
	text := fmt.Appendf(nil, exportReadme, time.Now().UTC().Format(time.RFC3339), c.Dir)
	if err := os.WriteFile(readme, text, 0o600); err != nil {
		return err
	}
	if err := s.reportOmittedDomains(c.Dir, domains); err != nil {
		return fmt.Errorf("listing the domains without keys: %w", err)
	}
	return s.printLineOrJSON(nil, "Wrote %s and the private keys of %s. "+
		"Anyone who can read %s can sign mail as your customers.\nFor instructions, see %s",
		english.Count(len(zones), "zone file"), english.Count(keys, "domain"), c.Dir, readme)
}

// An exportedDomain is a domain that should have a private key in the export.
type exportedDomain struct {
	keyFiles    []string // any of which will do, relative to the export's directory
	omittedLine string   // for omitted.txt
}

// appendExportedDomain appends d to the list of domains whose keys the export should have. It skips
// a deleted domain, and a pending domain that has no keys.
func appendExportedDomain(list []exportedDomain, d *api.Domain) []exportedDomain {
	isPendingWithoutKeys := d.State == api.DomainPending && len(d.Keys) == 0
	if d.State == api.DomainDeleting || isPendingWithoutKeys {
		return list
	}
	e := exportedDomain{omittedLine: fmt.Sprintf("%s\t%s\t%s\t%s\n", d.Name, d.Tenant, d.ID, d.WorstProblem())}
	if d.State == api.DomainVerified {
		for _, k := range d.Keys {
			e.keyFiles = append(e.keyFiles, filepath.Join("opendkim", "keys", d.Name, k.Selector+".pem"))
		}
	}
	return append(list, e)
}

// buildZoneFiles returns the text of a zone file for each zone that authd serves, keyed by zone
// name, and the domains that it has seen.
func (s *session) buildZoneFiles() (texts map[string][]byte, domains []exportedDomain, err error) {
	texts = map[string][]byte{}
	add := func(zone string, records ...api.RRset) {
		for _, r := range records {
			for _, value := range r.Values {
				texts[zone] = fmt.Appendf(texts[zone], "%s\t%d\tIN\t%s\t%s\n", r.Name, r.TTL, r.Type, value)
			}
		}
	}
	zones, err := s.api.ListZones(s.Ctx)
	if err != nil {
		return nil, nil, err
	}
	for _, z := range zones {
		served, err := s.api.ListServedRecords(s.Ctx, z.Zone)
		if err != nil {
			return nil, nil, err
		}
		add(z.Zone, served.Items...)
	}
	platformZones := slices.Sorted(maps.Keys(texts))
	for d, err := range s.api.ListDomains(s.Ctx, api.DomainFilter{AllTenants: true}) {
		if err != nil {
			return nil, nil, err
		}
		domains = appendExportedDomain(domains, &d)
		served, err := s.api.ListServedRecords(s.Ctx, d.ID)
		if err != nil {
			return nil, nil, err
		}
		for _, r := range served.Items {
			// A record outside all platform zones belongs to the customer's delegated zone.
			zone := d.Name
			for _, apex := range platformZones {
				if strings.HasSuffix("."+r.Name, "."+apex+".") {
					zone = apex
				}
			}
			add(zone, r)
		}
	}
	return texts, domains, nil
}

// exportKeys writes the active private keys to dir and returns the number of domains. It fetches
// them with a temporary signer token, so that the nodes log the access as they do for a mail
// server.
func (s *session) exportKeys(dir string) (domains int, err error) {
	config := s.config
	config.ConfirmOptions = nil // the token will just have been used, but must be revoked without a question
	client, err := api.NewClient(config)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	created, err := client.AddToken(s.Ctx, api.AddTokenRequest{
		Role:         "signer",
		EnforcesFrom: true,
		Note:         "authd export",
		TTL:          exportTokenTTL.String(),
	})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, client.RevokeToken(context.WithoutCancel(s.Ctx), created.Details.ID)) }()
	config.Token = string(created.Secret)
	return agent.Export(s.Ctx, config, dir)
}

// reportOmittedDomains lists the domains for which the export in dir has no private key, and warns if
// there are any.
func (s *session) reportOmittedDomains(dir string, domains []exportedDomain) error {
	isWritten := func(file string) bool {
		_, err := os.Stat(filepath.Join(dir, file))
		return err == nil
	}
	var lines []string
	for _, d := range domains {
		if !slices.ContainsFunc(d.keyFiles, isWritten) {
			lines = append(lines, d.omittedLine)
		}
	}
	slices.Sort(lines)
	path := filepath.Join(dir, "omitted.txt")
	if len(lines) > 0 {
		fmt.Fprintf(s.Stderr, "authd: warning: the export has no private key for %s, listed in %s. "+
			"Read README.txt before you remove the cluster\n", english.Count(len(lines), "domain"), path)
	}
	return os.WriteFile(path, []byte(strings.Join(lines, "")), 0o600)
}

// exportReadme is the format string for the export's README.txt. Its arguments are the time and the
// directory.
const exportReadme = `authd export wrote these files at %s.

THIS DIRECTORY CONTAINS PRIVATE KEYS. Anyone who can read them can sign mail as your customers.
Delete them when you are done.

zones/      One zone file for each zone that authd served, named after the zone.
opendkim/   The private keys that were active at that time, and OpenDKIM's tables.
omitted.txt The domains whose keys are NOT here, each with its tenant, its ID and any problem.

A key is omitted if it did not sign at that time: for example, the domain was lost, the
tenant was suspended, or another domain signed for the same names. To get it, remove the cause and export
again. Otherwise, make a new key when the domain needs one, and publish it where the customer's records
point. Keep a backup and its recovery file too, because a backup has all keys.

To serve the zones, load them into any name server. For BIND, this command prints the configuration:

    cd %[2]s/zones
    for f in *.zone; do echo "zone \"${f%%.zone}\" { type primary; file \"$PWD/$f\"; };"; done

Run the server at the addresses of your name servers (ns1, ns2, …). Your customers do not need to change any records.

To sign with OpenDKIM, append these lines to /etc/opendkim.conf, and run: chown -R opendkim: %[2]s/opendkim

    KeyTable         %[2]s/opendkim/KeyTable
    SigningTable     %[2]s/opendkim/SigningTable.plain
    SignHeaders      *,+List-Unsubscribe-Post,+Feedback-ID,+Content-Type
    OversignHeaders  From,Reply-To,Subject,To,Cc,Content-Type

If you move the files, update the paths in KeyTable too.
Other programs can read the keys directly from the PEM files opendkim/keys/DOMAIN/SELECTOR.pem.
`
