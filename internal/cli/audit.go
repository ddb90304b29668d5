package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/zone/dnsdata"
)

// auditCmd implements "authd audit".
type auditCmd struct {
	clientFlags

	List auditListCmd `cmd:"" help:"List changes in the audit log."`
}

func (auditCmd) Help() string {
	return `The cluster retains the last 100,000 changes. Every node also writes each change to its log.

    authd audit list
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
	After  *int64        `with:"follow," placeholder:"N" help:"Show the changes after change N, instead of the most recent ones."`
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
	case c.After != nil && *c.After < 0:
		return cmdenv.Usagef("--after must be 0 or the number of a change, but is %d", *c.After)
	case !c.Until.IsZero() && !c.auditFilter().Since.Before(c.auditFilter().Until):
		return cmdenv.Usagef("--until is before the start of the period: specify a later date")
	case c.Follow:
		return c.followEvents(s)
	}
	items, warning, err := c.fetchEvents(s)
	if err == nil && len(items) == 0 {
		err = cmp.Or(checkEventType(c.Type), s.checkActor(c.Actor), s.checkAuditedDomain(c.Domain))
	}
	if err != nil {
		return err
	}
	if s.outputJSON {
		err = printJSON(s.Stdout, items)
	} else {
		_, err = io.WriteString(s.Stdout, formatEvents(items, terminalWidth(s.Stdout)))
	}
	if warning != "" {
		fmt.Fprintln(s.Stderr, "authd: warning:", warning)
	}
	s.warnIfLeaderless()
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
	e = e.MapValues(dnsdata.ExpandGenericValues)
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

// maxAuditPageSize is the most events that the API returns at once.
const maxAuditPageSize = 1000

// startSeq returns the value of --after, or -1 without that flag.
func (c *auditListCmd) startSeq() int64 {
	if c.After == nil {
		return -1
	}
	return *c.After
}

// fetchEvents returns up to --limit audit events, oldest first: those that follow --after, or else
// the most recent ones. It returns a warning if the result may omit matching events. Otherwise an
// intruder could hide a change by making many harmless ones, which push it out of the result.
func (c *auditListCmd) fetchEvents(s *session) (items []api.Event, warning string, err error) {
	f := c.auditFilter()
	items = []api.Event{}
	after := c.startSeq()
	before := uint64(0)
	var page api.AuditPage
	for {
		limit := min(c.Limit-len(items), maxAuditPageSize-1) + 1 // one more shows whether the list is complete
		if c.After != nil {
			page, err = s.api.ListAuditEvents(s.Ctx, f, after, limit)
		} else {
			page, err = s.api.ListLatestAuditEvents(s.Ctx, f, before, limit)
		}
		if err != nil {
			return nil, "", err
		}
		items = append(items, page.Items...)
		if page.NextCursor == nil || len(items) > c.Limit {
			break
		}
		after, before = int64(*page.NextCursor), *page.NextCursor
	}
	if len(items) > c.Limit {
		items = items[:c.Limit]
		warning = "more changes match. To see them, raise --limit."
	} else if c.After == nil && page.OldestSeq > 1 {
		warning, err = describeDroppedEvents(s, f.Since)
	}
	if c.After == nil {
		slices.Reverse(items)
	}
	return items, warning, err
}

// describeDroppedEvents returns a warning that says where to find the audit events that the cluster
// no longer retains. It returns "" if all those events are older than since.
func describeDroppedEvents(s *session, since time.Time) (string, error) {
	page, err := s.api.ListAuditEvents(s.Ctx, api.AuditFilter{}, -1, 1)
	if err != nil || len(page.Items) == 0 || page.Items[0].Time.Before(since) {
		return "", err
	}
	return "the cluster has dropped changes up to " + formatTime(&page.Items[0].Time) + ". To find them, " +
		"run this on each node: journalctl -u authd-dns | grep msg=audit", nil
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
	for e, err := range s.api.Events(s.Ctx, c.startSeq()) {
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
		return json.NewEncoder(cmdenv.Unwrapped(s.Stdout)).Encode(e)
	}
	_, err := fmt.Fprintf(s.Stdout, "%d %s %s: %s\n", e.Seq, formatTime(&e.Time), e.Actor, describeWithReason(e))
	return err
}
