package cluster

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/peer"
	"authd/state"
)

// The first node is restored to a time before the second joined. The second has the only good copy,
// and must not conclude that it was deleted.
func TestLeaderRestoredToBeforeJoinIsFenced(t *testing.T) {
	for _, numWrites := range []int{0, 30} { // its log is shorter than the other, or longer
		runSimOfSize(t, 1, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
			const restored, forgotten = "node-1", "node-2"
			sim.stop(restored)
			snapshot := t.TempDir()
			must(t, os.CopyFS(snapshot, os.DirFS(sim.dataDir(restored))))
			sim.start(restored)
			sim.joinVia(sim.settle(), restored, forgotten, true)
			sim.stop(forgotten)
			sim.stop(restored)
			sim.wipeDisk(restored)
			must(t, os.CopyFS(sim.dataDir(restored), os.DirFS(snapshot)))
			sim.mu.Lock()
			sim.splitBrain = true
			sim.mu.Unlock()
			sim.start(restored)
			for i := range numWrites {
				addTenant(t, sim.waitLeader(restored), fmt.Sprint("forked-", i))
			}
			sim.start(forgotten)
			if err := sim.pollMembership(sim.nodes[forgotten], 3*peerConflictTTL); err != nil {
				t.Errorf("after %d writes, CheckMembership() = %v, want nil", numWrites, err)
			}
			if n := sim.nodes[restored]; n.fence.divergence() == nil || !reportsDiverged(n, "") {
				t.Errorf("after %d writes, %s has the issues %v, want it diverged", numWrites, restored, n.Issues())
			}
			if n := sim.nodes[forgotten]; !reportsDiverged(n, restored) || reportsDiverged(n, "") {
				t.Errorf("after %d writes, %s reports %v, want only %s", numWrites, forgotten, n.Issues(), restored)
			}
			if sim.trackedWrite(sim.nodes[restored], "late", time.Minute) == nil {
				t.Errorf("after %d writes, the restored node accepted another, want an error", numWrites)
			}
		})
	}
}

func TestNonmemberCannotFenceLeader(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		n := sim.settle()
		wantNotFenced := func(name, id string, epoch uint32, proof uint64) {
			t.Helper()
			hello := n.newHello(id, peer.Hello{})
			hello.RecipientNotMember = false
			hello.Position.Index += 1000
			hello.Epoch, hello.OriginProof = epoch, proof
			if err := n.authorizePeer(id, hello); err == nil || n.fence.err() != nil {
				t.Fatalf("%s: authorizePeer() = %v with fence %v, want an error and no fence", name, err, n.fence.err())
			}
		}
		const deleted, unknown = "node-4", "node-9"
		sim.joinVia(n, n.config.ID, deleted, false)
		sim.stop(deleted)
		must(t, n.Members.changeAsLeader(t.Context(),
			membershipRequest{Op: opRemoveMember, Member: Member{ID: deleted}}))
		remaining := sim.memberIDsExcept(deleted)
		sim.mu.Lock()
		sim.expectedMembers = remaining
		sim.mu.Unlock()
		st := n.State()
		wantNotFenced("deleted node", deleted, 0, originProof(st, deleted))
		wantNotFenced("other epoch", unknown, 1, originProof(st, unknown))
		wantNotFenced("node of a lost cluster that echoes the proof", unknown, 0, originProof(st, n.config.ID))
		// A hello reveals when the first entry of the term was appended.
		var forger applier
		forger.beginBatch(state.Empty())
		forger.recordHistory(&raft.Log{
			Type:       raft.LogCommand,
			AppendedAt: time.Unix(0, int64(n.newHello(unknown, peer.Hello{}).Position.TermID)),
		})
		wantNotFenced("node that rebuilds the first entry from a hello",
			unknown, 0, originProof(forger.endBatch(), unknown))
		sim.kill(sim.memberIDsExcept(n.config.ID)[0])
		sim.kill(sim.memberIDsExcept(n.config.ID)[1])
		wantNotFenced("leader that has lost its quorum", unknown, 0, originProof(st, unknown))
	})
}

func TestDeletedNodeCannotAffectMembers(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		const deleted = "node-4"
		leader := sim.settle()
		sim.joinVia(leader, leader.config.ID, deleted, false)
		intruder := sim.nodes[deleted].Members
		members := intruder.listOthers()
		if got := len(intruder.pollStatus(t.Context(), members)); got != len(members) {
			t.Fatalf("%d nodes answered a member, want %d", got, len(members))
		}
		must(t, leader.Members.Remove(t.Context(), deleted))
		sim.setExpectedMember(deleted, false)
		time.Sleep(time.Minute)
		if got := len(intruder.pollStatus(t.Context(), members)); got != 0 {
			t.Errorf("%d nodes answered a deleted node on its open connections, want none", got)
		}
		sim.stop(deleted)
		for id, n := range sim.nodes {
			for claim, edit := range map[string]func(*peer.Hello){
				"newer storage version":  func(h *peer.Hello) { h.StorageVersion, h.MaxStorageVersion = 999, 999 },
				"longer history":         func(h *peer.Hello) { h.Position.Index += 1000 },
				"other history":          func(h *peer.Hello) { h.Position.TermID++ },
				"later epoch":            func(h *peer.Hello) { h.Epoch++ },
				"recipient is deleted":   func(h *peer.Hello) { h.RecipientNotMember = true },
				"recipient is forgotten": func(h *peer.Hello) { h.LacksRecipientHistory = true },
				"recipient is a clone":   func(h *peer.Hello) { h.DuplicateProcessID = n.processID },
			} {
				hello := n.newHello(id, peer.Hello{})
				edit(&hello)
				err := n.authorizePeer(deleted, hello)
				effect := errors.Join(n.fence.err(), n.removal.peerReport.err())
				if issues := n.divergenceIssues(); len(issues) > 0 {
					t.Fatalf("%s: authorizePeer(%s) raised %v, want no issue", id, claim, issues)
				}
				if err == nil || effect != nil {
					t.Fatalf("%s: authorizePeer(%s) = %v with the effect %v, want an error and no effect",
						id, claim, err, effect)
				}
			}
		}
	})
}

func TestOriginIsRandomAndPermanent(t *testing.T) {
	originAfter := func(entries ...[]byte) state.Origin {
		var a applier
		a.beginBatch(state.Empty())
		for _, data := range entries {
			a.recordHistory(&raft.Log{Type: raft.LogCommand, Data: data})
		}
		return a.endBatch().History().Origin()
	}
	first, second := newOriginEntry(), newOriginEntry()
	if got := originAfter(first); got == originAfter(second) {
		t.Errorf("two clusters have the origin %x, want different ones", got)
	}
	if got, want := originAfter(nil, first, second), originAfter(first); got != want {
		t.Errorf("origin after a second origin entry = %x, want %x", got, want)
	}
}

// reportsDiverged reports whether n names subject as diverged. An empty subject is n itself.
func reportsDiverged(n *Node, subject string) bool {
	return slices.ContainsFunc(n.Issues(), func(i Issue) bool {
		return i.Kind == "node_diverged" && i.Subject == subject
	})
}

// A follower has applied an entry that the leader lacks, as if the leader's disk had been rolled
// back. The leader must notice before it replicates, and not only in its next periodic check.
func TestLeaderVerifiesFollowerBeforeReplicating(t *testing.T) {
	for name, replicate := range map[string]func(c *simCluster, to Member){
		"entries": func(c *simCluster, to Member) {
			c.kill(to.ID)
			c.start(to.ID)
		},
		"snapshot": func(c *simCluster, to Member) {
			leader, s := c.leader(), toRaftServer(to)
			req := &raft.InstallSnapshotRequest{Term: leader.raft().CurrentTerm()}
			leader.raftTransport.InstallSnapshot(s.ID, s.Address, req,
				new(raft.InstallSnapshotResponse), strings.NewReader(""))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 3, func(t *testing.T, c *simCluster) {
				c.tuning.peerCheckInterval = time.Hour
				c.startAll()
				leader := c.settle()
				sender := newDelayedRPCSender(leader)
				sender.recipient = c.follower()
				last := leader.raft().LastIndex()
				sender.appendEntries(t, last, sender.term, last+1, &raft.Log{Index: last + 1, Term: sender.term})
				must(t, sender.recipient.WaitApplied(timeoutContext(t, time.Second), last+1))
				replicate(c, c.member(sender.recipient.config.ID))
				time.Sleep(time.Second)
				if leader.fence.divergence() == nil {
					t.Errorf("leader's fence = %v, want it diverged", leader.fence.err())
				}
			})
		})
	}
}

// A leader whose disk was rolled back can contradict committed entries, which Raft would replace.
func TestFollowerKeepsAppliedEntries(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		index := addTenant(t, n, "acme")
		sender := newDelayedRPCSender(n)
		sender.recipient = n
		sender.header.ID = []byte("node-2")
		go sender.deliver(&raft.AppendEntriesRequest{ // a fenced node does not respond
			RPCHeader:    sender.header,
			Term:         sender.term + 1,
			PrevLogEntry: index - 1,
			PrevLogTerm:  sender.term,
			Entries:      []*raft.Log{{Index: index, Term: sender.term + 1}},
		}, nil)
		synctest.Wait()
		if n.fence.divergence() == nil {
			t.Errorf("fence = %v, want the node diverged", n.fence.err())
		}
		c.stop("node-1")
		wantTenants(t, c.openNode("node-1"), "acme")
	})
}

// The log begins with a configuration in which the first node is the only voter. If that node has
// lost its disk and then receives just that entry, it needs no votes to lead a second cluster.
func TestEmptiedNodeThatElectsItselfIsFenced(t *testing.T) {
	runCluster(t, 0, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		must(t, n.Start())
		sender := delayedRPCSender{
			header:    raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("node-2")},
			term:      5,
			recipient: n,
		}
		alone := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{toRaftServer(c.member("node-1"))}})
		sender.appendEntries(t, 0, 0, 1, &raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: alone})
		time.Sleep(3 * c.tuning.heartbeatTimeout)
		if n.isLeader() || n.fence.divergence() == nil {
			t.Errorf("isLeader() = %t with fence %v, want false and diverged", n.isLeader(), n.fence.err())
		}
	})
}
