// Command chaos repeatedly injects faults into a real authd cluster, and checks that the cluster's
// answers stay consistent with the writes that it acknowledged. It creates networks and disks in
// its own namespaces, which disappear when it exits. It needs root, except with -plain or -life.
//
//	go build -tags lab -o authd ./cmd/authd
//	chaos -binary ./authd -faults leader-kill,disk-full -runs 3 -seed 7
//
// With -life, it tests the key life cycle instead. The nodes' clocks run thousands of times faster,
// keys rotate while nodes are killed and partitioned, and all signed mail must verify.
//
//	chaos -binary ./authd -life 10000 -seed 7
//
// Read the campaign type first for fault injection, and lifecycleTest for -life.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// options holds the command-line flags.
type options struct {
	binary, dir, totalsPath, commit, faults string
	runs, rate                              int
	queries                                 int64
	seed                                    uint64
	timeLimit                               time.Duration
	list, plainDirs, allowLateAnswers       bool

	rotations, domains, watched int
	clockScale                  int64
}

func parseOptions(args []string) (o options, err error) {
	f := flag.NewFlagSet("chaos", flag.ContinueOnError)
	f.StringVar(&o.binary, "binary", "", "the authd to break, built with -tags lab so that keys cost nothing")
	f.StringVar(&o.dir, "dir", filepath.Join(os.TempDir(), "authd-chaos"), "where disks, logs and progress are; an interrupted run goes on from there")
	f.StringVar(&o.faults, "faults", "", "which faults, separated by commas; empty: all")
	f.IntVar(&o.runs, "runs", 0, "how often each; 0: each once, then by weight until the time is over")
	f.IntVar(&o.rate, "rate", 1000, "DNS queries a second to each node")
	f.Int64Var(&o.queries, "queries", 0, "repeat each fault until so many queries were sent to nodes that were left alone; 0: as -runs says")
	f.Uint64Var(&o.seed, "seed", 0, "what chance is made of; 0: a new one")
	f.DurationVar(&o.timeLimit, "limit", 55*time.Minute, "no run begins later than this")
	f.StringVar(&o.totalsPath, "totals", "", "the file of all that was ever run, to add to; empty: none")
	f.StringVar(&o.commit, "commit", "unknown", "what the binary was built from, for the totals")
	f.BoolVar(&o.list, "list", false, "only list the faults")
	f.BoolVar(&o.allowLateAnswers, "busy", false, "other work has the processors: an answer that comes late is no failure")
	f.BoolVar(&o.plainDirs, "plain", false, "no disks of the nodes' own: needs no root, and cannot do what disks do")
	f.IntVar(&o.rotations, "life", 0, "instead of faults: run time fast until there were so many rotations, verifying what is signed")
	f.IntVar(&o.domains, "domains", 900, "with -life: how many domains")
	f.IntVar(&o.watched, "watched", 150, "with -life: how many of them sign and are verified at each transition")
	f.Int64Var(&o.clockScale, "scale", 8000, "with -life: how many seconds of the cluster a second has")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	if !o.list && o.binary == "" {
		return o, fmt.Errorf("-binary: which authd is to be broken?")
	}
	if o.rotations > 0 && (o.domains < 9 || o.watched < 1 || o.watched > o.domains || o.clockScale < 100 || o.clockScale > 50000) {
		return o, fmt.Errorf("-life: want 9 or more domains, some of them watched, and a scale from 100 to 50000")
	}
	if o.rate < 1 || o.rate > 20000 {
		return o, fmt.Errorf("-rate: %d is not between 1 and 20000", o.rate)
	}
	if o.queries < 0 || o.queries > 0 && o.runs > 0 {
		return o, errors.New("-queries: a positive number, and without -runs")
	}
	// A node would resolve a relative path against its configuration directory, and so store its
	// data outside its disk.
	o.dir, err = filepath.Abs(o.dir)
	return o, err
}

func main() {
	o, err := parseOptions(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		os.Exit(2)
	}
	if o.list {
		fmt.Println(formatFaultList(allFaults()))
		return
	}
	if !inOwnNamespaces() {
		status, err := reexecInNamespaces(os.Stdout, os.Stderr, o.plainDirs || o.rotations > 0)
		if err != nil {
			fmt.Fprintln(os.Stderr, "chaos:", err)
		}
		os.Exit(status)
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	run := runCampaign
	if o.rotations > 0 {
		run = runLifecycleTest
	}
	passed, err := run(ctx, o, os.Stdout)
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
	}
	if err != nil || !passed {
		os.Exit(1)
	}
}

// runCampaign runs the fault campaign that o describes and prints the result table. It reports
// whether all trials passed.
func runCampaign(ctx context.Context, o options, out io.Writer) (bool, error) {
	selected := allFaults()
	if o.faults != "" {
		selected = nil
		for name := range strings.SplitSeq(o.faults, ",") {
			f, err := lookupFault(strings.TrimSpace(name))
			if err != nil {
				return false, err
			}
			selected = append(selected, f)
		}
	}
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return false, err
	}
	if err := mountPrivateRunDir(); err != nil {
		return false, err
	}
	if err := createNetwork(numNodes); err != nil {
		return false, fmt.Errorf("making the network: %w", err)
	}
	c := &campaign{dir: o.dir, binary: o.binary, seed: o.seed, queryRate: o.rate, queriesPerFault: o.queries, plainDirs: o.plainDirs, allowLateAnswers: o.allowLateAnswers, out: out, ctx: ctx}
	if c.seed == 0 {
		c.seed = rand.Uint64N(1 << 40)
	}
	if err := c.resume(o.seed != 0); err != nil {
		return false, err
	}
	fmt.Fprintf(out, "seed %d, %d runs done before\n", c.seed, len(c.results))
	if err := c.run(selected, o.runs, time.Now().Add(o.timeLimit)); err != nil {
		return false, err
	}
	rows := summarizeByFault(c.results, o.commit, c.seed)
	fmt.Fprint(out, "\n", formatSummaryTable(rows))
	passed := true
	for i := range c.results {
		passed = passed && c.results[i].passed()
	}
	if ctx.Err() != nil {
		fmt.Fprintf(out, "\ninterrupted; the same command goes on from %s\n", c.progressFile())
		return passed, nil
	}
	if o.totalsPath != "" && len(rows) > 0 {
		if err := appendTotals(o.totalsPath, rows); err != nil {
			return passed, err
		}
	}
	return passed, os.Remove(c.progressFile())
}
