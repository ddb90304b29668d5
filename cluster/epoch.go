package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"authd/cluster/disk"
	"authd/cluster/peer"
	"authd/internal/atomicfile"
	"authd/state"
)

// Recovering the cluster from a single node starts a new epoch. The epoch number is part of the
// state, and nodes exchange it in their hello. Nodes of different epochs have different logs, so
// they neither vote for each other nor exchange entries.
//
// If a node encounters a later epoch and has seen no leader since it started, it fences itself
// permanently, because the old nodes must not elect a leader again. If it has seen a leader, its
// quorum was never lost and there are now two clusters. Only an operator can decide which one to
// keep, so the node only reports an issue.

// supersededMarkerFile is the name of a marker file in the data directory. The file means that an
// operator has rebuilt the cluster from another node, without this one. This node's data must
// therefore no longer be used.
const supersededMarkerFile = "superseded"

// peerConflictTTL is how long this node keeps reporting a conflict that it found when a peer
// connected, such as differing data or membership, after it last saw that conflict.
const peerConflictTTL = time.Minute

// A helloFinding is the conclusion that a node draws from the first message of a peer's connection,
// called the hello.
type helloFinding uint8

const (
	findingNone             helloFinding = iota
	findingSelfRemoved                   // an up-to-date peer does not know this node as a member
	findingPeerInOlderEpoch              // the peer belongs to an earlier epoch
	findingSelfInOlderEpoch              // the peer belongs to a later epoch
)

// compareEpochs compares the hellos that this node and a peer exchange when they connect. Each
// recovery of the cluster from a single node raises a number, the epoch. If the two epochs differ,
// one node has data from before a recovery, and compareEpochs returns an error. Within one epoch,
// it finds out whether the peer knows that this node was removed. A node that has no state yet is
// compatible with every epoch.
func compareEpochs(peerID string, local, remote peer.Hello) (helloFinding, error) {
	switch {
	case !local.HasState || !remote.HasState:
		return findingNone, nil
	case local.Epoch == remote.Epoch && remote.RecipientNotMember && remote.AppliedIndex >= local.AppliedIndex:
		return findingSelfRemoved, nil
	case local.Epoch == remote.Epoch:
		return findingNone, nil
	case remote.Epoch < local.Epoch:
		return findingPeerInOlderEpoch, fmt.Errorf("node %q has data from before the cluster was recovered "+
			"(epoch %d, current epoch %d)", peerID, remote.Epoch, local.Epoch)
	}
	return findingSelfInOlderEpoch, fmt.Errorf("node %q belongs to a later epoch of the cluster "+
		"(epoch %d, local epoch %d), because the cluster was recovered without this node",
		peerID, remote.Epoch, local.Epoch)
}

// newHello returns the hello that this node sends to a peer at the start of a connection.
func (n *Node) newHello(peerID string, remote peer.Hello) peer.Hello {
	st := n.State()
	isForgotten := n.Members.isForgotten(peerID, remote)
	return peer.Hello{
		Epoch:                 st.RecoveryEpoch(),
		HasState:              st.Index() > 0,
		AppliedIndex:          st.Index(),
		RecipientNotMember:    n.Members.isKnownNonMember(peerID) && !isForgotten,
		Position:              peer.LogPosition(st.History().Position()),
		LacksRecipientHistory: isForgotten,
		OriginProof:           originProof(st, n.config.ID),
		ProcessID:             n.processID,
		DuplicateProcessID:    n.duplicates.lastDuplicate(peerID),
		Diverged:              n.fence.divergence() != nil,
		StorageVersion:        st.StorageVersion().Number,
		MaxStorageVersion:     state.MaxStorageVersion,
		Release:               st.StorageVersion().Release,
	}
}

// handleLaterEpoch reacts to a peer whose cluster was recovered without this node. Normally this
// node's data is then obsolete, so the node marks it as such and leaves Raft permanently. But if
// the node has seen a leader since it started, its own cluster still works. It then stays in Raft,
// and reports that two clusters exist.
func (n *Node) handleLaterEpoch(peerID string, reason error) {
	leader := n.Leader()
	if tenure := n.leaderObserver.tenure.Load(); tenure != nil && leader == "" {
		leader = tenure.leader // a quorum existed at some time since this process started
	}
	if leader != "" {
		n.divergenceReports.record(peerID, CauseTwoClusters,
			"%s was recovered as a second cluster, which publishes different keys", peerID)
		if suppressed, ok := n.logLimiter.Allow("two clusters"); ok {
			n.logger.Error("two clusters have the same name; shut one of them down",
				"leader", leader, "error", reason, "suppressed", suppressed)
		}
		return
	}
	path := filepath.Join(n.config.DataDir, supersededMarkerFile)
	if err := atomicfile.WriteBytes(path, []byte(reason.Error()+"\n")); err != nil {
		n.logger.Error("marking this node's data as superseded", "error", err)
	}
	n.fence.trip(&divergedError{reason: reason.Error()})
}

// CheckDataDir returns an error if this program must not use the data directory, because an
// incompatible release wrote it ([state.ErrIncompatibleRelease]) or because its cluster was
// recovered without it. It changes nothing and takes no lock, so the node may be running.
func CheckDataDir(dir string) error {
	if err := disk.CheckStorageVersion(dir); err != nil {
		return err
	}
	return CheckSuperseded(dir)
}

// HasData reports whether dir holds data from which a node can answer DNS queries. It changes
// nothing and takes no lock.
func HasData(dir string) bool { return disk.HasData(dir) }

// CheckSuperseded returns an error if the data directory must no longer be used because its cluster
// was recovered without it.
func CheckSuperseded(dir string) error {
	path := filepath.Join(dir, supersededMarkerFile)
	reason, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading %s: %w", path, err)
	}
	return fmt.Errorf("%s; replace this node with: authd join --replace "+
		"(if the recovery was a mistake, shut that cluster down first, then delete %s)",
		strings.TrimSpace(string(reason)), path)
}
