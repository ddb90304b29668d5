//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/api"
)

// platformZone is the zone of bench/data.
const platformZone = "platform.test."

// A replicaSet is three name servers for platformZone.
type replicaSet struct {
	ports []string
	// write sets the TXT record of a name, and returns when the change is acknowledged.
	write func(name, value string)

	delay, rate series
}

// measureWrites compares three nodes with a Knot primary that accepts dynamic updates (RFC 2136)
// and notifies two secondaries. authd acknowledges a write that two disks hold, and Knot one that
// the primary's disk holds.
func measureWrites() {
	generateCluster("writes", 3, 1, 1)
	servers, client := startCluster("writes", "authd", "http", bothCPUs)
	authd := &replicaSet{ports: []string{"5301", "5302", "5303"}, write: recordWriter(client)}
	knot := &replicaSet{ports: []string{"5511", "5512", "5513"}, write: sendUpdate}
	knot.delay.name = withVersion("Knot", "knotd", "-V")
	knot.rate.name = knot.delay.name
	for i, port := range knot.ports {
		role := "secondary"
		if i == 0 {
			role = "primary"
		}
		dir := "knot-" + port
		check(os.Mkdir(dir, 0o700))
		fill := strings.NewReplacer("DIR", must(os.Getwd())+"/"+dir, "PORT", port, "ROLE", role)
		writeFile(dir+"/knot.conf", fill.Replace(readFile("peers/knot-replica.conf")))
		s := start(dir, port, bothCPUs, "knotd", "-c", dir+"/knot.conf")
		s.waitUntilIdle()
		servers = append(servers, s)
	}
	defer stop(servers...)

	sets := []*replicaSet{authd, knot}
	for range *numRounds {
		for _, i := range rand.Perm(len(sets)) {
			sets[i].rate.add(sets[i].writesPerSecond())
			sets[i].timeUntilServed() // lets the replicas catch up
			sets[i].delay.add(sets[i].timeUntilServed().Seconds() * 1000)
		}
	}
	printHeader("Writes", "Three servers", comparisonColumns)
	printComparison("Time until all serve a write (lower is better)", "%.1f ms", authd.delay, knot.delay)
	printComparison("Writes a second from 64 clients (higher is better)", "%.0f", authd.rate, knot.rate)
}

// timeUntilServed returns the time from the start of a write until all servers answer with it.
func (r *replicaSet) timeUntilServed() time.Duration {
	const name = "probe." + platformZone
	value := strconv.FormatUint(rand.Uint64(), 10)
	began := time.Now()
	r.write(name, value)
	for _, port := range r.ports {
		waitForAnswer(port, name, value)
	}
	return time.Since(began)
}

// writesPerSecond returns the rate at which the writes of 64 clients are acknowledged.
func (r *replicaSet) writesPerSecond() float64 {
	const clients, duration = 64, time.Second
	var writes atomic.Int64
	var wg sync.WaitGroup
	began := time.Now()
	for i := range clients {
		wg.Go(func() {
			for time.Since(began) < duration {
				r.write(fmt.Sprintf("client%d.%s", i, platformZone), strconv.FormatUint(rand.Uint64(), 10))
				writes.Add(1)
			}
		})
	}
	wg.Wait()
	return float64(writes.Load()) / time.Since(began).Seconds()
}

// waitForAnswer queries the server at port until it answers for name with the TXT record value.
// Its pauses grow with the wait, so that it takes little CPU time from a server that is starting.
func waitForAnswer(port, name, value string) {
	const minPause = 200 * time.Microsecond
	isWanted := func(rr dns.RR) bool { return dns.Field(rr, 1) == value }
	client := dns.Client{Timeout: 100 * time.Millisecond}
	for began := time.Now(); time.Since(began) < waitTimeout; time.Sleep(minPause + time.Since(began)/100) {
		reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeTXT), "127.0.0.1:"+port)
		if err == nil && slices.ContainsFunc(reply.Answer, isWanted) {
			return
		}
	}
	log.Fatalf("timed out waiting for %s on port %s", name, port)
}

func recordWriter(client *api.Client) func(name, value string) {
	return func(name, value string) {
		change := api.RecordChange{Name: name, Type: "TXT", Values: []string{value}}
		must(client.UpdateRecord(context.Background(), platformZone, change))
	}
}

// sendUpdate replaces a TXT record at Knot's primary.
func sendUpdate(name, value string) {
	record := []dns.RR{must(dns.NewRR(name + " 300 TXT " + value))}
	m := new(dns.Msg).SetUpdate(platformZone)
	m.RemoveRRset(record)
	m.Insert(record)
	reply, _, err := (&dns.Client{Timeout: time.Minute}).Exchange(m, "127.0.0.1:5511")
	if err != nil || reply.Rcode != dns.RcodeSuccess {
		log.Fatalf("update of %s: %v\n%v", name, err, reply)
	}
}
