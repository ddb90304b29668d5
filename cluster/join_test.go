package cluster

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"authd/cluster/peer"
	"authd/cluster/state/nodes"
)

// withAuthority gives the cluster its CA.
func (c *testCluster) withAuthority() {
	c.t.Helper()
	version, err := c.leader().Keyring.KEKVersion()
	must(c.t, err)
	a, err := SealCA(c.keks, version, c.ca.cert, c.ca.key)
	must(c.t, err)
	settle(c.t, c.leader(), nodes.SetCA{CA: a})
	for _, n := range c.nodes { // whoever joins may ask any of them
		must(c.t, n.WaitApplied(within(c.t, ample), c.leader().State().Index()))
	}
}

// request is a new key and a request for its certificate.
func request(t testing.TB) (*ecdsa.PrivateKey, []byte) {
	t.Helper()
	key, err := NewCertificateKey()
	must(t, err)
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	must(t, err)
	return key, csr
}

// identity writes a certificate and the CA into files.
func identity(t testing.TB, id string, ca []byte, chain [][]byte, key *ecdsa.PrivateKey) IdentityConfig {
	t.Helper()
	dir := t.TempDir()
	private, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	c := IdentityConfig{
		ID: id, CAFile: filepath.Join(dir, "ca.pem"), CertFile: filepath.Join(dir, "cert.pem"),
		KeyFile: filepath.Join(dir, "key.pem"), RenewedFile: filepath.Join(dir, "renewed.pem"), Now: time.Now,
	}
	must(t, os.WriteFile(c.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca}), 0o600))
	must(t, os.WriteFile(c.CertFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: chain[0]}), 0o600))
	must(t, os.WriteFile(c.KeyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600))
	return c
}

// identity is node-1's, by a certificate of the cluster's CA that begins at a time.
func (c *testCluster) identity(t *testing.T, hosts []string, begins time.Time) (*Identity, IdentityConfig) {
	t.Helper()
	key, err := NewCertificateKey()
	must(t, err)
	der, err := IssueCertificate(c.ca.cert, c.ca.key, key.Public(), "node-1", hosts, begins, begins.Add(CertificateLifetime))
	must(t, err)
	files := identity(t, "node-1", c.ca.cert.Raw, [][]byte{der}, key)
	who, err := OpenIdentity(files)
	must(t, err)
	return who, files
}

// join brings a new node in with a token, and starts it.
func (c *testCluster) join(t *testing.T, id string, voter bool) *Node {
	t.Helper()
	c.admit(t, id, voter)
	return c.startJoined(t, id)
}

// admit lets a new node in with a token: it has its certificate, and does not run yet.
func (c *testCluster) admit(t *testing.T, id string, voter bool, api ...string) {
	t.Helper()
	m := Member{ID: id, Address: freeAddresses(t, 1)[0], Voter: voter}
	token, _, err := c.leader().Invite(within(t, ample), Actor{ID: "test"}, m, api, time.Hour)
	must(t, err)
	key, csr := request(t)
	var via string
	for id := range c.nodes { // any member will do
		via = c.member(id).Address
	}
	joined, err := Join(within(t, ample), via, JoinRequest{Token: token, CSR: csr})
	must(t, err)
	who, err := OpenIdentity(identity(t, id, joined.Chain[1], joined.Chain, key))
	must(t, err)
	c.members = append(slices.Clone(c.members), m)
	before := c.config
	c.config = func(config *Config) {
		before(config)
		if config.ID == id {
			config.Identity, config.Bootstrap = who, nil
		}
	}
}

func (c *testCluster) startJoined(t *testing.T, id string) *Node {
	t.Helper()
	c.start(id)
	n := c.nodes[id]
	if index := n.QueryCatchUpIndex(within(t, ample)); index == UnreachableIndex {
		t.Fatalf("%s was not told that it is a member", id)
	} else {
		must(t, n.WaitApplied(within(t, ample), index))
	}
	n.Serving.SetListening(true)
	return n
}

func TestNodeThatJoinsWithATokenGetsAllData(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.withAuthority()
	write(t, c.leader(), "acme")
	n := c.join(t, "node-4", true)
	wantTenants(t, n, "acme")
	c.waitSettled("node-4")
}

// What a client does that has ca.pem alone.
func verifies(t *testing.T, ca, leaf *x509.Certificate, host string) error {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host})
	return err
}

func TestCertificateOfAJoinedNodeNamesItsAPIAlsoWhenRenewed(t *testing.T) {
	c := newTestCluster(t, 3)
	var ahead atomic.Int64
	c.config = func(config *Config) {
		if config.ID == "node-4" {
			config.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		}
	}
	c.startAll()
	c.withAuthority()
	c.admit(t, "node-4", false, "10.0.0.14", "api.example.test", "10.0.0.14")
	who := c.startJoined(t, "node-4").c.Identity
	first := who.Certificate().Leaf
	link, _, err := net.SplitHostPort(c.member("node-4").Address)
	must(t, err)
	check := func(leaf *x509.Certificate) {
		t.Helper()
		for _, host := range []string{"node-4", link, "10.0.0.14", "api.example.test"} {
			if err := verifies(t, c.ca.cert, leaf, host); err != nil {
				t.Errorf("at %s: %v", host, err)
			}
		}
		for _, host := range []string{"node-1", "10.0.0.15"} {
			if verifies(t, c.ca.cert, leaf, host) == nil {
				t.Errorf("it is good for %s too", host)
			}
		}
		if n := len(leaf.IPAddresses); n != 2 {
			t.Errorf("%d addresses: %v", n, leaf.IPAddresses)
		}
	}
	check(first)
	ahead.Store(int64(200 * day))
	eventually(t, "a renewed certificate", func() bool { return who.Certificate().Leaf.NotAfter.After(first.NotAfter) })
	check(who.Certificate().Leaf)
}

func TestNodeThatJoinedAndIsNotReachedIsSaid(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.withAuthority()
	for _, id := range []string{"node-4", "node-5"} {
		c.admit(t, id, id == "node-4")
	}
	leader := c.leader()
	prepared := Member{ID: "node-6", Address: freeAddresses(t, 1)[0]}
	must(t, leader.Members.Add(within(t, ample), prepared))
	eventually(t, "silence", func() bool {
		leader.Members.silent.mu.Lock()
		defer leader.Members.silent.mu.Unlock()
		for _, id := range []string{"node-4", "node-5", "node-6"} {
			if leader.Members.silent.since[id].IsZero() {
				return false
			}
			leader.Members.silent.since[id] = leader.c.Now().Add(-time.Hour)
		}
		return true
	})
	if k := wrongOf(leader, "node_silent"); strings.Count(k, " was added, and has not answered at ") != 3 {
		t.Errorf("nodes that joined or were added, and are not reached: %s", k)
	}
	leader.Members.silent.mu.Lock()
	leader.Members.silent.since = map[string]time.Time{"node-4": leader.c.Now().Add(-startTime / 2)}
	leader.Members.silent.mu.Unlock()
	if k := wrongOf(leader, "node_silent"); strings.Contains(k, "node-4") {
		t.Errorf("a node that somebody may be about to start is called lost: %s", k)
	}
	for _, s := range leader.Members.Status(within(t, ample)) {
		if joining := s.ID == "node-4" || s.ID == "node-5"; s.Joining != joining || joining == s.Healthy && s.ID != "node-6" {
			t.Errorf("%+v", s)
		}
	}
	c.drop("node-6")
	for _, id := range []string{"node-4", "node-5"} {
		n := c.startJoined(t, id)
		eventually(t, id+" to count as any other", func() bool { return !joins(leader.State(), Member{ID: id}) })
		must(t, n.Close(within(t, ample)))
		delete(c.nodes, id)
	}
	eventually(t, "silence of nodes that ran", func() bool {
		leader.Members.silent.mu.Lock()
		defer leader.Members.silent.mu.Unlock()
		return !leader.Members.silent.since["node-4"].IsZero() && !leader.Members.silent.since["node-5"].IsZero()
	})
	leader.Members.silent.mu.Lock()
	for id := range leader.Members.silent.since {
		leader.Members.silent.since[id] = leader.c.Now().Add(-time.Hour)
	}
	leader.Members.silent.mu.Unlock()
	if k := wrongOf(leader, "node_silent"); !strings.Contains(k, "node-4 does not answer") || !strings.Contains(k, "node-5 does not answer") {
		t.Errorf("nodes that ran and are gone: %+v", k)
	}
}

func TestLostVoterIsReplacedByAnother(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.withAuthority()
	write(t, c.leader(), "acme")
	for _, n := range c.nodes {
		n.Serving.SetListening(true) // only nodes that answer DNS get votes
	}
	c.kill("node-3")
	c.drop("node-3")
	must(t, os.RemoveAll(c.data("node-3")))
	c.members = slices.DeleteFunc(slices.Clone(c.members), func(m Member) bool { return m.ID == "node-3" })
	c.admit(t, "node-3", true) // the same name, with nothing of the old one's
	leader := c.leader()
	leader.Members.correctAddresses(within(t, ample), c.member(leader.c.ID).Address) // it remembers where the old one was
	c.startJoined(t, "node-3")
	eventually(t, "the vote of node-3", func() bool { return c.leader().Members.votes("node-3") })
	// It counts: the cluster writes on without another one.
	for id, n := range c.nodes {
		if id != "node-3" && !n.leads() {
			c.kill(id)
			break
		}
	}
	must(t, c.nodes["node-3"].WaitApplied(within(t, ample), write(t, c.leader(), "zeta")))
	wantTenants(t, c.nodes["node-3"], "acme", "zeta")
}

func TestJoinTokensAreNotGoodTwiceNorElsewhere(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	m := Member{ID: "node-4", Address: "127.0.0.1:7304"}
	if _, _, err := c.leader().Invite(within(t, ample), Actor{}, m, nil, time.Hour); err == nil || !strings.Contains(err.Error(), "no CA") {
		t.Errorf("without a CA: %v", err)
	}
	c.withAuthority()
	token, _, err := c.leader().Invite(within(t, ample), Actor{}, m, nil, time.Hour)
	must(t, err)
	read, err := ParseJoinToken(token.Text())
	if err != nil || read != token {
		t.Errorf("%v: %+v", err, read)
	}
	_, csr := request(t)
	via := c.member("node-1").Address
	ask := func(token JoinToken, csr []byte) error {
		_, err := Join(within(t, ample), via, JoinRequest{Token: token, CSR: csr})
		return err
	}
	refused := func(what string, err error, word string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), word) {
			t.Errorf("%s: %v, want an error that says %q", what, err, word)
		}
	}
	wrong := token
	wrong.Secret[3]++
	refused("another secret", ask(wrong, csr), "does not know the join token")
	wrong = token
	wrong.Fingerprint[3]++
	refused("another cluster", ask(wrong, csr), "its CA is another one")
	refused("no request", ask(token, []byte("csr")), "certificate request")
	if contains(c.leader().Members.all(), "node-4") {
		t.Fatal("a node was added with a bad token")
	}
	must(t, ask(token, csr))
	refused("again", ask(token, csr), "used before")
	snapshot := new(bytes.Buffer)
	_, err = c.leader().Backups.Save(within(t, ample), snapshot)
	must(t, err)
	if bytes.Contains(snapshot.Bytes(), token.Secret[:]) {
		t.Error("the secret of the token is in the state")
	}
	private, err := c.ca.key.Bytes()
	must(t, err)
	if bytes.Contains(snapshot.Bytes(), private) {
		t.Error("the CA's key is in the state, unsealed")
	}
	if small, err := ParseJoinToken(" " + strings.ToLower(token.Text()) + "\n"); err != nil || small != token {
		t.Errorf("in small letters: %v", err)
	}
	text := token.Text()
	mistyped := text[:10] + string('A'+(text[10]-'A'+1)%26) + text[11:]
	for bad, word := range map[string]string{"": "whole line", text[1:]: "has 55", text + "A": "has 57", mistyped: "typing error", "0" + text[1:]: "typing error"} {
		if _, err := ParseJoinToken(bad); err == nil || !strings.Contains(err.Error(), word) || bad != "" && strings.Contains(err.Error(), bad) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestJoinTokenThatHasExpiredSaysSo(t *testing.T) {
	c := newTestCluster(t, 1)
	var ahead atomic.Int64
	c.config = func(config *Config) {
		config.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	}
	c.startAll()
	c.withAuthority()
	token, _, err := c.leader().Invite(within(t, ample), Actor{}, Member{ID: "node-2", Address: "127.0.0.1:7302"}, nil, time.Hour)
	must(t, err)
	ahead.Store(int64(time.Hour + time.Minute))
	_, csr := request(t)
	if _, err := Join(within(t, ample), c.member("node-1").Address, JoinRequest{Token: token, CSR: csr}); err == nil || !strings.Contains(err.Error(), "the join token expired 1m") {
		t.Errorf("%v", err)
	}
}

func TestOnlyTheNodeThatMadeATokenHandsOverTheKeyEncryptionKey(t *testing.T) {
	c := newTestCluster(t, 3)
	c.config = func(config *Config) { config.ReadKEKFile = func() ([]byte, error) { return []byte("1 secret\n"), nil } }
	c.startAll()
	c.withAuthority()
	made := c.follower()
	token, until, err := made.Invite(within(t, ample), Actor{}, Member{ID: "node-4", Address: "127.0.0.1:7304"}, nil, time.Hour)
	must(t, err)
	_, csr := request(t)
	ask := func(via string) (JoinResult, error) {
		return Join(within(t, ample), c.member(via).Address, JoinRequest{Token: token, CSR: csr, WantsKEK: true})
	}
	if _, err := ask(made.c.ID); err == nil || !strings.Contains(err.Error(), "--kek") {
		t.Errorf("with a token that was made over the network: %v", err)
	}
	made.ShareKEK(token, until)
	if _, err := ask(c.leader().c.ID); err == nil || !strings.Contains(err.Error(), "--kek") {
		t.Errorf("another node: %v", err)
	}
	joined, err := ask(made.c.ID) // the token is still good
	if err != nil || string(joined.KEK) != "1 secret\n" || joined.ID != "node-4" {
		t.Errorf("%v: %s got %q", err, joined.ID, joined.KEK)
	}
}

func TestCertificateRenewsItselfBeforeItEnds(t *testing.T) {
	c := newTestCluster(t, 1)
	who, files := c.identity(t, []string{"192.0.2.1", "ns.p-dns.test"}, time.Now().Add(-CertificateLifetime*3/4))
	old := who.Certificate().Leaf
	c.config = func(config *Config) { config.Identity = who }
	c.startAll()
	if who.Certificate().Leaf != old {
		t.Fatal("renewed without a CA")
	}
	c.withAuthority()
	eventually(t, "a renewed certificate", func() bool { return who.Certificate().Leaf.NotAfter.After(old.NotAfter) })
	c.stopAll() // A running node would replace the broken file below.
	leaf := who.Certificate().Leaf
	if peer.NodeName(leaf) != "node-1" || !slices.Equal(hostsOf(leaf), hostsOf(old)) || len(hostsOf(leaf)) != 2 {
		t.Errorf("renewed for %s and %v", peer.NodeName(leaf), hostsOf(leaf))
	}
	if info, err := os.Stat(files.RenewedFile); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v %v", info, err)
	}
	again, err := OpenIdentity(files)
	must(t, err)
	if !again.Certificate().Leaf.Equal(leaf) {
		t.Error("after a restart the old certificate is used")
	}
	// A renewed file that is broken is not used, and stops nothing.
	must(t, os.WriteFile(files.RenewedFile, []byte("no PEM"), 0o600))
	if again, err = OpenIdentity(files); err != nil || !again.Certificate().Leaf.Equal(old) {
		t.Errorf("with a broken renewed file: %v", err)
	}
}

func TestCertificateRenewedByAClockAheadIsGoodNow(t *testing.T) {
	c := newTestCluster(t, 3) // one alone is the majority
	who, _ := c.identity(t, nil, time.Now())
	old := who.Certificate().Leaf
	var ahead atomic.Int64
	c.config = func(config *Config) {
		if config.ID == "node-1" {
			config.Identity = who
			config.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		}
	}
	c.startAll()
	c.withAuthority()
	if n := c.leader(); n.c.ID == "node-1" { // its leaps are found by the monotonic clock, which this one has none of
		must(t, n.Members.transfer(within(t, ample), ""))
		c.leader()
	}
	ahead.Store(int64(200 * day))
	eventually(t, "a renewed certificate", func() bool { return who.Certificate().Leaf.NotAfter.After(old.NotAfter) })
	if leaf := who.Certificate().Leaf; leaf.NotBefore.After(time.Now()) {
		t.Errorf("peers refuse it until %s", leaf.NotBefore)
	}
}

func TestCertificateThatCannotBeRenewedIsTold(t *testing.T) {
	c := newTestCluster(t, 1)
	who, _ := c.identity(t, nil, time.Now())
	now := time.Now()
	c.config = func(config *Config) {
		config.Identity, config.Now = who, func() time.Time { return now }
	}
	n := c.open("node-1")
	for _, at := range []struct {
		after time.Duration
		want  string
	}{{0, ""}, {-certificateWarning + time.Hour, "ends in 8 days"}, {time.Hour, "expired on"}} {
		if at.want != "" {
			now = who.Certificate().Leaf.NotAfter.Add(at.after)
		}
		if got := n.Certificates.problem(); !strings.Contains(got, at.want) || (got == "") != (at.want == "") {
			t.Errorf("%s from the end: %q", at.after, got)
		}
		if says := wrongOf(n, "certificate"); (says == "") != (at.want == "") {
			t.Errorf("%s from the end: /ready says %q", at.after, says)
		}
	}
}

// The way from one CA to the next (README, runbook): trust both, change, forget the old.
func TestClusterMovesToAnotherAuthority(t *testing.T) {
	c := newTestCluster(t, 1)
	who, files := c.identity(t, nil, time.Now())
	old := who.Certificate().Leaf
	c.config = func(config *Config) { config.Identity = who }
	c.startAll()
	c.withAuthority()
	next := newAuthority(t)
	c.ca = next
	c.withAuthority() // too early: nobody trusts it, so nothing changes
	time.Sleep(4 * c.tuning.certificates)
	if who.Certificate().Leaf.CheckSignatureFrom(next.cert) == nil {
		t.Fatal("a certificate of a CA that is not trusted is in use")
	}
	f, err := os.OpenFile(files.CAFile, os.O_APPEND|os.O_WRONLY, 0)
	must(t, err)
	must(t, pem.Encode(f, &pem.Block{Type: "CERTIFICATE", Bytes: next.cert.Raw}))
	must(t, f.Close())
	eventually(t, "a certificate of the new CA", func() bool { return who.Certificate().Leaf.CheckSignatureFrom(next.cert) == nil })
	must(t, os.WriteFile(files.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: next.cert.Raw}), 0o600))
	eventually(t, "the old CA forgotten", func() bool { return !trusted(old, who.Roots()) })

	later := *c.leader().Certificates
	for _, at := range []struct {
		left time.Duration
		told bool
	}{{CertificateLifetime + time.Hour, false}, {CertificateLifetime - time.Hour, true}, {-time.Hour, true}} {
		later.now = func() time.Time { return next.cert.NotAfter.Add(-at.left) }
		if p := later.authorityProblem(); (p != "") != at.told {
			t.Errorf("%s before the CA ends: %q", at.left, p)
		}
	}
}
