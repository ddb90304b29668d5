//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"sync"
	"time"

	"authd/api"
)

// maxHeapGrowthPercent is by how much a node's live heap may exceed that of a fresh node.
const maxHeapGrowthPercent = 10

// measureMemory compares a freshly started node with the same node after each domain has changed.
// It then restarts the node, which shows how much of any growth is stored data.
func measureMemory() {
	hasMissed := false
	template := generateRotatedTemplate(*numDomains)
	for _, b := range builds() {
		c := template.copyFor(b)
		printHeader(fmt.Sprintf("Memory with %d domains", *numDomains), c.name,
			"Live heap after a collection | Resident memory")
		c.start(c.program, "http", bothCPUs)
		node := c.nodes[0]
		fresh := printMemory("Freshly started", node)
		changeAllDomains(c.clients[0])
		changed := printMemory("After each domain has changed once", node)
		node, _ = c.crashAndRestart(node, recordWriter(c.clients[0]))
		printMemory("After a restart with those changes", node)
		stop(node)
		percent := 100 * (changed - fresh) / fresh
		fmt.Printf("\nThe live heap differs from the fresh node's by %+.1f%%.\n", percent)
		if percent > maxHeapGrowthPercent && c.name != baselineName {
			hasMissed = true
		}
	}
	if hasMissed {
		log.Fatalf("authd's live heap has grown by more than %d%%", maxHeapGrowthPercent)
	}
}

// changeAllDomains gives each domain of bench/data another DMARC policy of the same length. That
// replaces its stored fields and its DNS answers, but makes neither larger.
func changeAllDomains(client *api.Client) {
	ctx := context.Background()
	ids := make(chan string)
	var wg sync.WaitGroup
	for range numWriters {
		wg.Go(func() {
			for id := range ids {
				policy := "v=DMARC1; p=none; rua=mailto:" + id + "@changed.test"
				must(client.UpdateDomain(ctx, id, api.DomainPatch{DMARCPolicy: &policy}))
			}
		})
	}
	for d, err := range client.ListDomains(ctx, api.DomainFilter{AllTenants: true}) {
		check(err)
		ids <- d.ID
	}
	close(ids)
	wg.Wait()
}

// printMemory prints a row once the node is idle, and returns its live heap in MiB.
func printMemory(title string, node server) float64 {
	node.waitUntilIdle()
	time.Sleep(2 * releaseDelay)
	resident := numberAfter("VmRSS:", readFile(fmt.Sprintf("/proc/%d/status", node.pids[0]))) / 1024
	collectGarbage(node) // the contents of a sync.Pool survive one collection
	heap := collectGarbage(node)
	fmt.Printf("| %s | %.1f MiB | %.0f MiB |\n", title, heap, resident)
	return heap
}

// collectGarbage asks for a heap profile on the node's socket, with a collection before it. It
// returns the remaining heap in MiB, which is the runtime's exact count and not the profile's sample.
func collectGarbage(node server) float64 {
	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", node.name+"/api.sock")
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	response := must(client.Get("http://localhost/debug/pprof/heap?gc=1&debug=1"))
	defer response.Body.Close()
	return numberAfter("# HeapAlloc =", string(must(io.ReadAll(response.Body)))) / (1 << 20)
}
