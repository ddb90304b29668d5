package cluster

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"log/slog"
	"math/big"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A testCA is a certificate authority created for one test.
type testCA struct {
	t    testing.TB
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pool *x509.CertPool
}

func newTestCA(t testing.TB) *testCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test CA"},
		NotBefore: time.Now().Add(-365 * 24 * time.Hour), NotAfter: time.Now().Add(10 * 365 * 24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	must(t, err)
	cert, err := x509.ParseCertificate(der)
	must(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	return &testCA{t, cert, key, pool}
}

// tlsConfig returns a mutual TLS configuration with a new certificate for name and extraNames.
func (a *testCA) tlsConfig(name string, extraNames ...string) *tls.Config {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(a.t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		DNSNames:  append([]string{name}, extraNames...),
		NotBefore: time.Now().Add(-time.Hour), NotAfter: a.cert.NotAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, &key.PublicKey, a.key)
	must(a.t, err)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		RootCAs:      a.pool, ClientCAs: a.pool,
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// errorText returns the message of err, or "" if err is nil.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// testTimeout limits calls that are expected to succeed.
const testTimeout = 2 * time.Minute

// timeoutContext returns a context that is canceled after d or at the end of the test.
func timeoutContext(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

func (c *simCluster) member(id string) Member {
	for _, m := range c.members {
		if m.ID == id {
			return m
		}
	}
	c.t.Fatalf("no member %s", id)
	return Member{}
}

func (c *simCluster) dataDir(id string) string { return filepath.Join(c.dir, id) }

// writeCAFile gives a node the test's CA, sealed under c.keks, unless it already has that file.
func (c *simCluster) writeCAFile(id string) (path string) {
	path = filepath.Join(c.dir, id+".pem")
	if _, err := os.Stat(path); err != nil {
		ca, err := sealCA(c.keks, slices.Max(c.keks.Versions()), c.ca.cert.Raw, c.ca.key)
		must(c.t, err)
		must(c.t, os.WriteFile(path, EncodeCA(ca), 0o600))
	}
	return path
}

func (c *simCluster) nodeConfig(id string) Config {
	handler := uniqueLogKeysHandler{slog.NewTextHandler(c.log.writerFor(id), nil), c.t, nil}
	config := Config{
		ID:          id,
		DataDir:     c.dataDir(id),
		Bind:        c.member(id).Address,
		Network:     c.networkOf(id),
		CAFile:      c.writeCAFile(id),
		KEKs:        c.keks,
		ReadKEKFile: func() ([]byte, error) { return []byte("1 secret\n"), nil },
		KeySource:   c.keySource,
		Logger:      slog.New(handler).With("node", id),
		Now:         c.clocks[id].now,
		Random:      rand.Reader,
	}
	if c.network != nil {
		config.QuerySOA = func(ctx context.Context, server string, apex dnsdata.Name) (uint32, error) {
			return c.querySOA(ctx, id, server, apex)
		}
	}
	c.editConfig(&config)
	return config
}

// bootstrap writes the initial Raft configuration before an initial member first opens. That is
// quicker than [Create] followed by joins.
func (c *simCluster) bootstrap(id string) {
	c.t.Helper()
	_, seen := c.bootstrapped.LoadOrStore(id, nil)
	if seen || !containsMember(c.initialMembers, id) || HasStore(c.dataDir(id)) {
		return
	}
	var members raft.Configuration
	for _, m := range c.initialMembers {
		members.Servers = append(members.Servers, toRaftServer(m))
	}
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(id)
	s := c.openDisk(id)
	must(c.t, raft.BootstrapCluster(config, s.Log, s.Log, s.Snapshots, nil, members))
	must(c.t, s.Close())
}

// openDisk opens the stores of a stopped node.
func (c *simCluster) openDisk(id string) *disk.Store {
	c.t.Helper()
	logger := slog.New(slog.DiscardHandler)
	s, err := disk.Open(disk.Config{
		Dir:             c.dataDir(id),
		ID:              id,
		Logger:          logger,
		RaftLogger:      newRaftLogger(logger),
		OnFailure:       newFence(c.dataDir(id), logger).trip,
		OnAppend:        func(int, int64) {},
		CheckSpace:      func(int64) error { return nil },
		SnapshotUrgency: func() int { return 0 },
	})
	must(c.t, err)
	return s
}

// addTenant adds a tenant through n and returns the log index.
func addTenant(t testing.TB, n *Node, id string) uint64 {
	t.Helper()
	_, index := mustCommit(t, n, accounts.AddTenant{ID: id, Name: id})
	return index
}

// mustCommit commits commands through n, and fails the test if any is rejected.
func mustCommit(t testing.TB, n *Node, commands ...state.Command) (results []state.Result, index uint64) {
	t.Helper()
	results, index, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test", Reason: "test"}, commands...)
	must(t, err)
	for i, r := range results {
		if r.Rejection != nil {
			t.Fatalf("command %T was rejected: %v", commands[i], r.Rejection)
		}
	}
	return results, index
}

func hasTenant(n *Node, tenant string) bool {
	_, ok := n.State().Accounts().Tenant(tenant)
	return ok
}

func wantTenants(t testing.TB, n *Node, tenants ...string) {
	t.Helper()
	var got []string
	for x := range n.State().Accounts().Tenants("") {
		got = append(got, x.ID)
	}
	if strings.Join(got, " ") != strings.Join(tenants, " ") {
		t.Fatalf("%s at index %d has tenants %v, want %v", n.config.ID, n.State().Index(), got, tenants)
	}
}

// wantZoneIndexConsistent fails the test if the node's zone index differs from one built from its
// state. It retries while an entry is being applied.
func wantZoneIndexConsistent(t testing.TB, n *Node) {
	t.Helper()
	for {
		st := n.State()
		applied := n.disk.Applied.Get().AppliedIndex
		diff := n.ZoneIndex().Diff(st.BuildDNSIndex())
		if diff == nil {
			return
		}
		if applied == st.Index() && n.disk.Applied.Get().AppliedIndex == applied {
			// No entry was being published, because the applied index changes first.
			t.Fatalf("%s: zone index differs from the state at index %d: %v", n.config.ID, st.Index(), diff)
		}
	}
}

func parseName(t testing.TB, text string) dnsdata.Name {
	t.Helper()
	n, err := dnsdata.ParseName(text)
	must(t, err)
	return n
}

// seedPlatform creates a platform zone with two name servers, the pool "default" and the tenant
// "acme".
func seedPlatform(t testing.TB, n *Node) {
	t.Helper()
	apex := parseName(t, "p-dns.test.")
	commands := []state.Command{
		state.SetSettings{Settings: state.Settings{VerificationDisabled: true, ClusterID: "test"}},
		platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{
			SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
			MX:                []zone.MX{{Preference: 10, Host: parseName(t, "mx1.p-dns.test.")}},
			TrackingAddresses: []netip.Addr{netip.MustParseAddr("192.0.2.80")},
			RotationPolicy:    keys.DefaultPolicy(),
		}},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
	}
	mustCommit(t, n, commands...)
}

// addDomain adds a delegated domain for the tenant "acme" and returns its ID.
func addDomain(t testing.TB, n *Node, name string) state.ID {
	t.Helper()
	id, err := n.Keyring.NewID()
	must(t, err)
	mustCommit(t, n, state.AddDomain{
		ID: id, Name: parseName(t, name), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default",
		RegisteredDomain: parseName(t, "customer.test."), Keys: newKeys(t, n, id),
	})
	return id
}

// A simLog keeps the most recent log lines of all nodes, and counts the lines that contain one of
// countedLogMessages.
type simLog struct {
	mu              sync.Mutex
	lines           []string
	countsByMessage map[string]int
}

// countedLogMessages are the log messages that appear in a simulation's statistics.
var countedLogMessages = []string{"this node is now the leader",
	"state replaced by a snapshot", "certificate renewed", "node admitted"}

func (l *simLog) writerFor(id string) io.Writer { return prefixWriter{l, id} }

type prefixWriter struct {
	log *simLog
	id  string
}

func (w prefixWriter) Write(b []byte) (int, error) {
	return w.log.Write([]byte(w.id + ": " + string(b)))
}

func (l *simLog) Write(b []byte) (int, error) {
	const maxLines = 600
	line := strings.TrimSpace(string(b))
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.countsByMessage == nil {
		l.countsByMessage = make(map[string]int)
	}
	for _, msg := range countedLogMessages {
		if strings.Contains(line, msg) {
			l.countsByMessage[msg]++
		}
	}
	l.lines = append(l.lines, line)
	l.lines = l.lines[max(0, len(l.lines)-maxLines):]
	return len(b), nil
}

func (l *simLog) countOf(msg string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.countsByMessage[msg]
}

func (l *simLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}

// linesSince returns the lines that were logged at or after start.
func (l *simLog) linesSince(start time.Time) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.lines, func(line string) bool {
		_, rest, _ := strings.Cut(line, "time=")
		stamp, _, _ := strings.Cut(rest, " ")
		loggedAt, err := time.Parse(time.RFC3339, stamp)
		return err == nil && !loggedAt.Before(start.Truncate(time.Millisecond))
	})
	return strings.Join(l.lines[max(0, i):], "\n")
}
