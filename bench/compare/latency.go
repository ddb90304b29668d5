//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// writeInterval paces the writes during which latency is measured. All servers are offered the same
// number, because otherwise the faster one would do more work.
const writeInterval = 10 * time.Millisecond

// A latencySubject is a name server, with the work that it does while it answers.
type latencySubject struct {
	server
	write  writeFunc // or nil
	backUp func()    // or nil
}

// measureLatency compares the times until replies arrive. The reflector is always at rest, and shows
// how much of them is the machine's. NSD and gdnsd accept no dynamic updates.
func measureLatency() {
	clusters := startLargeNodes()
	servers, queries := startNameServers(clusters)
	compareAnswers(servers, queries)
	reflector := startReflector()
	servers = append(servers, reflector)
	defer stop(servers...)

	var atRest, writing, backingUp []latencySubject
	for _, s := range servers {
		s.setReceiveBuffer()
		atRest = append(atRest, latencySubject{server: s})
	}
	for _, c := range clusters {
		backingUp = append(backingUp, latencySubject{c.firstNode(), recordWriter(c.clients[0]), c.backUp})
	}
	knot := servers[len(clusters)]
	backingUp = append(backingUp,
		latencySubject{knot, updateWriter(knot.address), func() { backUpKnot(clusters[0].dir) }},
		latencySubject{server: reflector})
	for _, s := range backingUp {
		writing = append(writing, latencySubject{server: s.server, write: s.write})
	}
	compareLatency("Latency at rest", atRest, queries)
	compareLatency("Latency during writes", writing, queries)
	compareLatency("Latency during writes and a backup", backingUp, queries)
}

// backUp downloads a backup from the first node, and discards it.
func (c *cluster) backUp() {
	backup := must(c.clients[0].GetBackup(context.Background()))
	must(io.Copy(io.Discard, backup))
	check(backup.Close())
}

// backUpKnot makes the Knot that bench/data has configured in dir back up platformZone.
func backUpKnot(dir string) {
	run("knotc", "--socket", dir+"/run/knot/knot.sock", "--blocking", "zone-backup", platformZone, "+backupdir", "backup")
	check(os.RemoveAll("backup"))
}

// compareLatency prints a table. The first subject is authd.
func compareLatency(heading string, subjects []latencySubject, queries []string) {
	// With one thread, the clients that write and back up would hold up the queries.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	// The kernel begins to stamp packets a moment after the first socket asks. Keep it stamping.
	defer unix.Close(newTimestampingSocket())
	latencies := make([]distribution, len(subjects))
	writeRates := make([]series, len(subjects))
	for _, s := range subjects {
		s.runRound(queries) // warms it up
	}
	for range reducedRounds(3) {
		for _, i := range rand.Perm(len(subjects)) {
			round, writeRate := subjects[i].runRound(queries)
			latencies[i].add(round)
			writeRates[i].add(writeRate)
		}
	}
	printHeader(heading, fmt.Sprintf("%d queries a second; lower is better", pacedRate),
		"p50 | authd ÷ it | p99 | authd ÷ it | p99.9 | authd ÷ it | Queries lost | Writes begun a second")
	for i, s := range subjects {
		fmt.Printf("| %s |", s.name)
		for _, perMille := range []int{500, 990, 999} {
			comparison := ""
			if i > 0 {
				comparison = formatRatio(quantileRatio(latencies[0], latencies[i], perMille))
			}
			fmt.Printf(" %d µs | %s |", latencies[i].quantile(perMille).Microseconds(), comparison)
		}
		total := latencies[i].countUpTo(maxLatency)
		fmt.Printf(" %d of %d | %.0f |\n", total-latencies[i].countUpTo(maxLatency-1), total, writeRates[i].mean())
	}
}

// runRound queries s during one backup, or else for three seconds. It returns the latencies, and
// the rate of the writes that began meanwhile.
func (s latencySubject) runRound(queries []string) (latencies []time.Duration, writeRate float64) {
	work := s.backUp
	if work == nil {
		work = func() { time.Sleep(3 * time.Second) }
	}
	if s.write == nil {
		return queryDuring(s.server, queries, work), 0
	}
	var writers sync.WaitGroup
	var numWrites atomic.Int64
	var elapsed time.Duration
	latencies = queryDuring(s.server, queries, func() {
		began := time.Now()
		due := time.Tick(writeInterval)
		done := make(chan struct{})
		defer close(done)
		for i := range numWriters {
			writers.Go(func() {
				for {
					select {
					case <-done:
						return
					case <-due:
						changeRecord(s.write, i)
						numWrites.Add(1)
					}
				}
			})
		}
		work()
		elapsed = time.Since(began)
	})
	writers.Wait()
	s.waitUntilIdle()
	time.Sleep(releaseDelay)
	return latencies, float64(numWrites.Load()) / elapsed.Seconds()
}
