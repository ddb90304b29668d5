package rehearsal

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"
)

// A figure names a row in the table of [TestRehearsal].
type figure string

const (
	messagesSent           figure = "Messages sent"
	messagesDeferred       figure = "Messages deferred"
	messagesLost           figure = "Messages lost"
	messagesUnsigned       figure = "Messages unsigned"
	messagesFailed         figure = "Messages that failed DKIM"
	messagesFailedSPF      figure = "Messages that did not pass SPF"
	requestsMade           figure = "Honest requests"
	requestsRefusedAtFirst figure = "Requests refused at first"
	requestsFailed         figure = "Requests that failed after retries"
	signUpsFailed          figure = "New customers who could not send"
	hostileAccounts        figure = "Hostile accounts"
	eventsRefused          figure = "Webhook deliveries refused"
	eventsAccepted         figure = "Webhook deliveries accepted"
	lettersNeeded          figure = "Customers told of a stolen pasted key"
	lettersNeedless        figure = "Customers written to needlessly"
	forgeriesFailed        figure = "Forgeries that fail after the theft"
	forgeriesExcused       figure = "Forgeries that pass with a pasted key"
	forgeriesPassed        figure = "Other forgeries that pass"
	customersMoved         figure = "Customers moved to another pool"
	customersWithLinks     figure = "Customers who got a link host"
	changesMissed          figure = "Customers whom a change missed"
	warningsUnexpected     figure = "Warnings that the guide does not name"

	waitForCheck      figure = "Wait for a check of a verified domain"
	waitForFirstCheck figure = "Wait for a check of a new domain"
	waitForFirstKey   figure = "Wait for a first key"
	waitForWebhook    figure = "Wait for a webhook"

	timeToCheckImport figure = "Import checked within" // the test looks only after the sign-ups
	timeToMigrate     figure = "Time to migrate"
	timeToEndTheft    figure = "Time to end the theft"
	timeToRehearse    figure = "The whole run"
)

const (
	// nodeStopAllowance is the time after a node stops that does not count toward a wait's goal.
	nodeStopAllowance = 15 * time.Second
	maxImportCheck    = 20 * time.Minute
	maxRehearsal      = 130 * time.Minute
	// maxRehearsalWait is how long a message may be deferred or in transit before it counts as lost,
	// and how long a customer tries one step.
	maxRehearsalWait = 3 * time.Minute
	// maxFailuresLogged limits the failures of one kind that are described.
	maxFailuresLogged = 5
)

// A scorecard collects the figures of [TestRehearsal]. It is safe for concurrent use.
type scorecard struct {
	t     *testing.T
	start time.Time
	// ctx ends with the day. Nothing counts after that, because the programs are being stopped.
	ctx    context.Context
	cancel context.CancelFunc

	figuresMu sync.Mutex // guards the fields below
	counts    map[figure]int
	reasons   map[figure]map[string]int
	waits     map[figure][]interval
	durations map[figure]time.Duration
	nodeStops []interval // disjoint, in order
	phases    []phase    // in order
	deferrals []deferral
	delays    map[string]time.Duration // by Message-ID
	agentLog  []string
}

type interval struct{ start, end time.Time }

func newScorecard(t *testing.T) *scorecard {
	s := &scorecard{
		t:         t,
		start:     time.Now(),
		counts:    map[figure]int{},
		reasons:   map[figure]map[string]int{messagesDeferred: {}, requestsRefusedAtFirst: {}},
		waits:     map[figure][]interval{},
		durations: map[figure]time.Duration{},
		delays:    map[string]time.Duration{},
	}
	s.ctx, s.cancel = context.WithCancel(t.Context())
	return s
}

// logf prints a line of progress, with the time of day that the logs of the programs have.
func (s *scorecard) logf(format string, args ...any) {
	elapsed := time.Since(s.start).Round(time.Second)
	fmt.Fprintf(s.t.Output(), "%s %8s  %s\n", time.Now().Format(time.TimeOnly), elapsed, fmt.Sprintf(format, args...))
}

// add counts one more of f, and returns the count, or 0 if the day has ended. The reason may be empty.
func (s *scorecard) add(f figure, reason string) int {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	if s.ctx.Err() != nil {
		return 0
	}
	if reason != "" {
		s.reasons[f][reason]++
	}
	s.counts[f]++
	return s.counts[f]
}

// fail counts something that must not happen. The rehearsal fails, but goes on.
func (s *scorecard) fail(f figure, format string, args ...any) {
	if n := s.add(f, ""); n > 0 && n <= maxFailuresLogged {
		s.logf("FAILURE: %s: %s", f, fmt.Sprintf(format, args...))
		s.t.Fail()
	}
}

func (s *scorecard) count(f figure) int {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	return s.counts[f]
}

func (s *scorecard) recordWait(f figure, start, end time.Time) {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	s.waits[f] = append(s.waits[f], interval{start, end})
}

func (s *scorecard) recordDuration(f figure, d time.Duration) {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	s.durations[f] = d
}

func (s *scorecard) recordNodeStop() {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	now := time.Now()
	if n := len(s.nodeStops); n > 0 && s.nodeStops[n-1].end.After(now) {
		s.nodeStops[n-1].end = now
	}
	s.nodeStops = append(s.nodeStops, interval{now, now.Add(nodeStopAllowance)})
}

// outsideNodeStops returns how much of a wait was not within [nodeStopAllowance] after a node stopped.
func (s *scorecard) outsideNodeStops(wait interval) time.Duration {
	length := max(0, wait.end.Sub(wait.start))
	outside := length
	for _, stop := range s.nodeStops {
		outside -= max(0, min(length, stop.end.Sub(wait.start))-max(0, stop.start.Sub(wait.start)))
	}
	return outside
}

// printTable prints all figures, and the causes of deferrals. With -rehearsal.timed, it fails the
// test if a figure misses its goal.
func (s *scorecard) printTable() {
	s.figuresMu.Lock()
	defer s.figuresMu.Unlock()
	s.countDeferrals()
	var table strings.Builder
	w := tabwriter.NewWriter(&table, 0, 0, 2, ' ', 0)
	for _, f := range []figure{
		messagesSent, messagesDeferred,
		messagesLost, messagesUnsigned, messagesFailed, messagesFailedSPF,
		requestsMade, requestsRefusedAtFirst, requestsFailed, signUpsFailed,
		hostileAccounts, eventsRefused, eventsAccepted, lettersNeeded, lettersNeedless,
		forgeriesFailed, forgeriesExcused, forgeriesPassed,
		customersMoved, customersWithLinks, changesMissed, warningsUnexpected,
	} {
		fmt.Fprintf(w, "%s\t%d\n", f, s.counts[f])
		reasons := slices.Sorted(maps.Keys(s.reasons[f]))
		for _, reason := range reasons[:min(len(reasons), 10)] {
			fmt.Fprintf(w, "\t  %d × %.100s\n", s.reasons[f][reason], reason)
		}
	}
	check := func(f figure, got, goal time.Duration) {
		if *rehearsalTimed && got > goal {
			s.t.Errorf("%s = %s, want at most %s", f, got, goal)
		}
	}
	for _, row := range []struct {
		figure figure
		goal   time.Duration
	}{
		{waitForCheck, 5 * time.Second},
		{waitForFirstCheck, 5 * time.Second},
		{waitForFirstKey, time.Minute},
		{waitForWebhook, time.Minute},
	} {
		var outside []time.Duration
		var worst time.Duration
		for _, wait := range s.waits[row.figure] {
			outside = append(outside, s.outsideNodeStops(wait))
			worst = max(worst, wait.end.Sub(wait.start))
		}
		if len(outside) == 0 {
			fmt.Fprintf(w, "%s\tnot reached\n", row.figure)
			continue
		}
		slices.Sort(outside)
		percentile := outside[(len(outside)*99+99)/100-1] // the nearest rank
		fmt.Fprintf(w, "%s\t99%% of %d: %.1f s (goal %.0f s); maximum %.1f s, or %.1f s with node stops\n", row.figure,
			len(outside), percentile.Seconds(), row.goal.Seconds(), slices.Max(outside).Seconds(), worst.Seconds())
		check(row.figure, percentile, row.goal)
	}
	for _, f := range []figure{timeToCheckImport, timeToMigrate, timeToEndTheft, timeToRehearse} {
		if d, ok := s.durations[f]; ok {
			fmt.Fprintf(w, "%s\t%s\n", f, d.Round(time.Second))
		} else {
			fmt.Fprintf(w, "%s\tnot reached\n", f)
		}
	}
	check(timeToCheckImport, s.durations[timeToCheckImport], maxImportCheck)
	check(timeToRehearse, s.durations[timeToRehearse], maxRehearsal)
	w.Flush()
	if *rehearsalRelease == "" {
		table.WriteString("This is the lab build. The migration and the theft include the time that it skipped.\n")
	}
	s.printDeferrals(&table)
	fmt.Fprintf(s.t.Output(), "\n%s\n", table.String())
}
