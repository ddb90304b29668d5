package e2e

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// limitTime is how long one tenant writes alone, and then beside another. The test asserts
// nothing about time; what it logs is in bench/RESULTS.md.
var limitTime = flag.Duration("limit-time", 2*time.Second, "how long TestOneTenantAtItsLimitLeavesRoomForAnother measures each time")

const (
	limitWriters = 16 // clients of the greedy tenant that change a record, over all nodes
	limitAdders  = 8  // and that claim domains, for which keys are made
	limitStreams = 90 // change streams that it opens
	limitPace    = 10 * time.Millisecond
	// burstTime is how long the greedy tenant needs to spend what it may change at once.
	burstTime = 2 * time.Second
)

// guest is a tenant's client.
type guest struct {
	*liveCluster
	tenant, token, record string
	client                *http.Client
}

// guest adds a tenant with a token and a domain.
func (c *liveCluster) guest(tenant string) *guest {
	c.Helper()
	g := &guest{liveCluster: c, tenant: tenant, client: &http.Client{Timeout: scriptWait, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}}
	c.Cleanup(g.client.CloseIdleConnections)
	post := func(path, body string, into any) {
		text, err := c.api(1, http.MethodPost, path+"?wait=served", body) // all nodes are asked next
		if err == nil {
			err = json.Unmarshal([]byte(text), into)
		}
		if err != nil {
			c.Fatalf("%s: %v", path, err)
		}
	}
	var none map[string]any
	post("/v1/tenants", fmt.Sprintf(`{"id":%q}`, tenant), &none)
	var token struct{ Token string }
	post("/v1/tokens", fmt.Sprintf(`{"scope":"tenant:%s"}`, tenant), &token)
	var domain struct{ ID string }
	post("/v1/domains", fmt.Sprintf(`{"tenant":%q,"domain":"send.%[1]s.example","mode":"delegated"}`, tenant), &domain)
	g.token, g.record = token.Token, "/v1/domains/"+domain.ID+"/records/www/TXT"
	return g
}

// ask makes a request to node i, reads the reply, and says when to go on after a 429.
func (g *guest) ask(i int, method, path, body string) (code int, wait time.Duration, err error) {
	r, err := http.NewRequest(method, "http://"+loopback(g.apiPort+i-1)+path, bytes.NewReader([]byte(body)))
	if err != nil {
		return 0, 0, err
	}
	r.Header.Set("Authorization", "Bearer "+g.token)
	r.Header.Set("Content-Type", "application/json")
	reply, err := g.client.Do(r)
	if err != nil {
		return 0, 0, err
	}
	defer reply.Body.Close()
	_, err = io.Copy(io.Discard, reply.Body)
	seconds, _ := strconv.Atoi(reply.Header.Get("Retry-After"))
	return reply.StatusCode, time.Duration(seconds) * time.Second, err
}

// writes changes a record again and again, and gives how long each change took.
func (g *guest) writes(t *testing.T) (took []time.Duration) {
	t.Helper()
	for over := time.Now().Add(*limitTime); time.Now().Before(over) || len(took) == 0; time.Sleep(limitPace) {
		began := time.Now()
		code, _, err := g.ask(1+len(took)%scriptNodes, http.MethodPut, g.record, fmt.Sprintf(`{"ttl":300,"values":["%d"]}`, began.UnixNano()))
		if err == nil && code == http.StatusServiceUnavailable && time.Now().Before(over.Add(scriptWait)) {
			continue // the nodes of a busy machine may elect another leader at any time
		}
		if err != nil || code != http.StatusOK {
			t.Fatalf("write %d: %d, %v", len(took)+1, code, err)
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	return took
}

// greed asks for all that a tenant can have until it is ended, and counts the replies by
// their status. A patient one waits when it is told to.
func (g *guest) greed(patient bool) (end func() map[int]int64) {
	var stop atomic.Bool
	var clients sync.WaitGroup
	var mu sync.Mutex
	codes := map[int]int64{}
	gone := make(chan struct{})
	repeat := func(i int, method string, next func(n int) (path, body string)) {
		clients.Go(func() {
			for n := 0; !stop.Load(); n++ {
				path, body := next(n)
				code, wait, err := g.ask(1+i%scriptNodes, method, path, body)
				if err != nil {
					code = 0
				}
				mu.Lock()
				codes[code]++
				mu.Unlock()
				if code == http.StatusTooManyRequests && patient {
					select {
					case <-time.After(wait):
					case <-gone:
					}
				}
			}
		})
	}
	for i := range limitWriters {
		repeat(i, http.MethodPut, func(n int) (string, string) {
			return strings.Replace(g.record, "www", fmt.Sprint("www", i), 1), fmt.Sprintf(`{"ttl":300,"values":["%d"]}`, n)
		})
	}
	run := time.Now().UnixNano()
	for i := range limitAdders {
		repeat(i, http.MethodPost, func(n int) (string, string) {
			return "/v1/domains", fmt.Sprintf(`{"domain":"send.c%d-%d-%d.example","mode":"cname"}`, run, i, n)
		})
	}
	streams := g.streams()
	return func() map[int]int64 {
		g.until("a change too many", func() error { // a slow machine takes its time
			mu.Lock()
			defer mu.Unlock()
			if codes[http.StatusTooManyRequests] == 0 {
				return fmt.Errorf("by status: %v", codes)
			}
			return nil
		})
		stop.Store(true)
		close(gone)
		clients.Wait()
		for code, count := range streams() {
			codes[code+1000] = count
		}
		return codes
	}
}

// streams follows the changes as often as the nodes let it.
func (g *guest) streams() (end func() map[int]int64) {
	codes := map[int]int64{}
	var open []io.Closer
	var readers sync.WaitGroup
	for i := range limitStreams {
		r, err := http.NewRequest(http.MethodGet, "http://"+loopback(g.apiPort+i%scriptNodes)+"/v1/events", nil)
		if err != nil {
			g.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+g.token)
		reply, err := (&http.Client{}).Do(r)
		if err != nil {
			g.Fatal(err)
		}
		codes[reply.StatusCode]++
		open = append(open, reply.Body)
		readers.Go(func() { _, _ = io.Copy(io.Discard, reply.Body) })
	}
	return func() map[int]int64 {
		for _, body := range open {
			body.Close()
		}
		readers.Wait()
		return codes
	}
}

// One tenant asks for all it can have, of writes, new domains and change streams, through
// all nodes. Another's writes are all done meanwhile.
func TestOneTenantAtItsLimitLeavesRoomForAnother(t *testing.T) {
	long(t)
	c := startLive(t)
	greedy, modest := c.guest("greedy"), c.guest("modest")
	if _, err := c.api(1, http.MethodPatch, "/v1/tenants/modest", `{"max_changes":3600000}`); err != nil {
		t.Fatal(err) // what is measured is another's limit, not its own
	}
	modest.writes(t) // connections, caches
	say := func(what string, took []time.Duration) {
		t.Logf("%-32s %5d writes: p50 %6.2f ms, p99 %6.2f ms", what, len(took),
			took[len(took)/2].Seconds()*1000, took[len(took)*99/100].Seconds()*1000)
	}
	for _, patient := range []bool{true, false} {
		say("alone", modest.writes(t))
		end := greedy.greed(patient)
		time.Sleep(burstTime)
		took := modest.writes(t)
		codes := end()
		say(fmt.Sprintf("beside one that waits: %t", patient), took)
		t.Logf("the other had, by status (streams: and 1000): %v", codes)
		for _, code := range []int{http.StatusTooManyRequests, 1000 + http.StatusOK} { // there are places for many more streams
			if codes[code] == 0 {
				t.Errorf("nothing ended with %d: the tenant was not at its limit", code)
			}
		}
		if codes[0] > 0 {
			t.Errorf("%d requests had no reply", codes[0])
		}
	}
}
