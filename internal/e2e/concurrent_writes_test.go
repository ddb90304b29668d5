package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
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
)

// writersEnv is how long the writers write; without it, as in make test-all, a few seconds. A
// run of half a minute or more has its leader killed in the middle:
//
//	AUTHD_WRITERS=60s go test ./internal/e2e -run TestNothingAcknowledgedIsLost -v
const (
	writeDurationEnvVar      = "AUTHD_WRITERS"
	defaultWriteDuration     = 3 * time.Second
	minDurationForLeaderKill = 30 * time.Second
	numWriters               = 64

	contendedPool = "race"
	contendedZone = "p-dns.test"
)

// Each of 64 clients has a number in one pool, in one platform zone and in one record set,
// and raises it as fast as it can, through all three nodes. The pool it reads, changes and
// writes as the command line does. Whatever was acknowledged must be there at the end, and
// in each version that another write was based on.
func TestConcurrentWritesLoseNoUpdates(t *testing.T) {
	markLongParallel(t)
	duration := defaultWriteDuration
	if text := os.Getenv(writeDurationEnvVar); text != "" {
		var err error
		if duration, err = time.ParseDuration(text); err != nil {
			t.Fatalf("%s: %v", writeDurationEnvVar, err)
		}
	}
	c := startDevClusterIn(t, filepath.Join(t.TempDir(), "live"), "--empty") // which waits for no keys
	for _, put := range [][2]string{{"/v1/servers/ns1", `{"addresses":["192.0.2.53"]}`}, {"/v1/zones/" + contendedZone, `{}`}} {
		if _, err := c.adminRequest(1, http.MethodPut, put[0], put[1]); err != nil {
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
	if duration >= minDurationForLeaderKill {
		time.Sleep(duration / 2)
		env.killLeader()
	}
	time.Sleep(time.Until(stopAt))
	for _, o := range env.objects {
		c.waitFor("a change of the "+o.name, func() error { // a busy machine may need longer for the first one
			if o.acknowledged.Load() == 0 {
				return errors.New("none was acknowledged")
			}
			return nil
		})
	}
	cancel()
	wg.Wait()
	for _, o := range env.objects {
		lost := o.lostUpdates(t)
		for deadline := time.Now().Add(scriptTimeout); len(lost) > 0 && time.Now().Before(deadline); time.Sleep(scriptPollInterval) {
			lost = o.lostUpdates(t) // a node may not have applied the last ones yet
		}
		t.Logf("%s: %d changes acknowledged (%.0f a second), %d refused with 412 and made again, %d of unknown outcome, %d lost",
			o.name, o.acknowledged.Load(), float64(o.acknowledged.Load())/duration.Seconds(), o.conflicts.Load(), o.unknown.Load(), len(lost))
		if len(lost) > 0 {
			t.Errorf("%s: lost: %q", o.name, lost)
		}
	}
}

// race is a cluster with what many change at once.
type contentionEnv struct {
	*devCluster
	objects []*contendedObject
}

// raced is something in which each writer has a number.
type contendedObject struct {
	name string
	// raise sets a writer's number, which was acknowledged last as it was, and gives the
	// number in the version that the change was based on, -1 where it was based on none.
	setCounter  func(ctx context.Context, c *api.Client, o *contendedObject, writer, prev, next int) (base int, err error)
	readCounter func(ctx context.Context, c *api.Client, writer int) (int, error)

	failoverClient                   *api.Client   // goes on at another node where one ends
	nodeClients                      []*api.Client // one each
	conflicts, acknowledged, unknown atomic.Int64
	counters                         [numWriters]int // acknowledged last; each its writer's own
	regressions                      [numWriters]string
}

func (env *contentionEnv) addObject(o *contendedObject) {
	env.Helper()
	token, err := os.ReadFile(filepath.Join(env.dir, "admin.token"))
	if err != nil {
		env.Fatal(err)
	}
	config := api.Config{Token: strings.TrimSpace(string(token)), RetryTimeout: scriptTimeout}
	for i := range numDevNodes {
		config.Nodes = append(config.Nodes, loopbackAddr(env.apiPort+i))
		c, err := api.NewClient(api.Config{Nodes: config.Nodes[i:], Token: config.Token, RetryTimeout: -1})
		if err != nil {
			env.Fatal(err)
		}
		env.Cleanup(c.Close)
		o.nodeClients = append(o.nodeClients, c)
	}
	if o.failoverClient, err = api.NewClient(config); err != nil {
		env.Fatal(err)
	}
	env.Cleanup(o.failoverClient.Close)
	env.objects = append(env.objects, o)
}

// write raises one writer's number until the time is over.
func (o *contendedObject) runWriter(ctx context.Context, writer int) {
	for next := 1; ctx.Err() == nil; next++ {
		prev := o.counters[writer]
		base, err := o.setCounter(ctx, o.failoverClient, o, writer, prev, next)
		switch {
		case err == nil && base >= 0 && base < prev:
			o.regressions[writer] = fmt.Sprintf("writer %d had %d, and %d when it wrote %d", writer, prev, base, next)
			fallthrough
		case err == nil:
			o.counters[writer] = next
			o.acknowledged.Add(1)
		case ctx.Err() == nil:
			o.unknown.Add(1)
		}
	}
}

// lost names each number that is lower than what was acknowledged, at any node that is
// left.
func (o *contendedObject) lostUpdates(t *testing.T) (problems []string) {
	t.Helper()
	numReady := 0
	for _, text := range o.regressions {
		if text != "" {
			problems = append(problems, text)
		}
	}
	for i, c := range o.nodeClients {
		if _, err := c.Ready(t.Context()); err != nil {
			continue // it was killed
		}
		numReady++
		for writer, want := range o.counters {
			if got, err := o.readCounter(t.Context(), c, writer); err != nil || got < want {
				problems = append(problems, fmt.Sprintf("writer %d has %d at node %d, %d was acknowledged: %v", writer, got, i+1, want, err))
			}
		}
	}
	if numReady < 2 {
		problems = append(problems, fmt.Sprintf("only %d nodes are ready", numReady))
	}
	return problems
}

func (env *contentionEnv) killLeader() {
	env.Helper()
	for i := 1; i <= numDevNodes; i++ {
		text, err := env.adminRequest(i, http.MethodGet, "/v1/cluster", "")
		var status api.Cluster
		if err := errors.Join(err, json.Unmarshal([]byte(text), &status)); err != nil {
			env.Fatal(err)
		}
		if status.Leader == nodeName(i) {
			env.Logf("killing %s, which leads", status.Leader)
			if err := syscall.Kill(env.nodePID(i), syscall.SIGKILL); err != nil {
				env.Fatal(err)
			}
			return
		}
	}
	env.Fatal("nobody leads")
}

// A writer's number in a pool is in the SPF mechanism that only this writer has.

func spfMechanism(writer, counter int) string {
	return fmt.Sprintf("%s%x", spfPrefix(writer), counter+1)
}

func spfPrefix(writer int) string { return fmt.Sprintf("ip6:2001:db8:%x::", writer+1) }

// numberOf is the highest number of a writer. After a write of unknown outcome, the writer may have two.
func counterInPool(p *api.PoolSpec, writer int) (counter int) {
	for _, term := range p.SPF {
		if rest, ok := strings.CutPrefix(term, spfPrefix(writer)); ok {
			n, err := strconv.ParseInt(rest, 16, 32)
			if err != nil {
				panic(err) // it is another's form than mechanism's
			}
			counter = max(counter, int(n)-1)
		}
	}
	return counter
}

// raisePool reads again while the pool lacks the writer's last change. A node answers from its own data, and may be behind for a
// moment. A change that is lost never comes back.
func setPoolCounter(ctx context.Context, c *api.Client, _ *contendedObject, writer, prev, next int) (base int, err error) {
	errStale := errors.New("the node is behind")
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
		_, err = c.ChangePool(ctx, contendedPool, func(p *api.PoolSpec) error {
			if base = counterInPool(p, writer); base < prev && time.Now().Before(deadline) {
				return errStale
			}
			p.SPF = slices.DeleteFunc(p.SPF, func(term string) bool { return strings.HasPrefix(term, spfPrefix(writer)) })
			p.SPF = append(p.SPF, spfMechanism(writer, next))
			return nil
		})
		if !errors.Is(err, errStale) {
			return base, err
		}
	}
}

func readPoolCounter(ctx context.Context, c *api.Client, writer int) (int, error) {
	p, err := c.Pool(ctx, contendedPool)
	return counterInPool(&p.PoolSpec, writer), err
}

// In the zone each writer has a record of its own.

func setZoneCounter(ctx context.Context, c *api.Client, o *contendedObject, writer, _, next int) (base int, err error) {
	name := fmt.Sprintf("raced-%d", writer)
	for {
		condition := api.IfAbsent()
		r, err := c.Record(ctx, api.ZoneRecords(contendedZone), name, "TXT")
		if err == nil {
			condition = api.IfUnchanged(r.ETag)
		} else if !api.HasCode(err, api.CodeNotFound) {
			return 0, err
		}
		if base = 0; len(r.Values) > 0 {
			if _, err := fmt.Sscanf(r.Values[0], `"%d"`, &base); err != nil {
				return 0, err
			}
		}
		_, err = c.SetRecord(ctx, api.ZoneRecords(contendedZone), name, "TXT", api.RecordSpec{TTL: 300, Values: []string{strconv.Itoa(next)}}, condition)
		if !api.HasCode(err, api.CodePreconditionFailed) {
			return base, err
		}
		o.conflicts.Add(1)
	}
}

func readZoneCounter(ctx context.Context, c *api.Client, writer int) (counter int, err error) {
	r, err := c.Record(ctx, api.ZoneRecords(contendedZone), fmt.Sprintf("raced-%d", writer), "TXT")
	if err != nil {
		return 0, err
	}
	_, err = fmt.Sscanf(r.Values[0], `"%d"`, &counter)
	return counter, err
}

// In the record set each writer has a value, and changes it without reading the others.

func setRRsetCounter(ctx context.Context, c *api.Client, _ *contendedObject, writer, prev, next int) (int, error) {
	change := api.RecordChange{Add: []string{fmt.Sprintf("%d=%d", writer, next)}}
	for n := max(prev, next-50); n < next; n++ { // with those of unknown outcome
		change.Remove = append(change.Remove, fmt.Sprintf("%d=%d", writer, n))
	}
	_, err := c.ChangeRecord(ctx, api.ZoneRecords(contendedZone), "race", "TXT", change)
	return -1, err
}

func readRRsetCounter(ctx context.Context, c *api.Client, writer int) (counter int, err error) {
	r, err := c.Record(ctx, api.ZoneRecords(contendedZone), "race", "TXT")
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
