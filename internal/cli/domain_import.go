package cli

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"authd/api"
	"authd/api/english"
	"authd/internal/cli/importfile"
	"authd/internal/mailauth"
	"authd/internal/textfile"
	"authd/zone"
	"authd/zone/dnsdata"
)

// domainImportCmd implements "authd domain import", which adds many domains from a CSV file.
type domainImportCmd struct {
	File        string `arg:"" help:"CSV file with a header row, or - for standard input."`
	DryRun      bool   `help:"Validate the file without making changes."`
	SkipInvalid bool   `help:"Import the valid lines and skip the invalid ones. Mail from skipped domains is not signed."`

	CompareWith string `with:"dry-run" placeholder:"ADDRESS" help:"Old name server whose answers must match authd's."`
	CompareNode string `with:"compare-with" placeholder:"ADDRESS" help:"Node to query (default: the one in --addr)."`
}

func (domainImportCmd) Help() string {
	return `The entire file is validated first. If any line is invalid, the command lists all errors and makes
no changes. Domains are then added in batches. If the import is interrupted, rerun the command to
continue. Missing tenants are created, but pools must already exist. For existing domains, the
command lists the differences from the file, and changes nothing. It fails if such a domain does not
get the key on its line.

Columns may appear in any order, separated by commas, semicolons or tabs. Unknown columns are
rejected. To ignore a column, prefix its name with #.

    tenant, domain    required
    id                the ID that this tenant's domain had, if no backup has the domain;
                      take it only from your own database (see docs/how-to/rebuild.md)
    mode              cname or delegated (default: the same as for "authd domain add")
    pool              pool ID (default: the tenant's)
    from_domains      up to ten domains of From: addresses, and any *.NAME, separated by spaces
                      (default: the domain itself, and its signing_scope)
    signing_scope     with key_file, the highest From domain that the key may sign for
                      (default: the highest of from_domains and the domain itself)
    cname_targets     in CNAME mode, the customer's existing CNAMEs and their targets;
                      empty if the key is published as a TXT record
    return_path_domain, tracking_domain
                      in CNAME mode, the names of the bounce and link hosts (default: generated)
    key_file          existing private key in PEM format, relative to the CSV file
    selector          selector of that key, which is converted to lower case; for a pool
                      with two algorithms, separate two files and two selectors with
                      semicolons: rsa.pem;ed.pem and r1;e1
    allow_apex_delegation
                      true to delegate an entire registered domain

    tenant,domain,mode,pool
    stark,send.stark.example,delegated,default
    tyrell,tyrell.example,cname,bulk

To migrate customers who already have your CNAMEs without changing their DNS, put the CNAMEs in
"cname_targets" and the current signing key in "key_file":

    tenant,domain,mode,cname_targets,key_file,selector,return_path_domain,tracking_domain
    stark,stark.example,cname,s1=s1.u42.old.test;s2=s2.u42.old.test;bounce=u42.old.test;tracking=c.u42.old.test,42.pem,s1,em42.stark.example,url42.stark.example

If CNAMEs point into a zone that authd does not serve, the command lists them with their new values.
If you own that zone, customers need not act: keep the zone where it is, and make each old name a
CNAME for the new one (see docs/how-to/migrate.md). You can instead add the zone before the import,
so that authd serves the old names. But authd reserves spf, bounce, click, dkim, dmarc and ns1 to ns99
in its zones, so a zone that needs its own records at those names must stay where it is. Names that
several customers share, such as a common DKIM name or link host, are left unchanged.

Customers' DNS records are checked after the import, which can take hours. "authd domain show DOMAIN"
shows the result.

Before you move a zone to authd, add --compare-with to a dry run. It queries the old name server and
authd for every target in the file. The command fails if any answer differs.

Examples:

    authd domain import customers.csv --dry-run
    authd domain import customers.csv
    authd domain import customers.csv --dry-run --compare-with 192.0.2.53
    export-customers | authd domain import -
`
}

// importRetryTimeout is how long an import retries a request while the cluster is busy or has no
// leader.
const importRetryTimeout = time.Minute

// An importReport is the output of "authd domain import".
type importReport struct {
	Changes       []importfile.RecordChange `json:"records_to_change,omitempty"`
	Differences   []importfile.Difference   `json:"differing_domains,omitempty"`
	SharedTargets map[string]int            `json:"domain_count_by_shared_target,omitempty"`
	Comparison    answerComparison          `json:"comparison,omitzero"`

	Added    int  `json:"added_count"`
	Existing int  `json:"existing_count"`
	Rejected int  `json:"rejected_count"` // passed validation, but failed when applied
	Invalid  int  `json:"invalid_line_count"`
	DryRun   bool `json:"dry_run"`
}

func (c *domainImportCmd) Run(s *session) error {
	list, err := s.startImport(c.File)
	if err != nil {
		return err
	}
	r := importReport{DryRun: c.DryRun}
	if c.CompareWith != "" { // before the dry run clears shared targets
		if r.Comparison, err = c.compareAnswers(s, list.Items); err != nil {
			return err
		}
	}
	bar := newProgressBar(s.Stderr, "checked", len(list.Items))
	result, err := importfile.DryRun(s.Ctx, s.api, list.Items, bar.update)
	bar.finish()
	if err != nil {
		return fmt.Errorf("checking %s: %w", c.File, err)
	}
	bad := slices.Concat(list.BadLines, result.BadLines)
	printBadLines(s.Stderr, bad)
	if len(bad) > 0 && !c.SkipInvalid {
		const format = "%d of %s failed validation, so nothing was changed: " +
			"fix the errors, or import the valid lines with --skip-invalid"
		return fmt.Errorf(format, len(bad), english.Count(len(bad)+len(result.Accepted), "line"))
	}
	if result.Added > 0 && mayOmitChosenHosts(result.Accepted) {
		fmt.Fprintln(s.Stderr, "warning: no line has a tracking_domain or a return_path_domain. If your application "+
			"has chosen such names, add those columns, or give the names later with \"authd domain set\"")
	}
	r.Invalid = len(bad)
	r.SharedTargets = result.SharedTargets
	if !c.DryRun {
		result, err = s.importDomains(result.Accepted)
		printBadLines(s.Stderr, result.BadLines)
		if err != nil {
			return err
		}
		r.Rejected = len(result.BadLines)
	}
	r.Added = result.Added
	r.Existing = len(result.Accepted) - result.Added
	r.Changes = result.Changes
	r.Differences = result.Differences
	err = s.printTableOrJSON(r, r.print)
	if n := len(r.Comparison.Differences); n > 0 {
		return fmt.Errorf("%d of %s did not match", n, english.Count(r.Comparison.NumQueries, "answer"))
	}
	if r.Rejected > 0 {
		return fmt.Errorf("%s passed validation but could not be imported", english.Count(r.Rejected, "line"))
	}
	if dropped, _ := r.splitDifferences(); len(dropped) > 0 {
		return fmt.Errorf("cannot import the key on %s, because an existing domain takes no key",
			english.Count(len(dropped), "line"))
	}
	return err
}

// mayOmitChosenHosts reports whether an import file may have lost the names that the application
// chose for bounce hosts and link hosts. That is so if an item recreates a domain in CNAME mode
// under its earlier ID, and no item has such a name.
func mayOmitChosenHosts(items []api.ImportItem) bool {
	isRecovered := func(item api.ImportItem) bool { return item.ID != "" && item.Mode != api.ModeDelegated }
	namesHost := func(item api.ImportItem) bool { return item.ChosenHosts != api.ChosenHosts{} }
	return slices.ContainsFunc(items, isRecovered) && !slices.ContainsFunc(items, namesHost)
}

// splitDifferences divides the differences between the import file and the existing domains into
// two lists: those which say that a line's key was not imported, and all others.
func (r *importReport) splitDifferences() (droppedKeys, others []importfile.Difference) {
	for _, d := range r.Differences {
		if d.IsDroppedKey() {
			droppedKeys = append(droppedKeys, d)
		} else {
			others = append(others, d)
		}
	}
	return droppedKeys, others
}

func (r *importReport) print(w io.Writer) {
	verb := "added"
	if r.DryRun {
		verb = "would be added"
	}
	fmt.Fprintf(w, "%s %s, %d already present", english.Count(r.Added, "domain"), verb, r.Existing)
	if r.Invalid > 0 {
		fmt.Fprintf(w, ", %s skipped", english.Count(r.Invalid, "invalid line"))
	}
	if r.Added+r.Rejected+len(r.Differences) == 0 {
		fmt.Fprint(w, ": nothing to change")
	}
	fmt.Fprintln(w)
	if r.Invalid > 0 {
		fmt.Fprint(w, `
authd does not sign mail from the domains on the skipped lines. Before you switch your mail servers, import these
domains too, or keep signing for them with your own keys. See docs/how-to/migrate.md, "List your customers".
`)
	}
	if len(r.SharedTargets) > 0 {
		fmt.Fprint(w, `
These CNAME targets are shared by several customers. Keep their existing records. authd cannot rotate a shared key.
Rotation starts for each customer who adds their own CNAME records (authd domain list --problem import_unfinished).

`)
		writeRow(w, "NAME", "DOMAINS")
		for _, name := range slices.Sorted(maps.Keys(r.SharedTargets)) {
			writeRow(w, name, r.SharedTargets[name])
		}
	}
	droppedKeys, others := r.splitDifferences()
	if len(others) > 0 {
		fmt.Fprint(w, "\nThese domains differ from the file. To change one, use \"authd domain set\".\n\n")
		writeObjects(w, others, "line", "domain", "field", "current_value")
	}
	if len(droppedKeys) > 0 {
		fmt.Fprint(w, `
These domains exist already, so they do not get the key on their line. authd does not sign for a pending domain:
run "authd domain purge ID --reason TEXT", and repeat the import. The domain then has a new ID, and new records.
Any other domain keeps its current key: if that key is the right one, remove key_file and selector from the line.

`)
		writeRow(w, "LINE", "DOMAIN", "ID", "CURRENT KEY")
		for _, d := range droppedKeys {
			writeRow(w, d.Line, d.Domain, d.DomainID, d.CurrentValue)
		}
	}
	if len(r.Changes) > 0 {
		fmt.Fprintf(w, `
%s must change, because authd does not serve the old targets. If you own those names, customers need
not act: make each old target a CNAME for the new one (see docs/how-to/migrate.md).
`, english.Count(len(r.Changes), "record"))
		if r.DryRun {
			fmt.Fprint(w, `Alternatively, have the nodes serve the old targets. Before the import, run: authd zone add ZONE --no-used-for-new-domains
A zone that needs its own records at spf, bounce or another name that authd reserves must stay where it is.
`)
		}
		writeRow(w, "\nLINE", "NAME", "TYPE", "CURRENT TARGET", "REQUIRED TARGET")
		for _, c := range r.Changes {
			writeRow(w, c.Line, c.Name, c.Type, c.OldValue, c.NewValue)
		}
	}
	if r.Comparison.NumQueries > 0 {
		fmt.Fprintln(w)
		printComparison(w, &r.Comparison)
	}
}

// startImport makes the session retry for importRetryTimeout, and parses file, or standard input if
// file is "-". The paths of key files are relative to the file's directory.
func (s *session) startImport(file string) (list importfile.List, err error) {
	s.config.RetryTimeout = importRetryTimeout
	if s.api, err = api.NewClient(s.config); err != nil {
		return list, err
	}
	in := s.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return list, err
		}
		defer f.Close()
		in = f
	}
	list, err = importfile.Read(in, func(path string) (string, error) {
		if !filepath.IsAbs(path) {
			path = filepath.Join(filepath.Dir(file), path)
		}
		return readKeyFile(path)
	})
	if err != nil {
		err = fmt.Errorf("reading %s: %w", file, err)
	}
	return list, err
}

// importDomains adds items, and shows a progress bar.
func (s *session) importDomains(items []api.ImportItem) (importfile.Result, error) {
	bar := newProgressBar(s.Stderr, "imported", len(items))
	defer bar.finish()
	result, err := importfile.Import(s.Ctx, s.api, items, bar.update)
	if err != nil {
		const format = "%w\n  %s imported or already present; run the same command again to continue"
		err = fmt.Errorf(format, err, english.Count(len(result.Accepted), "domain"))
	}
	return result, err
}

func printBadLines(w io.Writer, bad []importfile.BadLine) {
	slices.SortStableFunc(bad, func(a, b importfile.BadLine) int { return a.Line - b.Line })
	for _, b := range bad {
		fmt.Fprintf(w, "line %d: %s\n", b.Line, b.Reason)
	}
}

// maxKeyFileSize limits the size of a key file. A 4096-bit key in PEM needs 3.3 KiB.
const maxKeyFileSize = 16 << 10

// readKeyFile reads a key file. It does not parse the key, because the server detects the format.
func readKeyFile(path string) (string, error) {
	data, err := textfile.ReadAtMost(path, maxKeyFileSize+1)
	if err != nil {
		return "", fmt.Errorf("reading key: %w", err)
	}
	if len(data) > maxKeyFileSize {
		return "", fmt.Errorf("reading key from %s: file is too large for a key (limit: %d bytes)",
			path, maxKeyFileSize)
	}
	// JSON cannot carry invalid UTF-8, but the text around a PEM block is only a comment.
	if !utf8.Valid(data) && !bytes.Contains(data, []byte("-----BEGIN ")) {
		return "", fmt.Errorf("reading key from %s: file is not plain text: want a key in PEM or base64", path)
	}
	return strings.ToValidUTF8(string(data), "?"), nil
}

// An answerComparison is the result of querying two name servers for the targets in an import file.
type answerComparison struct {
	NumQueries  int                `json:"query_count"`
	Differences []answerDifference `json:"differences"`
}

// An answerDifference is a query that the old name server and authd answer differently.
type answerDifference struct {
	ImportFileLine  int    `json:"line"`
	Domain          string `json:"domain"`
	Name            string `json:"name"`
	Type            string `json:"type"`
	OldServerAnswer string `json:"old_server_answer"`
	AuthdAnswer     string `json:"authd_answer"`
}

// compareAnswers queries the old name server and an authd node for every target in rows.
func (c *domainImportCmd) compareAnswers(s *session, rows []api.ImportItem) (out answerComparison, err error) {
	oldAddr, err := addDefaultDNSPort(c.CompareWith)
	if err != nil {
		return out, fmt.Errorf("--compare-with: %w", err)
	}
	ownAddr, err := addDefaultDNSPort(c.CompareNode)
	if c.CompareNode == "" {
		ownAddr, err = dnsAddrFromAPIAddr(s.addr)
	}
	if err != nil {
		return out, fmt.Errorf("--compare-node: %w", err)
	}
	var questions []zone.Question
	var questionRows []*api.ImportItem
	for i := range rows {
		list, err := questionsForCNAMETargets(rows[i].CNAMETargets)
		if err != nil {
			return out, fmt.Errorf("line %d: %w", rows[i].Line, err)
		}
		for _, q := range list {
			questions = append(questions, q)
			questionRows = append(questionRows, &rows[i])
		}
	}
	if len(questions) == 0 {
		return out, fmt.Errorf("%s has no targets to compare: list the customers' CNAMEs in the column cname_targets",
			c.File)
	}
	client := zone.NewClient()
	defer client.Close()
	diffs, err := client.Compare(s.Ctx, oldAddr, ownAddr, questions)
	if err != nil {
		return out, hintError{err,
			"check that --compare-with is the old name server and --compare-node is an authd name server, " +
				"and include the port if it is not 53"}
	}
	out = answerComparison{NumQueries: len(questions), Differences: []answerDifference{}}
	for _, d := range diffs {
		q, r := questions[d.Index], questionRows[d.Index]
		if q.Type == dnsdata.TypeTXT && isCompatibleDKIMRecord(d.Old, d.New) {
			continue
		}
		out.Differences = append(out.Differences,
			answerDifference{r.Line, r.Domain, q.Name.Host(), q.Type.String(), d.Old, d.New})
	}
	return out, nil
}

func printComparison(w io.Writer, c *answerComparison) {
	if len(c.Differences) == 0 {
		fmt.Fprintf(w, "%s compared, no differences\n", english.Count(c.NumQueries, "answer"))
		return
	}
	writeRow(w, "LINE", "NAME", "TYPE", "OLD SERVER", "AUTHD")
	for _, d := range c.Differences {
		writeRow(w, d.ImportFileLine, d.Name, d.Type, truncateMiddle(d.OldServerAnswer), truncateMiddle(d.AuthdAnswer))
	}
}

// truncateMiddle shortens long text by removing its middle. It keeps the end, because public keys
// share a common prefix.
func truncateMiddle(text string) string {
	const maxLen, tailLen = 60, 24
	if len(text) <= maxLen {
		return text
	}
	return text[:maxLen-tailLen] + "…" + text[len(text)-tailLen:]
}

// questionsForCNAMETargets returns the DNS questions that mail receivers and link clicks generate
// for the CNAME targets in t.
func questionsForCNAMETargets(t *api.CNAMETargets) (list []zone.Question, err error) {
	if t == nil {
		return nil, nil
	}
	add := func(host string, types ...dnsdata.Type) {
		if host == "" || err != nil {
			return
		}
		var n dnsdata.Name
		if n, err = dnsdata.ParseHost(host); err != nil {
			err = fmt.Errorf("cname_targets: %w", err)
			return
		}
		for _, qtype := range types {
			list = append(list, zone.Question{Name: n, Type: qtype})
		}
	}
	for _, key := range t.DKIM {
		add(key, dnsdata.TypeTXT)
	}
	add(t.Bounce, dnsdata.TypeMX, dnsdata.TypeTXT)
	add(t.Tracking, dnsdata.TypeA, dnsdata.TypeAAAA)
	return list, err
}

// isCompatibleDKIMRecord reports whether the DKIM record new can replace old. That is the case if
// both have the same public key, regardless of formatting, or if old has no key, because authd may
// already publish the next key there.
func isCompatibleDKIMRecord(old, new string) bool {
	oldKey, oldOK := parseDKIMPublicKey(old)
	newKey, newOK := parseDKIMPublicKey(new)
	return oldOK && newOK && (oldKey == "" || oldKey == newKey)
}

// parseDKIMPublicKey returns the p= tag of a DKIM record without white space, or "" if the key is
// revoked or there is no record. For any other text, ok is false.
func parseDKIMPublicKey(text string) (key string, ok bool) {
	key, ok = mailauth.DKIMKeyTag(text)
	return key, ok || text == zone.NoRecords
}

// addDefaultDNSPort returns the address of a name server as host:port, using port 53 if it has
// none.
func addDefaultDNSPort(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host, port = strings.Trim(address, "[]"), "53"
	}
	if host == "" || strings.ContainsAny(host+port, "/ ") {
		return "", fmt.Errorf("%q is not a valid name server address, such as 192.0.2.53", importfile.Truncate(address))
	}
	return net.JoinHostPort(host, port), nil
}

// dnsAddrFromAPIAddr returns port 53 on the host of the first API address in the comma-separated
// list addr. A Unix socket maps to 127.0.0.1.
func dnsAddrFromAPIAddr(addr string) (string, error) {
	addr, _, _ = strings.Cut(addr, ",")
	if strings.HasPrefix(addr, "unix:") {
		return "127.0.0.1:53", nil
	}
	if !strings.Contains(addr, "://") {
		addr = "https://" + addr
	}
	u, err := url.Parse(addr)
	if err != nil || u.Hostname() == "" {
		return "", fmt.Errorf("API address %q has no host: specify the address of an authd name server",
			importfile.Truncate(addr))
	}
	return net.JoinHostPort(u.Hostname(), "53"), nil
}
