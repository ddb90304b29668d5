package cli

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/importfile"
)

// domainImportCmd implements "authd domain import", which adds many domains from a CSV file.
type domainImportCmd struct {
	File    string `arg:"" help:"CSV with a header line; '-' reads standard input."`
	DryRun  bool   `help:"Only check the file, and change nothing."`
	SkipBad bool   `help:"Import the good lines even if others are bad. authd doesn't sign mail from the domains on the bad lines."`

	Update bool `help:"Update existing domains with the pool, labels, mode and other columns of the file."`

	CompareWith string `alone:"" placeholder:"ADDRESS" help:"Import nothing. Ask this name server, and one of ours, for all targets in the file, and list the answers that differ."`
	CompareNode string `with:"compare-with" placeholder:"ADDRESS" help:"With --compare-with: our name server to ask (default: port 53 of the node that --addr names)."`
}

func (domainImportCmd) Help() string {
	return `First the whole file is checked. If any line is bad, the command lists all bad lines with their reasons,
and changes nothing. Then the domains are added in batches. If that is interrupted, run the same command
again: it continues. Tenants that don't exist are added. Pools must exist. Domains that are there already stay as they are: the command
lists what differs from the file, and changes it with --update.

CSV columns, in any order. Files from spreadsheets may have semicolons or tabs between them. Other columns are refused.
To leave a column out, put # before its name.

    tenant, domain    required
    mode              cname or delegated (default: as authd add does it)
    pool              the pool (default: default)
    labels            tier=gold;region=eu
    signs_up_to       with key_file: the highest From: domain that is signed with the key (default: the domain)
    targets           in mode cname, the customer's CNAMEs that exist already, with the names that they point to.
                      For a customer with a pasted TXT record, list only the selectors: s1;s2
    key_file          a private key that exists already, in PEM; the path is relative to the CSV file
    selector          the selector of that key

    tenant,domain,mode,pool,labels
    acme,send.acme.example,delegated,default,tier=gold
    globex,globex.example,cname,bulk,

If customers have your CNAMEs already, list them in "targets", and the key that signs today in "key_file". Then
no customer has to change anything. "authd survey" writes such a list:

    tenant,domain,mode,targets,key_file,selector
    acme,acme.example,cname,s1=s1.u42.old.test;s2=s2.u42.old.test;bounce:em42=u42.old.test;click:url42=c.u42.old.test,42.pem,s1

If CNAMEs point to a zone that authd does not serve, the command lists them with their new values. If the zone is yours, no customer
has to do anything. Either add it before the import, so that authd answers for the old names, or leave the zone where it is and
make each old name a CNAME that points to the new one: docs/script.md. If several customers share a name, such as one DKIM name or link
host for all, authd leaves it as it is: docs/coming-from.md.

The import does not check the customers' DNS. authd does that a moment later: "authd check DOMAIN" shows the result.

Before you switch a zone to authd, compare what the old name server and authd answer: --compare-with. The command
fails if an answer differs.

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
		if len(bad) > 0 && !c.SkipBad {
			return fmt.Errorf("line %d: %s; %d of %s are bad: fix them, or compare the others with --skip-bad", bad[0].Line, bad[0].Reason, len(bad), pluralize(lines, "line"))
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
	if len(bad) > 0 && !c.SkipBad {
		return fmt.Errorf("%d of %s are bad; nothing was changed: fix them, or import the others with --skip-bad", len(bad), pluralize(lines, "line"))
	}
	if c.DryRun {
		return c.printTotals(s, importTotals{NumAdded: len(checked.AddedIndexes), NumAlreadyExisting: checked.NumExisting(), NumBadLines: len(bad), DryRun: true, RequiredRecordChanges: checked.Changes, DomainCountBySharedTarget: checked.SharedTargets, DifferingDomains: checked.Differences})
	}
	if n := len(checked.Differences); c.Update && n >= s.config.ConfirmOptions.Threshold {
		if err := s.config.ConfirmOptions.Confirm(fmt.Sprintf("this changes %d fields of domains that are there already", n)); err != nil {
			return err
		}
	}
	bar = newProgressBar(s.Stderr, "imported", len(checked.Accepted))
	imported, err := importfile.Import(s.Ctx, s.api, checked.Accepted, bar.update)
	bar.finish()
	printBadLines(s.Stderr, imported.BadLines)
	if err != nil {
		return fmt.Errorf("%w\n  %d were imported or there already; run the same command again to continue", err, len(imported.Accepted))
	}
	totals := importTotals{NumAdded: len(imported.AddedIndexes), NumAlreadyExisting: imported.NumExisting(), NumRejected: len(imported.BadLines), NumBadLines: len(bad), RequiredRecordChanges: imported.Changes, DomainCountBySharedTarget: checked.SharedTargets}
	if c.Update {
		bar = newProgressBar(s.Stderr, "changed", len(checked.Differences))
		err = importfile.ApplyDifferences(s.Ctx, s.api, checked.Differences, bar.update)
		bar.finish()
	} else {
		totals.DifferingDomains = checked.Differences
	}
	if err := errors.Join(err, c.printTotals(s, totals)); err != nil {
		return err
	}
	if totals.NumRejected > 0 {
		return fmt.Errorf("%s refused when they were applied", pluralize(totals.NumRejected, "line"))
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
	RequiredRecordChanges     []importfile.RecordChange `json:"must_change,omitempty"`  // records that customers must change
	DifferingDomains          []importfile.Difference   `json:"differs,omitempty"`      // existing domains that were not updated
	DomainCountBySharedTarget map[string]int            `json:"shared_names,omitempty"` // number of domains, by shared CNAME target

	NumAdded           int  `json:"added"`
	NumAlreadyExisting int  `json:"exists"`
	NumRejected        int  `json:"refused"` // passed validation, but failed when applied
	NumBadLines        int  `json:"bad"`
	DryRun             bool `json:"dry_run"`
}

func (c *domainImportCmd) printTotals(s *session, t importTotals) error {
	verb := "added"
	if t.DryRun {
		verb = "would be added"
	}
	text := fmt.Sprintf("%s %s, %d there already", pluralize(t.NumAdded, "domain"), verb, t.NumAlreadyExisting)
	if t.NumBadLines > 0 {
		text += fmt.Sprintf(", %s skipped", pluralize(t.NumBadLines, "bad line"))
	}
	if t.NumAdded == 0 && t.NumRejected == 0 && len(t.DifferingDomains) == 0 {
		text += ": nothing to change"
	}
	return s.printTableOrJSON(t, func(w io.Writer) {
		fmt.Fprintln(w, text)
		if t.NumBadLines > 0 {
			fmt.Fprintln(w, "\nauthd does not sign mail from the domains on the skipped lines. Before you switch your mail servers, import these\n"+
				"domains too, or go on signing for them with your own keys: docs/script.md, \"Customers with short keys\".")
		}
		if len(t.DomainCountBySharedTarget) > 0 {
			fmt.Fprint(w, "\nSeveral customers' CNAMEs point to one name. Keep the records there. authd can't rotate a key at such a name, because\n"+
				"they all share it. Rotation starts once a customer adds their own CNAMEs (authd list --pasted).\n\n")
			writeRow(w, "NAME", "DOMAINS")
			for _, name := range slices.Sorted(maps.Keys(t.DomainCountBySharedTarget)) {
				writeRow(w, name, t.DomainCountBySharedTarget[name])
			}
		}
		if len(t.DifferingDomains) > 0 {
			action := "--update changes them"
			if c.Update {
				action = "They would be changed"
			}
			fmt.Fprintf(w, "\nThese domains are there already, and differ from the file. %s.\n\n", action)
			writeRow(w, "LINE", "DOMAIN", "COLUMN", "THE DOMAIN HAS")
			for _, d := range t.DifferingDomains {
				writeRow(w, d.Line, d.Domain, d.Field, d.CurrentValue)
			}
		}
		if len(t.RequiredRecordChanges) == 0 {
			return
		}
		fmt.Fprintf(w, "\n%s must change, because authd does not serve the old names. If these are yours, customers have\n"+
			"nothing to do: make each old name a CNAME that points to the new one (docs/script.md).\n", pluralize(len(t.RequiredRecordChanges), "record"))
		if t.DryRun {
			fmt.Fprintln(w, "Or have the nodes answer for the old names, too. Add their zone before the import: authd zone set ZONE --no-customers")
		}
		fmt.Fprintln(w)
		writeRow(w, "LINE", "NAME", "TYPE", "POINTS TO", "MUST POINT TO")
		for _, r := range t.RequiredRecordChanges {
			writeRow(w, r.Line, r.Name, r.Type, r.OldValue, r.Value)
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
		return readKeyFile(file, strings.NewReader(""))
	}})
}
