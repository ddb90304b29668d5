package main

import (
	"context"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"
)

// minChecksPerTransitionKind returns how many verifications each kind of transition needs, of mail
// from before it and from after it, for the run to pass. Short runs have no minimum.
func (o *options) minChecksPerTransitionKind() int {
	if o.targetRotations < 1000 {
		return 0
	}
	return min(200, o.targetRotations/50)
}

// runLifecycleTest runs the life cycle test that o describes and prints its report. It reports
// whether the test passed.
func runLifecycleTest(ctx context.Context, o options, out io.Writer) (bool, error) {
	if err := mountPrivateRunDir(); err != nil {
		return false, err
	}
	if err := createNetwork(numNodes); err != nil {
		return false, fmt.Errorf("create network: %w", err)
	}
	if o.seed == 0 {
		o.seed = mathrand.Uint64N(1 << 40)
	}
	l, err := startLifecycleTest(ctx, o, out)
	if l != nil && l.cluster != nil {
		defer l.cluster.close()
	}
	if err != nil {
		return false, fmt.Errorf("start cluster: %w", err)
	}
	start := time.Now()
	err = l.run(ctx, o)
	l.judgeFailures()
	fmt.Fprint(out, "\n", l.formatReport(o, time.Since(start)))
	return err == nil && l.passed(o), err
}

// run creates the domains, and then injects faults and checks mail until enough keys have rotated.
// Finally it repairs the cluster and checks all watched domains once more.
func (l *lifecycleTest) run(ctx context.Context, o options) error {
	workCtx, stop := context.WithCancel(ctx)
	defer stop()
	const numCheckers = 6
	faultsDone := make(chan error, 1)
	exited := make(chan struct{}, numCheckers+numNodes+3+o.numWatchedDomains)
	numGoroutines := 0
	spawn := func(f func()) {
		numGoroutines++
		go func() { f(); exited <- struct{}{} }()
	}
	for _, n := range l.cluster.nodes {
		spawn(func() { l.followEvents(workCtx, n) })
	}
	for range numCheckers {
		spawn(func() {
			for check, ok := l.upcomingChecks.waitNextDue(workCtx); ok; check, ok = l.upcomingChecks.waitNextDue(workCtx) {
				l.checkDomainAtTransition(workCtx, check.domain, check.transitionKind, check.beforeTransition)
			}
		})
	}
	spawn(func() { l.cacheUnconfirmedKeyAnswers(workCtx) })
	if err := l.setUp(ctx, o.numDomains, o.numWatchedDomains); err != nil {
		return err
	}
	l.mu.Lock()
	l.targetRotations = l.numRotations + o.targetRotations // on a slow machine, many rotations happen during setUp
	l.mu.Unlock()
	faultCtx, stopFaults := context.WithCancel(workCtx)
	defer stopFaults()
	for i, wd := range l.watchedDomains {
		spawn(func() { l.simulateCustomer(faultCtx, wd.customer, i%carelessCustomerOneIn == 0, o.seed+uint64(i)) })
	}
	l.setFaultFree(true)
	for i := range uint64(2) {
		spawn(func() { l.simulateOperator(faultCtx, o.seed+i, 300*time.Millisecond) })
	}
	go func() { faultsDone <- l.injectFaults(faultCtx, o.seed) }()
	var err error
	timeout := time.NewTimer(o.timeLimit)
	for tick := time.NewTicker(20 * time.Second); ; {
		select {
		case <-l.targetRotationsReached:
		case err = <-faultsDone:
		case <-ctx.Done():
			err = ctx.Err()
		case <-timeout.C:
			l.mu.Lock()
			err = fmt.Errorf("only %d rotations within %s", l.numRotations, o.timeLimit)
			l.mu.Unlock()
		case <-tick.C:
			l.printProgress()
			continue
		}
		break
	}
	stopFaults()
	if err != nil {
		return err
	}
	if err := <-faultsDone; err != nil {
		return err
	}
	if err := l.repairCluster(ctx); err != nil {
		return err
	}
	sleep(ctx, l.clock.realDuration(l.dnsChangeDetectionTimeout()))
	stop()
	for range numGoroutines {
		<-exited
	}
	return l.runFinalChecks(ctx)
}

// runFinalChecks checks all watched domains repeatedly, until the nodes have detected every change
// in the customers' DNS or the detection is overdue.
func (l *lifecycleTest) runFinalChecks(ctx context.Context) error {
	for {
		l.numResponsesAwaitingDNSCheck = 0 // the other goroutines have stopped
		for _, wd := range l.watchedDomains {
			l.checkDomainAtTransition(ctx, wd, transitionNone, false)
		}
		l.pollEvents(ctx, l.cluster.nodes[0])
		if l.numResponsesAwaitingDNSCheck == 0 || ctx.Err() != nil {
			return ctx.Err()
		}
		sleep(ctx, time.Second)
	}
}

// repairCluster undoes any fault that was interrupted, and waits until the cluster is healthy.
func (l *lifecycleTest) repairCluster(ctx context.Context) error {
	for _, n := range l.cluster.nodes {
		if err := l.cluster.healPartition(n); err != nil {
			return err
		}
		if !n.isRunning() {
			if err := n.start(); err != nil {
				return err
			}
		}
	}
	err := l.cluster.waitHealthy(ctx, recoveryTimeout)
	// A new leader checks all domains at once, and their queries share the rate limit of the parent
	// zone's server. Allow time for all those checks to finish.
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faultFreeSince = l.clock.fromReal(time.Now().Add(maxDNSCheckDuration))
	return err
}

// One in carelessCustomerOneIn customers leaves its domain without records for days.
const carelessCustomerOneIn = 16

func (l *lifecycleTest) printProgress() {
	l.mu.Lock()
	defer l.mu.Unlock()
	checks := 0
	for _, c := range l.statsByTransition {
		checks = checks + c.checksOfEarlierMail + c.checksOfLaterMail
	}
	faults := 0
	for _, n := range l.faultCounts {
		faults += n
	}
	fmt.Fprintf(l.out, "day %5.1f: %d rotations, %d faults, %d checks, %d problems, %d failures to judge\n",
		l.clock.now().Sub(time.Unix(l.clock.scaledStartUnix, 0)).Hours()/24, l.numRotations, faults, checks,
		l.numProblems, len(l.failures))
}

// passed reports whether no check failed, and there were enough rotations and checks.
func (l *lifecycleTest) passed(o options) bool {
	checks := 0
	for _, c := range l.statsByTransition {
		checks += c.checksOfEarlierMail + c.checksOfLaterMail
	}
	if checks == 0 {
		return false // even a short run must have verified some mail
	}
	for _, kind := range transitionKinds {
		c := l.statsByTransition[kind]
		if c == nil {
			c = &transitionStats{}
		}
		if c.checksOfEarlierMail < o.minChecksPerTransitionKind() ||
			c.checksOfLaterMail < o.minChecksPerTransitionKind() && kind != transitionMailExpiry ||
			c.failedVerifications+c.earlySteps > 0 {
			return false
		}
	}
	return l.numRotations >= o.targetRotations
}

// formatReport returns the results of the run in Markdown.
func (l *lifecycleTest) formatReport(o options, elapsed time.Duration) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var b strings.Builder
	days := float64(elapsed) * float64(o.clockScale) / float64(24*time.Hour)
	fmt.Fprintf(&b, "### %s, seed %d\n\n`chaos -life %d -domains %d -watched %d -scale %d -seed %d`: %d rotations of %d domains in %.0f days of the\ncluster, which took %s. ",
		o.commit, o.seed, o.targetRotations, o.numDomains, o.numWatchedDomains, o.clockScale,
		o.seed, l.numRotations, o.numDomains, days, elapsed.Round(time.Second))
	fmt.Fprintf(&b, "Faults: %s. Requests: %s. Not checked: %s.\n\n",
		formatCounts(l.faultCounts), formatCounts(l.operatorRequestCounts), formatCounts(l.skippedChecksByReason))
	fmt.Fprintf(&b, "Excepted mail: %s.\n\n", formatCounts(l.exceptionCounts))
	checks, queries := l.customerDNS.checkAndQueryCounts()
	fmt.Fprintf(&b, "Customers' DNS: %d DNS checks with %d questions. %s.\n\n", checks, queries, &l.dnsStats)
	b.WriteString("| transition | seen | mail from before it | mail from after it | activations held against the caches | failed | early | excepted |\n|---|--:|--:|--:|--:|--:|--:|--:|\n")
	var total transitionStats
	for _, kind := range transitionKinds {
		c := l.statsByTransition[kind]
		if c == nil {
			c = &transitionStats{}
		}
		b.WriteString(c.formatRow(kind))
		total.numTransitions += c.numTransitions
		total.checksOfEarlierMail += c.checksOfEarlierMail
		total.checksOfLaterMail += c.checksOfLaterMail
		total.activationsChecked += c.activationsChecked
		total.failedVerifications += c.failedVerifications
		total.earlySteps += c.earlySteps
		total.expectedFailures += c.expectedFailures
	}
	b.WriteString(total.formatRow("all"))
	b.WriteString("\n")
	return b.String()
}

func (c *transitionStats) formatRow(kind string) string {
	return fmt.Sprintf("| %s | %d | %d | %d | %d | %d | %d | %d |\n", kind, c.numTransitions, c.checksOfEarlierMail,
		c.checksOfLaterMail, c.activationsChecked, c.failedVerifications, c.earlySteps, c.expectedFailures)
}

// formatCounts returns a list such as "2 a, 1 b", sorted by name, or "none" if m is empty.
func formatCounts(m map[string]int) string {
	var items []string
	for name, n := range m {
		items = append(items, fmt.Sprintf("%d %s", n, name))
	}
	slices.SortFunc(items, func(a, b string) int {
		_, a, _ = strings.Cut(a, " ")
		_, b, _ = strings.Cut(b, " ")
		return strings.Compare(a, b)
	})
	if len(items) == 0 {
		return "none"
	}
	return strings.Join(items, ", ")
}
