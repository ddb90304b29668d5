//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"authd/api"
)

// measureAgent reports what an agent with a cache needs for all domains.
func measureAgent() {
	check(os.Setenv("AUTHD_LAB_SIGNING", "1")) // for bench/data
	template := generateTemplate("agent", 1, *numDomains-1, 1, "-q=1")
	template.enableTLS()
	printHeader(fmt.Sprintf("The agent: %d domains", *numDomains), "One agent and one node", comparisonColumns)
	compareBuilds(template, measureCachingAgent)
}

// customerName returns the name of a domain of bench/data in CNAME mode.
func customerName(i int) string { return fmt.Sprintf("k%07d.test", i) }

// signFor has s sign a message of the customer with index i, and returns it.
func signFor(s server, i int, body []byte) string {
	fields := strings.ReplaceAll(header, fromDomain, customerName(i))
	return signWithMilter(s, fields, body) + fields + "\r\n" + string(body)
}

// customerKey returns the private key of the customer with index i, in PEM.
func (c *cluster) customerKey(i int) []byte {
	return []byte(must(c.clients[0].GetSigningKeys(context.Background(), "", customerName(i))).PrivateKey)
}

// A cachingAgent is the configuration of an agent with a cache.
type cachingAgent struct {
	*cluster
	config, socket string
}

func newCachingAgent(c *cluster) cachingAgent {
	cache := fmt.Sprintf("cache_dir = %q\ncache_key_file = %q\n", c.dir+"/cache", c.dir+"/cache.key")
	config, socket := writeAgentConfig(c, "caching", "", cache)
	return cachingAgent{c, config, socket}
}

// start starts the agent, and returns as soon as it accepts mail.
func (a cachingAgent) start(cpus string) server {
	agent := start("caching-"+a.name, a.socket, cpus, a.program, "agent", "run", "--config", a.config)
	agent.name = a.name
	for ; ; time.Sleep(time.Millisecond) { // the benchmark ends if the agent does
		if conn, err := net.Dial("unix", a.socket); err == nil {
			check(conn.Close())
			return agent
		}
	}
}

// waitForAllKeys waits until an agent that started at the given time has read the feed, and is idle.
func (a cachingAgent) waitForAllKeys(agent server, started time.Time) {
	waitFor("the agent's full list", func() bool {
		time.Sleep(time.Second) // the status takes CPU time
		isSynced := func(s api.Signer) bool { return s.SyncedAt != nil && s.SyncedAt.After(started) }
		return slices.ContainsFunc(must(a.clients[0].GetStatus(context.Background())).Signers, isSynced)
	})
	agent.waitUntilIdle()
}

// measureCachingAgent returns the figures for a stopped node.
func measureCachingAgent(c *cluster) (figures []figure) {
	const numActive, numVerified = 5000, 1000
	c.start(c.program, "https", bothCPUs)
	node, a, body := c.nodes[0], newCachingAgent(c), newBody(4000)
	customers := rand.Perm(*numDomains - 1)
	add := func(title, format string, value float64) { figures = append(figures, figure{title, format, value}) }
	startEmpty := func(title string) server {
		nodeCPU, began := cpuTime(node.pids), time.Now()
		agent := a.start(bothCPUs)
		signFor(agent, customers[0], body)
		add(title+", until it signs", "%.2f s", time.Since(began).Seconds())
		a.waitForAllKeys(agent, began)
		add(title+", until it has all keys", "%.0f s", time.Since(began).Seconds())
		add(title+", CPU time of agent and node", "%.1f s", (cpuTime(agent.pids) + cpuTime(node.pids) - nodeCPU).Seconds())
		return agent
	}

	agent := startEmpty("First start")
	add("Size of the cache", "%.0f MiB", numberAfter("^", " "+run("du", "-sm", c.dir+"/cache")))
	for _, i := range customers[:min(numActive, len(customers))] {
		signFor(agent, i, body)
	}
	status := readFile(fmt.Sprintf("/proc/%d/status", agent.pids[0]))
	add("Anonymous memory, after mail for 5,000 domains", "%.0f MiB", numberAfter("RssAnon:", status)/1024)

	stop(agent)
	check(os.Remove(c.dir + "/cache.key")) // as a reboot does
	agent = startEmpty("After a reboot")

	keys := map[int][]byte{}
	for _, i := range customers[max(0, len(customers)-numVerified):] {
		keys[i] = c.customerKey(i)
	}
	stop(agent, node)
	began := time.Now()
	agent = a.start(bothCPUs)
	defer stop(agent)
	signFor(agent, customers[0], body)
	add("Restart without a node, until it signs", "%.2f s", time.Since(began).Seconds())
	for i, key := range keys {
		verify(agent, key, signFor(agent, i, body))
	}
	log.Printf("without a node, the agent has signed for %d random domains, and each verifies", len(keys))
	return figures
}
