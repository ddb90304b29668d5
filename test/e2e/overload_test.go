package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"authd/test/testnet"
)

// Parameters of the floods in [TestAPIAndDNSSurviveEachOthersFlood].
const (
	floodDuration        = 3 * time.Second
	floodWriters         = 48
	floodStalledConns    = 200
	floodProbeInterval   = 50 * time.Millisecond
	minAnswersAfterFlood = 20 // queries that must be answered once the flood has ended
)

// newAdminRequester returns a function that sends a request to node 1 with the admin token and
// returns the status code. The function retries on status 503, because on a busy machine an
// election can happen at any time.
func (c *devCluster) newAdminRequester() func(method, path, body string) (int, error) {
	c.Helper()
	client := &http.Client{Timeout: scriptTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: floodWriters}}
	c.Cleanup(client.CloseIdleConnections)
	once := func(method, path, body string) (int, error) {
		r, err := http.NewRequest(method, "http://"+loopbackAddr(c.apiPort)+path, strings.NewReader(body))
		if err != nil {
			return 0, err
		}
		r.Header.Set("Authorization", "Bearer "+c.Token)
		reply, err := client.Do(r)
		if err != nil {
			return 0, err
		}
		defer reply.Body.Close()
		_, err = io.Copy(io.Discard, reply.Body)
		return reply.StatusCode, err
	}
	return func(method, path, body string) (code int, err error) {
		for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
			code, err = once(method, path, body)
			if code != http.StatusServiceUnavailable || time.Now().After(deadline) {
				return code, err
			}
		}
	}
}

// TestAPIAndDNSSurviveEachOthersFlood checks that a node answers every DNS query while its API is
// flooded, and every API request while its DNS port is flooded.
func TestAPIAndDNSSurviveEachOthersFlood(t *testing.T) {
	markLongParallel(t)
	c := startDevCluster(t)
	request := c.newAdminRequester()
	t.Run("API flood", func(t *testing.T) {
		c := c.forSubtest(t)
		deadline := time.Now().Add(floodDuration)
		for range floodStalledConns { // requests whose headers never end
			conn, err := net.Dial("tcp", loopbackAddr(c.apiPort))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			fmt.Fprint(conn, "POST /v1/tenants HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\nX-Slow: ")
		}
		l := c.startQueryLoad()
		var wg sync.WaitGroup
		var written, throttled, unexpected atomic.Int64
		enough := func() bool {
			now := time.Now()
			return now.After(deadline) &&
				(written.Load() >= floodWriters && l.answered.Load() >= 100 || now.After(deadline.Add(scriptTimeout)))
		}
		for w := range floodWriters {
			wg.Go(func() {
				for i := 0; !enough(); i++ {
					code, err := request("POST", "/v1/tenants", fmt.Sprintf(`{"id":"t-%d-%d","name":"x"}`, w, i))
					switch {
					case err == nil && code == http.StatusCreated:
						written.Add(1)
					case err == nil && code == http.StatusTooManyRequests:
						throttled.Add(1)
					default:
						unexpected.Add(1)
						t.Logf("write: status %d, error %v; want 201 or 429", code, err)
					}
				}
			})
		}
		wg.Wait()
		if answered := l.stopAndCount(); answered < 100 || written.Load() < floodWriters || unexpected.Load() > 0 {
			t.Errorf("got %d answered queries and %d successful, %d throttled and %d failed writes; want at least 100 queries, at least %d successful writes and no failures", answered, written.Load(), throttled.Load(), unexpected.Load(), floodWriters)
		} else {
			t.Logf("answered %d queries during %d writes", answered, written.Load())
		}
	})
	t.Run("DNS flood", func(t *testing.T) { c.forSubtest(t).checkAPIDuringDNSFlood(t, request) })
}

// forSubtest returns a copy of c that reports failures to t.
func (c *devCluster) forSubtest(t *testing.T) *devCluster {
	cluster := *c.Cluster
	cluster.Lab = &testnet.Lab{T: t, Dir: c.Dir}
	return &devCluster{Cluster: &cluster, dnsPort: c.dnsPort, apiPort: c.apiPort}
}

// checkAPIDuringDNSFlood floods node 1 with UDP queries, finally at full speed, and checks that the
// API and DNS over TCP keep working. The socket buffer overflows, so the kernel drops queries,
// possibly including the first ones after the flood. The node must answer all others.
func (c *devCluster) checkAPIDuringDNSFlood(t *testing.T, request func(method, path, body string) (int, error)) {
	queries := &udpProber{t: t, addr: c.DNSAddr(1), start: time.Now()}
	defer queries.close()
	stopFlood := c.startDNSFlood(t, queries.start.Add(floodDuration*2/3))
	var probing atomic.Bool
	var clients sync.WaitGroup
	probing.Store(true)
	clients.Go(func() {
		for ; probing.Load(); time.Sleep(floodProbeInterval) {
			queries.sendQuery()
		}
	})
	numWrites := 0
	for deadline := queries.start.Add(floodDuration); time.Now().Before(deadline); numWrites++ {
		code, err := request("POST", "/v1/tenants", fmt.Sprintf(`{"id":"dns-%d","name":"x"}`, numWrites))
		if err != nil || code != http.StatusCreated {
			t.Errorf("write %d: status %d, error %v; want 201", numWrites, code, err)
			break
		}
		if err := errors.Join(c.checkReady(1), querySOA("tcp", c.DNSAddr(1), 7)); err != nil {
			t.Errorf("/ready or a TCP query failed during the flood: %v", err)
			break
		}
	}
	sent := stopFlood()
	probing.Store(false)
	clients.Wait()
	before := queries.totals()
	droppedBefore := c.droppedDatagrams(1)
	// No other client sends queries from here on, so each one must be either answered or counted as
	// dropped by the kernel.
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(floodProbeInterval) {
		after := queries.totals().minus(before)
		dropped := c.droppedDatagrams(1) - droppedBefore
		if after.answered >= minAnswersAfterFlood && after.answered+dropped >= after.sent {
			break
		}
		if time.Now().After(deadline) {
			t.Errorf("after the flood: %d queries sent, %d answered, %d dropped by the kernel; %d are unaccounted for, want 0\n%s",
				after.sent, after.answered, dropped, after.sent-after.answered-dropped, queries)
			break
		}
		if after.answered < minAnswersAfterFlood {
			queries.sendQuery()
		}
	}
	if sent < 10_000 || numWrites == 0 || before.answered == 0 {
		t.Errorf("flood had %d datagrams, %d writes and %d of %d queries answered; want at least 10000 datagrams, one write and one answer\n%s",
			sent, numWrites, before.answered, before.sent, queries)
	}
	t.Logf("%d writes during %d datagrams, of which the kernel dropped %d\n%s", numWrites, sent, droppedBefore, queries)
}

// startDNSFlood sends UDP queries to node 1, throttled until fullSpeedAt and then as fast as
// possible. The returned function stops the flood and returns the number of datagrams sent.
func (c *devCluster) startDNSFlood(t *testing.T, fullSpeedAt time.Time) (stopFlood func() int64) {
	var stop atomic.Bool
	var sent atomic.Int64
	var senders sync.WaitGroup
	query := newSOAQuery(1)
	for range 4 {
		conn, err := net.Dial("udp", c.DNSAddr(1))
		if err != nil {
			t.Fatal(err)
		}
		senders.Go(func() {
			defer conn.Close()
			for n := 1; !stop.Load(); n++ {
				if _, err := conn.Write(query); err == nil {
					sent.Add(1)
				}
				if n%32 == 0 && time.Now().Before(fullSpeedAt) { // leave CPU time for other packages' tests
					time.Sleep(time.Millisecond)
				}
			}
		})
	}
	return func() int64 {
		stop.Store(true)
		senders.Wait()
		return sent.Load()
	}
}

// droppedDatagrams returns the number of datagrams that the kernel has dropped at the DNS sockets
// of node i.
func (c *devCluster) droppedDatagrams(i int) int {
	c.Helper()
	text, err := c.adminRequest(i, http.MethodGet, "/metrics", "")
	if err != nil {
		c.Fatal(err)
	}
	const name = "\nauthd_dns_dropped_total "
	_, value, _ := strings.Cut(text, name)
	value, _, _ = strings.Cut(value, "\n")
	n, err := strconv.ParseFloat(value, 64)
	if err != nil {
		c.Fatalf("reading%s: %v", name, err)
	}
	return int(n)
}

// A udpProber sends UDP queries, each once and from its own socket, and counts the answers.
type udpProber struct {
	t     *testing.T
	addr  string
	start time.Time
	wg    sync.WaitGroup

	mu             sync.Mutex    // guards the fields below
	countsBySecond []probeCounts // indexed by the second in which the query was sent
	conns          []net.Conn
}

type probeCounts struct{ sent, answered int }

func (s probeCounts) minus(o probeCounts) probeCounts {
	return probeCounts{s.sent - o.sent, s.answered - o.answered}
}

// sendQuery sends one query. Its answer is counted whenever it arrives.
func (q *udpProber) sendQuery() {
	conn, err := net.Dial("udp", q.addr)
	if err != nil {
		q.t.Error(err)
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	second := int(time.Since(q.start) / time.Second)
	for len(q.countsBySecond) <= second {
		q.countsBySecond = append(q.countsBySecond, probeCounts{})
	}
	q.conns = append(q.conns, conn)
	if _, err := conn.Write(newSOAQuery(7)); err != nil {
		q.t.Error(err)
		return
	}
	q.countsBySecond[second].sent++
	q.wg.Go(func() {
		reply := make([]byte, 1500)
		n, err := conn.Read(reply)
		if err != nil {
			return // the prober has closed conn
		}
		if err := validateSOAReply(reply[:n]); err != nil {
			q.t.Error(err)
			return
		}
		q.mu.Lock()
		defer q.mu.Unlock()
		q.countsBySecond[second].answered++
	})
}

func (q *udpProber) totals() (total probeCounts) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, s := range q.countsBySecond {
		total.sent += s.sent
		total.answered += s.answered
	}
	return total
}

func (q *udpProber) String() string {
	q.mu.Lock()
	defer q.mu.Unlock()
	text := "answered/sent, by second:"
	for _, s := range q.countsBySecond {
		text += fmt.Sprintf(" %d/%d", s.answered, s.sent)
	}
	return text
}

func (q *udpProber) close() {
	q.mu.Lock()
	for _, conn := range q.conns {
		conn.Close()
	}
	q.mu.Unlock()
	q.wg.Wait()
}
