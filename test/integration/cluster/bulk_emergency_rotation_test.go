package cluster

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// These constants configure the bulk emergency rotation test.
const (
	numSampledKeyNames        = 100
	latencySampleInterval     = 10 * time.Millisecond
	numSourceSubnets          = 64 // each a /24, to stay below the rate limit
	bulkRotationSettleTimeout = 3 * time.Minute
	idleSampleDuration        = 3 * time.Second
	// standbyReadyDelay is slightly longer than the time for which caches may lack the standby keys
	// of imported domains.
	standbyReadyDelay = 70 * time.Minute
)

// TestBulkEmergencyRotationReachesAllNodes reports the keys of every domain in a pool as leaked,
// while it queries three nodes for a sample of the names every 10 ms. After the grace period, it
// checks all names on all nodes. It only logs the timings, which depend on the machine.
func TestBulkEmergencyRotationReachesAllNodes(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	domains := testenv.Size(1000, 10_000)
	c := testbed.StartCluster(l, testbed.Build(l, "lab"))
	domainIDs := importCNAMEDomains(c, domains)
	c.RestartWithClockOffset(standbyReadyDelay)
	before := c.State()

	var samplers []*latencySampler
	for node := 1; node <= testbed.NumNodes; node++ {
		samplers = append(samplers, startLatencySampler(l, c.DNSAddr(node), domainIDs))
	}
	idleDuration := idleSampleDuration
	if !testenv.IsLong() {
		idleDuration /= 10
	}
	time.Sleep(idleDuration) // measure the baseline latency under the same query load
	start := time.Now()
	for _, s := range samplers {
		s.markRotationStart(start)
	}
	request := api.StartEmergencyRequest{Selection: api.Selection{Pool: "default"}, Reason: "leaked"}
	c.Request(1, "POST", "/v1/rotations/emergency", request, nil)
	for node := 1; node <= testbed.NumNodes; node++ {
		c.Eventually(bulkRotationSettleTimeout, "the emergency to finish", func() error {
			var list api.RotationList
			c.Request(node, "GET", "/v1/rotations", nil, &list)
			if len(list.Items) != 1 || list.Items[0].FinishedAt == nil || list.Items[0].DoneDomains != domains {
				return fmt.Errorf("node %d has the rotations %+v, want %d domains done", node, list.Items, domains)
			}
			return nil
		})
	}
	switchDuration := time.Since(start)
	var idle, busy []time.Duration
	for _, s := range samplers {
		s.stop()
		idle = append(idle, s.latenciesBeforeRotation...)
		busy = append(busy, s.latenciesDuringRotation...)
	}
	checkSecondKeysSign(c, c.State())

	grace := time.Duration(keys.DefaultTiming().Grace) * time.Second
	c.RestartWithClockOffset(standbyReadyDelay + grace)
	for node := 1; node <= testbed.NumNodes; node++ {
		c.Eventually(bulkRotationSettleTimeout, "the leaked keys to be revoked", func() error {
			if wrong := checkRotatedKeys(c, node, before); len(wrong) > 0 {
				return fmt.Errorf("node %d gives %d wrong answers, among them %s", node, len(wrong), wrong[0])
			}
			return nil
		})
	}
	applyDuration := timeEmergencyApply(c, before)
	busyP99 := p99(busy)
	t.Logf("%d domains switched after %s; Apply alone takes %s; p99 latency was %s before and %s meanwhile",
		domains, switchDuration.Round(time.Millisecond), applyDuration.Round(time.Millisecond), p99(idle), busyP99)
}

// importCNAMEDomains imports n domains in CNAME mode, waits until all have a confirmed standby key,
// and returns their IDs.
func importCNAMEDomains(c *testbed.Cluster, n int) (domainIDs []string) {
	return importDomains(c, n, "cname")
}

// importDomains is like importCNAMEDomains, but takes the mode.
func importDomains(c *testbed.Cluster, n int, mode string) (domainIDs []string) {
	c.Helper()
	c.AddPoolsAndTenant("default")
	var b strings.Builder
	b.WriteString("tenant,domain,mode,pool\n")
	for i := range n {
		fmt.Fprintf(&b, "acme,c%d.fleet.test,%s,default\n", i, mode)
	}
	file := filepath.Join(c.DataDir, "fleet.csv")
	if err := os.WriteFile(file, []byte(b.String()), 0o600); err != nil {
		c.Fatal(err)
	}
	if out, err := c.TryCLI(1, "domain", "import", file); err != nil {
		c.Fatalf("authd domain import: %v\n%s", err, out)
	}
	c.WaitForAllStandbys(n)
	for d := range c.State().Domains(state.ID{}) {
		domainIDs = append(domainIDs, d.ID.String())
	}
	return domainIDs
}

// timeEmergencyApply returns how long the state machine alone takes to switch the domains of st.
func timeEmergencyApply(c *testbed.Cluster, st state.State) time.Duration {
	c.Helper()
	at := time.Now().Add(standbyReadyDelay).Unix()
	apply := func(commands ...state.Command) {
		var entries []state.Entry
		for _, command := range commands {
			entries = append(entries, state.Entry{At: at, Actor: "admin-1", Command: command})
		}
		st, _, _ = st.Apply(st.Index()+1, entries)
	}
	start := time.Now()
	spec := state.RotationSpec{Scope: state.RotationScope{Pool: "default"}, StolenKeys: state.StolenSigned}
	apply(state.StartRotation{ID: state.ID{1}, RotationSpec: spec})
	for st.RotationsNeedAdvance() {
		apply(state.AdvanceRotations{})
	}
	var switches []state.Command
	for task := range st.Tasks(state.QueueUrgent, state.Task{}, at) {
		switches = append(switches, state.AdvanceDomain{ID: task.Domain.ID})
	}
	apply(switches...)
	elapsed := time.Since(start)
	checkSecondKeysSign(c, st)
	return elapsed
}

// checkSecondKeysSign checks that every domain of st has switched exactly once.
func checkSecondKeysSign(c *testbed.Cluster, st state.State) {
	c.Helper()
	for d := range st.Domains(state.ID{}) {
		if active := d.Rings[0].Active(); active != 1 {
			c.Fatalf("active slot of %s = %d, want 1", d.Name.Host(), active)
		}
	}
}

// checkRotatedKeys queries a node for the keys that the domains had before an emergency. It returns
// the answers that still have the active key, or lack the standby key.
func checkRotatedKeys(c *testbed.Cluster, node int, before state.State) (mismatches []string) {
	c.Helper()
	const domainsPerConn = 100 // far below the server's limit of queries per connection
	for batch := range slices.Chunk(slices.Collect(before.Domains(state.ID{})), domainsPerConn) {
		mismatches = append(mismatches, checkRotatedKeysBatch(c, node, batch)...)
	}
	return mismatches
}

func checkRotatedKeysBatch(c *testbed.Cluster, node int, domains []*state.Domain) (mismatches []string) {
	c.Helper()
	conn, err := dns.DialTimeout("tcp", c.DNSAddr(node), testbed.QueryTimeout)
	if err != nil {
		c.Fatal(err)
	}
	defer conn.Close()
	for _, d := range domains {
		for slot := range d.Slots() {
			name, _ := d.KeyRecordName(slot.Selector)
			_ = conn.SetDeadline(time.Now().Add(testbed.QueryTimeout))
			if err := conn.WriteMsg(new(dns.Msg).SetQuestion(name.Host()+".", dns.TypeTXT)); err != nil {
				c.Fatal(err)
			}
			got, err := conn.ReadMsg()
			if err != nil {
				c.Fatal(err)
			}
			if len(got.Answer) != 1 || publishesKey(got.Answer[0], slot.Key) != (slot.Stage == keys.NextKey) {
				mismatches = append(mismatches, fmt.Sprint(got.Answer))
			}
		}
	}
	return mismatches
}

func publishesKey(rr dns.RR, key keys.Key) bool {
	txt, ok := rr.(*dns.TXT)
	return ok && strings.Join(txt.Txt, "") == key.Payload
}

// A latencySampler repeatedly queries one node for the keys of a sample of domains.
type latencySampler struct {
	queries [][]byte
	sockets []net.Conn
	quit    chan struct{}
	stopped chan struct{}

	mu                                               sync.Mutex // guards the fields below
	rotationStart                                    time.Time  // zero until the rotation starts
	latenciesBeforeRotation, latenciesDuringRotation []time.Duration
}

func startLatencySampler(l *testnet.Lab, server string, domainIDs []string) *latencySampler {
	l.Helper()
	s := &latencySampler{quit: make(chan struct{}), stopped: make(chan struct{})}
	for i := range numSampledKeyNames {
		q := new(dns.Msg).SetQuestion("k1."+domainIDs[i*len(domainIDs)/numSampledKeyNames]+".dkim.p-dns.test.",
			dns.TypeTXT)
		q.Id = uint16(i)
		wire, err := q.Pack()
		if err != nil {
			l.Fatal(err)
		}
		s.queries = append(s.queries, wire)
	}
	for i := range numSourceSubnets {
		d := net.Dialer{LocalAddr: &net.UDPAddr{IP: net.IPv4(127, 9, byte(i), 1)}}
		conn, err := d.Dial("udp", server)
		if err != nil {
			l.Fatal(err)
		}
		s.sockets = append(s.sockets, conn)
	}
	go s.run()
	l.Cleanup(s.stop)
	return s
}

func (s *latencySampler) markRotationStart(start time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rotationStart = start
}

func (s *latencySampler) stop() {
	select {
	case <-s.quit:
	default:
		close(s.quit)
	}
	<-s.stopped
}

func (s *latencySampler) run() {
	defer close(s.stopped)
	tick := time.NewTicker(latencySampleInterval)
	defer tick.Stop()
	for i := 0; ; i++ {
		select {
		case <-tick.C:
			s.sample(s.sockets[i%len(s.sockets)])
		case <-s.quit:
			for _, conn := range s.sockets {
				conn.Close()
			}
			return
		}
	}
}

// sample sends each query once and reads the replies. It measures each latency from the time its
// own query was sent.
func (s *latencySampler) sample(conn net.Conn) {
	var sent [numSampledKeyNames]time.Time
	for i, q := range s.queries {
		sent[i] = time.Now()
		_, _ = conn.Write(q) // a lost query is repeated in the next round
	}
	_ = conn.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
	var b [1500]byte
	for range s.queries {
		n, err := conn.Read(b[:])
		if err != nil {
			return
		}
		now := time.Now()
		id := uint16(b[0])<<8 | uint16(b[1])
		if n < 12 || int(id) >= len(sent) {
			continue
		}
		s.mu.Lock()
		if s.rotationStart.IsZero() {
			s.latenciesBeforeRotation = append(s.latenciesBeforeRotation, now.Sub(sent[id]))
		} else {
			s.latenciesDuringRotation = append(s.latenciesDuringRotation, now.Sub(sent[id]))
		}
		s.mu.Unlock()
	}
}

func p99(latencies []time.Duration) time.Duration {
	if len(latencies) == 0 {
		return 0
	}
	slices.Sort(latencies)
	return latencies[(len(latencies)-1)*99/100].Round(100 * time.Microsecond)
}
