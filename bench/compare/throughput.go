//go:build linux

package main

import (
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// measureThroughput compares the highest rates of queries that the name servers answer on one core
// with little loss. A reflector takes part like a server, to show what the generator can do.
func measureThroughput() {
	servers, mix := startNameServers(startLargeNodes())
	all := append(slices.Clone(servers), startReflector())
	defer stop(all...)
	for _, s := range all {
		s.setReceiveBuffer()
	}

	var existing, missing []string
	for _, query := range mix {
		if !strings.HasPrefix(query, missingPrefix) {
			existing = append(existing, query)
			missing = append(missing, fmt.Sprintf("%s%08x.%s", missingPrefix, rand.Uint32(), query))
		}
	}
	var generatorRows, verdicts strings.Builder
	compare := func(title string, queries []string, rcode int) {
		compareAnswers(servers, queries)
		w := workload{packBursts(queries), rcode}
		rates := make([]series, len(all))
		serverLoad := make([]series, len(all))
		generatorLoad := make([]series, len(all))
		for range reducedRounds(roundsPerSearch) {
			for i, best := range searchInTurns(all, w.runTrial) {
				log.Printf("%s: %s answered %.0f a second", title, all[i].name, best.rate)
				rates[i].add(best.rate)
				serverLoad[i].add(100 * best.serverLoad)
				generatorLoad[i].add(100 * best.generatorLoad)
			}
		}
		for i, s := range all {
			rates[i].name = s.name
			fmt.Fprintf(&generatorRows, "| %s: %s | %.0f | %.0f%% | %.0f%% |\n",
				title, s.name, rates[i].mean(), serverLoad[i].mean(), generatorLoad[i].mean())
		}
		// The generator is proven only up to the reflector's rate.
		const minHeadroom = 1.1
		for _, r := range rates[:len(servers)] {
			if rates[len(servers)].mean() < minHeadroom*r.mean() {
				fmt.Fprintf(&verdicts, "%s: the generator may have been the limit for %s.\n", title, r.name)
			}
		}
		printComparison(title, "%.0f", rates[0], rates[1:len(servers)]...)
	}
	printHeader("The highest rate of queries", "Answers a second with under 0.1% loss; higher is better",
		comparisonColumns)
	compare("Names that exist", existing, dns.RcodeSuccess)
	compare("Random names that do not", missing, dns.RcodeNameError)

	printHeader("The load generator", "At the highest rate",
		"Answers a second | Server's use of its core | Generator's use of its core")
	fmt.Println(generatorRows.String())
	if verdicts.Len() == 0 {
		fmt.Println("The generator was not the limit: the reflector answered at least 10% more than every server.")
	}
	fmt.Print(verdicts.String())
}

// setReceiveBuffer gives the UDP sockets of s the same buffer as the generator's. It changes them
// from outside, because Knot has no setting for it, and NSD's needs privileges.
func (s server) setReceiveBuffer() {
	port := must(strconv.Atoi(s.address))
	size := 0
	for _, pid := range s.processes() {
		process := must(unix.PidfdOpen(pid, 0))
		for _, entry := range must(os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))) {
			fd, err := unix.PidfdGetfd(process, must(strconv.Atoi(entry.Name())), 0)
			if err == unix.EBADF {
				continue // the server has just closed it
			}
			check(err)
			// Both calls fail for other files than sockets.
			protocol, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
			address, _ := unix.Getsockname(fd)
			if a, ok := address.(*unix.SockaddrInet4); ok && a.Port == port && protocol == unix.IPPROTO_UDP {
				check(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBufferSize))
				size = must(unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF)) / 2 // see socket(7)
			}
			check(unix.Close(fd))
		}
		check(unix.Close(process))
	}
	if size != receiveBufferSize {
		log.Fatalf("%s has a receive buffer of %d bytes; run: sysctl -w net.core.rmem_max=%d",
			s.name, size, receiveBufferSize)
	}
}

const (
	maxLoss = 0.001

	minTrials, maxTrials = 6, 12 // of one search
	// roundsPerSearch converts the flag -rounds into a number of searches.
	roundsPerSearch = 8

	minRate, maxRate = 1000, 2_000_000 // queries a second
	minStep, maxStep = 0.02, 1.0       // fractions by which the rate changes between trials
	resolution       = 0.05            // fraction by which the last failure may exceed the result
)

// A trial is the result of sending queries at a fixed rate.
type trial struct {
	loss float64 // fraction of the queries that got no proper answer
	// rate is the number of answers a second, up to the last answer. It therefore does not rise if
	// the queries only pile up in a buffer.
	rate float64

	serverLoad, generatorLoad float64 // the shares of their cores that they used
}

// A search looks for the highest rate with less than maxLoss, like the throughput test of RFC 2544,
// section 26.1. Its first trial overloads the server, to estimate the limit. It then descends until
// a trial passes, and climbs from there. Unlike a binary search, it takes no failure as final,
// because a pause of the machine can fail a trial at any rate.
type search struct {
	next, step float64 // the rate to try, and the fraction by which it changes
	passed     float64 // the highest rate that was tried and passed, or 0
	best       trial   // of those that passed
	numTrials  int
}

// record takes the result of a trial at the rate s.next, and chooses the following rate. It reports
// whether the search is done, which normally takes a failure just above the best rate.
func (s *search) record(t trial) (isDone bool) {
	s.numTrials++
	hasFailed := t.loss >= maxLoss
	hasFoundLimit := hasFailed && s.next <= s.passed*(1+resolution)
	switch {
	case !hasFailed:
		if t.rate > s.best.rate {
			s.best = t
		}
		if s.passed > 0 {
			s.step = min(2*s.step, maxStep)
		}
		s.passed = s.next
		s.next = min(s.passed*(1+s.step), maxRate)
	case s.passed > 0:
		observedHeadroom := t.rate/s.passed - 1
		s.step = max(min(s.step/2, observedHeadroom), minStep)
		s.next = min(s.passed*(1+s.step), maxRate)
	default:
		s.step = min(2*s.step, maxStep)
		s.next = max(t.rate/(1+s.step), minRate)
	}
	return hasFoundLimit && s.numTrials >= minTrials || s.passed == maxRate
}

// searchInTurns runs a search for each server, and returns the best trials. The servers take turns
// after each trial, in random order.
func searchInTurns(servers []server, runTrial func(s server, rate float64) trial) (best []trial) {
	searches := slices.Repeat([]search{{next: maxRate, step: minStep}}, len(servers))
	isDone := make([]bool, len(servers))
	for range maxTrials {
		for _, i := range rand.Perm(len(servers)) {
			if !isDone[i] {
				isDone[i] = searches[i].record(runTrial(servers[i], searches[i].next))
			}
		}
	}
	for i, s := range searches {
		if s.passed == 0 {
			log.Fatalf("%s lost too many queries at every rate", servers[i].name)
		}
		best = append(best, s.best)
	}
	return best
}
