package leader

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// A fakeCA issues certificates that are valid for 90 days.
type fakeCA struct {
	*testing.T
	*leadertest.Node
	now             time.Time
	requestOffsets  []time.Duration // time of each request, relative to the start
	failWith        error
	retryAfter      time.Duration
	clockLag        time.Duration // how far the CA's clock is behind the leader's
	clusterTimeLead time.Duration // how far cluster time is ahead of the leader's clock
	leader          *Leader
}

const testACMEDirectoryURL = "https://ca.example/directory"

func newFakeCA(t *testing.T) *fakeCA {
	c := &fakeCA{T: t, now: time.Now()}
	start := c.now
	c.Node = leadertest.NewNode(t, state.MaxStorageVersion)
	config := testConfig(c.Node)
	config.Now = func() time.Time { return c.now.Add(c.clusterTimeLead) }
	config.WallClock = func() time.Time { return c.now }
	config.ObtainCertificate = func(ctx context.Context, r CertificateRequest) (CertificateResult, error) {
		c.requestOffsets = append(c.requestOffsets, c.now.Sub(start))
		err := r.PublishChallenges(ctx, map[string]string{"api.p-dns.test": "one", "setup.p-dns.test": "two"})
		if err := errors.Join(err, c.failWith); err != nil {
			return CertificateResult{RetryAfter: c.retryAfter}, err
		}
		return c.issue(r.Names), nil
	}
	c.leader = New(config)
	beginTerm(c.leader)
	c.setDirectoryURL(testACMEDirectoryURL)
	return c
}

func (c *fakeCA) setDirectoryURL(address string) {
	s := c.State().Settings()
	s.ACMEDirectoryURL = address
	c.Apply(state.SetSettings{Settings: s})
}

func (c *fakeCA) issue(names []dnsdata.Name) CertificateResult {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(c.T, err)
	now := c.now.Add(-c.clockLag)
	leaf := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: now, NotAfter: now.AddDate(0, 0, 90)}
	for _, n := range names {
		leaf.DNSNames = append(leaf.DNSNames, n.Host())
	}
	der, err := x509.CreateCertificate(rand.Reader, leaf, leaf, key.Public(), key)
	must(c.T, err)
	return CertificateResult{Chain: [][]byte{der}, Key: []byte("key")}
}

// advanceAndCheckRenewal advances the clock, runs one renewal check and returns its error.
func (c *fakeCA) advanceAndCheckRenewal(elapsed time.Duration) error {
	c.now = c.now.Add(elapsed)
	return c.leader.term.Load().certRenewer.renewIfDue()
}

func TestCertificateRenewsAtTwoThirdsOfLifetime(t *testing.T) {
	const day = 24 * time.Hour
	c := newFakeCA(t)
	for _, elapsed := range []time.Duration{0, time.Minute, 60*day - 2*time.Minute, 2 * time.Minute, day} {
		if err := c.advanceAndCheckRenewal(elapsed); err != nil {
			t.Errorf("renewIfDue() after another %s = %v, want nil", elapsed, err)
		}
	}
	if got := fmt.Sprint(c.requestOffsets); got != "[0s 1440h1m0s]" {
		t.Errorf("CA request times = %s, want [0s 1440h1m0s]", got)
	}
	if p, _ := c.State().PlatformConfig().FirstZone(); len(p.Records) != 0 {
		t.Errorf("zone records after renewal = %v, want the challenges removed", p.Records)
	}
	c.setDirectoryURL("https://other.example/directory")
	c.advanceAndCheckRenewal(0)
	if len(c.requestOffsets) != 3 {
		t.Errorf("got %d requests after changing the CA, want 3", len(c.requestOffsets))
	}
	c.setDirectoryURL("")
	c.advanceAndCheckRenewal(0)
	if cert, err := PublicCertificate(c); err != nil || cert.Key != nil || len(c.requestOffsets) != 3 {
		t.Errorf("PublicCertificate() without a CA = %v, %v; want no certificate and no further request", cert, err)
	}
}

func TestCertificateRenewalIgnoresClusterTime(t *testing.T) {
	c := newFakeCA(t)
	c.clusterTimeLead = 366 * 24 * time.Hour
	for range 3 {
		must(t, c.advanceAndCheckRenewal(24*time.Hour))
	}
	if len(c.requestOffsets) != 1 {
		t.Errorf("CA request times = %s, want one request", c.requestOffsets)
	}
}

func TestFailedRenewalsBackOff(t *testing.T) {
	c := newFakeCA(t)
	must(t, c.advanceAndCheckRenewal(0))
	c.failWith = errors.New("CAA record of p-dns.test forbids it")
	c.advanceAndCheckRenewal(61 * day)
	for range 24 * 60 {
		c.advanceAndCheckRenewal(time.Minute)
	}
	var times []time.Duration
	for _, offset := range c.requestOffsets[1:] {
		times = append(times, offset-61*day)
	}
	if got, want := fmt.Sprint(times), "[0s 1m0s 5m0s 21m0s 1h25m0s 5h41m0s 17h41m0s]"; got != want {
		t.Errorf("CA request times = %s, want %s", got, want)
	}
}

// An operator who has opened port 53 must not wait for hours, but the CA's limits must hold too.
func TestFirstCertificateIsRetriedOftenForOneDay(t *testing.T) {
	c := newFakeCA(t)
	c.failWith = errors.New("CAA record of p-dns.test forbids it")
	err := c.advanceAndCheckRenewal(0)
	for range 48 * 60 {
		err = c.advanceAndCheckRenewal(time.Minute)
	}
	times := c.requestOffsets
	if times[len(times)-1] < 36*time.Hour {
		t.Errorf("CA request times = %s, want them to go on", times)
	}
	for i := 1; i < len(times); i++ {
		delay := times[i] - times[i-1]
		switch {
		case i >= 5 && times[i]-times[i-5] < time.Hour:
			t.Errorf("CA request times = %s, want at most five in an hour", times[i-5:i+1])
		case times[i-1] < 23*time.Hour && delay > 20*time.Minute:
			t.Errorf("delay after %s = %s, want at most 20m", times[i-1], delay)
		case times[i] > day && delay < 12*time.Hour:
			t.Errorf("delay after %s = %s, want 12h", times[i-1], delay)
		}
	}
	if !strings.HasPrefix(fmt.Sprint(err), "no public certificate has been issued yet: CAA record of p-dns.test forbids it. The next attempt is at ") {
		t.Errorf("renewIfDue() = %v, want the CA's error and the time of the next attempt", err)
	}
	c.retryAfter = 48 * time.Hour // as for "too many certificates already issued"
	wantRequests := len(c.requestOffsets) + 1
	for range 47 {
		c.advanceAndCheckRenewal(time.Hour)
	}
	if len(c.requestOffsets) != wantRequests {
		t.Errorf("got %d requests during the CA's Retry-After period, want 0", len(c.requestOffsets)-wantRequests)
	}
}

// Ordering one certificate after another would exhaust the CA's rate limit.
func TestCertificateThatIsAlreadyDueCausesBackoff(t *testing.T) {
	c := newFakeCA(t)
	c.clockLag = 70 * day
	c.advanceAndCheckRenewal(0)
	for range 10 {
		c.advanceAndCheckRenewal(time.Minute)
	}
	if got, want := fmt.Sprint(c.requestOffsets), "[0s 1m0s 5m0s]"; got != want {
		t.Errorf("CA request times = %s, want %s", got, want)
	}
	if cert, err := PublicCertificate(c); err != nil || len(cert.Chain) == 0 {
		t.Errorf("PublicCertificate() = %v, %v; want the last certificate", cert, err)
	}
}

// A oneOutdatedServer reports that one node or DNS address has the previous serial of each zone.
type oneOutdatedServer struct {
	*leadertest.Node
	outdated string
}

func (s oneOutdatedServer) CheckServed(_ context.Context, m cluster.Member, _ state.State) error {
	if m.ID == s.outdated {
		return errors.New("old serial")
	}
	return nil
}

func (s oneOutdatedServer) CheckSerial(_ context.Context, server string, apex dnsdata.Name, want uint32) error {
	if current, _ := s.State().PlatformConfig().SerialOf(apex); server == s.outdated && want == current {
		return errors.New("old serial")
	}
	return nil
}

func TestACMEChallengeWaitsForAllNameServers(t *testing.T) {
	c := newFakeCA(t)
	tm := c.leader.term.Load()
	c.Apply(
		platform.PutSecondary{
			Name:      "backup",
			Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.1")},
			Secret:    &nodes.Secret{Name: platform.SecondarySecretName("backup"), Sealed: make([]byte, 64)},
		},
		platform.RecordSecondaryStatus{Name: "backup", ListedInNS: new(true)},
	)
	for outdated, want := range map[string]string{"node-1": "node-1: ", "203.0.113.1:53": "secondary backup: "} {
		tm.certRenewer.serving = oneOutdatedServer{c.Node, outdated}
		err := tm.certRenewer.checkServed(t.Context(), c.State(), parseName(t, "p-dns.test."))
		if !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("checkServed() with an old zone at %s = %v, want the prefix %q", outdated, err, want)
		}
	}
}

func TestACMEChallengeDoesNotWaitForWithdrawnNode(t *testing.T) {
	c := newFakeCA(t)
	tm := c.leader.term.Load()
	tm.certRenewer.serving = oneOutdatedServer{c.Node, "node-1"}
	var nodes platform.PublishedNodes
	var addresses []netip.Addr
	for i := range 3 {
		addresses = append(addresses, netip.AddrFrom4([4]byte{192, 0, 2, byte(101 + i)}))
		nodes = append(nodes, platform.PublishedNode{ID: fmt.Sprint("node-", i+1), Addresses: addresses[i:][:1], Withdrawn: i == 0})
	}
	c.Apply(platform.PutNameServer{Label: "ns1", Addresses: addresses}, platform.RecordPublishedNodes{Nodes: nodes})
	if err := tm.certRenewer.checkServed(t.Context(), c.State(), parseName(t, "p-dns.test.")); err != nil {
		t.Errorf("checkServed() with an old zone at a withdrawn node = %v, want nil", err)
	}
}

func TestNoCertificateRequestForUnresolvableZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCA(t)
		apex := parseName(t, "p-dns.test.")
		parents := &leadertest.ParentZones{DownZones: map[dnsdata.Name]bool{apex: true}}
		cfg := c.leader.cfg
		cfg.Now = time.Now
		cfg.NameServers.QueryParentZone = parents.QueryParent
		c.leader = New(cfg)
		tm, endTerm := beginTerm(c.leader)
		defer endTerm()
		first := c.advanceAndCheckRenewal(0)
		tm.parents.Start()
		time.Sleep(time.Minute)
		second := c.advanceAndCheckRenewal(0)
		if !strings.Contains(fmt.Sprint(first), "has not been checked yet") ||
			!strings.Contains(fmt.Sprint(second), "the CA cannot resolve p-dns.test: the parent zone does not delegate it") || len(c.requestOffsets) != 0 {
			t.Errorf("renewIfDue() = %v, then %v, with requests at %v; want an unchecked parent, then a missing delegation, and no requests", first, second, c.requestOffsets)
		}
		parents.SetDown(apex, false)
		time.Sleep(2 * time.Minute)
		if err := c.advanceAndCheckRenewal(0); err != nil || len(c.requestOffsets) != 1 {
			t.Errorf("renewIfDue() for a resolvable zone = %v with requests at %v, want nil and one request",
				err, c.requestOffsets)
		}
	})
}
