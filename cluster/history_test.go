package cluster

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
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
				effect := errors.Join(n.fence.err(), n.removal.claim.err())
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
