package cli

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/cluster/auditlog"
	"authd/cluster/state/audit"
	"authd/internal/cmdenv"
)

// auditCmd implements "authd audit".
type auditCmd struct {
	clientFlags

	List   auditListCmd   `cmd:"" help:"List changes in the audit log."`
	Verify auditVerifyCmd `cmd:"" help:"Verify that no entry was modified, inserted or removed."`
}

func (auditCmd) Help() string {
	return `    authd audit list
    authd audit verify
`
}

type auditListCmd struct {
	Domain string        `placeholder:"DOMAIN" help:"Show only changes to this domain, even if it has been deleted."`
	Actor  string        `placeholder:"TOKEN" help:"Show only changes made with this token ID, such as 4be0643f1d98573b. Use local for changes made by root on a node."`
	Type   string        `placeholder:"TYPE" help:"Show only changes of this type, such as domain.deleted, key or pool."`
	Manual bool          `help:"Omit changes that authd made automatically."`
	Within time.Duration `xor:"since" placeholder:"DURATION" help:"Show only changes within this period, such as 2h."`
	Since  dateFlag      `xor:"since" placeholder:"DATE" help:"Show only changes on or after this date (UTC), such as 2027-01-31."`
	Until  dateFlag      `placeholder:"DATE" help:"Show only changes on or before this date (UTC)."`
	After  int64         `with:"follow," default:"-1" placeholder:"N" help:"Show the changes after change N, instead of the most recent ones."`
	Limit  int           `default:"50" help:"Maximum number of changes to show (default: ${default})."`
	Follow bool          `alone:"" short:"f" help:"Stream changes as they happen, starting now or at --after."`
}

func (auditListCmd) Help() string {
	return `Changes are listed oldest first, with the old and the new values.

    authd audit list
    authd audit list --domain acme.example --manual
    authd audit list --type domain.deleted --within 2h
    authd audit list --follow
    authd audit list --after 0 --limit 1000 -o json

With --follow and -o json, each line is a JSON object. If the connection drops, the command
reconnects without missing changes.
`
}

func (c *auditListCmd) Run(s *session) error {
	switch {
	case c.Follow:
		return c.followEvents(s)
	case c.Limit < 1:
		return cmdenv.Usagef("--limit must be at least 1, but is %d", c.Limit)
	case c.Within < 0:
		return cmdenv.Usagef("--within must be a positive duration such as 2h, but is %s", c.Within)
	}
	items, err := c.fetchEvents(s)
	if err != nil {
		return err
	}
	if s.outputJSON {
		return printJSON(s.Stdout, items)
	}
	_, err = io.WriteString(s.Stdout, formatEvents(items, terminalWidth(s.Stdout)))
	return err
}

// formatEvents returns a table of events that is at most width columns wide. If width is 0, each
// event has one line, as grep needs.
func formatEvents(events []api.Event, width int) string {
	return wrapLines(formatTable(func(w io.Writer) {
		writeRow(w, "CHANGE", "TIME", "ACTOR", "DESCRIPTION (REASON)")
		for _, e := range events {
			writeRow(w, e.Seq, formatTime(&e.Time), e.Actor, describeWithReason(e))
		}
	}), width)
}

func describeWithReason(e api.Event) string {
	if e.Reason == "" {
		return e.Describe()
	}
	return e.Describe() + " (" + e.Reason + ")"
}

func (c *auditListCmd) auditFilter() api.AuditFilter {
	f := api.AuditFilter{Type: c.Type, Actor: c.Actor, Domain: c.Domain, ManualOnly: c.Manual, Since: c.Since.Time}
	if c.Within > 0 {
		f.Since = time.Now().Add(-c.Within)
	}
	if !c.Until.IsZero() {
		f.Until = c.Until.AddDate(0, 0, 1)
	}
	return f
}

// fetchEvents returns the audit events that follow --after, or else the most recent ones, oldest
// first.
func (c *auditListCmd) fetchEvents(s *session) ([]api.Event, error) {
	const maxPageSize = 1000
	f := c.auditFilter()
	items := []api.Event{}
	after := c.After
	before := uint64(0)
	for {
		var page api.AuditPage
		var err error
		limit := min(c.Limit-len(items), maxPageSize)
		if c.After >= 0 {
			page, err = s.api.ListAuditEvents(s.Ctx, f, after, limit)
		} else {
			page, err = s.api.ListLatestAuditEvents(s.Ctx, f, before, limit)
		}
		if err != nil {
			return nil, err
		}
		items = append(items, page.Items...)
		if page.NextCursor == nil || len(items) >= c.Limit {
			break
		}
		after, before = int64(*page.NextCursor), *page.NextCursor
	}
	if c.After < 0 {
		slices.Reverse(items)
	}
	return items, nil
}

// A dateFlag is a flag value of the form YYYY-MM-DD. It holds midnight UTC of that day.
type dateFlag struct{ time.Time }

func (d *dateFlag) UnmarshalText(text []byte) (err error) {
	if d.Time, err = time.Parse(time.DateOnly, string(text)); err != nil {
		return fmt.Errorf("invalid date %q: use the format 2027-01-31", text)
	}
	return nil
}

// followEvents prints audit events as they occur, one per line, until the command is interrupted.
func (c *auditListCmd) followEvents(s *session) error {
	for e, err := range s.api.Events(s.Ctx, c.After) {
		if s.Ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		if err := s.printEvent(e); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) printEvent(e api.Event) error {
	if s.outputJSON {
		return json.NewEncoder(s.Stdout).Encode(e)
	}
	_, err := fmt.Fprintf(s.Stdout, "%d %s %s: %s\n", e.Seq, formatTime(&e.Time), e.Actor, describeWithReason(e))
	return err
}

type auditVerifyCmd struct {
	Files     []string `arg:"" optional:"" name:"file" type:"existingfile" help:"One node's audit log files or key access log files, in order (default: the entries that the cluster retains, read through the API)."`
	AllowGaps bool     `help:"Accept files that record a gap in the log."`
	Node      string   `help:"The node that wrote the key access log files. Their end is checked against the cluster's record."`
}

func (auditVerifyCmd) Help() string {
	return `The cluster retains the last 100,000 changes. Every node also writes all changes to files in the
"audit" subdirectory of its data directory. The entries form a SHA-256 hash chain, which lets
this command detect modified, inserted and removed entries. To detect a truncated log, compare its last
hash with that of another node or of the cluster.

The oldest files may be absent because you moved them or the node deleted them (see [audit] in its
configuration file). The remaining files are still verified, and a file missing between them is
reported. If no entry is left, the command says so, and succeeds.

The "reads" subdirectory holds the key access log, which records the token that fetched each private
key. It is verified in the same way. With --node, the command also checks the end of that node's
last file against the cluster's record.

    authd audit verify
    authd audit verify /var/lib/authd-dns/audit/audit-*.jsonl
    authd audit verify --node node-1 /var/lib/authd-dns/reads/reads-*.jsonl
`
}

// Run verifies the hash chain of the audit log or of a node's key access log.
func (c *auditVerifyCmd) Run(s *session) (err error) {
	if c.AllowGaps && len(c.Files) == 0 {
		return cmdenv.Usagef("--allow-gaps requires log files")
	}
	var keyLog *api.KeyAccessLogHead
	if c.Node != "" {
		if keyLog, err = fetchKeyAccessLog(s, c.Node); err != nil {
			return err
		}
	}
	var chain *auditlog.Verifier
	if len(c.Files) == 0 {
		chain, err = verifyClusterAuditLog(s)
	} else {
		chain, err = verifyLogFiles(c.Files, keyLog)
	}
	if err != nil {
		return err
	}
	if c.Node != "" && chain.NumEntries > 0 && !chain.HasKeyReads {
		return cmdenv.Usagef("--node requires key access log files")
	}
	for _, g := range chain.Gaps {
		// After a restore, the numbers go back, so a gap is not always a range of missing entries.
		fmt.Fprintf(s.Stderr, "the chain breaks after entry %d, and resumes at %d: %s\n", g.After, g.Until+1, g.Reason)
	}
	noun := "change"
	if chain.HasKeyReads {
		noun = "key read"
	}
	unchecked := ""
	if chain.FirstSeq > 1 {
		unchecked = fmt.Sprintf(" from %s %d onward (earlier entries were not checked)", noun, chain.FirstSeq)
	}
	seq, hash := chain.Head()
	result := map[string]any{
		"entries": chain.NumEntries,
		"first":   chain.FirstSeq,
		"last":    seq,
		"hash":    hash.String(),
		"gaps":    len(chain.Gaps),
	}
	summary := fmt.Sprintf("verified %s (%d to %d): the hash chain is intact%s",
		english.Count(chain.NumEntries, noun), chain.FirstSeq, seq, unchecked)
	if chain.NumEntries == 0 {
		summary = fmt.Sprintf("nothing to verify: the entries up to %d have expired or were removed", seq)
	}
	if err := s.printLineOrJSON(result, "%s; last hash %s", summary, hash); err != nil {
		return err
	}
	if len(chain.Gaps) > 0 && !c.AllowGaps {
		return fmt.Errorf("the files record %s; to accept gaps, add --allow-gaps",
			english.Count(len(chain.Gaps), "gap"))
	}
	return nil
}

// verifyClusterAuditLog verifies the hash chain of the recent audit events that the cluster
// retains.
func verifyClusterAuditLog(s *session) (*auditlog.Verifier, error) {
	page, err := s.api.ListAuditEvents(s.Ctx, api.AuditFilter{}, -1, 1000)
	if err != nil {
		return nil, err
	}
	base, err := audit.ParseHash(page.HashBeforeOldest)
	if err != nil {
		return nil, err
	}
	chain := auditlog.NewVerifierAfter(page.OldestSeq-1, base)
	for {
		for _, item := range page.Items {
			e := audit.Event(item)
			if err := chain.VerifyEvent(&e); err != nil {
				return nil, err
			}
		}
		if page.NextCursor == nil {
			break
		}
		if page, err = s.api.ListAuditEvents(s.Ctx, api.AuditFilter{}, int64(*page.NextCursor), 1000); err != nil {
			return nil, err
		}
	}
	if seq, hash := chain.Head(); seq != page.NewestSeq || hash.String() != page.HeadHash {
		return nil, fmt.Errorf("the chain ends at entry %d with hash %s, "+
			"but the cluster reports entry %d with hash %s", seq, hash, page.NewestSeq, page.HeadHash)
	}
	return &chain, nil
}

// verifyLogFiles verifies that the named files of one node form a hash chain. If keyLog is not nil,
// the chain must also contain the last entry that the cluster recorded for that node.
func verifyLogFiles(names []string, keyLog *api.KeyAccessLogHead) (*auditlog.Verifier, error) {
	chain := new(auditlog.Verifier)
	matchesHead := keyLog == nil || keyLog.EntryCount == 0
	for _, name := range names {
		err := forEachLine(name, func(line []byte) error {
			_, err := chain.VerifyLine(line)
			seq, hash := chain.Head()
			matchesHead = matchesHead || seq == keyLog.EntryCount && hash.String() == keyLog.HeadHash
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	// Once all entries have expired, only a header remains, which names the last one.
	seq, _ := chain.Head()
	if err := chain.CheckNotEmpty(); err != nil && seq == 0 {
		return nil, err
	}
	if !matchesHead {
		return nil, fmt.Errorf("the cluster recorded entry %d of %s with hash %s, "+
			"but the files do not contain it and end at entry %d", keyLog.EntryCount, keyLog.Node, keyLog.HeadHash, seq)
	}
	return chain, nil
}

func fetchKeyAccessLog(s *session, node string) (*api.KeyAccessLogHead, error) {
	cluster, err := s.api.GetStatus(s.Ctx)
	if err != nil {
		return nil, err
	}
	for _, head := range cluster.KeyAccessLogs {
		if head.Node == node {
			return &head, nil
		}
	}
	return nil, fmt.Errorf("the cluster has no record of a key access log for node %q", node)
}

// forEachLine calls fn for each line of the named file, without the newline. It returns an error if
// the last line is incomplete.
func forEachLine(name string, fn func(line []byte) error) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	r := bufio.NewReader(file)
	for lineNum := 1; ; lineNum++ {
		line, err := r.ReadBytes('\n')
		if err == io.EOF && len(line) == 0 {
			return nil
		}
		if err == io.EOF {
			return fmt.Errorf("line %d is incomplete; the node may still be writing it", lineNum)
		}
		if err != nil {
			return err
		}
		if err := fn(bytes.TrimSuffix(line, []byte("\n"))); err != nil {
			return fmt.Errorf("line %d: %w", lineNum, err)
		}
	}
}
