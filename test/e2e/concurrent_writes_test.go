package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
)

const (
	numWriters = 64

	contendedPool = "race"
	contendedZone = "p-dns.test"
)

// TestConcurrentWritesLoseNoUpdates gives each of 64 writers a counter in a shared pool, a shared
// platform zone and a shared RRset. The writers increment their counters as fast as they can on a
// cluster of three nodes. They update the pool by read-modify-write. Every
// acknowledged write must be present at the end, and in each version on which a later write was
// based.
func TestConcurrentWritesLoseNoUpdates(t *testing.T) {
	markLongParallel(t)
	duration := testenv.Size(3*time.Second, time.Minute)
	// An empty cluster starts without waiting for keys.
	c := startDevClusterIn(t, filepath.Join(t.TempDir(), "live"), "--empty")
	for _, r := range [][3]string{
		{"PATCH", "/v1/nameservers/ns1", `{"addresses":["192.0.2.53"]}`},
		{"PATCH", "/v1/zones/" + contendedZone, `{}`},
		{"PATCH", "/v1/pools/" + contendedPool, `{"spf":["ip4:192.0.2.25"]}`},
	} {
		if _, err := c.adminRequest(1, r[0], r[1], r[2]); err != nil {
			t.Fatal(err)
		}
	}
	env := &contentionEnv{devCluster: c}
	for _, o := range []*contendedObject{
		{name: "pool", setCounter: setPoolCounter, readCounter: readPoolCounter},
		{name: "zone", setCounter: setZoneCounter, readCounter: readZoneCounter},
		{name: "record set", setCounter: setRRsetCounter, readCounter: readRRsetCounter},
	} {
		env.addObject(o)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stopAt := time.Now().Add(duration)
	var wg sync.WaitGroup
	for _, o := range env.objects {
		for w := range numWriters {
			wg.Go(func() { o.runWriter(ctx, w) })
		}
	}
	if testenv.IsLong() {
		time.Sleep(duration / 2)
		env.killLeader()
	}
	time.Sleep(time.Until(stopAt))
	for _, o := range env.objects {
		c.waitFor("a change of the "+o.name, func() error {
			// On a busy machine, the first write may take longer than the whole run.
			if o.ackedWrites.Load() == 0 {
				return errors.New("no write was acknowledged")
			}
			return nil
		})
	}
	cancel()
	wg.Wait()
	for _, o := range env.objects {
		lost := o.lostUpdates(t)
		for deadline := time.Now().Add(scriptTimeout); len(lost) > 0 &&
			time.Now().Before(deadline); time.Sleep(scriptPollInterval) {
			lost = o.lostUpdates(t) // a node may not have applied the last writes yet
		}
		t.Logf("%s: %d writes acknowledged (%.0f per second), %d conflicts, %d with unknown outcome, %d lost",
			o.name, o.ackedWrites.Load(), float64(o.ackedWrites.Load())/duration.Seconds(),
			o.conflicts.Load(), o.unknownOutcomeWrites.Load(), len(lost))
		if len(lost) > 0 {
			t.Errorf("%s: acknowledged writes were lost: %q", o.name, lost)
		}
	}
}

// A contentionEnv is a cluster with objects that many clients update concurrently.
type contentionEnv struct {
	*devCluster
	objects []*contendedObject
}

// A contendedObject is an API resource in which each writer keeps a counter.
type contendedObject struct {
	name string
	// setCounter sets a writer's counter to next; prev is its last acknowledged value. It returns
	// the counter's value in the version on which the write was based, or -1 for a write without a
	// preceding read.
	setCounter  func(ctx context.Context, c *api.Client, o *contendedObject, writer, prev, next int) (base int, err error)
	readCounter func(ctx context.Context, c *api.Client, writer int) (int, error)

	failoverClient                               *api.Client   // switches to another node if one fails
	nodeClients                                  []*api.Client // one per node
	conflicts, ackedWrites, unknownOutcomeWrites atomic.Int64
	ackedCounterByWriter                         [numWriters]int // last acknowledged values; each writer accesses only its own
	regressionByWriter                           [numWriters]string
}

func (env *contentionEnv) addObject(o *contendedObject) {
	env.Helper()
	config := api.ClientConfig{Token: env.Token, RetryTimeout: scriptTimeout}
	for i := range testbed.NumNodes {
		config.NodeAddresses = append(config.NodeAddresses, loopbackAddr(env.apiPort+i))
		c, err := api.NewClient(api.ClientConfig{
			NodeAddresses: config.NodeAddresses[i:],
			Token:         config.Token,
			RetryTimeout:  -1,
		})
		if err != nil {
			env.Fatal(err)
		}
		env.Cleanup(c.Close)
		o.nodeClients = append(o.nodeClients, c)
	}
	var err error
	if o.failoverClient, err = api.NewClient(config); err != nil {
		env.Fatal(err)
	}
	env.Cleanup(o.failoverClient.Close)
	env.objects = append(env.objects, o)
}

// runWriter increments one writer's counter until ctx is canceled.
func (o *contendedObject) runWriter(ctx context.Context, writer int) {
	for next := 1; ctx.Err() == nil; next++ {
		prev := o.ackedCounterByWriter[writer]
		base, err := o.setCounter(ctx, o.failoverClient, o, writer, prev, next)
		switch {
		case err == nil && base >= 0 && base < prev:
			o.regressionByWriter[writer] = fmt.Sprintf("writer %d had %d acknowledged, but read %d before writing %d",
				writer, prev, base, next)
			fallthrough
		case err == nil:
			o.ackedCounterByWriter[writer] = next
			o.ackedWrites.Add(1)
		case api.HasCode(err, api.CodeConflict):
			o.conflicts.Add(1)
		case ctx.Err() == nil:
			o.unknownOutcomeWrites.Add(1)
		}
	}
}

// lostUpdates describes each counter that a writer saw regress, or that is below its acknowledged
// value on a surviving node.
func (o *contendedObject) lostUpdates(t *testing.T) (problems []string) {
	t.Helper()
	numReady := 0
	for _, text := range o.regressionByWriter {
		if text != "" {
			problems = append(problems, text)
		}
	}
	for i, c := range o.nodeClients {
		if _, err := c.GetReadiness(t.Context()); err != nil {
			continue // the node was killed
		}
		numReady++
		for writer, want := range o.ackedCounterByWriter {
			if got, err := o.readCounter(t.Context(), c, writer); err != nil || got < want {
				problems = append(problems, fmt.Sprintf("writer %d has counter %d at node %d, want at least %d (error: %v)", writer, got, i+1, want, err))
			}
		}
	}
	if numReady < 2 {
		problems = append(problems, fmt.Sprintf("%d nodes are ready, want at least 2", numReady))
	}
	return problems
}

func (env *contentionEnv) killLeader() {
	env.Helper()
	for i := 1; i <= testbed.NumNodes; i++ {
		text, err := env.adminRequest(i, http.MethodGet, "/v1/status", "")
		var status api.Status
		if err := errors.Join(err, json.Unmarshal([]byte(text), &status)); err != nil {
			env.Fatal(err)
		}
		if status.LeaderID == nodeName(i) {
			env.Logf("killing the leader, %s", status.LeaderID)
			if err := syscall.Kill(env.nodePID(i), syscall.SIGKILL); err != nil {
				env.Fatal(err)
			}
			return
		}
	}
	env.Fatal("no node reports itself as leader")
}

// In the pool, each writer's counter is encoded in an SPF mechanism with a prefix unique to that
// writer.

func counterAsSPFMechanism(writer, counter int) string {
	return fmt.Sprintf("%s%x", writerSPFPrefix(writer), counter+1)
}

func writerSPFPrefix(writer int) string { return fmt.Sprintf("ip6:2001:db8:%x::", writer+1) }

// counterInPool returns the highest counter of a writer in p. There may be two after a write with
// an unknown outcome.
func counterInPool(p *api.PoolSettings, writer int) (counter int) {
	for _, term := range p.SPF {
		if rest, ok := strings.CutPrefix(term, writerSPFPrefix(writer)); ok {
			n, err := strconv.ParseInt(rest, 16, 32)
			if err != nil {
				panic(err) // not produced by counterAsSPFMechanism
			}
			counter = max(counter, int(n)-1)
		}
	}
	return counter
}

// setPoolCounter updates a writer's counter in the pool. It rereads the pool while the writer's
// previous update is missing, because a node answers from its local state and may lag briefly. An
// update that was really lost never appears.
func setPoolCounter(ctx context.Context, c *api.Client,
	_ *contendedObject, writer, prev, next int) (base int, err error) {
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
		p, err := c.GetPool(ctx, contendedPool)
		if err != nil {
			return 0, err
		}
		base = counterInPool(&p.PoolSettings, writer)
		if base < prev && time.Now().Before(deadline) {
			continue
		}
		spf := slices.DeleteFunc(p.SPF, func(s string) bool { return strings.HasPrefix(s, writerSPFPrefix(writer)) })
		spf = append(spf, counterAsSPFMechanism(writer, next))
		_, err = c.SetPool(ctx, contendedPool, api.PoolSettings{SPF: spf}, api.IfUnchanged(p.ETag))
		if !api.HasCode(err, api.CodePreconditionFailed) {
			return base, err
		}
	}
}

func readPoolCounter(ctx context.Context, c *api.Client, writer int) (int, error) {
	p, err := c.GetPool(ctx, contendedPool)
	return counterInPool(&p.PoolSettings, writer), err
}

// In the zone, each writer keeps its counter in a TXT record of its own.

func setZoneCounter(ctx context.Context, c *api.Client, o *contendedObject, writer, _, next int) (base int, err error) {
	name := fmt.Sprintf("raced-%d", writer)
	for {
		condition := api.IfAbsent()
		r, err := c.GetRecord(ctx, contendedZone, name, "TXT")
		if err == nil {
			condition = api.IfUnchanged(r.ETag)
		} else if !api.HasCode(err, api.CodeNotFound) {
			return 0, err
		}
		base = 0
		if len(r.Values) > 0 {
			if _, err := fmt.Sscanf(r.Values[0], `"%d"`, &base); err != nil {
				return 0, err
			}
		}
		_, err = c.UpdateRecord(ctx, contendedZone,
			api.RecordChange{Name: name, Type: "TXT", TTL: 300, Values: []string{strconv.Itoa(next)}}, condition)
		if !api.HasCode(err, api.CodePreconditionFailed) {
			return base, err
		}
		o.conflicts.Add(1)
	}
}

func readZoneCounter(ctx context.Context, c *api.Client, writer int) (counter int, err error) {
	r, err := c.GetRecord(ctx, contendedZone, fmt.Sprintf("raced-%d", writer), "TXT")
	if api.HasCode(err, api.CodeNotFound) {
		return 0, nil // the run may end before the writer's first write
	}
	if err != nil {
		return 0, err
	}
	_, err = fmt.Sscanf(r.Values[0], `"%d"`, &counter)
	return counter, err
}

// In the RRset, each writer owns one value and replaces it without reading the others.

func setRRsetCounter(ctx context.Context, c *api.Client, _ *contendedObject, writer, prev, next int) (int, error) {
	change := api.RecordChange{Name: "race", Type: "TXT", Add: []string{fmt.Sprintf("%d=%d", writer, next)}}
	for n := max(prev, next-50); n < next; n++ {
		// Also remove the values of writes with an unknown outcome.
		change.Remove = append(change.Remove, fmt.Sprintf("%d=%d", writer, n))
	}
	_, err := c.UpdateRecord(ctx, contendedZone, change)
	return -1, err
}

func readRRsetCounter(ctx context.Context, c *api.Client, writer int) (counter int, err error) {
	r, err := c.GetRecord(ctx, contendedZone, "race", "TXT")
	for _, v := range r.Values {
		var owner, n int
		if _, err := fmt.Sscanf(v, `"%d=%d"`, &owner, &n); err != nil {
			return 0, err
		}
		if owner == writer {
			counter = max(counter, n)
		}
	}
	return counter, err
}
