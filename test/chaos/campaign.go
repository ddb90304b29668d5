//go:build linux

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// A trialResult is the outcome of one trial. It is stored as one line of the progress file.
type trialResult struct {
	Fault                        string        `json:"fault"`
	Seed                         uint64        `json:"seed"`
	Ops                          int           `json:"ops"`
	SucceededOps                 int           `json:"succeeded"`
	LostWrites                   int           `json:"lost"`
	WrongAnswers                 int           `json:"wrong"`
	NotLinearizable              bool          `json:"illegal,omitempty"`
	LinearizabilityCheckTimedOut bool          `json:"undecided,omitempty"`
	MayHaveForked                bool          `json:"forked,omitempty"` // so linearizability was not checked
	StatesDiffer                 bool          `json:"differ,omitempty"`
	Queries                      int64         `json:"asked"`
	HealthyNodeQueries           int64         `json:"left"`           // queries to nodes without a fault
	HealthyNodeTimeouts          int64         `json:"failed"`         // HealthyNodeQueries that timed out
	LateAnswers                  int64         `json:"late,omitempty"` // HealthyNodeTimeouts answered after queryTimeout
	FaultyNodeTimeouts           int64         `json:"own"`            // timeouts at nodes with a fault
	MaxWriteGap                  time.Duration `json:"write_gap"`
	WriteRecoveryTime            time.Duration `json:"back"`
	MaxAnswerGap                 time.Duration `json:"answer_gap"`
	UnconfirmedWritesLost        int           `json:"forgotten,omitempty"`
	ManualRestarts               int           `json:"by_hand,omitempty"`
	AbortReason                  string        `json:"stuck,omitempty"`
}

// passed reports whether the trial found no defect.
func (r *trialResult) passed() bool {
	return r.LostWrites == 0 && r.WrongAnswers == 0 && !r.NotLinearizable &&
		!r.LinearizabilityCheckTimedOut && !r.StatesDiffer &&
		r.HealthyNodeTimeouts == 0 && r.ManualRestarts == 0 && r.AbortReason == ""
}

// isConclusive reports whether the trial completed and at least half of its operations succeeded.
func (r *trialResult) isConclusive() bool {
	return r.AbortReason == "" && r.Ops > 0 && 2*r.SucceededOps >= r.Ops
}

// A campaign runs a sequence of trials, each of which injects one fault.
type campaign struct {
	dir              string
	binary           string
	seed             uint64
	plainDirsAsDisks bool
	allowLateAnswers bool // do not count late answers as failures
	queryRatePerNode int  // queries per second to each node
	// If queriesPerFault is nonzero, each fault is repeated until that many queries have been sent
	// to healthy nodes. Otherwise the number of runs decides.
	queriesPerFault int64
	meanThinkTime   time.Duration
	out             io.Writer
	journal         io.Writer // receives the steps of each mistake and its repair

	ctx                    context.Context
	cluster                *testCluster
	workload               *workload
	probes                 *probeSet
	trialsOnCurrentCluster int // trials run on the current cluster
	numClustersStarted     int
	results                []trialResult

	mu       sync.Mutex // guards problems, which the probe goroutines also append to
	problems []string
}

// maxTrialsPerCluster is the number of trials after which the cluster is replaced at the latest.
const maxTrialsPerCluster = 20

// faultSchedule returns the sequence of faults to inject, which is the same for the same seed. It
// yields each selected fault runs times. If runs is 0, it yields each fault once and then continues
// forever, choosing faults by weight.
func faultSchedule(selected []fault, runs int, seed uint64) func(yield func(fault) bool) {
	random := rand.New(rand.NewPCG(seed, 1))
	return func(yield func(fault) bool) {
		for round := 0; runs == 0 || round < runs; round++ {
			for _, f := range selected {
				if runs == 0 && round > 0 && random.IntN(20) >= f.weight {
					continue
				}
				if !yield(f) {
					return
				}
			}
		}
	}
}

// scheduleByQueryCount yields each selected fault until its trials have sent c.queriesPerFault
// queries to healthy nodes.
func (c *campaign) scheduleByQueryCount(selected []fault) func(yield func(fault) bool) {
	return func(yield func(fault) bool) {
		for _, f := range selected {
			for c.countHealthyNodeQueries(f) < c.queriesPerFault {
				if !yield(f) {
					return
				}
			}
		}
	}
}

func (c *campaign) countHealthyNodeQueries(f fault) (total int64) {
	for i := range c.results {
		if c.results[i].Fault == f.name {
			total += c.results[i].HealthyNodeQueries
		}
	}
	return total
}

// progressFile returns the path of the file that holds results until the campaign is complete.
func (c *campaign) progressFile() string { return filepath.Join(c.dir, "progress.jsonl") }

// resume loads the seed and results of an interrupted campaign, if there is one. It returns an
// error if the user asked for a different seed.
func (c *campaign) resume(seedGiven bool) error {
	f, err := os.Open(c.progressFile())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	s := bufio.NewScanner(f)
	for first := true; s.Scan(); first = false {
		if first {
			var seed uint64
			if err := json.Unmarshal(s.Bytes(), &seed); err != nil {
				return fmt.Errorf("read %s: %w; delete it to start over", c.progressFile(), err)
			}
			if seedGiven && seed != c.seed {
				return fmt.Errorf("%s has seed %d, not the requested %d; delete it to start over",
					c.progressFile(), seed, c.seed)
			}
			c.seed = seed
			continue
		}
		var r trialResult
		if json.Unmarshal(s.Bytes(), &r) == nil { // the last line may be truncated
			c.results = append(c.results, r)
		}
	}
	return s.Err()
}

// saveResult appends r to the progress file.
func (c *campaign) saveResult(r trialResult) error {
	f, err := os.OpenFile(c.progressFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() == 0 {
		fmt.Fprintln(f, c.seed)
	}
	return json.NewEncoder(f).Encode(r)
}

// run runs trials until the schedule ends or the deadline passes.
func (c *campaign) run(selected []fault, runs int, deadline time.Time) error {
	defer c.tearDownCluster()
	skip, number := len(c.results), 0
	schedule := faultSchedule(selected, runs, c.seed)
	if c.queriesPerFault > 0 {
		schedule = c.scheduleByQueryCount(selected)
		number = skip
	}
	for f := range schedule {
		number++
		if number <= skip {
			continue
		}
		if c.ctx.Err() != nil || time.Now().After(deadline) {
			return nil
		}
		seed := c.seed + uint64(number)
		r := c.runTrial(f, seed)
		if c.ctx.Err() != nil {
			return nil // discard the interrupted trial
		}
		c.results = append(c.results, r)
		if err := c.saveResult(r); err != nil {
			return err
		}
		c.printResult(number, r)
	}
	return nil
}

func (c *campaign) printResult(number int, r trialResult) {
	status := "good"
	if !r.passed() {
		status = "BAD"
		if r.HealthyNodeTimeouts > 0 {
			status = fmt.Sprintf("BAD, %d of %d failed queries were answered late",
				r.LateAnswers, r.HealthyNodeTimeouts)
		}
	} else if !r.isConclusive() {
		status = "good, but inconclusive: too few operations succeeded"
	}
	fmt.Fprintf(c.out, "%4d %-20s seed %-20d %5d of %5d writes, gap %6.2fs, back %6.2fs, %6d queries, %6d of them at nodes left alone, own failures %5d: %s\n", number, r.Fault, r.Seed,
		r.SucceededOps, r.Ops, r.MaxWriteGap.Seconds(), r.WriteRecoveryTime.Seconds(),
		r.Queries, r.HealthyNodeQueries, r.FaultyNodeTimeouts, status)
	c.mu.Lock()
	defer c.mu.Unlock()
	const maxProblems = 12
	for i, line := range c.problems {
		if i == maxProblems {
			fmt.Fprintf(c.out, "       … and %d more\n", len(c.problems)-maxProblems)
			break
		}
		fmt.Fprintf(c.out, "       %s\n", line)
	}
	c.problems = nil
}

func (c *campaign) reportProblem(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.problems = append(c.problems, fmt.Sprintf(format, args...))
}

// runTrial injects f once and checks the cluster afterwards. It starts a new cluster if necessary.
func (c *campaign) runTrial(f fault, seed uint64) (r trialResult) {
	r = trialResult{Fault: f.name, Seed: seed}
	abort := func(err error) trialResult {
		r.AbortReason = err.Error()
		c.reportProblem("%v", err)
		c.reportProblem("logs: %s", c.saveLogs(f.name))
		c.tearDownCluster()
		return r
	}
	if c.trialsOnCurrentCluster >= maxTrialsPerCluster ||
		c.cluster != nil && (len(c.cluster.nodes) != f.clusterSize() || c.workload.mayHaveForked.Load()) {
		c.tearDownCluster()
	}
	if c.cluster == nil {
		if err := c.setUpCluster(f.clusterSize(), seed); err != nil {
			return abort(err)
		}
	}
	c.trialsOnCurrentCluster++
	t := &trial{
		testCluster: c.cluster,
		workload:    c.workload,
		random:      rand.New(rand.NewPCG(seed, 2)),
		journal:     c.journal,
	}
	t.notef("== %s, seed %d", f.name, seed)
	domains := len(c.workload.domains())
	c.workload.beginTrial()
	c.probes.takeStats()
	sleep(c.ctx, 500*time.Millisecond)
	err := f.inject(c.ctx, t)
	if errors.Is(err, errOnlyCopyLost) {
		c.reportProblem("%v", err)
		c.tearDownCluster()
		return r
	}
	if err == nil {
		err = c.cluster.waitHealthy(c.ctx, recoveryTimeout)
	}
	if err != nil {
		return abort(fmt.Errorf("%s: %w", f.name, err))
	}
	sleep(c.ctx, 300*time.Millisecond)
	r.MaxWriteGap, r.WriteRecoveryTime = c.workload.maxWriteGapAndRecovery()

	c.workload.pauseMu.Lock()
	v, err := c.workload.verify(c.ctx, domains, t.destroyed)
	if err != nil {
		c.workload.pauseMu.Unlock() // abort waits for the clients, which wait for this lock
		return abort(fmt.Errorf("verify after %s: %w", f.name, err))
	}
	defer c.workload.pauseMu.Unlock()
	c.summarizeTrial(&r, t, v)
	c.workload.startNextHistory()
	isHalfFull := func(n *node) bool { return n.disk.isHalfFull() }
	if !r.passed() || t.timeMayBeAhead || slices.ContainsFunc(t.nodes, isHalfFull) {
		c.trialsOnCurrentCluster = maxTrialsPerCluster // start the next trial on a fresh cluster
	}
	if !r.passed() {
		dir := c.saveLogs(f.name)
		c.reportProblem("logs: %s", dir)
		text := strings.Join(append(v.problems, v.nonLinearizableOps...), "\n") + "\n"
		if err := os.WriteFile(filepath.Join(dir, "complaints"), []byte(text), 0o644); err != nil {
			c.reportProblem("%v", err)
		}
	}
	return r
}

// summarizeTrial fills in r from the workload, the probes and the findings of the checks.
func (c *campaign) summarizeTrial(r *trialResult, t *trial, v trialFindings) {
	r.Ops, r.SucceededOps = c.workload.history.Load().countOps()
	r.LostWrites = v.lostWrites + t.findings.lostWrites
	r.WrongAnswers = v.wrongAnswers + t.findings.wrongAnswers
	r.NotLinearizable = v.notLinearizable
	r.LinearizabilityCheckTimedOut = v.linearizabilityCheckTimedOut
	r.MayHaveForked = c.workload.mayHaveForked.Load()
	r.StatesDiffer = v.statesDiffer
	r.UnconfirmedWritesLost = t.unconfirmedWritesLost
	r.ManualRestarts = t.manualRestarts
	if c.allowLateAnswers {
		c.probes.waitForLateAnswers(c.ctx)
	}
	for _, stats := range c.probes.takeStats() {
		r.Queries += stats.queriesSent
		r.HealthyNodeQueries += stats.healthyNodeQueries
		r.HealthyNodeTimeouts += stats.healthyNodeTimeouts
		r.LateAnswers += stats.lateAnswers
		if c.allowLateAnswers {
			r.HealthyNodeTimeouts -= min(stats.lateAnswers, stats.healthyNodeTimeouts)
		}
		r.FaultyNodeTimeouts += stats.faultyNodeTimeouts
		r.WrongAnswers += int(stats.wrongAnswers)
		r.MaxAnswerGap = max(r.MaxAnswerGap, stats.maxAnswerGap)
	}
	for _, line := range append(v.problems, t.findings.problems...) {
		c.reportProblem("%s", line)
	}
}

// setUpCluster starts a new cluster with its workload and probes.
func (c *campaign) setUpCluster(size int, seed uint64) error {
	c.numClustersStarted++
	c.trialsOnCurrentCluster = 0
	dir := filepath.Join(c.dir, fmt.Sprintf("world-%d", c.numClustersStarted))
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	tc, err := startCluster(c.ctx, dir, c.binary, size, c.plainDirsAsDisks)
	c.cluster = tc
	if err != nil {
		return fmt.Errorf("start cluster: %w", err)
	}
	c.workload = &workload{cluster: tc, seed: seed, meanThinkTime: c.meanThinkTime}
	c.workload.history.Store(newHistory())
	if err := c.workload.setUp(c.ctx); err != nil {
		return fmt.Errorf("populate cluster: %w", err)
	}
	c.workload.startClients(c.ctx)
	c.probes = &probeSet{
		cluster:       tc,
		interval:      time.Second / time.Duration(c.queryRatePerNode),
		workload:      c.workload,
		reportProblem: c.reportProblem,
	}
	if c.allowLateAnswers {
		tc.waitForLateAnswers = func() { c.probes.waitForLateAnswers(c.ctx) }
	}
	return c.probes.start()
}

// tearDownCluster stops the current cluster, if any, with its workload and probes.
func (c *campaign) tearDownCluster() {
	if c.cluster == nil {
		return
	}
	if c.probes != nil {
		c.cluster.waitForLateAnswers = nil
		c.probes.stopProbing()
	}
	if err := c.cluster.close(); err != nil {
		c.reportProblem("stop cluster: %v", err)
	}
	if c.workload != nil && c.workload.stop != nil {
		c.workload.stopClients()
	}
	c.cluster = nil
	c.workload = nil
	c.probes = nil
}

// saveLogs copies the nodes' logs to a new directory and returns its path, or the text of an error.
func (c *campaign) saveLogs(name string) string {
	if c.cluster == nil {
		return "none"
	}
	dir := filepath.Join(c.dir, fmt.Sprintf("found-%03d-%s", len(c.results)+1, strings.ReplaceAll(name, "/", "-")))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err.Error()
	}
	for _, n := range c.cluster.allNodes() {
		if n == nil {
			continue
		}
		text, err := os.ReadFile(n.logPath())
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, n.String()+".log"), text, 0o644)
		}
		if err != nil {
			return err.Error()
		}
	}
	return dir
}

func formatFaultList(all []fault) string {
	var lines []string
	for _, f := range all {
		lines = append(lines, fmt.Sprintf("%-20s %s", f.name, f.description))
	}
	return strings.Join(lines, "\n")
}
