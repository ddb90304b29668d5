//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"
)

// measureManyCustomers is like [measureSigning], but each message is that of a random customer. The
// peers read the files of "authd export".
func measureManyCustomers() {
	n, body := *numDomains/10, newBody(4000)
	check(os.Setenv("AUTHD_LAB_SIGNING", "1")) // for bench/data
	clusters := generateClusters("customers", 1, n, 1, "-q=1")
	var signers []server
	for _, c := range clusters {
		c.enableTLS()
		c.start(c.program, "https", bothCPUs)
		a, began := newCachingAgent(c), time.Now()
		agent := a.start(serverCPU)
		defer stop(agent, c.nodes[0])
		a.waitForAllKeys(agent, began)
		signers = append(signers, agent)
	}
	first := clusters[0]
	run(first.program, "export", "export", "--addr", "unix:"+must(filepath.Abs(first.nodes[0].name+"/api.sock")))
	check(os.Mkdir("keys", 0o700))
	for i := range n { // the peers get one selector for all, which spares them a table
		check(os.Link(must(filepath.Glob("export/opendkim/keys/" + customerName(i) + "/*"))[0], "keys/"+customerName(i)))
	}
	peers := startSigningPeers("opendkim-customers.conf", "./keys/$domain")
	defer stop(peers...)
	signers = append(signers, peers...)

	// Each customer sends a first message, in rounds, so that the caches are as full as they get.
	delays, customers := make([]series, len(signers)), rand.Perm(n)
	for round := range *numRounds {
		part := customers[n*round / *numRounds : n*(round+1) / *numRounds]
		for _, i := range rand.Perm(len(signers)) {
			began := time.Now()
			for _, customer := range part {
				signFor(signers[i], customer, body)
			}
			delays[i].name = signers[i].name
			delays[i].add(float64(time.Since(began).Microseconds()) / float64(len(part)))
		}
	}
	cpu := interleave(signers, func(s server) float64 {
		const perRound = 100
		for range perRound {
			signFor(s, rand.N(n), body)
		}
		return perRound
	})
	var memory []series
	for i, s := range signers {
		memory = append(memory, s.memory())
		owner := first
		if i < len(clusters) {
			owner = clusters[i]
		}
		for _, customer := range customers[:10] {
			verify(s, owner.customerKey(customer), signFor(s, customer, body))
		}
	}
	printHeader(fmt.Sprintf("Signing for %d customers", n), "4 kB, in random order; lower is better", comparisonColumns)
	printComparison("CPU time per message", "%.0f µs", cpu[0], cpu[1:]...)
	printComparison("Delay of a customer's first message", "%.0f µs", delays[0], delays[1:]...)
	printComparison("Memory", "%.0f MiB", memory[0], memory[1:]...)
}
