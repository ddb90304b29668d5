//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"authd/api"
)

// measureDNS compares the CPU time per query at two rates, and then the memory. It returns
// the CPU times for the chart.
func measureDNS() []panel {
	const rate, perRound = 50_000, 25_000
	servers, queries := startNameServers(startLargeNodes())
	defer stop(servers...)

	compareAnswers(servers, queries)
	cpu := interleave(servers, func(s server) float64 {
		first := rand.N(len(queries) - perRound)
		writeFile("queries", strings.Join(queries[first:first+perRound], ""))
		// The queries in flight must fit into every server's receive buffer.
		output := run("dnsperf", "-p", s.address, "-d", "queries", "-e", "-b4096", "-q150", fmt.Sprint("-Q", rate))
		if got := numberAfter("Queries per second:", output); got < 0.9*rate {
			log.Printf("%s answered only %.0f queries a second", s.name, got)
		}
		return numberAfter("Queries completed:", output)
	})
	paced := interleave(servers, func(s server) float64 {
		latencies := queryDuring(s, queries, func() { time.Sleep(time.Second) })
		answered := slices.DeleteFunc(latencies, func(d time.Duration) bool { return d == maxLatency })
		if len(answered) < 0.9*pacedRate {
			log.Printf("%s answered only %d queries a second", s.name, len(answered))
		}
		return float64(len(answered))
	})
	printHeader("DNS queries", "Lower is better", comparisonColumns)
	printComparison("CPU time per query, at 50,000 a second", "%.1f µs", cpu[0], cpu[1:]...)
	printComparison("CPU time per query, at 5,000 a second", "%.1f µs", paced[0], paced[1:]...)
	var memory []series
	for _, s := range servers {
		memory = append(memory, s.memory())
	}
	printComparison("Memory", "%.0f MiB", memory[0], memory[1:]...)
	return []panel{
		{"Answering a DNS query, at 50,000 a second", "%.1f µs", cpu},
		{"Answering a DNS query, at 5,000 a second", "%.1f µs", paced},
	}
}

// startNameServers starts the peers with the zones of the clusters. It returns the clusters' nodes
// followed by Knot, NSD and gdnsd, and the queries of bench/data.
func startNameServers(clusters []*cluster) (servers []server, queries []string) {
	for _, c := range clusters {
		servers = append(servers, c.firstNode())
	}
	dir := clusters[0].dir
	knot := start(withVersion("Knot", "knotd", "-V"), "5501", serverCPU, "knotd", "-c", dir+"/conf/knot.conf")
	nsd := start(withVersion("NSD", "nsd", "-v"), "5502", serverCPU, "nsd", "-d", "-c", dir+"/conf/nsd.conf")
	// gdnsd has no option that prints its version.
	name := withVersion("gdnsd", "grep", "^gdnsd", *peersDir+"/versions")
	gdnsd := start(name, "5504", serverCPU, "gdnsd", "-c", dir+"/conf/gdnsd", "start")
	knot.waitForZone()
	nsd.waitForZone()
	gdnsd.waitForZone()
	return append(servers, knot, nsd, gdnsd), slices.Collect(strings.Lines(readFile(dir + "/queries")))
}

// waitForZone waits until the name server s answers for platformZone, and is idle.
func (s server) waitForZone() {
	waitFor(s.name+" to load its zones", func() bool {
		reply, err := dns.Exchange(new(dns.Msg).SetQuestion(platformZone, dns.TypeSOA), "127.0.0.1:"+s.address)
		return err == nil && len(reply.Answer) > 0
	})
	s.waitUntilIdle()
}

// compareAnswers checks that the peers answer the first queries as authd, the first server, does.
func compareAnswers(servers []server, queries []string) {
	const numCompared = 3000
	for _, peer := range servers[1:] {
		for _, q := range queries[:numCompared] {
			if ours, theirs := lookUp(servers[0], q), lookUp(peer, q); !slices.Equal(ours, theirs) {
				log.Fatalf("%q: authd answers %q, but %s answers %q", q, ours, peer.name, theirs)
			}
		}
	}
}

// missingPrefix begins the names that do not exist.
const missingPrefix = "nx-"

// newQuery returns the message for a query of bench/data, which has the form "name TYPE".
func newQuery(query string) *dns.Msg {
	name, qtype, _ := strings.Cut(strings.TrimSpace(query), " ")
	return new(dns.Msg).SetQuestion(name+".", dns.StringToType[qtype]).SetEdns0(1232, false)
}

// lookUp returns the sorted answers to a query of bench/data, or the SOA record if there are none.
func lookUp(s server, query string) (records []string) {
	r := must(dns.Exchange(newQuery(query), "127.0.0.1:"+s.address))
	section, rcode := r.Answer, dns.RcodeSuccess
	if strings.HasPrefix(query, missingPrefix) {
		section, rcode = r.Ns, dns.RcodeNameError
	}
	if r.Rcode != rcode || !r.Authoritative || len(section) == 0 {
		log.Fatalf("unexpected reply from %s:\n%v", s.name, r)
	}
	for _, record := range section {
		records = append(records, record.String())
	}
	slices.Sort(records)
	return records
}

// measureSender reports the cost of the sender request, on a node that it saturates.
func measureSender() {
	ctx := context.Background()
	var nodes []server
	tokens := map[string]string{} // by the name of the node
	for _, c := range startLargeNodes() {
		nodes = append(nodes, server{c.name, c.urls[0], c.nodes[0].pids})
		tokens[c.name] = string(must(c.clients[0].AddToken(ctx, api.AddTokenRequest{Role: "app"})).Secret)
		sender := must(c.clients[0].GetSender(ctx, "tenant0", "k0000000.test"))
		if sender.Action != "send" {
			log.Fatalf("the domains cannot send: %+v", sender)
		}
	}
	defer stop(nodes...)
	memory := map[string][]float64{}
	cpu := interleave(nodes, func(s server) float64 {
		output := run("wrk", "-t1", "-c16", "-d2s", "-H", "Authorization: Bearer "+tokens[s.name],
			"-s", "peers/sender.lua", s.address, fmt.Sprint(*numDomains))
		if numberAfter("failed:", output) > 0 {
			log.Fatalf("requests to %s failed:\n%s", s.name, output)
		}
		memory[s.name] = append(memory[s.name], s.memory().values...) // now, because an idle node releases some
		return numberAfter("requests:", output)
	})
	printHeader("The sender request", "One node on one core", comparisonColumns)
	printComparison("CPU time per request", "%.0f µs", cpu[0], cpu[1:]...)
	var loaded []series
	for _, s := range nodes {
		loaded = append(loaded, series{s.name, memory[s.name][1:]}) // without the round that warms up
	}
	printComparison("Memory under full load", "%.0f MiB", loaded[0], loaded[1:]...)
}
