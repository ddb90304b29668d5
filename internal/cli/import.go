package cli

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"
	"unicode/utf8"

	"authd/api"
	"authd/internal/importfile"
)

// domainImportCmd implements "authd domain import", which adds many domains from a CSV file.
type domainImportCmd struct {
	File        string `arg:"" help:"CSV file with a header row, or - for standard input."`
	DryRun      bool   `help:"Validate the file without making changes."`
	SkipInvalid bool   `help:"Import the valid lines and skip the invalid ones. Mail from skipped domains is not signed."`

	CompareWith string `alone:"" placeholder:"ADDRESS" help:"Instead of importing, query this name server and an authd node for every target in the file, and list the answers that differ."`
	CompareNode string `with:"compare-with" placeholder:"ADDRESS" help:"With --compare-with, the authd name server to query (default: port 53 of the node in --addr)."`
}

func (domainImportCmd) Help() string {
	return `The entire file is validated first. If any line is invalid, the command lists all errors and makes
no changes. Domains are then added in batches. If the import is interrupted, rerun the command to
continue. Missing tenants are created, but pools must already exist. For existing domains, the
command lists the differences from the file, and changes nothing.

Columns may appear in any order, separated by commas, semicolons or tabs. Unknown columns are
rejected. To ignore a column, prefix its name with #.

    tenant, domain    required
    mode              cname or delegated (default: the same as for "authd domain add")
    pool              pool ID (default: default)
    signing_scope     with key_file, the highest From: domain that the key signs for
                      (default: the domain itself)
    cname_targets     in CNAME mode, the customer's existing CNAMEs and their targets;
                      empty if the key is published as a TXT record
    key_file          existing private key in PEM format, relative to the CSV file
    selector          selector of that key

    tenant,domain,mode,pool
    acme,send.acme.example,delegated,default
    globex,globex.example,cname,bulk

To migrate customers who already have your CNAMEs without changing their DNS, put the CNAMEs in
"cname_targets" and the current signing key in "key_file":

    tenant,domain,mode,cname_targets,key_file,selector
    acme,acme.example,cname,s1=s1.u42.old.test;s2=s2.u42.old.test;bounce:em42=u42.old.test;tracking:url42=c.u42.old.test,42.pem,s1

If CNAMEs point into a zone that authd does not serve, the command lists them with their new values.
If you own that zone, customers need not act. Either add the zone before the import, so that authd
serves the old names, or keep it where it is and make each old name a CNAME for the new one (see
docs/how-to/script.md). Names that several customers share, such as a common DKIM name or tracking host,
are left unchanged (see docs/how-to/coming-from.md).

Customers' DNS records are checked after the import, which can take hours. "authd domain show DOMAIN"
shows the result.

Before you move a zone to authd, use --compare-with to compare the answers of the old name server
with those of authd. The command fails if any answer differs.

Examples:

    authd domain import customers.csv --dry-run
    authd domain import customers.csv
    authd domain import customers.csv --compare-with 192.0.2.53
    export-customers | authd domain import -
`
}

// importRetryTimeout is how long an import retries a request while the cluster is busy or has no
// leader.
const importRetryTimeout = time.Minute

// useImportRetryTimeout replaces the session's API client with one that retries for
// importRetryTimeout.
func (s *session) useImportRetryTimeout() (err error) {
	config := s.config
	config.RetryTimeout = importRetryTimeout
	s.api, err = api.NewClient(config)
	return err
}

func (c *domainImportCmd) Run(s *session) error {
	if err := s.useImportRetryTimeout(); err != nil {
		return err
	}
	list, err := readImportFile(s, c.File)
	if err != nil {
		return fmt.Errorf("reading %s: %w", c.File, err)
	}
	items, bad := list.Items, list.BadLines
	lines := len(items) + len(bad)
	if c.CompareWith != "" {
		if len(bad) > 0 && !c.SkipInvalid {
			return fmt.Errorf("line %d: %s; %d of %s failed validation: fix the errors, or compare the valid lines with --skip-invalid", bad[0].Line, bad[0].Reason, len(bad), pluralize(lines, "line"))
		}
		return c.compareAnswers(s, items)
	}
	bar := newProgressBar(s.Stderr, "checked", len(items))
	checked, err := importfile.DryRun(s.Ctx, s.api, items, bar.update)
	bar.finish()
	if err != nil {
		return fmt.Errorf("checking %s: %w", c.File, err)
	}
	bad = append(bad, checked.BadLines...)
	slices.SortStableFunc(bad, func(a, b importfile.BadLine) int { return a.Line - b.Line })
	printBadLines(s.Stderr, bad)
	if len(bad) > 0 && !c.SkipInvalid {
		return fmt.Errorf("%d of %s failed validation, so nothing was changed: fix the errors, or import the valid lines with --skip-invalid", len(bad), pluralize(lines, "line"))
	}
	if c.DryRun {
		return c.printTotals(s, importTotals{AddedCount: len(checked.AddedIndexes), NumAlreadyExisting: checked.ExistingCount(), NumBadLines: len(bad), DryRun: true, RequiredRecordChanges: checked.Changes, DomainCountBySharedTarget: checked.SharedTargets, DifferingDomains: checked.Differences})
	}
	bar = newProgressBar(s.Stderr, "imported", len(checked.Accepted))
	imported, err := importfile.Import(s.Ctx, s.api, checked.Accepted, bar.update)
	bar.finish()
	printBadLines(s.Stderr, imported.BadLines)
	if err != nil {
		return fmt.Errorf("%w\n  %s imported or already present; run the same command again to continue", err, pluralize(len(imported.Accepted), "domain"))
	}
	totals := importTotals{AddedCount: len(imported.AddedIndexes), NumAlreadyExisting: imported.ExistingCount(), RejectedCount: len(imported.BadLines), NumBadLines: len(bad), RequiredRecordChanges: imported.Changes, DomainCountBySharedTarget: checked.SharedTargets}
	totals.DifferingDomains = checked.Differences
	if err := c.printTotals(s, totals); err != nil {
		return err
	}
	if totals.RejectedCount > 0 {
		return fmt.Errorf("%s passed validation but could not be imported", pluralize(totals.RejectedCount, "line"))
	}
	return nil
}

func printBadLines(w io.Writer, bad []importfile.BadLine) {
	for _, b := range bad {
		fmt.Fprintf(w, "line %d: %s\n", b.Line, b.Reason)
	}
}

// importTotals is the output of "authd domain import".
type importTotals struct {
	RequiredRecordChanges     []importfile.RecordChange `json:"records_to_change,omitempty"`             // records that customers must change
	DifferingDomains          []importfile.Difference   `json:"differing_domains,omitempty"`             // existing domains that were not updated
	DomainCountBySharedTarget map[string]int            `json:"domain_count_by_shared_target,omitempty"` // number of domains, by shared CNAME target

	AddedCount         int  `json:"added_count"`
	NumAlreadyExisting int  `json:"existing_count"`
	RejectedCount      int  `json:"rejected_count"` // passed validation, but failed when applied
	NumBadLines        int  `json:"invalid_line_count"`
	DryRun             bool `json:"dry_run"`
}

func (c *domainImportCmd) printTotals(s *session, t importTotals) error {
	verb := "added"
	if t.DryRun {
		verb = "would be added"
	}
	text := fmt.Sprintf("%s %s, %d already present", pluralize(t.AddedCount, "domain"), verb, t.NumAlreadyExisting)
	if t.NumBadLines > 0 {
		text += fmt.Sprintf(", %s skipped", pluralize(t.NumBadLines, "invalid line"))
	}
	if t.AddedCount == 0 && t.RejectedCount == 0 && len(t.DifferingDomains) == 0 {
		text += ": nothing to change"
	}
	return s.printTableOrJSON(t, func(w io.Writer) {
		fmt.Fprintln(w, text)
		if t.NumBadLines > 0 {
			fmt.Fprintln(w, "\nauthd does not sign mail from the domains on the skipped lines. Before you switch your mail servers, import these\n"+
				"domains too, or keep signing for them with your own keys. See docs/how-to/script.md, \"Customers with short keys\".")
		}
		if len(t.DomainCountBySharedTarget) > 0 {
			fmt.Fprint(w, "\nThese CNAME targets are shared by several customers. Keep their existing records. authd cannot rotate a shared key.\n"+
				"Rotation starts for each customer who adds their own CNAME records "+
				"(authd domain list --status needs_customer).\n\n")
			writeRow(w, "NAME", "DOMAINS")
			for _, name := range slices.Sorted(maps.Keys(t.DomainCountBySharedTarget)) {
				writeRow(w, name, t.DomainCountBySharedTarget[name])
			}
		}
		if len(t.DifferingDomains) > 0 {
			fmt.Fprint(w, "\nThese domains differ from the file. To change one, use \"authd domain set\".\n\n")
			writeRow(w, "LINE", "DOMAIN", "COLUMN", "CURRENT VALUE")
			for _, d := range t.DifferingDomains {
				writeRow(w, d.Line, d.Domain, d.Field, d.CurrentValue)
			}
		}
		if len(t.RequiredRecordChanges) == 0 {
			return
		}
		fmt.Fprintf(w, "\n%s must change, because authd does not serve the old targets. If you own those names, customers need\n"+
			"not act: make each old target a CNAME for the new one (see docs/how-to/script.md).\n", pluralize(len(t.RequiredRecordChanges), "record"))
		if t.DryRun {
			fmt.Fprintln(w, "Alternatively, have the nodes serve the old targets. Before the import, run: authd zone add ZONE --no-used-for-new-domains")
		}
		fmt.Fprintln(w)
		writeRow(w, "LINE", "NAME", "TYPE", "CURRENT TARGET", "REQUIRED TARGET")
		for _, r := range t.RequiredRecordChanges {
			writeRow(w, r.Line, r.Name, r.Type, r.OldValue, r.NewValue)
		}
	})
}

// readImportFile parses an import file, or standard input if file is "-". Relative paths of key
// files are resolved against the file's directory.
func readImportFile(s *session, file string) (importfile.List, error) {
	dir, in := ".", s.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return importfile.List{}, err
		}
		defer f.Close()
		dir, in = filepath.Dir(file), f
	}
	return importfile.Read(in, importfile.Options{ReadKeyFile: func(file string) (string, error) {
		if !filepath.IsAbs(file) {
			file = filepath.Join(dir, file)
		}
		return readKeyFile(file)
	}})
}

// maxKeyFileSize limits the size of a key file. A 4096-bit key in PEM needs 3.3 KiB.
const maxKeyFileSize = 16 << 10

// readKeyFile reads a key file. It does not parse the key, because the server detects the format.
func readKeyFile(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("reading key: %w", err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxKeyFileSize+1))
	if err != nil {
		return "", fmt.Errorf("reading key from %s: %w", path, err)
	}
	if len(data) > maxKeyFileSize {
		return "", fmt.Errorf("reading key from %s: file is too large for a key (limit: %d bytes)",
			path, maxKeyFileSize)
	}
	if !utf8.Valid(data) { // JSON cannot carry it
		return "", fmt.Errorf("reading key from %s: file is not plain text: want a key in PEM or base64", path)
	}
	return string(data), nil
}
