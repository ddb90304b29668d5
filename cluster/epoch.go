package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"authd/cluster/disk"
	"authd/cluster/peer"
	"authd/cluster/state"
)

// A recovery from one node begins a new epoch of the cluster. Its number is in the machine, and
// nodes tell each other theirs first of all. Nodes of different epochs have different logs, so
// they neither vote for each other nor exchange entries.
//
// If a node meets a later epoch, and has heard no leader since it was started, it stops for
// good: the old nodes must not elect a leader again. If it does hear a leader, its majority was
// never lost, and there are two clusters. Only people can say which of them shall live, so the
// node only raises an alarm.

// supersededFile, in the data directory, says that what is in it is of an
// epoch that was given up.
const supersededFile = "superseded"

// rivalTime is for how long a node of another epoch is news after it was met.
const peerConflictTTL = time.Minute

// admits says why a node may not connect that has shown its certificate; nil: it may.
func (n *Node) authorizePeer(peerID string, remote peer.Hello) error {
	local := n.newHello(peerID)
	finding, err := compareEpochs(peerID, local, remote, n.Members.mayConnect)
	switch finding {
	case findingSelfRemoved:
		n.recordRemovalClaim(notMemberError(peerID)) // the peer may be asked by others; it refuses by itself
	case findingPeerOutdated:
		n.epochConflict.record(err)
	case findingSelfSuperseded:
		n.handleLaterEpoch(err)
	}
	if err == nil {
		if err = compareStorageVersions(peerID, local, remote); errors.Is(err, state.ErrOtherRelease) {
			n.fence.trip(err)
		}
	}
	if err == nil && !n.Members.mayConnect(peerID) {
		return fmt.Errorf("node %q is not a member of this cluster", peerID)
	}
	return err
}

// learnt is what a node's first words say of the cluster.
type helloFinding uint8

const (
	findingNone           helloFinding = iota
	findingSelfRemoved                 // the peer, which has all that this node has, knows it for no member
	findingPeerOutdated                // the peer is of an earlier epoch
	findingSelfSuperseded              // the peer, a member, is of a later one
)

// compareEpochs says what a peer's first words mean, and why the two cannot talk; nil: they can,
// because they are of one epoch, or one of them is of none yet.
func compareEpochs(peerID string, local, remote peer.Hello, isMember func(id string) bool) (helloFinding, error) {
	switch {
	case !local.HasState || !remote.HasState:
		return findingNone, nil
	case local.Epoch == remote.Epoch && remote.PeerNotMember && remote.Index >= local.Index:
		return findingSelfRemoved, nil
	case local.Epoch == remote.Epoch:
		return findingNone, nil
	case remote.Epoch < local.Epoch:
		return findingPeerOutdated, fmt.Errorf("node %q has the state of before the cluster was recovered (epoch %d, here %d): delete its data directory and add it again", peerID, remote.Epoch, local.Epoch)
	case !isMember(peerID):
		return findingNone, fmt.Errorf("node %q is of another epoch of the cluster (epoch %d, here %d), and not a member", peerID, remote.Epoch, local.Epoch)
	}
	return findingSelfSuperseded, fmt.Errorf("node %q is of a later epoch of the cluster (epoch %d, here %d), which was recovered without this node: stop this node, delete its data directory and add it again", peerID, remote.Epoch, local.Epoch)
}

// rival is the last node of another epoch that was met.
type peerConflict struct {
	mu     sync.Mutex // guards what follows
	reason string
	at     time.Time
}

func (c *peerConflict) record(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reason, c.at = err.Error(), time.Now()
}

// problem says who was met recently; empty: nobody.
func (c *peerConflict) problem() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reason == "" || time.Since(c.at) > peerConflictTTL {
		return ""
	}
	return c.reason
}

// hello is what this node tells a peer first.
func (n *Node) newHello(peerID string) peer.Hello {
	st := n.State()
	return peer.Hello{
		Epoch: st.Epoch(), HasState: st.Index() > 0, Index: st.Index(), PeerNotMember: n.isKnownNonMember(peerID),
		StorageVersion: st.StorageVersion().Number, MaxStorageVersion: state.MaxStorageVersion, Release: st.StorageVersion().Release,
	}
}

// superseded is called when this node meets a later epoch of its cluster.
func (n *Node) handleLaterEpoch(reason error) {
	n.epochConflict.record(reason)
	leader := n.Leader()
	if tenure := n.tenure.Load(); tenure != nil && leader == "" {
		leader = tenure.leader // gone for a moment; a majority lived since this process began
	}
	if leader != "" {
		if suppressed, ok := n.logLimiter.Allow("two clusters"); ok {
			n.logger.Error("two clusters of one name: end one of them", "leader", leader, "error", reason, "unsaid", suppressed)
		}
		return
	}
	text := reason.Error() + "\n"
	err := disk.ReplaceFile(filepath.Join(n.config.DataDir, supersededFile), func(w io.Writer) error {
		_, err := io.WriteString(w, text)
		return err
	})
	if err != nil {
		n.logger.Error("noting that this node's cluster was given up", "error", err)
	}
	n.fence.trip(reason)
}

// removed is called when a peer says that this node is no member. The peer has at least as much
// of the log as this node. While this node is still catching up, that proves nothing.
func (n *Node) recordRemovalClaim(reason error) {
	if !n.isJoining() && n.fsm.current().Index() >= n.MinServingIndex() {
		n.removalClaim.record(reason)
	}
}

// CheckData says why this program must not use a data directory: another release wrote it
// (state.ErrOtherRelease), or its cluster was recovered without it. nil: it may. CheckData changes
// nothing, and needs no lock, so a new process asks before the old one lets go.
func CheckDataDir(dir string) error {
	if err := disk.CheckStorageVersion(dir); err != nil {
		return err
	}
	return CheckSuperseded(dir)
}

// HasData says whether a node has data from which it can answer DNS. It changes nothing, and needs no lock.
func HasData(dir string) bool { return disk.HasData(dir) }

// Superseded says why a data directory must not be used any more: its cluster was
// recovered without it. nil: it may.
func CheckSuperseded(dir string) error {
	path := filepath.Join(dir, supersededFile)
	reason, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading %s: %w", path, err)
	}
	return fmt.Errorf("%s (where the recovery was the mistake, end that cluster first, then delete %s)", strings.TrimSpace(string(reason)), path)
}
