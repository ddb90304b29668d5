package cli

import (
	"fmt"
	"io"
	"slices"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
)

// auditLogCmd implements "authd log", which reads the audit log.
type auditLogCmd struct {
	clientFlags

	Domain string        `placeholder:"DOMAIN" help:"Only changes of this domain, even if it ended."`
	By     string        `placeholder:"TOKEN" help:"Only changes made with this access token, such as 4be0643f1d98573b; local: by root on a node."`
	Type   string        `placeholder:"TYPE" help:"Only changes of this type, such as domain.removed or key.*."`
	People bool          `help:"Leave out what authd did automatically."`
	Within time.Duration `xor:"since" placeholder:"TIME" help:"Only changes within this time, such as 2h."`
	From   dateFlag      `xor:"since" placeholder:"DAY" help:"Only changes from this day on, such as 2027-01-31 (UTC)."`
	To     dateFlag      `placeholder:"DAY" help:"Only changes until the end of this day."`
	After  int64         `with:"follow," default:"-1" placeholder:"N" help:"Show the changes after this one, instead of the latest."`
	Limit  int           `default:"50" help:"The highest number of changes to show (default ${default})."`
	Follow bool          `alone:"" short:"f" help:"Print all changes from now on, or after --after, as they happen."`

	Undo uint64 `alone:"" placeholder:"N" help:"Bring back what this change replaced. Revoked keys, ended tokens and secrets stay as they are."`

	Verify bool     `alone:"" help:"Check that no change was altered, added or taken away."`
	Files  []string `with:"verify" arg:"" optional:"" name:"file" type:"existingfile" help:"With --verify: audit files of one node, or its journal of key reads, in order (default: ask the API for what the cluster remembers)."`
	Gaps   bool     `with:"file" help:"With --verify: accept files that say that changes are missing."`
	Node   string   `with:"verify" help:"With --verify and files of key reads: the node they come from. The command asks the API where they end."`
}

func (auditLogCmd) Help() string {
	return `The newest change comes last. Those with a star can be undone, with --undo: changes that only an admin can make,
such as those of pools and zones. With a tenant's token you see that tenant's changes.

    authd log
    authd log --domain acme.example --people
    authd log --undo 1234
    authd log --type domain.leaving --within 2h
    authd log --follow
    authd log --after 0 --limit 1000 -o json

With --follow and -o json, each line is a JSON object. If the connection breaks, the command connects again and misses nothing.

The cluster remembers the last 100,000 changes. Every node also writes all changes to files, in the
directory audit of its data directory. Each change contains a SHA-256 of itself and the change before it. So --verify finds changes that
were altered, added or removed. If the last changes were cut off, only the last hash shows it: compare
it with that of another node, or of the cluster.

Old files may be missing at the beginning, because the node removed them ([audit] in its configuration
file) or you moved them. The rest is still checked. A file that is missing in the middle is reported.

The directory "reads" next to it records which token got which private key. It is checked in the same way.
With --node, the command also asks the cluster where that node's last file ended.

    authd log --verify
    authd log --verify /var/lib/authd-dns/audit/audit-*.jsonl
    authd log --verify --node node-1 /var/lib/authd-dns/reads/reads-*.jsonl
`
}

func (c *auditLogCmd) Run(s *session) error {
	switch {
	case c.Verify:
		return c.runVerify(s)
	case c.Undo != 0:
		return c.runUndo(s)
	case c.Follow:
		return c.followEvents(s)
	case c.Limit < 1:
		return cmdenv.Usagef("--limit: %d is not a number of changes", c.Limit)
	case c.Within < 0:
		return cmdenv.Usagef("--within: %s is not a time such as 2h", c.Within)
	}
	items, err := c.fetchEvents(s)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(items, func(w io.Writer) { printAuditEvents(w, items) })
}

// runUndo sends the undo request that is stored in the audit event selected by --undo.
func (c *auditLogCmd) runUndo(s *session) error {
	page, err := s.api.Audit(s.Ctx, api.AuditFilter{}, int64(c.Undo)-1, 1)
	if err != nil {
		return err
	}
	if len(page.Items) == 0 || page.Items[0].Seq != c.Undo {
		return fmt.Errorf("change %d does not exist, or is no longer kept: authd log shows the kept changes", c.Undo)
	}
	request := page.Items[0].Undo()
	if request == nil {
		return fmt.Errorf("change %d cannot be undone: authd log marks with a star those that can", c.Undo)
	}
	if err := s.api.Undo(s.Ctx, *request, api.WithReason(fmt.Sprintf("undoes change %d", c.Undo))); err != nil {
		return err
	}
	return s.printLineOrJSON(request, "change %d is undone: %s %s %s", c.Undo, request.Method, request.Path, request.Body)
}

func (c *auditLogCmd) auditFilter() api.AuditFilter {
	f := api.AuditFilter{Type: c.Type, Actor: c.By, Domain: c.Domain, ManualOnly: c.People, Since: c.From.Time}
	if c.Within > 0 {
		f.Since = time.Now().Add(-c.Within)
	}
	if !c.To.IsZero() {
		f.Until = c.To.AddDate(0, 0, 1)
	}
	return f
}

// fetchEvents returns the audit events that follow --after, or else the most recent ones, oldest
// first.
func (c *auditLogCmd) fetchEvents(s *session) ([]api.Event, error) {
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
			page, err = s.api.Audit(s.Ctx, f, after, limit)
		} else {
			page, err = s.api.LatestAudit(s.Ctx, f, before, limit)
		}
		if err != nil {
			return nil, err
		}
		items = append(items, page.Items...)
		if page.Next == nil || len(items) >= c.Limit {
			break
		}
		after, before = int64(*page.Next), *page.Next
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
		return fmt.Errorf("%q is not a day such as 2027-01-31", text)
	}
	return nil
}

func printAuditEvents(w io.Writer, items []api.Event) {
	writeRow(w, "CHANGE", "AT", "ACTOR", "WHAT", "REASON")
	for _, e := range items {
		star := ""
		if e.Undo() != nil {
			star = "*"
		}
		writeRow(w, fmt.Sprint(e.Seq, star), formatTime(&e.Time), e.Actor, describeEvent(e), e.Reason)
	}
}
