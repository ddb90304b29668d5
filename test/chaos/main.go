//go:build linux

// Command chaos repeatedly injects faults into a real authd cluster, and checks that the cluster's
// answers stay consistent with the writes that it acknowledged. It creates networks and disks in
// its own namespaces, which disappear when it exits. It needs root, except with -plain.
//
//	go build -tags lab -o authd ./cmd/authd
//	chaos -binary ./authd -faults leader-kill,disk-full -runs 3 -seed 7
//
// A fault with a name such as disk-rollback/5 runs on a cluster of that size, and a simulated
// operator repairs the damage. The file journal.log in -dir records the steps of both.
//
// Read the campaign type first.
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
	"syscall"
	"time"
)

// options holds the command-line flags.
type options struct {
	binary, dir, commit, faultNames                string
	runsPerFault, queryRatePerNode                 int
	queriesPerFault                                int64
	seed                                           uint64
	timeLimit, meanThinkTime                       time.Duration
	listFaults, plainDirsAsDisks, allowLateAnswers bool
}

func parseOptions(args []string) (o options, err error) {
	f := flag.NewFlagSet("chaos", flag.ContinueOnError)
	f.StringVar(&o.binary, "binary", "", "authd binary to test, built with -tags lab so that key generation is free")
	f.StringVar(&o.dir, "dir", filepath.Join(os.TempDir(), "authd-chaos"),
		"directory for disks, logs and progress; an interrupted run resumes from it")
	f.StringVar(&o.faultNames, "faults", "",
		"comma-separated list of faults, or patterns such as clone/* and */5 (default all)")
	f.IntVar(&o.runsPerFault, "runs", 0,
		"number of runs of each fault; with 0, run each once and then by weight until -limit")
	f.IntVar(&o.queryRatePerNode, "rate", 1000, "DNS queries per second to each node")
	f.Int64Var(&o.queriesPerFault, "queries", 0,
		"repeat each fault until this many queries were sent to healthy nodes, instead of using -runs")
	f.DurationVar(&o.meanThinkTime, "think", 20*time.Millisecond, "mean pause between two requests of each API client")
	f.Uint64Var(&o.seed, "seed", 0, "random seed; 0 chooses a new one")
	f.DurationVar(&o.timeLimit, "limit", 55*time.Minute, "time after which no new run starts")
	f.StringVar(&o.commit, "commit", "unknown", "commit that the binary was built from, for the report")
	f.BoolVar(&o.listFaults, "list", false, "list the faults and exit")
	f.BoolVar(&o.allowLateAnswers, "busy", false,
		"do not count late answers as failures, for machines that are busy with other work")
	f.BoolVar(&o.plainDirsAsDisks, "plain", false,
		"use ordinary directories as disks; needs no root, but does not support disk faults")
	if err := f.Parse(args); err != nil {
		return o, err
	}
	if !o.listFaults && o.binary == "" {
		return o, fmt.Errorf("-binary is required")
	}
	if o.queryRatePerNode < 1 || o.queryRatePerNode > 20000 {
		return o, fmt.Errorf("-rate: %d is not between 1 and 20000", o.queryRatePerNode)
	}
	if o.meanThinkTime <= 0 {
		return o, errors.New("-think must be positive")
	}
	if o.queriesPerFault < 0 || o.queriesPerFault > 0 && o.runsPerFault > 0 {
		return o, errors.New("-queries must be positive and cannot be combined with -runs")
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
	if o.listFaults {
		fmt.Println(formatFaultList(allFaults()))
		return
	}
	if !inOwnNamespaces() {
		status, err := reexecInNamespaces(os.Stdout, os.Stderr, o.plainDirsAsDisks)
		if err != nil {
			fmt.Fprintln(os.Stderr, "chaos:", err)
		}
		os.Exit(status)
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	passed, err := runCampaign(ctx, o, os.Stdout)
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
	selected, err := selectFaults(o.faultNames)
	if err != nil {
		return false, err
	}
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return false, err
	}
	if err := mountPrivateRunDir(); err != nil {
		return false, err
	}
	if err := createNetwork(cloneNodeNum); err != nil {
		return false, fmt.Errorf("create network: %w", err)
	}
	journal, err := os.OpenFile(filepath.Join(o.dir, "journal.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return false, err
	}
	defer journal.Close()
	c := &campaign{
		journal:          journal,
		meanThinkTime:    o.meanThinkTime,
		dir:              o.dir,
		binary:           o.binary,
		seed:             o.seed,
		queryRatePerNode: o.queryRatePerNode,
		queriesPerFault:  o.queriesPerFault,
		plainDirsAsDisks: o.plainDirsAsDisks,
		allowLateAnswers: o.allowLateAnswers,
		out:              out,
		ctx:              ctx,
	}
	if c.seed == 0 {
		c.seed = rand.Uint64N(1 << 40)
	}
	if err := c.resume(o.seed != 0); err != nil {
		return false, err
	}
	fmt.Fprintf(out, "seed %d, %d runs already done\n", c.seed, len(c.results))
	if err := c.run(selected, o.runsPerFault, time.Now().Add(o.timeLimit)); err != nil {
		return false, err
	}
	fmt.Fprintf(out, "\ncommit %s, seed %d\n\n%s", o.commit, c.seed, formatSummaryTable(summarizeByFault(c.results)))
	passed := true
	for i := range c.results {
		passed = passed && c.results[i].passed()
	}
	if ctx.Err() != nil {
		fmt.Fprintf(out, "\ninterrupted; run the same command to resume from %s\n", c.progressFile())
		return passed, nil
	}
	return passed, os.Remove(c.progressFile())
}
