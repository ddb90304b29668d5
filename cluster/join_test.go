package cluster

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/cluster/keyring"
	"authd/keys/keystest"
	"authd/state/nodes"
)

// installCA stores the test's CA in the cluster, so that nodes can join through any member.
func (c *simCluster) installCA() {
	c.t.Helper()
	version, err := c.leader().Keyring.SealingKEKVersion()
	must(c.t, err)
	a, err := sealCA(c.keks, version, c.ca.cert.Raw, c.ca.key)
	must(c.t, err)
	_, index := mustCommit(c.t, c.leader(), nodes.SetCA{CA: a})
	for _, n := range c.nodes {
		must(c.t, n.WaitApplied(timeoutContext(c.t, testTimeout), index))
	}
}

// tryJoin sends r to the member via, from a new host.
func (c *simCluster) tryJoin(via *Node, r JoinRequest) (JoinResult, error) {
	return joinWithNetwork(timeoutContext(c.t, testTimeout), c.networkOf("new-host"), via.config.Bind, r)
}

// join admits a new node with a join token and starts it.
func (c *simCluster) join(t *testing.T, id string, voter bool) *Node {
	t.Helper()
	c.admitWithToken(t, id, voter)
	return c.startJoinedNode(t, id)
}

// admitWithToken invites a new node and redeems its join token. The node then has the sealed CA
// but is not running.
func (c *simCluster) admitWithToken(t *testing.T, id string, voter bool) {
	t.Helper()
	c.admit(t, Member{ID: id, Address: id + ":7300", Voter: voter})
}

func (c *simCluster) admit(t *testing.T, m Member) {
	t.Helper()
	id := m.ID
	via := c.leader()
	token, _, err := via.Invite(timeoutContext(t, testTimeout), Actor{ID: "test"}, m)
	must(t, err)
	joined, err := c.tryJoin(via, JoinRequest{Token: token})
	must(t, err)
	must(t, os.WriteFile(c.writeCAFile(id), EncodeCA(joined.CA), 0o600))
	for !containsMember(c.members, id) {
		c.newHost()
	}
	c.members[slices.Index(c.members, c.member(id))] = m
}

// startJoinedNode starts a node that has been admitted, and checks that it begins to serve.
func (c *simCluster) startJoinedNode(t *testing.T, id string) *Node {
	t.Helper()
	c.start(id)
	c.settle()
	n := c.nodes[id]
	if !n.ServingNodes.listening.Load() {
		t.Fatalf("%s has not opened its listeners; its issues are %q", id, issueMessages(n))
	}
	return n
}

func TestUnreachableNewMemberIsReported(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		for _, id := range []string{"node-4", "node-5"} {
			c.admitWithToken(t, id, id == "node-4")
		}
		leader := c.leader()
		added := Member{ID: "node-6", Address: "node-6:7300"}
		must(t, leader.Members.Add(timeoutContext(t, testTimeout), added))
		time.Sleep(joinStartupTimeout / 2)
		if issue := issuesOfKind(leader, "node_down"); strings.Contains(issue, "node-4") {
			t.Errorf("node_down issues = %q, want none for node-4 within joinStartupTimeout", issue)
		}
		time.Sleep(joinStartupTimeout / 2)
		c.settle()
		issue := issuesOfKind(leader, "node_down")
		if strings.Count(issue, " was added, but has not responded at ") != 3 {
			t.Errorf("node_down issues = %q, want 3 nodes that were added and have not answered", issue)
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
		c.removeNode(leader, "node-6")
		for _, id := range []string{"node-4", "node-5"} {
			c.startJoinedNode(t, id)
			if isJoiningMember(leader.State(), Member{ID: id}) {
				t.Fatalf("%s still counts as joining", id)
			}
			c.stop(id)
		}
		time.Sleep(unresponsiveTimeout)
		c.settle()
		issue = issuesOfKind(leader, "node_down")
		if !strings.Contains(issue, "node-4 is unreachable") || !strings.Contains(issue, "node-5 is unreachable") {
			t.Errorf("node_down issues = %q, want node-4 and node-5 as unreachable", issue)
		}
	})
}

func TestLostVoterIsReplacedAtItsAddress(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		addTenant(t, c.leader(), "acme")
		address, via := c.member("node-3").Address, c.nodes["node-1"]
		token, _, err := via.Invite(t.Context(), Actor{ID: "test"}, Member{Address: address})
		must(t, err)
		_, err = c.tryJoin(via, JoinRequest{Token: token})
		if !strings.Contains(errorText(err), "still running") {
			t.Fatalf("Join() at a running member's address = %v, want a refusal", err)
		}
		c.kill("node-3")
		c.settle()
		c.admit(t, Member{ID: "node-4", Address: address, Voter: true})
		if members := c.leader().Members.list(); containsMember(members, "node-3") {
			t.Errorf("members = %v, want node-3 deleted", members)
		}
		c.startJoinedNode(t, "node-4")
		c.settleVoters(3)
		// The new voter counts toward the quorum, so writes continue without another node.
		for id, n := range c.nodes {
			if id != "node-4" && !n.isLeader() {
				c.kill(id)
				break
			}
		}
		c.settle()
		must(t, c.nodes["node-4"].WaitApplied(timeoutContext(t, testTimeout), addTenant(t, c.leader(), "zeta")))
		wantTenants(t, c.nodes["node-4"], "acme", "zeta")
	})
}

func TestJoinRejectsInvalidAndReusedTokens(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		m := Member{ID: "node-4", Address: "127.0.0.1:7304"}
		c.settle()
		if _, _, err := c.leader().Invite(timeoutContext(t, testTimeout), Actor{}, m); err == nil ||
			!strings.Contains(err.Error(), "no CA") {
			t.Errorf("Invite without a CA = %v, want an error about the missing CA", err)
		}
		c.installCA()
		token, _, err := c.leader().Invite(timeoutContext(t, testTimeout), Actor{}, m)
		must(t, err)
		parsed, err := ParseJoinToken(token.SecretText())
		if err != nil || parsed != token {
			t.Errorf("ParseJoinToken(token.SecretText()) = %v, %v, want the same token", parsed, err)
		}
		via := c.nodes["node-1"]
		tryJoin := func(token JoinToken) error {
			_, err := c.tryJoin(via, JoinRequest{Token: token})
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
		if containsMember(c.leader().Members.list(), "node-4") {
			t.Fatal("a node was added with a bad token")
		}
		must(t, tryJoin(token))
		wantError("second use", tryJoin(token), "already used")
		snapshot := new(bytes.Buffer)
		_, err = c.leader().Backups.Save(timeoutContext(t, testTimeout), snapshot)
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
	})
}

func TestJoinRejectsExpiredToken(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		token, _, err := c.leader().Invite(timeoutContext(t, testTimeout),
			Actor{}, Member{ID: "node-2", Address: "127.0.0.1:7302"})
		must(t, err)
		time.Sleep(joinTokenLifetime + time.Minute)
		_, err = c.tryJoin(c.leader(), JoinRequest{Token: token})
		if !strings.Contains(errorText(err), "the join token expired 1m") {
			t.Errorf("Join with an expired token = %v, want an error that it expired a minute ago", err)
		}
	})
}

func TestJoinTokenWorksOnlyAtItsProcess(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader := sim.settle().config.ID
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
		sim.settle()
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
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		via, ctx := c.leader(), timeoutContext(t, testTimeout)
		token, _, err := via.Invite(ctx, Actor{ID: "test"}, Member{Address: "node-2:7300"})
		must(t, err)
		_, err = c.tryJoin(via, JoinRequest{Token: token, KEKs: keystest.NewKEKs([32]byte{99})})
		if members := via.Members.list(); !errors.Is(err, keyring.ErrWrongKEK) || len(members) != 1 {
			t.Errorf("Join with a wrong KEK = %v with members %v, want ErrWrongKEK and one member", err, members)
		}
		_, err = c.tryJoin(via, JoinRequest{Token: token, KEKs: c.keks})
		must(t, err)
	})
}
