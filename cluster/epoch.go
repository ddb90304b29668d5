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
const rivalTime = time.Minute

// admits says why a node may not connect that has shown its certificate; nil: it may.
func (n *Node) admits(peer string, theirs peer.Hello) error {
	own := n.hello(peer)
	learnt, why := compareEpochs(peer, own, theirs, n.Members.mayConnect)
	switch learnt {
	case learntRemoved:
		n.removed(errStranger(peer)) // the peer may be asked by others; it refuses by itself
	case learntOutdated:
		n.rival.met(why)
	case learntSuperseded:
		n.superseded(why)
	}
	if why == nil {
		if why = compareStorageVersions(peer, own, theirs); errors.Is(why, state.ErrOtherRelease) {
			n.fence.trip(why)
		}
	}
	if why == nil && !n.Members.mayConnect(peer) {
		return fmt.Errorf("node %q is not a member of this cluster", peer)
	}
	return why
}

// learnt is what a node's first words say of the cluster.
type learnt uint8

const (
	learntNothing    learnt = iota
	learntRemoved           // the peer, which has all that this node has, knows it for no member
	learntOutdated          // the peer is of an earlier epoch
	learntSuperseded        // the peer, a member, is of a later one
)

// compareEpochs says what a peer's first words mean, and why the two cannot talk; nil: they can,
// because they are of one epoch, or one of them is of none yet.
func compareEpochs(peer string, own, theirs peer.Hello, member func(id string) bool) (learnt, error) {
	switch {
	case !own.HasState || !theirs.HasState:
		return learntNothing, nil
	case own.Epoch == theirs.Epoch && theirs.PeerNotMember && theirs.Index >= own.Index:
		return learntRemoved, nil
	case own.Epoch == theirs.Epoch:
		return learntNothing, nil
	case theirs.Epoch < own.Epoch:
		return learntOutdated, fmt.Errorf("node %q has the state of before the cluster was recovered (epoch %d, here %d): delete its data directory and add it again", peer, theirs.Epoch, own.Epoch)
	case !member(peer):
		return learntNothing, fmt.Errorf("node %q is of another epoch of the cluster (epoch %d, here %d), and not a member", peer, theirs.Epoch, own.Epoch)
	}
	return learntSuperseded, fmt.Errorf("node %q is of a later epoch of the cluster (epoch %d, here %d), which was recovered without this node: stop this node, delete its data directory and add it again", peer, theirs.Epoch, own.Epoch)
}

// rival is the last node of another epoch that was met.
type rival struct {
	mu  sync.Mutex // guards what follows
	why string
	at  time.Time
}

func (r *rival) met(why error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.why, r.at = why.Error(), time.Now()
}

// problem says who was met recently; empty: nobody.
func (r *rival) problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.why == "" || time.Since(r.at) > rivalTime {
		return ""
	}
	return r.why
}

// hello is what this node tells a peer first.
func (n *Node) hello(name string) peer.Hello {
	m := n.State()
	return peer.Hello{
		Epoch: m.Epoch(), HasState: m.Index() > 0, Index: m.Index(), PeerNotMember: n.isStranger(name),
		StorageVersion: m.StorageVersion().Number, MaxStorageVersion: state.MaxStorageVersion, Release: m.StorageVersion().Release,
	}
}

// superseded is called when this node meets a later epoch of its cluster.
func (n *Node) superseded(why error) {
	n.rival.met(why)
	leader := n.Leader()
	if r := n.leaderTerm.Load(); r != nil && leader == "" {
		leader = r.leader // gone for a moment; a majority lived since this process began
	}
	if leader != "" {
		if left, ok := n.logs.Allow("two clusters"); ok {
			n.logger.Error("two clusters of one name: end one of them", "leader", leader, "error", why, "unsaid", left)
		}
		return
	}
	text := why.Error() + "\n"
	err := disk.ReplaceFile(filepath.Join(n.c.DataDir, supersededFile), func(w io.Writer) error {
		_, err := io.WriteString(w, text)
		return err
	})
	if err != nil {
		n.logger.Error("noting that this node's cluster was given up", "error", err)
	}
	n.fence.trip(why)
}

// removed is called when a peer says that this node is no member. The peer has at least as much
// of the log as this node. While this node is still catching up, that proves nothing.
func (n *Node) removed(why error) {
	if !n.joining() && n.fsm.current().Index() >= n.MinServingIndex() {
		n.outcast.met(why)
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
	why, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading %s: %w", path, err)
	}
	return fmt.Errorf("%s (where the recovery was the mistake, end that cluster first, then delete %s)", strings.TrimSpace(string(why)), path)
}
