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
	writersEnv   = "AUTHD_WRITERS"
	writersUsual = 3 * time.Second
	writersKill  = 30 * time.Second
	writers      = 64

	racedPool = "race"
	racedZone = "p-dns.test"
)

// Each of 64 clients has a number in one pool, in one platform zone and in one record set,
// and raises it as fast as it can, through all three nodes. The pool it reads, changes and
// writes as the command line does. Whatever was acknowledged must be there at the end, and
// in each version that another write was based on.
func TestNothingAcknowledgedIsLostWhenManyWriteAtOnce(t *testing.T) {
	long(t)
	length := writersUsual
	if text := os.Getenv(writersEnv); text != "" {
		var err error
		if length, err = time.ParseDuration(text); err != nil {
			t.Fatalf("%s: %v", writersEnv, err)
		}
	}
	c := startLiveIn(t, filepath.Join(t.TempDir(), "live"), "--empty") // which waits for no keys
	for _, put := range [][2]string{{"/v1/servers/ns1", `{"addresses":["192.0.2.53"]}`}, {"/v1/zones/" + racedZone, `{}`}} {
		if _, err := c.api(1, http.MethodPut, put[0], put[1]); err != nil {
			t.Fatal(err)
		}
	}
	r := &race{liveCluster: c}
	for _, o := range []*raced{
		{name: "pool", raise: raisePool, read: readPool},
		{name: "zone", raise: raiseZone, read: readZone},
		{name: "record set", raise: raiseValue, read: readValues},
	} {
		r.add(o)
	}
	ctx, end := context.WithCancel(t.Context())
	defer end()
	over := time.Now().Add(length)
	var all sync.WaitGroup
	for _, o := range r.objects {
		for w := range writers {
			all.Go(func() { o.write(ctx, w) })
		}
	}
	if length >= writersKill {
		time.Sleep(length / 2)
		r.killLeader()
	}
	time.Sleep(time.Until(over))
	for _, o := range r.objects {
		c.until("a change of the "+o.name, func() error { // a busy machine may need longer for the first one
			if o.acknowledged.Load() == 0 {
				return errors.New("none was acknowledged")
			}
			return nil
		})
	}
	end()
	all.Wait()
	for _, o := range r.objects {
		lost := o.lost(t)
		for end := time.Now().Add(scriptWait); len(lost) > 0 && time.Now().Before(end); time.Sleep(scriptPoll) {
			lost = o.lost(t) // a node may not have applied the last ones yet
		}
		t.Logf("%s: %d changes acknowledged (%.0f a second), %d refused with 412 and made again, %d of unknown outcome, %d lost",
			o.name, o.acknowledged.Load(), float64(o.acknowledged.Load())/length.Seconds(), o.stale.Load(), o.unknown.Load(), len(lost))
		if len(lost) > 0 {
			t.Errorf("%s: lost: %q", o.name, lost)
		}
	}
}

// race is a cluster with what many change at once.
type race struct {
	*liveCluster
	objects []*raced
}

// raced is something in which each writer has a number.
type raced struct {
	name string
	// raise sets a writer's number, which was acknowledged last as it was, and gives the
	// number in the version that the change was based on, -1 where it was based on none.
	raise func(ctx context.Context, c *api.Client, o *raced, writer, was, now int) (based int, err error)
	read  func(ctx context.Context, c *api.Client, writer int) (int, error)

	all                          *api.Client   // goes on at another node where one ends
	nodes                        []*api.Client // one each
	stale, acknowledged, unknown atomic.Int64
	numbers                      [writers]int // acknowledged last; each its writer's own
	undone                       [writers]string
}

func (r *race) add(o *raced) {
	r.Helper()
	token, err := os.ReadFile(filepath.Join(r.dir, "admin.token"))
	if err != nil {
		r.Fatal(err)
	}
	config := api.Config{Token: strings.TrimSpace(string(token)), RetryTimeout: scriptWait}
	for i := range scriptNodes {
		config.Nodes = append(config.Nodes, loopback(r.apiPort+i))
		c, err := api.NewClient(api.Config{Nodes: config.Nodes[i:], Token: config.Token, RetryTimeout: -1})
		if err != nil {
			r.Fatal(err)
		}
		r.Cleanup(c.Close)
		o.nodes = append(o.nodes, c)
	}
	if o.all, err = api.NewClient(config); err != nil {
		r.Fatal(err)
	}
	r.Cleanup(o.all.Close)
	r.objects = append(r.objects, o)
}

// write raises one writer's number until the time is over.
func (o *raced) write(ctx context.Context, writer int) {
	for now := 1; ctx.Err() == nil; now++ {
		was := o.numbers[writer]
		based, err := o.raise(ctx, o.all, o, writer, was, now)
		switch {
		case err == nil && based >= 0 && based < was:
			o.undone[writer] = fmt.Sprintf("writer %d had %d, and %d when it wrote %d", writer, was, based, now)
			fallthrough
		case err == nil:
			o.numbers[writer] = now
			o.acknowledged.Add(1)
		case ctx.Err() == nil:
			o.unknown.Add(1)
		}
	}
}

// lost names each number that is lower than what was acknowledged, at any node that is
// left.
func (o *raced) lost(t *testing.T) (list []string) {
	t.Helper()
	asked := 0
	for _, text := range o.undone {
		if text != "" {
			list = append(list, text)
		}
	}
	for i, c := range o.nodes {
		if _, err := c.Ready(t.Context()); err != nil {
			continue // it was killed
		}
		asked++
		for writer, want := range o.numbers {
			if got, err := o.read(t.Context(), c, writer); err != nil || got < want {
				list = append(list, fmt.Sprintf("writer %d has %d at node %d, %d was acknowledged: %v", writer, got, i+1, want, err))
			}
		}
	}
	if asked < 2 {
		list = append(list, fmt.Sprintf("only %d nodes are ready", asked))
	}
	return list
}

func (r *race) killLeader() {
	r.Helper()
	for i := 1; i <= scriptNodes; i++ {
		text, err := r.api(i, http.MethodGet, "/v1/cluster", "")
		var now api.Cluster
		if err := errors.Join(err, json.Unmarshal([]byte(text), &now)); err != nil {
			r.Fatal(err)
		}
		if now.Leader == nodeName(i) {
			r.Logf("killing %s, which leads", now.Leader)
			if err := syscall.Kill(r.pid(i), syscall.SIGKILL); err != nil {
				r.Fatal(err)
			}
			return
		}
	}
	r.Fatal("nobody leads")
}

// A writer's number in a pool is in the SPF mechanism that only this writer has.

func mechanism(writer, number int) string {
	return fmt.Sprintf("%s%x", ofWriter(writer), number+1)
}

func ofWriter(writer int) string { return fmt.Sprintf("ip6:2001:db8:%x::", writer+1) }

// numberOf is the highest number of a writer. After a write of unknown outcome, the writer may have two.
func numberOf(p *api.PoolSpec, writer int) (number int) {
	for _, one := range p.SPF {
		if rest, ok := strings.CutPrefix(one, ofWriter(writer)); ok {
			n, err := strconv.ParseInt(rest, 16, 32)
			if err != nil {
				panic(err) // it is another's form than mechanism's
			}
			number = max(number, int(n)-1)
		}
	}
	return number
}

// raisePool reads again while the pool lacks the writer's last change. A node answers from its own data, and may be behind for a
// moment. A change that is lost never comes back.
func raisePool(ctx context.Context, c *api.Client, _ *raced, writer, was, now int) (based int, err error) {
	behind := errors.New("the node is behind")
	for end := time.Now().Add(scriptWait); ; time.Sleep(scriptPoll) {
		_, err = c.ChangePool(ctx, racedPool, func(p *api.PoolSpec) error {
			if based = numberOf(p, writer); based < was && time.Now().Before(end) {
				return behind
			}
			p.SPF = slices.DeleteFunc(p.SPF, func(one string) bool { return strings.HasPrefix(one, ofWriter(writer)) })
			p.SPF = append(p.SPF, mechanism(writer, now))
			return nil
		})
		if !errors.Is(err, behind) {
			return based, err
		}
	}
}

func readPool(ctx context.Context, c *api.Client, writer int) (int, error) {
	p, err := c.Pool(ctx, racedPool)
	return numberOf(&p.PoolSpec, writer), err
}

// In the zone each writer has a record of its own.

func raiseZone(ctx context.Context, c *api.Client, o *raced, writer, _, now int) (based int, err error) {
	name := fmt.Sprintf("raced-%d", writer)
	for {
		condition := api.IfAbsent()
		r, err := c.Record(ctx, api.ZoneRecords(racedZone), name, "TXT")
		if err == nil {
			condition = api.IfUnchanged(r.ETag)
		} else if !api.HasCode(err, api.CodeNotFound) {
			return 0, err
		}
		if based = 0; len(r.Values) > 0 {
			if _, err := fmt.Sscanf(r.Values[0], `"%d"`, &based); err != nil {
				return 0, err
			}
		}
		_, err = c.SetRecord(ctx, api.ZoneRecords(racedZone), name, "TXT", api.RecordSpec{TTL: 300, Values: []string{strconv.Itoa(now)}}, condition)
		if !api.HasCode(err, api.CodePreconditionFailed) {
			return based, err
		}
		o.stale.Add(1)
	}
}

func readZone(ctx context.Context, c *api.Client, writer int) (number int, err error) {
	r, err := c.Record(ctx, api.ZoneRecords(racedZone), fmt.Sprintf("raced-%d", writer), "TXT")
	if err != nil {
		return 0, err
	}
	_, err = fmt.Sscanf(r.Values[0], `"%d"`, &number)
	return number, err
}

// In the record set each writer has a value, and changes it without reading the others.

func raiseValue(ctx context.Context, c *api.Client, _ *raced, writer, was, now int) (int, error) {
	change := api.RecordChange{Add: []string{fmt.Sprintf("%d=%d", writer, now)}}
	for n := max(was, now-50); n < now; n++ { // with those of unknown outcome
		change.Remove = append(change.Remove, fmt.Sprintf("%d=%d", writer, n))
	}
	_, err := c.ChangeRecord(ctx, api.ZoneRecords(racedZone), "race", "TXT", change)
	return -1, err
}

func readValues(ctx context.Context, c *api.Client, writer int) (number int, err error) {
	r, err := c.Record(ctx, api.ZoneRecords(racedZone), "race", "TXT")
	for _, v := range r.Values {
		var whose, n int
		if _, err := fmt.Sscanf(v, `"%d=%d"`, &whose, &n); err != nil {
			return 0, err
		}
		if whose == writer {
			number = max(number, n)
		}
	}
	return number, err
}
