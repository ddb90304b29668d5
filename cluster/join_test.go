package cluster

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"authd/cluster/keyring"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// installCA stores the test's CA in the cluster, so that nodes can join.
func (c *testCluster) installCA() {
	c.t.Helper()
	version, err := c.waitForLeader().Keyring.SealingKEKVersion()
	must(c.t, err)
	a, err := sealCA(c.keks, version, c.ca.cert.Raw, c.ca.key)
	must(c.t, err)
	mustCommit(c.t, c.waitForLeader(), nodes.SetCA{CA: a})
	for _, n := range c.nodes {
		// A joining node may contact any member.
		must(c.t, n.WaitApplied(timeoutContext(c.t, testTimeout), c.waitForLeader().State().Index()))
	}
}

// join admits a new node with a join token and starts it.
func (c *testCluster) join(t *testing.T, id string, voter bool) *Node {
	t.Helper()
	c.admitWithToken(t, id, voter)
	return c.startJoinedNode(t, id)
}

// admitWithToken invites a new node and redeems its join token. The node then has the sealed CA
// but is not running.
func (c *testCluster) admitWithToken(t *testing.T, id string, voter bool) {
	t.Helper()
	c.admit(t, Member{ID: id, Address: freeAddresses(t, 1)[0], Voter: voter})
}

func (c *testCluster) admit(t *testing.T, m Member) {
	t.Helper()
	id := m.ID
	via := c.waitForLeader()
	token, _, err := via.Invite(timeoutContext(t, testTimeout), Actor{ID: "test"}, m)
	must(t, err)
	joined, err := Join(timeoutContext(t, testTimeout), via.config.Bind, JoinRequest{Token: token})
	must(t, err)
	must(t, os.WriteFile(c.writeCAFile(id), EncodeCA(joined.CA), 0o600))
	c.members = append(slices.Clone(c.members), m)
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
	if issue := issuesOfKind(leader, "node_down"); strings.Count(issue, " was added, but has not responded at ") != 3 {
		t.Errorf("node_down issues = %q, want 3 nodes that were added and have not answered", issue)
	}
	leader.Members.heartbeats.mu.Lock()
	leader.Members.heartbeats.failingSinceByNode = map[string]time.Time{
		"node-4": leader.config.Now().Add(-joinStartupTimeout / 2),
	}
	leader.Members.heartbeats.mu.Unlock()
	if issue := issuesOfKind(leader, "node_down"); strings.Contains(issue, "node-4") {
		t.Errorf("node_down issues = %q, want none for node-4 within joinStartupTimeout", issue)
	}
	for _, s := range leader.Members.Status(timeoutContext(t, testTimeout)) {
		joining := s.ID == "node-4" || s.ID == "node-5"
		if s.Joining != joining {
			t.Errorf("status = %+v, want Joining = %t", s, joining)
		}
		if s.ID != "node-6" && s.Healthy == joining {
			t.Errorf("status = %+v, want Healthy = %t", s, !joining)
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
		return !leader.Members.heartbeats.failingSinceByNode["node-4"].IsZero() &&
			!leader.Members.heartbeats.failingSinceByNode["node-5"].IsZero()
	})
	leader.Members.heartbeats.mu.Lock()
	for id := range leader.Members.heartbeats.failingSinceByNode {
		leader.Members.heartbeats.failingSinceByNode[id] = leader.config.Now().Add(-time.Hour)
	}
	leader.Members.heartbeats.mu.Unlock()
	issue := issuesOfKind(leader, "node_down")
	if !strings.Contains(issue, "node-4 is unreachable") || !strings.Contains(issue, "node-5 is unreachable") {
		t.Errorf("node_down issues = %q, want node-4 and node-5 as unreachable", issue)
	}
}

func TestLostVoterIsReplacedAtItsAddress(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.installCA()
	addTenant(t, c.waitForLeader(), "acme")
	for _, n := range c.nodes {
		n.ServingNodes.SetListening(true) // only nodes that answer DNS queries are promoted
	}
	address, via := c.member("node-3").Address, c.nodes["node-1"]
	token, _, err := via.Invite(t.Context(), Actor{ID: "test"}, Member{Address: address})
	must(t, err)
	_, err = Join(t.Context(), via.config.Bind, JoinRequest{Token: token})
	if !strings.Contains(errorText(err), "still running") {
		t.Fatalf("Join() at a running member's address = %v, want a refusal", err)
	}
	c.kill("node-3")
	c.admit(t, Member{ID: "node-4", Address: address, Voter: true})
	if members := c.waitForLeader().Members.list(); containsMember(members, "node-3") {
		t.Errorf("members = %v, want node-3 deleted", members)
	}
	c.startJoinedNode(t, "node-4")
	eventually(t, "three voters", func() bool {
		return !slices.ContainsFunc(c.waitForLeader().Members.list(), func(m Member) bool { return !m.Voter })
	})
	// The new voter counts toward the quorum, so writes continue without another node.
	for id, n := range c.nodes {
		if id != "node-4" && !n.isLeader() {
			c.kill(id)
			break
		}
	}
	must(t, c.nodes["node-4"].WaitApplied(timeoutContext(t, testTimeout), addTenant(t, c.waitForLeader(), "zeta")))
	wantTenants(t, c.nodes["node-4"], "acme", "zeta")
}

func TestJoinRejectsInvalidAndReusedTokens(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	m := Member{ID: "node-4", Address: "127.0.0.1:7304"}
	if _, _, err := c.waitForLeader().Invite(timeoutContext(t, testTimeout), Actor{}, m); err == nil ||
		!strings.Contains(err.Error(), "no CA") {
		t.Errorf("Invite without a CA = %v, want an error about the missing CA", err)
	}
	c.installCA()
	token, _, err := c.waitForLeader().Invite(timeoutContext(t, testTimeout), Actor{}, m)
	must(t, err)
	parsed, err := ParseJoinToken(token.SecretText())
	if err != nil || parsed != token {
		t.Errorf("ParseJoinToken(token.SecretText()) = %v, %v, want the same token", parsed, err)
	}
	via := c.member("node-1").Address
	tryJoin := func(token JoinToken) error {
		_, err := Join(timeoutContext(t, testTimeout), via, JoinRequest{Token: token})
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
	wantError("wrong secret", tryJoin(altered), "unknown join token")
	altered = token
	altered.CAFingerprint[3]++
	wantError("wrong fingerprint", tryJoin(altered), "the CA does not match")
	if containsMember(c.waitForLeader().Members.list(), "node-4") {
		t.Fatal("a node was added with a bad token")
	}
	must(t, tryJoin(token))
	wantError("second use", tryJoin(token), "already used")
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
	for bad, want := range map[string]string{
		"":             "entire command",
		text[1:]:       "has 55",
		text + "A":     "has 57",
		mistyped:       "typo",
		"0" + text[1:]: "typo",
	} {
		_, err := ParseJoinToken(bad)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseJoinToken(%q) = %v, want an error containing %q", bad, err, want)
		} else if bad != "" && strings.Contains(err.Error(), bad) {
			t.Errorf("ParseJoinToken(%q) = %v, which reveals the input", bad, err)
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
	token, _, err := c.waitForLeader().Invite(timeoutContext(t, testTimeout),
		Actor{}, Member{ID: "node-2", Address: "127.0.0.1:7302"})
	must(t, err)
	offset.Store(int64(time.Hour + time.Minute))
	if _, err := Join(timeoutContext(t, testTimeout), c.member("node-1").Address,
		JoinRequest{Token: token}); err == nil || !strings.Contains(err.Error(), "the join token expired 1m") {
		t.Errorf("Join with an expired token = %v, want an error that it expired a minute ago", err)
	}
}

func TestJoinTokenWorksOnlyAtItsProcess(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader := sim.waitLeader().config.ID
		inviter := sim.memberIDsExcept(leader)[0]
		invite := func(via, address string) JoinToken {
			token, _, err := sim.nodes[via].Invite(t.Context(), Actor{}, Member{Address: address})
			must(t, err)
			return token
		}
		check := func(desc, via string, token JoinToken, wantID string) {
			t.Helper()
			joined, err := joinWithNetwork(t.Context(), sim.network.forHost("node-4"),
				sim.member(via).Address, JoinRequest{Token: token, WantsKEK: true})
			isUnknown := strings.Contains(errorText(err), "unknown join token")
			if joined.ID != wantID || isUnknown != (wantID == "") || isUnknown != (len(joined.KEK) == 0) {
				t.Errorf("%s: Join() = ID %q, KEK %q, %v, want ID %q", desc, joined.ID, joined.KEK, err, wantID)
			}
		}
		replaced := invite(inviter, "node-4:7300")
		token := invite(inviter, "node-4:7300")
		check("replaced token", inviter, replaced, "")
		check("another node", leader, token, "")
		sim.stop(inviter)
		sim.start(inviter)
		sim.waitUntil("the leader", time.Hour, func() bool { return sim.nodes[inviter].Leader() != "" })
		check("after a restart", inviter, token, "")

		token = invite(inviter, "node-4:7300")
		concurrent := invite(leader, "node-5:7300")
		check("new token", inviter, token, "node-4")
		check("concurrent token", leader, concurrent, "node-5")
		tokens := []JoinToken{invite(leader, "node-6:7300"), invite(leader, "node-7:7300")}
		var joins sync.WaitGroup
		for _, token := range tokens {
			joins.Go(func() {
				r := JoinRequest{Token: token, PreviousNodeID: "node-8"}
				_, err := joinWithNetwork(t.Context(), sim.network.forHost("node-4"), sim.member(leader).Address, r)
				if err != nil {
					t.Errorf("simultaneous Join() = %v", err)
				}
			})
		}
		joins.Wait()
		for _, id := range []string{"node-4", "node-5", "node-9", "node-10"} { // they were never started
			must(t, sim.nodes[leader].Members.Remove(t.Context(), id))
		}
		for m, want := range map[Member]string{
			{ID: inviter, Address: "node-6:7300"}:  "needs a new ID",
			{ID: "node-4", Address: "node-6:7300"}: "needs a new ID",
			{Address: sim.member(leader).Address}:  "address of this node",
		} {
			if _, _, err := sim.nodes[leader].Invite(t.Context(), Actor{}, m); !strings.Contains(errorText(err), want) {
				t.Errorf("Invite(%v) = %v, want an error containing %q", m, err, want)
			}
		}
	})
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

func TestJoinWithWrongKEKChangesNothing(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	c.installCA()
	via, ctx := c.waitForLeader(), timeoutContext(t, testTimeout)
	token, _, err := via.Invite(ctx, Actor{ID: "test"}, Member{Address: freeAddresses(t, 1)[0]})
	must(t, err)
	_, err = Join(ctx, via.config.Bind, JoinRequest{Token: token, KEKs: keys.NewMemoryKEKs([32]byte{99})})
	if members := via.Members.list(); !errors.Is(err, keyring.ErrWrongKEK) || len(members) != 1 {
		t.Errorf("Join with a wrong KEK = %v with members %v, want ErrWrongKEK and one member", err, members)
	}
	_, err = Join(ctx, via.config.Bind, JoinRequest{Token: token, KEKs: c.keks})
	must(t, err)
}
