package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/auditlog"
	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/cluster/keyusage"
	"authd/cluster/peer"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// Errors that callers tell apart. A refusal is not among them: it is a Result.
var (
	// ErrNotCommitted: the write certainly did not happen; try again.
	ErrNotCommitted = errors.New("not committed")
	// ErrUnknown: the write may or may not have happened; check before trying again.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrStopped: the cluster takes no writes for now, for a reason that the text
	// names; it did not happen. It is an ErrNotCommitted.
	ErrWritesStopped = fmt.Errorf("%w: writes are stopped", ErrNotCommitted)
	// ErrBusy: more is asked of the leader than it can do; it did not happen. It is
	// an ErrNotCommitted.
	ErrBusy = fmt.Errorf("%w: too many writes at once", ErrNotCommitted)
	// ErrStorageVersion: nodes with an older program could not read the write; it did not happen. It is an
	// ErrNotCommitted.
	ErrStorageVersion = fmt.Errorf("%w: not before all nodes are upgraded", ErrNotCommitted)
	// ErrNoLeader: there is no leader to take the write; it did not happen.
	ErrNoLeader = errors.New("no leader")
)

// Node is one member of the cluster, with its machine, its DNS tree and Raft. Safe for concurrent
// use once opened.
type Node struct {
	// Members are the members of the cluster, and Serving those that must answer DNS. Both are there
	// from Open on.
	Members *Members
	Serving *ServingNodes
	// Usage says which keys are in use. It is there from Open on.
	KeyUsage *keyusage.Tracker
	// Material makes, encrypts and opens keys and secrets. It is there from Open on.
	Keyring *keyring.Keyring
	// Reads is the journal that each private key passes before it leaves this node. Backups saves and
	// restores all data, and Certificates issues those of nodes. They are there from Open on.
	KeyAccessLog *auditlog.KeyAccessLog
	Backups      *Backups
	Certificates *Certificates

	c      Config
	tuning tuning
	logger *slog.Logger

	fence *fence
	disk  *disk.Store
	fsm   *fsm
	start start
	met   *met
	link  *peer.Transport

	// Set by Start.
	library    atomic.Pointer[raft.Raft]
	leaderTerm atomic.Pointer[leaderTerm] // of the last leader known
	transport  *transport
	batcher    *batcher
	ctx        context.Context
	cancel     context.CancelFunc
	wg         sync.WaitGroup
	awaited    atomic.Int64 // requests that the library has not answered yet

	shared          shared      // join tokens that bring the key-encryption key
	joined          atomic.Bool // this new node has learnt which index it must reach
	tail            tail
	rival           rival
	outcast         rival // the last peer that said that this node is no member
	removal         removal
	refusals        atomic.Uint64 // connections and messages that were turned away
	logs            LogLimiter    // for log lines that would repeat every second
	clock           *timekeeper
	term            term
	journals        *journals
	checker         *checker
	space           *space
	storageVersions storageVersions
	reachable       reachable
	currency        currency

	configuration atomic.Value // a string, see SetConfigurationProblem
	also          atomic.Pointer[func() []Issue]

	faults struct{ log, applied, snapshots diskFault } // in tests

	closing sync.Once
	closed  error
}

// Open builds the machine and the tree from this node's own disk, without Raft
// and without the network. An unreadable store is an error that says what to do.
func Open(c Config) (*Node, error) { return open(c, defaultTuning()) }

func open(c Config, t tuning) (n *Node, err error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	n = &Node{c: c, tuning: t, logger: c.Logger, fence: newFence(c.Logger)}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	if err := n.openLink(); err != nil {
		return nil, fmt.Errorf("opening node %s: %w", c.ID, err)
	}
	if err := n.openStores(false); err != nil {
		n.closeStores()
		return nil, fmt.Errorf("opening node %s: %w", c.ID, err)
	}
	tree := n.buildTree()
	n.fsm = newFSM(n.start, tree, n.disk.Applied, n.fence, n.logger)
	n.openMembers(tree)
	if err := n.openUsage(); err != nil {
		return nil, fmt.Errorf("opening node %s: %w", c.ID, errors.Join(err, n.closeStores()))
	}
	n.openParts()
	n.connectMachine()
	if n.start.need > 0 {
		n.logger.Warn("state on disk is older than what this node had served; it must catch up first",
			"index", n.start.machine.Index(), "need", n.start.need)
	}
	return n, nil
}

// openLink makes the node link, which asks the node about its peers. It does not listen
// yet.
func (n *Node) openLink() (err error) {
	c := peer.Config{
		TLS: n.c.TLS, Network: n.tuning.network, Logger: n.logger,
		LocalHello: n.hello, Authorize: n.admits, OnRaftPeer: n.meets, MemberAt: func(address string) string { return n.Members.at(address) }, OnReject: n.refused,
		Handler: n.handle, EncodeError: codeOf, DecodeError: errorOf,
		HandleJoin: n.admit, CACert: func() ([]byte, error) { return n.Certificates.authority() },
	}
	if n.c.Identity != nil {
		c.RootCAs = n.c.Identity.Roots
	}
	if n.tuning.now != nil {
		c.TLS = c.TLS.Clone()
		c.TLS.Time = n.tuning.now
	}
	n.link, err = peer.New(c)
	return err
}

// refused counts what the node link turned away, and logs it once a minute for each peer.
func (n *Node) refused(what, peer string, about ...any) {
	n.refusals.Add(1)
	left, ok := n.logs.Allow(what + " " + peer)
	if !ok {
		return
	}
	if left > 0 {
		about = append(about, "unsaid", left)
	}
	n.logger.Warn(what, about...)
}

// buildTree publishes the machine that was built from disk.
func (n *Node) buildTree() *zone.Index {
	began := time.Now()
	tree := n.start.machine.BuildIndex()
	n.logger.Info("state built", "index", n.start.machine.Index(), "domains", n.start.machine.DomainCount(), "read", n.start.read,
		"tail", n.start.tailEntries, "replay", n.start.took, "published", time.Since(began))
	return tree
}

// openMembers makes what knows the other nodes.
func (n *Node) openMembers(tree *zone.Index) {
	n.Members = &Members{
		self: n.c.ID, founders: n.c.Bootstrap, stored: n.start.members, leadership: n, data: n, link: n.link,
		own: n.status, met: n.met, life: n.ctx, now: n.c.Now, logger: n.logger,
	}
	n.guessPlaces()
	n.Serving = &ServingNodes{
		self: n.c.ID, members: n.Members, machine: n.State, applied: n.WaitApplied, disk: n.disk.Applied,
		client: zone.NewClient(tree), alone: n.c.PredecessorDone, fence: n.fence, life: n.ctx,
	}
}

// openUsage goes on with what this node remembers of keys in use.
func (n *Node) openUsage() (err error) {
	n.KeyUsage, err = keyusage.Open(keyusage.Config{
		ID: n.c.ID, Dir: n.c.DataDir, Context: n.ctx,
		State: n.State, WaitApplied: n.WaitApplied, IsSoleProcess: n.Serving.isAlone, WaitSoleProcess: n.Serving.waitAlone,
		ServingNodes: func() (ids []string) {
			for _, m := range n.Serving.List() {
				ids = append(ids, m.ID)
			}
			return ids
		},
		CallNode: func(ctx context.Context, node string, ask, reply any) error {
			return n.Members.call(ctx, node, callKeyUsage, ask, reply)
		},
		CollectInterval: n.tuning.count, Now: n.c.Now, Logger: n.logger,
	})
	return err
}

// newMaterial makes the part that makes keys.
func (n *Node) newMaterial() *keyring.Keyring {
	return keyring.New(keyring.Config{
		State: n.State, KEKs: n.c.KEKs, Source: n.c.KeySource, Now: n.c.Now, Random: n.c.Random,
	})
}

// openParts makes the parts that Start will give goroutines.
func (n *Node) openParts() {
	n.tail.init(n.start)
	n.clock = newTimekeeper(n)
	n.term.leader = nobody{}
	n.Keyring = n.newMaterial()
	n.checker = newChecker(n)
	n.KeyAccessLog = auditlog.NewKeyAccessLog(n.c.DataDir, n.c.ID, n.c.Now, func() (nodes.KeyAccessHead, bool) { return n.State().Nodes().KeyAccessHead(n.c.ID) })
	n.journals = &journals{
		audit: auditlog.NewEventWriter(n.c.DataDir), reads: n.KeyAccessLog, self: n.c.ID, dir: n.c.DataDir, retention: n.c.Retention,
		data: n, next: n.fsm.next, space: n.space, every: n.tuning.reads, life: n.ctx, now: n.c.Now, logger: n.logger,
	}
	if n.start.restored {
		n.journals.audit.StateReplaced(n.start.before)
	}
	n.Backups = &Backups{
		leadership: n, data: n, members: n.Members, material: n.Keyring, clock: n.clock, space: n.space, log: n.disk.Log,
		fence: n.fence, dir: n.c.DataDir, piece: n.tuning.piece, life: n.ctx, logger: n.logger,
	}
	n.Certificates = &Certificates{
		self: n.c.ID, identity: n.c.Identity, keks: n.c.KEKs, material: n.Keyring, data: n,
		every: n.tuning.certificates, life: n.ctx, now: n.c.Now, logger: n.logger,
	}
}

// connectMachine lets the state machine call the node's other parts.
func (n *Node) connectMachine() {
	n.fsm.spent, n.fsm.checks = n.tail.applied, n.checker.take
	n.fsm.void = func(why string) error { return markDiverged(n.c.DataDir, why) }
	n.fsm.adopted, n.fsm.raised = n.disk.MarkInstalled, n.disk.SetStorageVersion
	n.fsm.restored = n.tail.restored
	n.fsm.replaced = n.journals.audit.StateReplaced
}

// openStores opens what is on disk and builds the machine from it. For recovers, see builder.
func (n *Node) openStores(recovers bool) (err error) {
	dir := n.c.DataDir
	if err := CheckDataDir(dir); err != nil {
		return err
	}
	n.space = &space{node: n}
	if n.disk, err = disk.Open(disk.Config{
		Dir: dir, ID: n.c.ID, NoSync: n.tuning.noSync, Logger: n.logger, RaftLogger: raftLogger(n.logger),
		OnFailure: n.fence.trip, ExitGoroutine: n.fence.park,
		OnAppend: n.tail.add, SnapshotUrgency: n.tail.presses, SpaceProblem: n.space.roomFor,
		Faults: disk.Faults{Log: n.faults.log.meet, Applied: n.faults.applied.meet, Snapshots: n.faults.snapshots.meet},
	}); err != nil {
		return err
	}
	if n.met, err = openMet(filepath.Join(dir, "met")); err != nil {
		return err
	}
	b := builder{disk: n.disk, dir: dir, logger: n.logger, recovers: recovers, id: n.c.ID, met: n.met}
	if n.start, err = b.build(); err != nil {
		return err
	}
	if err := n.disk.SetStorageVersion(n.start.machine.StorageVersion()); err != nil {
		return err
	}
	if broken := n.disk.Snapshots.QuarantinePath(); n.start.fresh && len(n.c.Bootstrap) > 0 && broken != "" {
		return fmt.Errorf("the snapshot in %s cannot be read, and the log is gone: this node has lost its data, and would answer that no domain exists; %s", broken, replaceNode)
	}
	return nil
}

func (n *Node) closeStores() error {
	if n.disk == nil {
		return nil
	}
	return n.disk.Close()
}

// Needs is the index that this node must reach before it may answer DNS; 0 if its disk still has
// everything that it ever answered with.
//
// A new node must first get as far as the cluster was when it joined. Before that, it would answer
// that existing names do not exist.
func (n *Node) MinServingIndex() uint64 {
	if len(n.c.Bootstrap) == 0 {
		return max(n.start.need, n.disk.Applied.Get().CatchUpIndex)
	}
	return n.start.need
}

// raft is the library once Start has started it, else nil.
func (n *Node) raft() *raft.Raft { return n.library.Load() }

// Tree is what DNS queries read. It is the same tree for the life of the node.
func (n *Node) ZoneIndex() *zone.Index { return n.fsm.tree }

// Machine is the state as applied here. READ-ONLY.
func (n *Node) State() state.State { return n.fsm.current() }

// meets notes that a node takes part in Raft.
func (n *Node) meets(id string) {
	if err := n.Members.met.set(id, true); err != nil {
		n.logger.Error("noting a node that takes part", "peer", id, "error", err)
	}
}

// Fenced is closed when the node is fenced off. This process then takes no part in the cluster any
// more; only a new process can.
func (n *Node) Fenced() <-chan struct{} { return n.fence.tripped }

// Leader is the leader's ID; empty where there is none.
func (n *Node) Leader() string {
	if n.raft() == nil || n.fence.err() != nil {
		return ""
	}
	_, id := n.raft().LeaderWithID()
	if string(id) == n.c.ID && n.stalled() {
		return "" // the others are electing another
	}
	return string(id)
}

// leads says whether this node takes writes.
func (n *Node) leads() bool {
	return n.raft() != nil && n.fence.err() == nil && n.raft().State() == raft.Leader && !n.stalled()
}

// stalled says whether a write to the disk has been hanging for so long that this node must not
// lead. The library itself would lead forever, because it notices a lost lease only when the disk
// answers (hashicorp/raft issue 503). A fenced node never counts as stalled: its writes hang on
// purpose.
func (n *Node) stalled() bool {
	return n.fence.err() == nil && n.disk.IsStalled(n.tuning.stall)
}

// abstains says whether this node must keep out of elections.
func (n *Node) abstains() bool {
	_, stale := n.disk.Log.StaleTail()
	return stale || n.fsm.current().Index() < n.owed()
}

// owed is the index that this node must reach before it takes part in elections. A node that joins
// with an empty disk may be a voter that lost its data. So it also keeps out until it knows how far
// the others are.
func (n *Node) owed() uint64 {
	if n.joining() && !n.joined.Load() {
		return UnreachableIndex
	}
	return n.disk.Applied.Get().CatchUpIndex
}

// joining says whether this node began with an empty disk and is no founder of the cluster.
func (n *Node) joining() bool { return n.start.fresh && len(n.c.Bootstrap) == 0 }

// Progress grows while this node receives what it lacks: log entries, or the bytes of a snapshot.
// busy: it is reading a snapshot just now.
func (n *Node) CatchUpProgress() (progress uint64, busy bool) {
	return n.fsm.current().Index() + uint64(n.disk.Snapshots.BytesReceived()), n.fsm.restoring.Load()
}

// WaitApplied waits until this node has applied an index.
func (n *Node) WaitApplied(ctx context.Context, index uint64) error {
	for {
		changed := n.fsm.next()
		at := n.fsm.current().Index()
		if at >= index {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("waiting for index %d, this node is at %d: %w", index, at, ctx.Err())
		case <-n.fence.tripped:
			return fmt.Errorf("waiting for index %d, this node is at %d: %w", index, at, errFenced)
		case <-n.ctx.Done():
			return fmt.Errorf("waiting for index %d, this node is at %d: node closed", index, at)
		}
	}
}
