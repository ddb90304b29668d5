package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/api"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state/nodes"
)

func TestNodeReportsIssues(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		d := c.useFakeDisks()
		c.startAll()
		n := c.settle()
		addTenant(t, n, "x")
		if issues := issueMessages(n); issues != "" {
			t.Errorf("issues of a healthy node = %q, want none", issues)
		}
		if stats := n.Stats(); stats.Disk.Total == 0 {
			t.Errorf("Stats() = %+v, want a nonzero disk size", stats)
		}
		d.setFree(n.config.DataDir, 1)
		c.settle()
		if issuesOfKind(n, "disk_failing") == "" {
			t.Fatalf("issues = %q, want one about the disk", issueMessages(n))
		}
		n.fence.trip(errors.New("a test"))
		if issuesOfKind(n, "node_fenced") == "" {
			t.Errorf("issues = %q, want a fence issue", issueMessages(n))
		}
	})
}

func TestLeaderReportsUnresponsiveNode(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		addTenant(t, leader, "x")
		var stopped, other *Node
		for _, n := range c.nodes {
			if n != leader {
				stopped, other = n, stopped
			}
		}
		if issues := issuesOfKind(leader, "node_down"); issues != "" {
			t.Errorf("node_down issue with all nodes running = %q, want none", issues)
		}
		c.stop(stopped.config.ID)
		time.Sleep(unresponsiveTimeout - time.Second)
		if issues := issuesOfKind(leader, "node_down"); issues != "" {
			t.Errorf("node_down issue before %s = %q, want none", unresponsiveTimeout, issues)
		}
		c.settle()
		issues := issuesOfKind(leader, "node_down")
		if !strings.HasPrefix(issues, stopped.config.ID+" ") || strings.Contains(issues, other.config.ID) {
			t.Errorf("node_down issue = %q, want only %s", issues, stopped.config.ID)
		}
		if issues := issuesOfKind(other, "node_down"); issues != "" {
			t.Errorf("node_down issue on a follower = %q, want none", issues)
		}
		for _, s := range other.Members.Status(t.Context()) {
			reported := len(s.Issues) == 1 && s.Issues[0].Subject == stopped.config.ID
			if reported != (s.ID == leader.config.ID) {
				t.Errorf("%s reports issues %+v, want only the leader to report the stopped node", s.ID, s.Issues)
			}
		}
		mustCommit(t, leader, nodes.MarkDown{Node: stopped.config.ID, Down: true})
		if issues := issuesOfKind(leader, "node_down"); issues != "" {
			t.Errorf("node_down issue for a node marked down = %q, want none", issues)
		}
	})
}

func TestMarkAddedClearsHeartbeatFailure(t *testing.T) {
	var s heartbeatTracker
	s.observe(raft.FailedHeartbeatObservation{PeerID: "node-2"}, time.Unix(1, 0))
	if s.failingSinceByNode["node-2"].IsZero() {
		t.Fatal("failed heartbeat was not recorded")
	}
	s.markAdded("node-2")
	if !s.failingSinceByNode["node-2"].IsZero() {
		t.Error("markAdded kept the failure of the previous node with that name")
	}
}

// A heartbeat from an earlier term can fail after this node has been elected again. Raft never
// reports the end of such a failure.
func TestLateHeartbeatFailureClears(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader := sim.settle()
		follower := raft.ServerID(sim.memberIDsExcept(leader.config.ID)[0])
		leader.Members.heartbeats.observe(raft.FailedHeartbeatObservation{PeerID: follower}, leader.Now())
		time.Sleep(2 * unresponsiveTimeout)
		if got := issuesOfKind(leader, "node_down"); got != "" {
			t.Errorf("issues = %q, want none about a node that responds", got)
		}
	})
}

// fixedVersionsKEKs is a KEK store that reports the given versions instead of its own.
type fixedVersionsKEKs struct {
	keys.KEKStore
	versions []uint16
}

func (k fixedVersionsKEKs) Versions() []uint16 { return k.versions }

// issueMessages returns the messages of all issues of n, one per line.
func issueMessages(n *Node) string {
	text := ""
	for _, issue := range n.Issues() {
		text += issue.Message + "\n"
	}
	return text
}

// issuesOfKind returns the messages of the issues of n that have the given code, one per line.
func issuesOfKind(n *Node, kind api.IssueKind) (text string) {
	for _, issue := range n.Issues() {
		if issue.Kind == kind {
			text += issue.Message + "\n"
		}
	}
	return text
}

// wantCause checks that n reports an issue with the given cause.
func wantCause(t *testing.T, n *Node, cause Cause) {
	t.Helper()
	if !slices.ContainsFunc(n.Issues(), func(i Issue) bool { return i.Cause == cause }) {
		t.Errorf("%s has the issues %+v, want the cause %s", n.config.ID, n.Issues(), cause)
	}
}

// A KEK from another cluster, or a missing KEK version, is reported before a signer requests a key.
// The node keeps running.
func TestWrongKEKIsReported(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		if issue := issuesOfKind(n, "kek_unavailable"); issue != "" {
			t.Errorf("kek issue without any domain = %q, want none", issue)
		}
		for _, name := range []string{"a.customer.test.", "b.customer.test."} {
			addDomain(t, n, name)
		}
		if issue := issuesOfKind(n, "kek_unavailable"); issue != "" {
			t.Errorf("kek issue with the correct KEK = %q, want none", issue)
		}
		correctKEKs := c.keks
		for _, tc := range []struct {
			keks keys.KEKStore
			want string
		}{
			{keystest.NewKEKs([32]byte{2}), "cannot decrypt"},
			{fixedVersionsKEKs{correctKEKs, []uint16{2, 3}}, "but this node has only versions [2 3]"},
		} {
			c.stop("node-1")
			c.keks = tc.keks
			c.start("node-1")
			n := c.settle()
			if issue := issuesOfKind(n, "kek_unavailable"); !strings.Contains(issue, tc.want) {
				t.Errorf("kek issue = %q, want it to contain %q", issue, tc.want)
			}
		}
	})
}

// A brokenKeyGenerator is a key source that reports a fault.
type brokenKeyGenerator struct{ keys.PairSource }

func (brokenKeyGenerator) Fault() error {
	return errors.New("the key generator process exited: no entropy today")
}

func TestKeyGeneratorFailureIsReported(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.keySource = brokenKeyGenerator{keystest.NewSource()}
		c.startAll()
		c.settle()
		if issue := issuesOfKind(c.leader(), "rotation_stalled"); !strings.Contains(issue, "no entropy today") {
			t.Errorf("rotation_stalled issue = %q, want the generator's error", issue)
		}
	})
}

// A running node keeps the KEKs that it has read, but a restart would lose them.
func TestBrokenKEKFileIsReported(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kek")
	if err := keystest.WriteKEKFile(path); err != nil {
		t.Fatal(err)
	}
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		if c.keks, err = keys.OpenKEKFile(path); err != nil {
			t.Fatal(err)
		}
		c.startAll()
		n := c.settle()
		for _, tc := range []struct {
			content []byte
			ok      bool
		}{{good, true}, {[]byte("not a key at all\n"), false}, {nil, false}, {good, true}} {
			if tc.content == nil {
				err = os.Remove(path)
			} else {
				err = os.WriteFile(path, tc.content, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			issue := issuesOfKind(n, "kek_unavailable")
			if (issue == "") != tc.ok || !tc.ok && !strings.Contains(issue, "deliver keys to mail servers") {
				t.Errorf("kek_file issue for contents %q = %q, want an issue with the remedy: %t",
					tc.content, issue, !tc.ok)
			}
		}
	})
}

// failedCommandKEKs is a KEK store whose command has failed.
type failedCommandKEKs struct{ keys.KEKStore }

func (failedCommandKEKs) CommandError() error { return errors.New("exit status 7") }

func TestKEKCommandFailureIsReported(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.keks = failedCommandKEKs{c.keks}
		c.startAll()
		const want = "exit status 7; this node still has the KEK"
		c.settle()
		if got := issuesOfKind(c.leader(), "kek_unavailable"); !strings.Contains(got, want) {
			t.Errorf("kek_command = %q, want it to contain %q", got, want)
		}
	})
}
