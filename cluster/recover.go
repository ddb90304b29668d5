package cluster

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/state"
)

// A recovery keeps the entries after the applied index, because other nodes may have acknowledged
// them.
//
// If a majority of the old nodes is still running and was merely unreachable from the recovered
// node, there are two clusters. The old one lacks a serving node, so it can neither confirm a new
// key nor revoke an old one. Each of its domains therefore switches keys at most once, to a key
// that the recovered node also serves until it replaces that key
// (TestPartitionedOldEpochRevokesNoKeys).

// A Recovery turns the only surviving node into a single-node cluster. It keeps the node's stores
// open until Close is called. The recovery takes effect only with [Recovery.Commit].
type Recovery struct {
	// Survivor is this node, which becomes the only member. LostMembers are the others. A member
	// that appeared only in lost log entries has no address.
	Survivor    Member
	LostMembers []Member
	// AppliedIndex is the last entry that this node had applied, and LastIndex is the end of its
	// log. The entries between the two are kept, because other nodes may have acknowledged them.
	// Entries that only other nodes had are lost.
	AppliedIndex, LastIndex uint64
	// IndexBeforeDataLoss is the index that this node had reached before its disk lost entries, or
	// 0 if it lost none.
	IndexBeforeDataLoss uint64
	// NumDomains is the number of domains in the recovered state.
	NumDomains int

	dir   string
	node  *Node
	state state.State
	term  uint64
}

// OpenRecovery reads the data directory of a stopped node and prepares its recovery. address is the
// node's new peer address, or "" to keep the old one.
func OpenRecovery(id, dir, address string, logger *slog.Logger) (r *Recovery, err error) {
	n := &Node{config: Config{ID: id, DataDir: dir}, tuning: defaultTuning(), logger: logger, fence: newFence(logger)}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("recovering %s: %w", id, err), n.closeStores())
		}
	}()
	if err := n.openStores(true); err != nil {
		return nil, err
	}
	if n.boot.hasNoRaftState {
		return nil, errors.New("the data directory contains no state to recover")
	}
	r = &Recovery{
		AppliedIndex: n.disk.Applied.Get().AppliedIndex, IndexBeforeDataLoss: n.boot.minServingIndex,
		dir: dir, node: n, state: n.boot.state,
	}
	for _, s := range n.boot.latestConfig.Servers {
		m := fromRaftServer(s)
		if m.ID == id {
			r.Survivor = m
		} else {
			r.LostMembers = append(r.LostMembers, m)
		}
	}
	for _, other := range n.knownPeers.listExcept(id) {
		if r.IndexBeforeDataLoss > 0 && !containsMember(r.LostMembers, other) {
			// The lost entries may have added this node.
			r.LostMembers = append(r.LostMembers, Member{ID: other})
		}
	}
	if r.Survivor.ID == "" && address == "" {
		return nil, errors.New("this node's log shows that it was deleted from the cluster; specify its address to recover from it anyway")
	}
	r.Survivor.ID, r.Survivor.Voter = id, true
	if address != "" {
		r.Survivor.Address = address
	}
	if err := r.applyLogTail(); err != nil {
		return nil, err
	}
	r.NumDomains = r.state.DomainCount()
	return r, nil
}

// applyLogTail applies the log entries after the applied index, up to the first missing or damaged
// one.
func (r *Recovery) applyLogTail() error {
	n := r.node
	r.LastIndex = n.boot.state.Index()
	snapshots, err := n.disk.Snapshots.List()
	if err != nil {
		return err
	}
	var snapshotIndex uint64 // entries up to here are not needed, so they may be damaged
	if len(snapshots) > 0 {
		snapshotIndex = snapshots[0].Index
		r.LastIndex = max(r.LastIndex, snapshots[0].Index)
		r.term = snapshots[0].Term
	}
	last, err := n.disk.Log.LastIndex()
	if err != nil {
		return err
	}
	a := applier{pendingRestore: n.boot.pendingRestore}
	a.beginBatch(r.state)
	defer func() {
		r.state = a.endBatch()
		a.abortRestore()
	}()
	for index := snapshotIndex + 1; index <= last; index++ {
		var l raft.Log
		if err := n.disk.Log.GetLog(index, &l); errors.Is(err, raft.ErrLogNotFound) || errors.Is(err, disk.ErrCorrupt) {
			break // IndexBeforeDataLoss reports the loss
		} else if err != nil {
			return fmt.Errorf("entry %d: %w", index, err)
		}
		r.LastIndex = max(r.LastIndex, l.Index)
		r.term = max(r.term, l.Term)
		if index <= a.batch.Index() || l.Type != raft.LogCommand && l.Type != raft.LogConfiguration {
			continue
		}
		e, err := decodeEntry(&l)
		if err != nil {
			return err
		}
		if _, err := a.applyEntry(&l, e); err != nil {
			return err
		}
	}
	if r.term == 0 {
		return errors.New("no Raft term found on disk: the log is lost")
	}
	return nil
}

// Commit completes the recovery. It writes the state as a snapshot whose configuration contains
// only this node, advances the applied index to it, and deletes the log. The operator's statement
// about the lost members goes into the audit log.
//
// If Commit is interrupted after it has written the applied index, the next start deletes the rest
// of the log (see the index contract). If it is interrupted earlier, the recovery must be repeated.
func (r *Recovery) Commit(statement string) error {
	n := r.node
	st := r.recoveredState(statement, time.Now())
	config := raft.Configuration{Servers: []raft.Server{toRaftServer(r.Survivor)}}
	_, addrEncoder := raft.NewInmemTransport(raft.ServerAddress(r.Survivor.Address)) // used only to encode addresses
	defer addrEncoder.Close()
	sink, err := n.disk.Snapshots.Create(raft.SnapshotVersionMax, r.LastIndex, r.term, config, r.LastIndex, addrEncoder)
	if err != nil {
		return fmt.Errorf("writing snapshot: %w", err)
	}
	if err := st.WriteSnapshot(sink); err != nil {
		return errors.Join(fmt.Errorf("writing snapshot: %w", err), sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("writing snapshot: %w", err)
	}
	err = n.disk.Applied.Update(func(v *disk.Position) {
		v.AppliedIndex, v.InstalledSnapshotIndex, v.CatchUpIndex = r.LastIndex, r.LastIndex, 0
	})
	if err != nil {
		return err
	}
	first, err := n.disk.Log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := n.disk.Log.LastIndex()
	if err != nil {
		return err
	}
	if first != 0 {
		if err := n.disk.Log.DeleteRange(first, last); err != nil {
			return err
		}
	}
	// Clear the known peers, because nodes that return under an old name start with an empty disk.
	return disk.ReplaceFile(filepath.Join(r.dir, "met"), func(io.Writer) error { return nil })
}

// Close closes the node's stores.
func (r *Recovery) Close() error { return r.node.closeStores() }
