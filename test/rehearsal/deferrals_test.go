package rehearsal

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file records why messages are deferred in [TestRehearsal], so that the output of one run is
// enough to explain each cause.

// A party is one of the programs that can defer a message.
type party string

const (
	bySetUp       party = "the application, before a new customer's first message"
	byApplication party = "the application, after asking authd"
	byMailServer  party = "Postfix or its milter, at submission"
	byQueue       party = "Postfix, at delivery"
	byReceiver    party = "the receiver"
)

// A deferral is a failed attempt to pass on a message, which is then repeated.
type deferral struct {
	messageID string
	party     party
	reason    string // further lines, if any, are details
	at        time.Time
}

// A phase is a part of the day. It lasts until the next one begins.
type phase struct {
	start       time.Time
	description string
}

// A deferralCause describes the deferrals of one party, for one reason, in one phase.
type deferralCause struct {
	party  party
	reason string // without the details, and whatever else differs between messages
	phase  phase

	deferrals []deferral // in order
}

// beginPhase prints a line of progress, under which the following deferrals will be listed.
func (s *scorecard) beginPhase(format string, args ...any) {
	s.logf(format, args...)
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	s.phases = append(s.phases, phase{time.Now(), fmt.Sprintf(format, args...)})
}

// recordDeferral notes that p has just deferred a message, unless the day has ended.
func (s *scorecard) recordDeferral(messageID string, p party, reason string) {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	if s.ctx.Err() == nil {
		s.deferrals = append(s.deferrals, deferral{messageID, p, reason, time.Now()})
	}
}

// recordDelay notes how long a message took from its first attempt until it was judged.
func (s *scorecard) recordDelay(messageID string, d time.Duration) {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	s.delays[messageID] = d
}

// readMailServerLogs adds the deferrals in Postfix's queue, which no sender sees, and keeps the
// agent's log. The programs that wrote the logs in dir must have stopped.
func (s *scorecard) readMailServerLogs(dir string) {
	read := func(pattern string) string {
		var all strings.Builder
		files, _ := filepath.Glob(filepath.Join(dir, pattern)) // the patterns are valid
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				s.t.Error(err)
			}
			all.Write(text)
		}
		return all.String()
	}
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	s.deferrals = append(s.deferrals, queueDeferrals(read("postfix-*.log"), s.start)...)
	s.agentLog = slices.Sorted(strings.Lines(read("agent-*.log"))) // each line begins with its time
}

var (
	// postfixLogLine matches a time, a queue ID, and a Message-ID or the reason for a deferral.
	postfixLogLine = regexp.MustCompile(`(?m)^(\w{3} [ \d]\d [\d:]{8}) .*\]: (\w+): ` +
		`(?:message-id=(<.*>)|.* status=deferred \((.*)\))$`)
	ephemeralPort = regexp.MustCompile(`:\d{5}\b`)
)

// queueDeferrals returns the deferred deliveries in a log of Postfix that began after start.
func queueDeferrals(log string, start time.Time) (list []deferral) {
	messageIDs := map[string]string{} // by queue ID
	for _, match := range postfixLogLine.FindAllStringSubmatch(log, -1) {
		stamp, queueID, messageID, reason := match[1], match[2], match[3], match[4]
		if messageID != "" {
			messageIDs[queueID] = messageID
			continue
		}
		at, _ := time.ParseInLocation(time.Stamp, stamp, start.Location()) // the pattern has checked it
		at = at.AddDate(start.Year(), 0, 0)
		if at.Month() < start.Month() {
			at = at.AddDate(1, 0, 0)
		}
		list = append(list, deferral{cmp.Or(messageIDs[queueID], queueID), byQueue, reason, at})
	}
	return list
}

// domainOf returns the customer's domain in a Message-ID.
func domainOf(messageID string) string {
	return strings.TrimSuffix(messageID[strings.Index(messageID, "@")+1:], ">")
}

// groupByCause returns the causes of the deferrals, in the order in which they first appeared.
func groupByCause(deferrals []deferral, phases []phase) (causes []*deferralCause) {
	byTime := func(a, b deferral) int { return a.at.Compare(b.at) }
	for _, d := range slices.SortedStableFunc(slices.Values(deferrals), byTime) {
		reason, _, _ := strings.Cut(d.reason, "\n")
		reason = strings.ReplaceAll(reason, domainOf(d.messageID), "DOMAIN")
		reason = ephemeralPort.ReplaceAllString(reason, ":PORT")
		var current phase
		for _, p := range phases {
			if !p.start.After(d.at) {
				current = p
			}
		}
		i := slices.IndexFunc(causes, func(c *deferralCause) bool {
			return c.party == d.party && c.reason == reason && c.phase == current
		})
		if i < 0 {
			i = len(causes)
			causes = append(causes, &deferralCause{party: d.party, reason: reason, phase: current})
		}
		causes[i].deferrals = append(causes[i].deferrals, d)
	}
	return causes
}

// messageIDs returns the distinct messages among the deferrals.
func messageIDs(deferrals []deferral) (ids []string) {
	for _, d := range deferrals {
		ids = append(ids, d.messageID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// countDeferrals fills in the table's row for deferred messages. The caller must hold s.figuresMu.
func (s *scorecard) countDeferrals() {
	s.counts[messagesDeferred] = len(messageIDs(s.deferrals))
	byParty := map[party][]deferral{}
	for _, d := range s.deferrals {
		byParty[d.party] = append(byParty[d.party], d)
	}
	for p, deferrals := range byParty {
		s.reasons[messagesDeferred]["by "+string(p)] = len(messageIDs(deferrals))
	}
}

const timeFormat = "15:04:05.000"

// printDeferrals describes every cause of a deferral. The caller must hold s.figuresMu.
func (s *scorecard) printDeferrals(w io.Writer) {
	for i, c := range groupByCause(s.deferrals, s.phases) {
		first, last := c.deferrals[0], c.deferrals[len(c.deferrals)-1]
		ids := messageIDs(c.deferrals)
		var longest time.Duration
		numUndelivered := 0
		for _, id := range ids {
			delay, ok := s.delays[id]
			if !ok {
				numUndelivered++
			}
			longest = max(longest, delay)
		}
		fmt.Fprintf(w, "\nCause %d: deferred by %s\n", i+1, c.party)
		fmt.Fprintf(w, "  Reason    %s\n", c.reason)
		fmt.Fprintf(w, "  Phase     since %s: %s\n", c.phase.start.Format(timeFormat), c.phase.description)
		fmt.Fprintf(w, "  Attempts  %d, from %s to %s\n",
			len(c.deferrals), first.at.Format(timeFormat), last.at.Format(timeFormat))
		fmt.Fprintf(w, "  Messages  %d, of which %d never arrived; longest delay %.1f s\n",
			len(ids), numUndelivered, longest.Seconds())
		fmt.Fprintf(w, "  Example   %s: %s\n", domainOf(first.messageID), strings.ReplaceAll(first.reason, "\n", " | "))
		if c.party == byMailServer {
			s.printAgentLog(w, first.at, last.at)
		}
	}
}

// printAgentLog prints what the agent logged from shortly before start until shortly after end. Its
// reply to the sender does not say why it has no key, and there is none while it does not run.
func (s *scorecard) printAgentLog(w io.Writer, start, end time.Time) {
	const margin = 5 * time.Second
	for _, line := range s.agentLog {
		stamp, text, _ := strings.Cut(strings.TrimPrefix(line, "time="), " ")
		at, err := time.Parse(time.RFC3339, stamp)
		if err == nil && at.After(start.Add(-margin)) && at.Before(end.Add(margin)) {
			fmt.Fprintf(w, "  Agent     %s %s", at.Format(timeFormat), text)
		}
	}
}

// TestDeferralReport covers what a good day does not: deferrals in the queue, a message that meets
// several causes, and one that never arrives.
func TestDeferralReport(t *testing.T) {
	start := time.Date(2026, time.December, 31, 23, 59, 50, 0, time.Local)
	after := func(seconds time.Duration) time.Time { return start.Add(seconds * time.Second) }
	dir := t.TempDir()
	for name, text := range map[string]string{
		"postfix-1.log": "Dec 31 23:59:58 mx postfix/cleanup[7]: 3F2A1: message-id=<1@a.test>\n" +
			"Jan 01 00:00:02 mx postfix/smtp[8]: 3F2A1: to=<someone@receiver.example>, relay=none, delay=4, " +
			"dsn=4.4.1, status=deferred (connect to 127.0.0.60[127.0.0.60]:25: Connection refused)\n" +
			"Jan 01 00:00:04 mx postfix/smtp[8]: 3F2A1: to=<someone@receiver.example>, status=sent (250 ok)\n",
		"agent-1.log": "time=" + after(1).Format(time.RFC3339) + " level=WARN msg=meanwhile\n" +
			"time=" + after(60).Format(time.RFC3339) + " level=WARN msg=later\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	s := newScorecard(t)
	s.start = start
	s.phases = []phase{{start, "First."}, {after(10), "Second."}}
	s.deferrals = []deferral{
		{"<1@a.test>", byMailServer, "451 No key for a.test.\nDetail", after(2)},
		{"<2@b.test>", byMailServer, "451 No key for b.test.", after(3)},
		{"<1@a.test>", byMailServer, "451 No key for a.test.", after(4)},
	}
	s.recordDelay("<1@a.test>", 12*time.Second)
	s.readMailServerLogs(dir)

	var got strings.Builder
	s.printDeferrals(&got)
	const want = `
Cause 1: deferred by Postfix or its milter, at submission
  Reason    451 No key for DOMAIN.
  Phase     since 23:59:50.000: First.
  Attempts  3, from 23:59:52.000 to 23:59:54.000
  Messages  2, of which 1 never arrived; longest delay 12.0 s
  Example   a.test: 451 No key for a.test. | Detail
  Agent     23:59:51.000 level=WARN msg=meanwhile

Cause 2: deferred by Postfix, at delivery
  Reason    connect to 127.0.0.60[127.0.0.60]:25: Connection refused
  Phase     since 00:00:00.000: Second.
  Attempts  1, from 00:00:02.000 to 00:00:02.000
  Messages  1, of which 0 never arrived; longest delay 12.0 s
  Example   a.test: connect to 127.0.0.60[127.0.0.60]:25: Connection refused
`
	if got.String() != want {
		t.Errorf("printDeferrals wrote:%s\nwant:%s", got.String(), want)
	}
}
