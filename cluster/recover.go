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

// A recovery keeps the entries past the applied index, because other nodes may have acknowledged them.
//
// If most of the old nodes still run, and the recovered node only could not reach them, there are
// two clusters. The old one misses a node, so no new key can be confirmed there, and no old key is
// revoked. So each of its domains switches at most once, to a key that the recovered node answers
// with, too, until it replaces that key (TestOldMembersOutOfReachRetireNothing).

// Recovery makes a cluster of one out of the only node that is left. It holds the
// node's stores open until Close; nothing changes before Commit.
type Recovery struct {
	// Member is the node, alone from then on; Lost are the others. One that only lost entries named has no address.
	Member      Member
	LostMembers []Member
	// Applied is the last log entry that this node had applied. Last is the end of its log. Other
	// nodes may have acknowledged the entries between the two, so they are kept. Entries that only
	// other nodes had are lost.
	AppliedIndex, LastIndex uint64
	// Missing is the index that this node had reached, if its disk has lost entries since.
	RequiredIndex uint64
	// Domains is how many domains the state has.
	NumDomains int

	dir   string
	node  *Node
	state state.State
	term  uint64
}

// OpenRecovery reads a stopped node's directory. address is where its node link
// will be; empty: as before.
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
	if n.boot.isNew {
		return nil, errors.New("the data directory holds no state: there is nothing to recover from")
	}
	r = &Recovery{
		AppliedIndex: n.disk.Applied.Get().Index, RequiredIndex: n.boot.requiredIndex,
		dir: dir, node: n, state: n.boot.state,
	}
	for _, s := range n.boot.latestConfig.Servers {
		m := Member{ID: string(s.ID), Address: string(s.Address), Voter: s.Suffrage == raft.Voter}
		if m.ID == id {
			r.Member = m
		} else {
			r.LostMembers = append(r.LostMembers, m)
		}
	}
	for _, other := range n.knownPeers.listExcept(id) {
		if r.RequiredIndex > 0 && !containsMember(r.LostMembers, other) { // the lost entries may have added it
			r.LostMembers = append(r.LostMembers, Member{ID: other})
		}
	}
	if r.Member.ID == "" && address == "" {
		return nil, errors.New("this node was removed from the cluster, by its own disk: give its address to make a cluster of it all the same")
	}
	r.Member.ID, r.Member.Voter = id, true
	if address != "" {
		r.Member.Address = address
	}
	if err := r.applyLogTail(); err != nil {
		return nil, err
	}
	r.NumDomains = r.state.DomainCount()
	return r, nil
}

// readTail applies what the log holds past the applied index, up to the first hole.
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
		r.LastIndex, r.term = max(r.LastIndex, snapshots[0].Index), snapshots[0].Term
	}
	last, err := n.disk.Log.LastIndex()
	if err != nil {
		return err
	}
	a := applier{pending: n.boot.pendingRestore}
	a.beginBatch(r.state)
	defer func() {
		r.state = a.endBatch()
		a.abortRestore()
	}()
	for index := snapshotIndex + 1; index <= last; index++ {
		var l raft.Log
		if err := n.disk.Log.GetLog(index, &l); errors.Is(err, raft.ErrLogNotFound) || errors.Is(err, disk.ErrCorrupt) {
			break // Missing says so
		} else if err != nil {
			return fmt.Errorf("entry %d: %w", index, err)
		}
		r.LastIndex, r.term = max(r.LastIndex, l.Index), max(r.term, l.Term)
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
		return errors.New("the disk says nothing of a term: the log is lost")
	}
	return nil
}

// Commit writes the state, with the operator's statement about the nodes that are given
// up, as a snapshot whose configuration is this node alone, moves the applied index to it, and
// clears the log. If it is interrupted after the applied index, the next start clears what is left of the
// log (index contract). If it is interrupted before, recover again.
func (r *Recovery) Commit(statement string) error {
	n := r.node
	st := r.recoveredState(statement, time.Now())
	config := raft.Configuration{Servers: []raft.Server{toRaftServer(r.Member)}}
	_, addrEncoder := raft.NewInmemTransport(raft.ServerAddress(r.Member.Address)) // encodes addresses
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
	err = n.disk.Applied.Update(func(v *disk.Position) { v.Index, v.RestoreIndex, v.CatchUpIndex = r.LastIndex, r.LastIndex, 0 })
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
	// Nodes that come back under an old name come with nothing.
	return disk.ReplaceFile(filepath.Join(r.dir, "met"), func(io.Writer) error { return nil })
}

// Close closes the stores.
func (r *Recovery) Close() error { return r.node.closeStores() }
