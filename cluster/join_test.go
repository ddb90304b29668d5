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

// installCA stores the test's CA in the cluster, so that it can issue certificates.
func (c *testCluster) installCA() {
	c.t.Helper()
	version, err := c.waitForLeader().Keyring.SealingKEKVersion()
	must(c.t, err)
	a, err := SealCA(c.keks, version, c.ca.cert, c.ca.key)
	must(c.t, err)
	mustCommit(c.t, c.waitForLeader(), nodes.SetCA{CA: a})
	for _, n := range c.nodes {
		// A joining node may contact any member.
		must(c.t, n.WaitApplied(timeoutContext(c.t, testTimeout), c.waitForLeader().State().Index()))
	}
}

// newCSR returns a new key and a certificate signing request for it.
func newCSR(t testing.TB) (*ecdsa.PrivateKey, []byte) {
	t.Helper()
	key, err := NewCertificateKey()
	must(t, err)
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	must(t, err)
	return key, csr
}

// writeIdentityFiles writes the CA certificate, the first certificate of chain and key to a
// temporary directory.
func writeIdentityFiles(t testing.TB, id string, ca []byte, chain [][]byte, key *ecdsa.PrivateKey) IdentityConfig {
	t.Helper()
	dir := t.TempDir()
	keyBytes, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	c := IdentityConfig{
		ID: id, CAFile: filepath.Join(dir, "ca.pem"), CertFile: filepath.Join(dir, "cert.pem"),
		KeyFile: filepath.Join(dir, "key.pem"), RenewedCertFile: filepath.Join(dir, "renewed.pem"), Now: time.Now,
	}
	must(t, os.WriteFile(c.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca}), 0o600))
	must(t, os.WriteFile(c.CertFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: chain[0]}), 0o600))
	must(t, os.WriteFile(c.KeyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyBytes}), 0o600))
	return c
}

// newIdentity returns an identity for node-1 with a certificate from the cluster's CA that is valid
// from notBefore.
func (c *testCluster) newIdentity(t *testing.T, hosts []string, notBefore time.Time) (*Identity, IdentityConfig) {
	t.Helper()
	key, err := NewCertificateKey()
	must(t, err)
	der, err := IssueCertificate(c.ca.cert, c.ca.key, key.Public(), "node-1", hosts, notBefore, notBefore.Add(CertificateLifetime))
	must(t, err)
	files := writeIdentityFiles(t, "node-1", c.ca.cert.Raw, [][]byte{der}, key)
	identity, err := OpenIdentity(files)
	must(t, err)
	return identity, files
}

// join admits a new node with a join token and starts it.
func (c *testCluster) join(t *testing.T, id string, voter bool) *Node {
	t.Helper()
	c.admitWithToken(t, id, voter)
	return c.startJoinedNode(t, id)
}

// admitWithToken invites a new node and redeems its join token. The node then has its certificate
// but is not running.
func (c *testCluster) admitWithToken(t *testing.T, id string, voter bool, apiHosts ...string) {
	t.Helper()
	m := Member{ID: id, Address: freeAddresses(t, 1)[0], Voter: voter}
	token, _, err := c.waitForLeader().Invite(timeoutContext(t, testTimeout), Actor{ID: "test"}, m, apiHosts, time.Hour)
	must(t, err)
	key, csr := newCSR(t)
	var via string
	for id := range c.nodes {
		// Any member can admit the node.
		via = c.member(id).Address
	}
	joined, err := Join(timeoutContext(t, testTimeout), via, JoinRequest{Token: token, CSR: csr})
	must(t, err)
	identity, err := OpenIdentity(writeIdentityFiles(t, id, joined.Chain[1], joined.Chain, key))
	must(t, err)
	c.members = append(slices.Clone(c.members), m)
	prevEdit := c.editConfig
	c.editConfig = func(config *Config) {
		prevEdit(config)
		if config.ID == id {
			config.Identity, config.BootstrapMembers = identity, nil
		}
	}
}

func (c *testCluster) startJoinedNode(t *testing.T, id string) *Node {
	t.Helper()
	c.start(id)
	n := c.nodes[id]
	if index := n.QueryCatchUpIndex(timeoutContext(t, testTimeout)); index == NeverReachedIndex {
		t.Fatalf("%s: QueryCatchUpIndex() = NeverReachedIndex, want it to learn its membership", id)
	} else {
		must(t, n.WaitApplied(timeoutContext(t, testTimeout), index))
	}
	n.ServingNodes.SetListening(true)
	return n
}

func TestJoinedNodeReceivesState(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.installCA()
	addTenant(t, c.waitForLeader(), "acme")
	n := c.join(t, "node-4", true)
	wantTenants(t, n, "acme")
	c.waitInvitationClosed("node-4")
}

// verifyHost verifies leaf for host, as a client that trusts only ca would.
func verifyHost(t *testing.T, ca, leaf *x509.Certificate, host string) error {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host})
	return err
}

// wholeDaysBetween replaces [wallClockJump] for a fake clock that jumps by whole days.
// [time.Time.Add] shifts the monotonic reading too, which would hide the jump.
func wholeDaysBetween(from, to time.Time) time.Duration { return to.Sub(from).Round(day) }

func TestRenewedCertificateKeepsAPIHosts(t *testing.T) {
	c := newTestCluster(t, 3)
	c.tuning.clockJumpBetween = wholeDaysBetween
	var offset atomic.Int64
	c.editConfig = func(config *Config) {
		if config.ID == "node-4" {
			config.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
		}
	}
	c.startAll()
	c.installCA()
	c.admitWithToken(t, "node-4", false, "10.0.0.14", "api.example.test", "10.0.0.14")
	identity := c.startJoinedNode(t, "node-4").config.Identity
	first := identity.Certificate().Leaf
	peerHost, _, err := net.SplitHostPort(c.member("node-4").Address)
	must(t, err)
	check := func(leaf *x509.Certificate) {
		t.Helper()
		for _, host := range []string{"node-4", peerHost, "10.0.0.14", "api.example.test"} {
			if err := verifyHost(t, c.ca.cert, leaf, host); err != nil {
				t.Errorf("verifying the certificate for %s = %v, want nil", host, err)
			}
		}
		for _, host := range []string{"node-1", "10.0.0.15"} {
			if verifyHost(t, c.ca.cert, leaf, host) == nil {
				t.Errorf("certificate is valid for %s, want it rejected", host)
			}
		}
		if n := len(leaf.IPAddresses); n != 2 {
			t.Errorf("certificate has %d IP addresses %v, want 2", n, leaf.IPAddresses)
		}
	}
	check(first)
	c.waitAllApplied(addTenant(t, c.waitForLeader(), "acme")) // gives every node the cluster time
	offset.Store(int64(200 * day))
	eventually(t, "a renewed certificate", func() bool { return identity.Certificate().Leaf.NotAfter.After(first.NotAfter) })
	check(identity.Certificate().Leaf)
}

func TestUnreachableNewMemberIsReported(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.installCA()
	for _, id := range []string{"node-4", "node-5"} {
		c.admitWithToken(t, id, id == "node-4")
	}
	leader := c.waitForLeader()
	added := Member{ID: "node-6", Address: freeAddresses(t, 1)[0]}
	must(t, leader.Members.Add(timeoutContext(t, testTimeout), added))
	eventually(t, "heartbeats to the new nodes to fail", func() bool {
		leader.Members.heartbeats.mu.Lock()
		defer leader.Members.heartbeats.mu.Unlock()
		for _, id := range []string{"node-4", "node-5", "node-6"} {
			if leader.Members.heartbeats.failingSinceByNode[id].IsZero() {
				return false
			}
			leader.Members.heartbeats.failingSinceByNode[id] = leader.config.Now().Add(-time.Hour)
		}
		return true
	})
	if issue := issuesWithCode(leader, "node_unreachable"); strings.Count(issue, " was added, but has not responded at ") != 3 {
		t.Errorf("node_unreachable issues = %q, want 3 nodes that were added and have not answered", issue)
	}
	leader.Members.heartbeats.mu.Lock()
	leader.Members.heartbeats.failingSinceByNode = map[string]time.Time{"node-4": leader.config.Now().Add(-joinStartupTimeout / 2)}
	leader.Members.heartbeats.mu.Unlock()
	if issue := issuesWithCode(leader, "node_unreachable"); strings.Contains(issue, "node-4") {
		t.Errorf("node_unreachable issues = %q, want none for node-4 within joinStartupTimeout", issue)
	}
	for _, s := range leader.Members.Status(timeoutContext(t, testTimeout)) {
		if joining := s.ID == "node-4" || s.ID == "node-5"; s.Joining != joining || joining == s.Healthy && s.ID != "node-6" {
			t.Errorf("status = %+v, want node-4 and node-5 joining and unhealthy, and node-1 to node-3 healthy", s)
		}
	}
	c.removeMember("node-6")
	for _, id := range []string{"node-4", "node-5"} {
		n := c.startJoinedNode(t, id)
		eventually(t, id+" to finish joining", func() bool { return !isJoiningMember(leader.State(), Member{ID: id}) })
		must(t, n.Close(timeoutContext(t, testTimeout)))
		delete(c.nodes, id)
	}
	eventually(t, "heartbeats to the stopped nodes to fail", func() bool {
		leader.Members.heartbeats.mu.Lock()
		defer leader.Members.heartbeats.mu.Unlock()
		return !leader.Members.heartbeats.failingSinceByNode["node-4"].IsZero() && !leader.Members.heartbeats.failingSinceByNode["node-5"].IsZero()
	})
	leader.Members.heartbeats.mu.Lock()
	for id := range leader.Members.heartbeats.failingSinceByNode {
		leader.Members.heartbeats.failingSinceByNode[id] = leader.config.Now().Add(-time.Hour)
	}
	leader.Members.heartbeats.mu.Unlock()
	if issue := issuesWithCode(leader, "node_unreachable"); !strings.Contains(issue, "node-4 is unreachable") || !strings.Contains(issue, "node-5 is unreachable") {
		t.Errorf("node_unreachable issues = %q, want node-4 and node-5 as unreachable", issue)
	}
}

func TestLostVoterIsReplacedUnderSameName(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.installCA()
	addTenant(t, c.waitForLeader(), "acme")
	for _, n := range c.nodes {
		n.ServingNodes.SetListening(true) // only nodes that answer DNS queries are promoted
	}
	c.kill("node-3")
	c.removeMember("node-3")
	must(t, os.RemoveAll(c.dataDir("node-3")))
	c.members = slices.DeleteFunc(slices.Clone(c.members), func(m Member) bool { return m.ID == "node-3" })
	c.admitWithToken(t, "node-3", true) // same name, but a new address and an empty disk
	leader := c.waitForLeader()
	leader.Members.updateMemberAddresses(timeoutContext(t, testTimeout), c.member(leader.config.ID).Address) // must not restore the old node's address
	c.startJoinedNode(t, "node-3")
	eventually(t, "node-3 to become a voter", func() bool { return c.waitForLeader().Members.isVoter("node-3") })
	// The new voter counts toward the quorum, so writes continue without another node.
	for id, n := range c.nodes {
		if id != "node-3" && !n.isLeader() {
			c.kill(id)
			break
		}
	}
	must(t, c.nodes["node-3"].WaitApplied(timeoutContext(t, testTimeout), addTenant(t, c.waitForLeader(), "zeta")))
	wantTenants(t, c.nodes["node-3"], "acme", "zeta")
}

func TestJoinRejectsInvalidAndReusedTokens(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	m := Member{ID: "node-4", Address: "127.0.0.1:7304"}
	if _, _, err := c.waitForLeader().Invite(timeoutContext(t, testTimeout), Actor{}, m, nil, time.Hour); err == nil || !strings.Contains(err.Error(), "no CA") {
		t.Errorf("Invite without a CA = %v, want an error about the missing CA", err)
	}
	c.installCA()
	token, _, err := c.waitForLeader().Invite(timeoutContext(t, testTimeout), Actor{}, m, nil, time.Hour)
	must(t, err)
	parsed, err := ParseJoinToken(token.SecretText())
	if err != nil || parsed != token {
		t.Errorf("ParseJoinToken(token.SecretText()) = %v, %v, want the same token", parsed, err)
	}
	_, csr := newCSR(t)
	via := c.member("node-1").Address
	tryJoin := func(token JoinToken, csr []byte) error {
		_, err := Join(timeoutContext(t, testTimeout), via, JoinRequest{Token: token, CSR: csr})
		return err
	}
	wantError := func(desc string, err error, want string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: Join() = %v, want an error containing %q", desc, err, want)
		}
	}
	altered := token
	altered.Secret[3]++
	wantError("wrong secret", tryJoin(altered, csr), "unknown join token")
	altered = token
	altered.CAFingerprint[3]++
	wantError("wrong fingerprint", tryJoin(altered, csr), "the CA does not match")
	wantError("invalid CSR", tryJoin(token, []byte("csr")), "certificate request")
	if containsMember(c.waitForLeader().Members.list(), "node-4") {
		t.Fatal("a node was added with a bad token")
	}
	must(t, tryJoin(token, csr))
	wantError("second use", tryJoin(token, csr), "already used")
	snapshot := new(bytes.Buffer)
	_, err = c.waitForLeader().Backups.Save(timeoutContext(t, testTimeout), snapshot)
	must(t, err)
	if bytes.Contains(snapshot.Bytes(), token.Secret[:]) {
		t.Error("backup contains the join token's secret")
	}
	keyBytes, err := c.ca.key.Bytes()
	must(t, err)
	if bytes.Contains(snapshot.Bytes(), keyBytes) {
		t.Error("backup contains the CA's private key in plaintext")
	}
	if lower, err := ParseJoinToken(" " + strings.ToLower(token.SecretText()) + "\n"); err != nil || lower != token {
		t.Errorf("ParseJoinToken(lower case with spaces) = %v, want the same token", err)
	}
	text := token.SecretText()
	mistyped := text[:10] + string('A'+(text[10]-'A'+1)%26) + text[11:]
	for bad, want := range map[string]string{"": "entire command", text[1:]: "has 55", text + "A": "has 57", mistyped: "typo", "0" + text[1:]: "typo"} {
		if _, err := ParseJoinToken(bad); err == nil || !strings.Contains(err.Error(), want) || bad != "" && strings.Contains(err.Error(), bad) {
			t.Errorf("ParseJoinToken(%q) = %v, want an error containing %q but not the input", bad, err, want)
		}
	}
}

func TestJoinRejectsExpiredToken(t *testing.T) {
	c := newTestCluster(t, 1)
	var offset atomic.Int64
	c.editConfig = func(config *Config) {
		config.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
	}
	c.startAll()
	c.installCA()
	token, _, err := c.waitForLeader().Invite(timeoutContext(t, testTimeout), Actor{}, Member{ID: "node-2", Address: "127.0.0.1:7302"}, nil, time.Hour)
	must(t, err)
	offset.Store(int64(time.Hour + time.Minute))
	_, csr := newCSR(t)
	if _, err := Join(timeoutContext(t, testTimeout), c.member("node-1").Address, JoinRequest{Token: token, CSR: csr}); err == nil || !strings.Contains(err.Error(), "the join token expired 1m") {
		t.Errorf("Join with an expired token = %v, want an error that it expired a minute ago", err)
	}
}

func TestOnlyInvitingNodeSharesKEK(t *testing.T) {
	c := newTestCluster(t, 3)
	c.editConfig = func(config *Config) { config.ReadKEKFile = func() ([]byte, error) { return []byte("1 secret\n"), nil } }
	c.startAll()
	c.installCA()
	inviter := c.follower()
	token, expiry, err := inviter.Invite(timeoutContext(t, testTimeout), Actor{}, Member{ID: "node-4", Address: "127.0.0.1:7304"}, nil, time.Hour)
	must(t, err)
	_, csr := newCSR(t)
	tryJoin := func(via string) (JoinResult, error) {
		return Join(timeoutContext(t, testTimeout), c.member(via).Address, JoinRequest{Token: token, CSR: csr, WantsKEK: true})
	}
	if _, err := tryJoin(inviter.config.ID); err == nil || !strings.Contains(err.Error(), "--kek-file") {
		t.Errorf("Join before ShareKEKOnJoin = %v, want an error that mentions --kek-file", err)
	}
	inviter.ShareKEKOnJoin(token, expiry)
	if _, err := tryJoin(c.waitForLeader().config.ID); err == nil || !strings.Contains(err.Error(), "--kek-file") {
		t.Errorf("Join through another node = %v, want an error that mentions --kek-file", err)
	}
	joined, err := tryJoin(inviter.config.ID) // the failed attempts did not use up the token
	if err != nil || string(joined.KEK) != "1 secret\n" || joined.ID != "node-4" {
		t.Errorf("Join() = ID %q, KEK %q, %v, want node-4 and the KEK file", joined.ID, joined.KEK, err)
	}
}

func TestCertificateRenewedBeforeExpiry(t *testing.T) {
	c := newTestCluster(t, 1)
	identity, files := c.newIdentity(t, []string{"192.0.2.1", "ns.p-dns.test"}, time.Now().Add(-CertificateLifetime*3/4))
	old := identity.Certificate().Leaf
	c.editConfig = func(config *Config) { config.Identity = identity }
	c.startAll()
	if identity.Certificate().Leaf != old {
		t.Fatal("certificate was renewed without a CA")
	}
	c.installCA()
	eventually(t, "a renewed certificate", func() bool { return identity.Certificate().Leaf.NotAfter.After(old.NotAfter) })
	c.stopAll() // a running node would replace the broken file below
	leaf := identity.Certificate().Leaf
	if peer.NodeIDFromCert(leaf) != "node-1" || !slices.Equal(certificateHosts(leaf), certificateHosts(old)) || len(certificateHosts(leaf)) != 2 {
		t.Errorf("renewed certificate is for %s and %v, want node-1 and %v", peer.NodeIDFromCert(leaf), certificateHosts(leaf), certificateHosts(old))
	}
	if info, err := os.Stat(files.RenewedCertFile); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("Stat(RenewedCertFile) = %v, %v, want mode 0600", info, err)
	}
	reopened, err := OpenIdentity(files)
	must(t, err)
	if !reopened.Certificate().Leaf.Equal(leaf) {
		t.Error("reopened identity does not use the renewed certificate")
	}
	// A broken renewed file is ignored.
	must(t, os.WriteFile(files.RenewedCertFile, []byte("no PEM"), 0o600))
	if reopened, err = OpenIdentity(files); err != nil || !reopened.Certificate().Leaf.Equal(old) {
		t.Errorf("OpenIdentity with a broken renewed file = %v, want the original certificate", err)
	}
}

func TestCertificateFromFastClockIsValidNow(t *testing.T) {
	c := newTestCluster(t, 3) // in a cluster of one, the fast clock would be the majority
	c.tuning.clockJumpBetween = wholeDaysBetween
	identity, _ := c.newIdentity(t, nil, time.Now())
	old := identity.Certificate().Leaf
	var offset atomic.Int64
	c.editConfig = func(config *Config) {
		if config.ID == "node-1" {
			config.Identity = identity
			config.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
		}
	}
	c.startAll()
	c.installCA()
	c.waitAllApplied(addTenant(t, c.waitForLeader(), "acme")) // gives every node the cluster time
	offset.Store(int64(200 * day))
	eventually(t, "a renewed certificate", func() bool { return identity.Certificate().Leaf.NotAfter.After(old.NotAfter) })
	if leaf := identity.Certificate().Leaf; leaf.NotBefore.After(time.Now()) {
		t.Errorf("renewed certificate's NotBefore = %s, want a time in the past", leaf.NotBefore)
	}
}

func TestExpiringCertificateIsReported(t *testing.T) {
	c := newTestCluster(t, 1)
	identity, _ := c.newIdentity(t, nil, time.Now())
	now := time.Now()
	c.editConfig = func(config *Config) {
		config.Identity = identity
		config.Now = func() time.Time { return now }
	}
	n := c.openNode("node-1")
	for _, tc := range []struct {
		after time.Duration
		want  string
	}{{0, ""}, {-certificateWarningPeriod + time.Hour, "expires in 8 days"}, {time.Hour, "expired on"}} {
		if tc.want != "" {
			now = identity.Certificate().Leaf.NotAfter.Add(tc.after)
		}
		if got := errorText(n.Certificates.checkValidity()); !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("checkValidity() %s after expiry = %q, want %q", tc.after, got, tc.want)
		}
		if issue := issuesWithCode(n, "node_certificate_problem"); (issue == "") != (tc.want == "") {
			t.Errorf("certificate issue %s after expiry = %q, want %q", tc.after, issue, tc.want)
		}
	}
}

// A CA certificate with a damaged name still parses, but verifies no node's certificate.
func TestDamagedCAFileIsReported(t *testing.T) {
	c := newTestCluster(t, 1)
	identity, files := c.newIdentity(t, nil, time.Now())
	c.editConfig = func(config *Config) { config.Identity = identity }
	c.startAll()
	c.installCA()
	n := c.waitForLeader()
	must(t, n.Certificates.checkValidity())
	der := slices.Clone(n.State().Nodes().CA().Certificate)
	name := identity.Certificate().Leaf.Issuer.CommonName
	der[strings.LastIndex(string(der), name)]++
	must(t, os.WriteFile(files.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	eventually(t, "an issue about the CA file", func() bool {
		return strings.Contains(issuesWithCode(n, "node_certificate_problem"), "peer.ca_file lacks the cluster's CA")
	})
}

// The test follows the runbook's steps for replacing the CA: trust both CAs, switch to the new one,
// and remove the old one.
func TestCARollover(t *testing.T) {
	c := newTestCluster(t, 1)
	identity, files := c.newIdentity(t, nil, time.Now())
	old := identity.Certificate().Leaf
	c.editConfig = func(config *Config) { config.Identity = identity }
	c.startAll()
	c.installCA()
	next := newTestCA(t)
	c.ca = next
	c.installCA() // too early: no node trusts the new CA, so nothing changes
	time.Sleep(4 * c.tuning.certificateCheckInterval)
	if identity.Certificate().Leaf.CheckSignatureFrom(next.cert) == nil {
		t.Fatal("node uses a certificate from an untrusted CA")
	}
	f, err := os.OpenFile(files.CAFile, os.O_APPEND|os.O_WRONLY, 0)
	must(t, err)
	must(t, pem.Encode(f, &pem.Block{Type: "CERTIFICATE", Bytes: next.cert.Raw}))
	must(t, f.Close())
	eventually(t, "a certificate from the new CA", func() bool { return identity.Certificate().Leaf.CheckSignatureFrom(next.cert) == nil })
	must(t, os.WriteFile(files.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: next.cert.Raw}), 0o600))
	eventually(t, "the old CA to be distrusted", func() bool { return !isSignedByRoots(old, identity.Roots()) })

	later := *c.waitForLeader().Certificates
	for _, tc := range []struct {
		remaining   time.Duration
		wantProblem bool
	}{{CertificateLifetime + time.Hour, false}, {CertificateLifetime - time.Hour, true}, {-time.Hour, true}} {
		later.now = func() time.Time { return next.cert.NotAfter.Add(-tc.remaining) }
		if err := later.checkCA(); (err != nil) != tc.wantProblem {
			t.Errorf("checkCA() %s before expiry = %v, want an error: %t", tc.remaining, err, tc.wantProblem)
		}
	}
}

// The base32 decoder skips newlines, so text of the right length may decode to too few bytes.
func TestParseJoinTokenRejectsNewlines(t *testing.T) {
	text := JoinToken{}.SecretText()
	for _, count := range []int{1, 8, 48} {
		bad := text[:1] + strings.Repeat("\n", count) + text[1+count:]
		if _, err := ParseJoinToken(bad); err == nil {
			t.Errorf("ParseJoinToken(%q) succeeded, want an error", bad)
		}
	}
}
