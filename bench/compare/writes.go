//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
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

const (
	numWriters      = 64
	knotPrimaryPort = "5511"
)

// A writeFunc sets the TXT record of a name, and returns when the change is acknowledged.
type writeFunc func(name, value string)

// A replicaSet is three name servers for platformZone.
type replicaSet struct {
	name    string
	servers []server
	// writers returns functions that write to the current leader and to a follower.
	writers func() (leader, follower writeFunc)
}

// measureWrites compares three nodes with a Knot primary that accepts dynamic updates (RFC 2136)
// and notifies two secondaries. authd acknowledges a write that two disks hold, and Knot one that
// the primary's disk holds.
func measureWrites() {
	compareWrites("Writes to a small zone", 1, *numRounds, time.Second, 0)
	// A round must last for many of Knot's batches; see peers/knot-replica.conf.
	heading := fmt.Sprintf("Writes to a zone with %d customers", *numDomains)
	compareWrites(heading, *numDomains, reducedRounds(3), 3*time.Second, releaseDelay)
}

// compareWrites prints the table for one size of zone. Concurrent clients write for the given
// duration in each round, and a pause precedes each turn.
func compareWrites(heading string, customers, rounds int, duration, pause time.Duration) {
	var sets []replicaSet
	clusters := generateClusters(fmt.Sprint("writes-", customers), 3, customers, 1, "-q=1")
	for _, c := range clusters {
		defer os.RemoveAll(c.dir)
		c.start(c.program, "http", bothCPUs)
		sets = append(sets, replicaSet{c.name, c.nodes, c.writers})
	}
	sets = append(sets, startKnotReplicas(clusters[0].dir))
	var empty []series
	for _, set := range sets {
		defer stop(set.servers...)
		leader, _ := set.writers()
		writesPerSecond(leader, numWriters, duration) // creates the names
		set.settle()
		empty = append(empty, series{name: set.name})
	}

	delay, alone := slices.Clone(empty), slices.Clone(empty)
	toLeader, toFollower := slices.Clone(empty), slices.Clone(empty)
	for range rounds {
		for _, i := range rand.Perm(len(sets)) {
			time.Sleep(pause)
			leader, follower := sets[i].writers()
			delay[i].add(sets[i].timeUntilServed().Seconds() * 1000)
			alone[i].add(writesPerSecond(leader, 1, duration/4))
			toLeader[i].add(writesPerSecond(leader, numWriters, duration))
			toFollower[i].add(writesPerSecond(follower, numWriters, duration))
			sets[i].settle()
		}
	}
	printHeader(heading, "Three servers", comparisonColumns)
	printComparison("Time until all serve a write (lower is better)", "%.1f ms", delay[0], delay[1:]...)
	printComparison("Writes a second from one client (higher is better)", "%.1f", alone[0], alone[1:]...)
	title := fmt.Sprintf("From %d clients, to ", numWriters)
	printComparison(title+"the leader", "%.0f", toLeader[0], toLeader[1:]...)
	printComparison(title+"a follower (for Knot, the primary)", "%.0f", toFollower[0], toFollower[1:]...)
}

// writers returns functions that write to the current leader, and to the node after it.
func (c *cluster) writers() (leader, follower writeFunc) {
	i := c.leader()
	return recordWriter(c.clients[i]), recordWriter(c.clients[(i+1)%len(c.clients)])
}

// leader returns the index of the node that leads.
func (c *cluster) leader() int {
	var i int
	waitFor("a leader", func() bool {
		id := must(c.clients[0].GetStatus(context.Background())).LeaderID
		i = slices.IndexFunc(c.nodes, func(s server) bool { return filepath.Base(s.name) == id })
		return i >= 0
	})
	return i
}

// startKnotReplicas starts a primary and two secondaries for the zone that bench/data has written
// to dataDir. All writes go to the primary, because a secondary would forward them one at a time.
func startKnotReplicas(dataDir string) replicaSet {
	write := updateWriter(knotPrimaryPort)
	set := replicaSet{
		name:    withVersion("Knot", "knotd", "-V"),
		writers: func() (leader, follower writeFunc) { return write, write },
	}
	for _, port := range []string{knotPrimaryPort, "5512", "5513"} {
		role := "secondary"
		if port == knotPrimaryPort {
			role = "primary"
		}
		dir := dataDir + "/knot-" + port
		check(os.Mkdir(dir, 0o700))
		fill := strings.NewReplacer("DIR", must(filepath.Abs(dir)), "PORT", port, "ROLE", role)
		writeFile(dir+"/knot.conf", fill.Replace(readFile("peers/knot-replica.conf")))
		s := start(dir, port, bothCPUs, "knotd", "-c", dir+"/knot.conf")
		s.waitForZone()
		set.servers = append(set.servers, s)
	}
	return set
}

// settle waits until the servers have caught up and are idle, so that they do not slow the next set.
func (r replicaSet) settle() {
	r.timeUntilServed()
	var wg sync.WaitGroup
	for _, s := range r.servers {
		wg.Go(s.waitUntilIdle)
	}
	wg.Wait()
}

// timeUntilServed returns the time from the start of a write to the leader until all servers answer
// with it.
func (r replicaSet) timeUntilServed() time.Duration {
	const name = "probe." + platformZone
	value := strconv.FormatUint(rand.Uint64(), 10)
	write, _ := r.writers()
	began := time.Now()
	write(name, value)
	for _, s := range r.servers {
		waitForAnswer(s.address, name, value)
	}
	return time.Since(began)
}

// changeRecord gives a random value to the record of the i'th client.
func changeRecord(write writeFunc, i int) {
	write(fmt.Sprintf("client%d.%s", i, platformZone), strconv.FormatUint(rand.Uint64(), 10))
}

// writesPerSecond returns the rate at which the writes of concurrent clients are acknowledged.
func writesPerSecond(write writeFunc, clients int, duration time.Duration) float64 {
	var writes atomic.Int64
	var wg sync.WaitGroup
	began := time.Now()
	for i := range clients {
		wg.Go(func() {
			for time.Since(began) < duration {
				changeRecord(write, i)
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

func recordWriter(client *api.Client) writeFunc {
	return func(name, value string) {
		change := api.RecordChange{Name: name, Type: "TXT", Values: []string{value}}
		must(client.UpdateRecord(context.Background(), platformZone, change))
	}
}

// updateWriter returns a function that sends dynamic updates to the server at port.
func updateWriter(port string) writeFunc {
	return func(name, value string) {
		record := []dns.RR{must(dns.NewRR(name + " 300 TXT " + value))}
		m := new(dns.Msg).SetUpdate(platformZone)
		m.RemoveRRset(record)
		m.Insert(record)
		reply, _, err := (&dns.Client{Timeout: time.Minute}).Exchange(m, "127.0.0.1:"+port)
		if err != nil || reply.Rcode != dns.RcodeSuccess {
			log.Fatalf("update of %s: %v\n%v", name, err, reply)
		}
	}
}
