//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"authd/api"
)

// measureDNS compares the CPU time per query at a fixed rate, and then the memory. It returns
// the CPU times for the chart.
func measureDNS() panel {
	const rate, perRound = 50_000, 25_000
	servers := startNameServers()
	defer stop(servers...)

	queries := slices.Collect(strings.Lines(readFile("large/queries")))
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
	printHeader("DNS queries", "Lower is better", comparisonColumns)
	printComparison("CPU time per query", "%.1f µs", cpu[0], cpu[1:]...)
	var memory []series
	for _, s := range servers {
		memory = append(memory, s.memory())
	}
	printComparison("Memory", "%.0f MiB", memory[0], memory[1:]...)
	return panel{"Answering a DNS query", "%.1f µs", cpu}
}

// startNameServers starts authd and its peers with the same zones. It returns authd first.
func startNameServers() []server {
	node, _ := startLargeNode()
	node.name = "authd"
	node.address = nodeDNSPort
	knot := start(withVersion("Knot", "knotd", "-V"), "5501", serverCPU, "knotd", "-c", "large/conf/knot.conf")
	nsd := start(withVersion("NSD", "nsd", "-v"), "5502", serverCPU, "nsd", "-d", "-c", "large/conf/nsd.conf")
	// gdnsd has no option that prints its version.
	name := withVersion("gdnsd", "grep", "^gdnsd", *peersDir+"/versions")
	gdnsd := start(name, "5504", serverCPU, "gdnsd", "-c", "large/conf/gdnsd", "start")
	knot.waitUntilIdle()
	nsd.waitUntilIdle()
	gdnsd.waitUntilIdle()
	return []server{node, knot, nsd, gdnsd}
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
	node, client := startLargeNode()
	defer stop(node)
	token := must(client.AddToken(ctx, api.AddTokenRequest{Role: "app"})).Secret
	sender := must(client.GetSender(ctx, "tenant0", "k0000000.test"))
	if sender.Action != "send" {
		log.Fatalf("the domains cannot send: %+v", sender)
	}
	cpu := interleave([]server{node}, func(s server) float64 {
		output := run("wrk", "-t1", "-c16", "-d2s", "-H", "Authorization: Bearer "+string(token),
			"-s", "peers/sender.lua", s.address, fmt.Sprint(*numDomains))
		if numberAfter("failed:", output) > 0 {
			log.Fatalf("requests to %s failed:\n%s", s.name, output)
		}
		return numberAfter("requests:", output)
	})
	printHeader("The sender request", "One node on one core", "authd")
	fmt.Printf("| CPU time per request | %.0f µs |\n", cpu[0].mean())
	fmt.Printf("| Memory under full load | %.0f MiB |\n", node.memory().values[0])
}
