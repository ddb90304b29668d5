//go:build lab

// Command data generates the input for the benchmarks. It uses authd's state machine to
// build a state with a platform zone, domains in CNAME mode and delegated domains. From that state
// it writes a snapshot for each node of an authd cluster, equivalent zone files and configurations
// for the other name servers, and a file of queries.
//
// The DKIM keys are fakes: they have production size and are sealed like real keys, but cannot
// sign. Generating them requires the lab build tag. If AUTHD_LAB_SIGNING is set, they are the
// insecure but working keys of a lab node instead.
//
// The command starts no servers and sends no queries; bench/compare does that.
package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"authd/state"
)

// options holds the command-line flags.
type options struct {
	outputDir           string // output directory
	clusterDir          string // of a stopped "authd dev", for its KEK and members
	numCNAMEDomains     int
	numDelegatedDomains int
	numQueries          int
	seed                uint64
	endTime             int64 // Unix time of the last log entry
	storageVersion      uint
	skipAuxiliaryFiles  bool // write only the snapshots
}

func main() {
	var o options
	flag.StringVar(&o.outputDir, "dir", "", "output directory, with a stopped cluster of authd dev in DIR/authd")
	flag.IntVar(&o.numCNAMEDomains, "n", 100_000, "number of domains in CNAME mode")
	flag.IntVar(&o.numDelegatedDomains, "m", 10_000, "number of delegated zones")
	flag.IntVar(&o.numQueries, "q", 1_000_000, "number of queries")
	flag.Uint64Var(&o.seed, "seed", 1, "random seed")
	flag.Int64Var(&o.endTime, "time", time.Now().Unix(), "Unix time of the state; the same time and seed give the same records")
	flag.UintVar(&o.storageVersion, "storage-version", state.MaxStorageVersion, "storage version of the state")
	flag.BoolVar(&o.skipAuxiliaryFiles, "bare", false,
		"write only the snapshots, without zone files or queries")
	flag.Parse()
	if err := generateBenchmarkData(o); err != nil {
		fmt.Fprintln(os.Stderr, "data:", err)
		os.Exit(1)
	}
}

func generateBenchmarkData(o options) (err error) {
	if o.outputDir == "" || o.numCNAMEDomains < 1 || o.numDelegatedDomains < 1 || o.numQueries < 1 {
		return fmt.Errorf("-dir is required, and -n, -m and -q must be at least 1")
	}
	if o.outputDir, err = filepath.Abs(o.outputDir); err != nil {
		return err
	}
	o.clusterDir = filepath.Join(o.outputDir, "authd")
	start := time.Now()
	logProgress := func(step string) { fmt.Printf("%6.1fs %s\n", time.Since(start).Seconds(), step) }
	g, err := newGenerator(o)
	if err != nil {
		return err
	}
	if err := g.addDomains(); err != nil {
		return err
	}
	logProgress(fmt.Sprintf("state with %d domains", g.st.DomainCount()))
	if err := g.writeAuxiliaryFiles(logProgress); err != nil {
		return err
	}
	if err := g.installSnapshots(); err != nil {
		return err
	}
	logProgress("snapshots")
	return nil
}

// writeAuxiliaryFiles writes all output other than the snapshots.
func (g *generator) writeAuxiliaryFiles(logProgress func(string)) error {
	if g.skipAuxiliaryFiles {
		return nil
	}
	if err := g.exportZones(); err != nil {
		return err
	}
	logProgress("zone files")
	if err := g.writeQueries(); err != nil {
		return err
	}
	logProgress("queries")
	return g.writeServerConfigs()
}
