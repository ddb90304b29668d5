package e2e_test

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	backup "authd/cluster"
	"authd/cluster/state"
	"authd/keys"
)

// These constants configure the bulk emergency rotation test. Without AUTHD_FLEET, as in "make
// test-all", the test asserts only that all domains switch, because timings mean little on a busy
// machine.
const (
	defaultBulkRotationDomains = 1000
	numSampledKeyNames         = 100
	revocationSampleInterval   = 10 * time.Millisecond
	numSourceSubnets           = 64 // each a /24, to stay below the rate limit
	bulkRotationSettleTimeout  = 3 * time.Minute
	maxBulkKeySwitchDuration   = time.Second
	maxBulkSwitchToApplyRatio  = 3
	maxBusyToIdleP99Ratio      = 2
	idleSampleDuration         = 3 * time.Second
	// standbyReadyDelay is slightly longer than the time for which caches may lack the standby keys
	// of imported domains.
	standbyReadyDelay = 70 * time.Minute
)

// bulkDomainsEnvVar names the environment variable that sets the number of domains and enables the
// timing assertions:
//
//	AUTHD_FLEET=10000 go test ./internal/e2e -run TestBulkEmergencyRotationReachesAllNodes -v
const bulkDomainsEnvVar = "AUTHD_FLEET"

// TestBulkEmergencyRotationReachesAllNodes rotates the keys of every domain in a pool while it
// queries three nodes for a sample of the names every 10 ms. Afterwards it checks all names on all
// nodes.
func TestBulkEmergencyRotationReachesAllNodes(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	domains, checkTiming := defaultBulkRotationDomains, false
	if text := os.Getenv(bulkDomainsEnvVar); text != "" {
		var err error
		if domains, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
		checkTiming = true
	}
	c := l.startAuthdDev(l.buildAuthd("lab"))
	domainIDs := c.importCNAMEDomains(domains)
	c.restartWithClockOffset(standbyReadyDelay)
	before := c.fetchSnapshot()

	var samplers []*revocationSampler
	for node := 1; node <= numLabNodes; node++ {
		samplers = append(samplers, startRevocationSampler(l, c.dnsAddr(node), domainIDs))
	}
	idleDuration := idleSampleDuration
	if !checkTiming {
		idleDuration /= 10
	}
	time.Sleep(idleDuration) // measure the baseline latency under the same query load
	start := time.Now()
	for _, s := range samplers {
		s.markRotationStart(start)
	}
	var rotation struct {
		ID       string            `json:"id"`
		State    api.RotationState `json:"state"`
		Switched int               `json:"switched_domains"`
	}
	c.mustRequest(1, "POST", "/v1/rotations", map[string]any{
		"scope": map[string]any{"pool": "default"}, "emergency": true, "old_key_action": "revoke", "reason": "leaked",
	}, &rotation)
	c.eventually(bulkRotationSettleTimeout, "all sampled names to switch on every node", func() error {
		for i, s := range samplers {
			if n := s.numUnrevokedKeys(); n > 0 {
				return fmt.Errorf("node %d answers %d of the sampled names with the old key", i+1, n)
			}
		}
		return nil
	})
	switchDuration := time.Duration(0)
	busyP99 := time.Duration(0)
	var idle, busy []time.Duration
	for _, s := range samplers {
		s.stop()
		switchDuration = max(switchDuration, s.lastRevocationSeenAt.Sub(start))
		idle = append(idle, s.latenciesBeforeRotation...)
		busy = append(busy, s.latenciesDuringRotation...)
	}
	c.eventually(bulkRotationSettleTimeout, "the rotation to finish", func() error {
		c.mustRequest(1, "GET", "/v1/rotations/"+rotation.ID, nil, &rotation)
		if rotation.State != api.RotationDone || rotation.Switched != domains {
			return fmt.Errorf("rotation is %s with %d domains switched, want done with %d", rotation.State, rotation.Switched, domains)
		}
		return nil
	})
	c.waitForReplication(1, 2, 3)
	numWrong := 0
	for node := 1; node <= numLabNodes; node++ {
		if mismatches := c.checkRotatedKeys(node, domainIDs); len(mismatches) > 0 {
			numWrong += len(mismatches)
			t.Errorf("node %d: %d of %d names are wrong, among them %s", node, len(mismatches), 2*domains, strings.Join(mismatches[:min(5, len(mismatches))], ", "))
		}
	}
	applyDuration := c.timeBulkRotationApply(before, domains)
	busyP99 = p99(busy)
	t.Logf("%d domains, %d names at %d nodes every %s: all switched after %s; pure Apply %s (%.2f times); latency p99 idle %s, during %s (%.2f times); %d names swept, %d wrong",
		domains, numSampledKeyNames, numLabNodes, revocationSampleInterval, switchDuration.Round(time.Millisecond), applyDuration.Round(time.Millisecond), float64(switchDuration)/float64(applyDuration),
		p99(idle), busyP99, float64(busyP99)/float64(p99(idle)), 2*domains*numLabNodes, numWrong)
	if !checkTiming {
		return
	}
	if switchDuration > maxBulkKeySwitchDuration || switchDuration > maxBulkSwitchToApplyRatio*applyDuration {
		t.Errorf("all names switched after %s, want at most %s and at most %d times the Apply time of %s", switchDuration, maxBulkKeySwitchDuration, maxBulkSwitchToApplyRatio, applyDuration)
	}
	if busyP99 > maxBusyToIdleP99Ratio*p99(idle) {
		t.Errorf("p99 latency during the rotation = %s, want at most %d times the idle p99 of %s", busyP99, maxBusyToIdleP99Ratio, p99(idle))
	}
}

// importCNAMEDomains imports n domains in CNAME mode, waits until all have a confirmed standby key,
// and returns their IDs.
func (c *cluster) importCNAMEDomains(n int) (domainIDs []string) { return c.importDomains(n, "cname") }

// importDomains is like importCNAMEDomains, but takes the mode.
func (c *cluster) importDomains(n int, mode string) (domainIDs []string) {
	c.Helper()
	c.createPoolsAndTenant("default")
	var b strings.Builder
	b.WriteString("tenant,domain,mode,pool,labels\n")
	for i := range n {
		fmt.Fprintf(&b, "acme,c%d.fleet.test,%s,default,\n", i, mode)
	}
	file := filepath.Join(c.dir, "fleet.csv")
	if err := os.WriteFile(file, []byte(b.String()), 0o600); err != nil {
		c.Fatal(err)
	}
	if out, err := c.runCLI(1, "domain", "import", file); err != nil {
		c.Fatalf("authd domain import: %v\n%s", err, out)
	}
	c.waitForStandbyKeys(n)
	for d := range c.decodeSnapshot(c.fetchSnapshot()).Domains(state.ID{}) {
		domainIDs = append(domainIDs, d.ID.String())
	}
	return domainIDs
}

// waitForStandbyKeys waits until every domain has a standby key that all nodes are confirmed to
// serve. After that, the leader makes no changes of its own for days.
func (c *cluster) waitForStandbyKeys(domains int) {
	c.Helper()
	c.eventually(max(bulkRotationSettleTimeout, time.Duration(domains)*20*time.Millisecond), "all standby keys to be confirmed", func() error {
		// Poll slowly, because reading a snapshot costs more than confirming the keys.
		time.Sleep(time.Duration(domains) * 100 * time.Microsecond)
		for d := range c.decodeSnapshot(c.fetchSnapshot()).Domains(state.ID{}) {
			if k, ok := d.Ring().StandbyKey(keys.RSA2048); !ok || k.ServedByAllAt == 0 {
				return fmt.Errorf("%s has no confirmed standby key", d.Name.Host())
			}
		}
		return nil
	})
	c.waitForReplication(1, 2, 3)
}

// fetchSnapshot downloads a snapshot of the cluster's state from node 1.
func (c *cluster) fetchSnapshot() []byte {
	c.Helper()
	return c.mustRequest(1, "GET", "/v1/cluster/backup", nil, nil).body
}

func (c *cluster) decodeSnapshot(data []byte) state.State {
	c.Helper()
	st, err := state.ReadUntrustedSnapshot(backup.NewSealStrippingReader(bytes.NewReader(data)))
	if err != nil {
		c.Fatal(err)
	}
	return st
}

// timeBulkRotationApply returns how long the state machine alone takes to apply the same bulk
// rotation to the snapshot in data.
func (c *cluster) timeBulkRotationApply(data []byte, domains int) time.Duration {
	c.Helper()
	st := c.decodeSnapshot(data)
	id := state.ID{1}
	at := time.Now().Add(standbyReadyDelay).Unix()
	apply := func(command state.Command) {
		st, _, _ = st.Apply(st.Index()+1, []state.Entry{{At: at, Actor: "admin-1", Command: command}})
	}
	start := time.Now()
	apply(state.StartRotation{ID: id, RotationSpec: state.RotationSpec{
		Scope: state.RotationScope{Pool: "default"}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: uint32(domains),
	}})
	for len(st.Rotations().DueIDs(at)) > 0 {
		apply(state.AdvanceRotation{ID: id})
	}
	elapsed := time.Since(start)
	if r, ok := st.Rotations().Get(id); !ok || int(r.Switched) != domains {
		c.Fatalf("rotation applied to the snapshot = %+v, want %d domains switched", r, domains)
	}
	return elapsed
}

// checkRotatedKeys queries a node for both key slots of every domain. It returns the answers that
// do not show a revoked first key and a live second key with the long TTL.
func (c *cluster) checkRotatedKeys(node int, domainIDs []string) (mismatches []string) {
	c.Helper()
	const domainsPerConn = 100 // far below the server's limit of queries per connection
	for batch := range slices.Chunk(domainIDs, domainsPerConn) {
		mismatches = append(mismatches, c.checkRotatedKeysBatch(node, batch)...)
	}
	return mismatches
}

func (c *cluster) checkRotatedKeysBatch(node int, domainIDs []string) (mismatches []string) {
	c.Helper()
	conn, err := dns.DialTimeout("tcp", c.dnsAddr(node), dnsTimeout)
	if err != nil {
		c.Fatal(err)
	}
	defer conn.Close()
	for _, domainID := range domainIDs {
		for _, slot := range []string{"k1", "k2"} {
			q := new(dns.Msg).SetQuestion(slot+"."+domainID+".dkim.p-dns.test.", dns.TypeTXT)
			_ = conn.SetDeadline(time.Now().Add(dnsTimeout))
			if err := conn.WriteMsg(q); err != nil {
				c.Fatal(err)
			}
			got, err := conn.ReadMsg()
			if err != nil {
				c.Fatal(err)
			}
			if len(got.Answer) != 1 || (slot == "k1") != isRevokedKeyRecord(got.Answer[0]) || slot == "k2" && got.Answer[0].Header().Ttl != uint32(keys.TTLLong) {
				mismatches = append(mismatches, fmt.Sprint(got.Answer))
			}
		}
	}
	return mismatches
}

func isRevokedKeyRecord(rr dns.RR) bool {
	txt, ok := rr.(*dns.TXT)
	return ok && strings.HasSuffix(strings.Join(txt.Txt, ""), "p=")
}

// A revocationSampler repeatedly queries one node for the old keys of a sample of domains. It
// records the latencies, and when each key is first served as revoked, with an empty p= tag.
type revocationSampler struct {
	queries [][]byte
	sockets []net.Conn
	quit    chan struct{}
	stopped chan struct{}

	mu                                               sync.Mutex // guards the fields below
	rotationStart                                    time.Time  // zero until the rotation starts
	unrevokedQueryIDs                                map[uint16]bool
	lastRevocationSeenAt                             time.Time
	latenciesBeforeRotation, latenciesDuringRotation []time.Duration
}

func startRevocationSampler(l *lab, server string, domainIDs []string) *revocationSampler {
	l.Helper()
	s := &revocationSampler{quit: make(chan struct{}), stopped: make(chan struct{}), unrevokedQueryIDs: map[uint16]bool{}}
	for i := range numSampledKeyNames {
		q := new(dns.Msg).SetQuestion("k1."+domainIDs[i*len(domainIDs)/numSampledKeyNames]+".dkim.p-dns.test.", dns.TypeTXT)
		q.Id = uint16(i)
		wire, err := q.Pack()
		if err != nil {
			l.Fatal(err)
		}
		s.queries = append(s.queries, wire)
		s.unrevokedQueryIDs[q.Id] = true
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

func (s *revocationSampler) markRotationStart(start time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rotationStart = start
}

func (s *revocationSampler) numUnrevokedKeys() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.unrevokedQueryIDs)
}

func (s *revocationSampler) stop() {
	select {
	case <-s.quit:
	default:
		close(s.quit)
	}
	<-s.stopped
}

func (s *revocationSampler) run() {
	defer close(s.stopped)
	tick := time.NewTicker(revocationSampleInterval)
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
func (s *revocationSampler) sample(conn net.Conn) {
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
			if s.unrevokedQueryIDs[id] && bytes.HasSuffix(b[:n], []byte("p=")) {
				delete(s.unrevokedQueryIDs, id)
				s.lastRevocationSeenAt = now
			}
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
