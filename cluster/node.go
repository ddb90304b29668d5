package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/cluster/peer"
	"authd/keys"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These errors describe the outcome of a write. A command that the state machine rejects is not an
// error; see [state.Result].
var (
	// ErrNotCommitted means that the write certainly did not happen, so it is safe to retry.
	ErrNotCommitted = errors.New("not committed")
	// ErrOutcomeUnknown means that the write may or may not have happened. The caller should check
	// before it retries.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrWritesStopped means that the cluster currently accepts no writes, for a reason that the
	// returned error describes. It wraps [ErrNotCommitted].
	ErrWritesStopped = fmt.Errorf("%w: writes are stopped", ErrNotCommitted)
	// ErrBusy means that the leader has too many pending writes. It wraps [ErrNotCommitted].
	ErrBusy = fmt.Errorf("%w: too many writes at once", ErrNotCommitted)
	// ErrTooLarge means that a command does not fit in a log entry, so a retry cannot succeed. It wraps
	// [ErrNotCommitted].
	ErrTooLarge = fmt.Errorf("%w: too large", ErrNotCommitted)
	// ErrStorageVersionTooLow means that nodes with an older release could not read the write. It
	// wraps [ErrNotCommitted].
	ErrStorageVersionTooLow = fmt.Errorf("%w: all nodes must be upgraded first", ErrNotCommitted)
	// ErrNoLeader means that no leader was available, so the write did not happen.
	ErrNoLeader = errors.New("no leader")
)

// A Node is one member of the cluster. It owns the replicated state, the zone index from which DNS
// queries are answered, and the Raft instance. [Open] sets all exported fields. A Node is safe for
// concurrent use.
type Node struct {
	// Members manages the cluster's membership, and ServingNodes tracks the members that must
	// answer DNS queries.
	Members      *Members
	ServingNodes *ServingNodes
	// Keyring generates, encrypts and decrypts keys and secrets.
	Keyring *keyring.Keyring
	// Backups saves the whole state, and Certificates issues this node's certificate.
	Backups      *Backups
	Certificates *Certificates

	config    Config
	tuning    nodeTuning
	logger    *slog.Logger
	processID uint64 // random and never 0; see [duplicateDetector]

	fence         *fence
	disk          *disk.Store
	fsm           *fsm
	boot          bootState
	knownPeers    *knownPeers
	peerTransport *peer.Transport

	// These fields belong to the running node, and most are set by Start.
	raftInstance    atomic.Pointer[raft.Raft]
	leaderObserver  leaderObserver
	raftTransport   *raftTransport
	proposalBatcher *proposalBatcher
	commitDurations durationHistogram
	ctx             context.Context
	cancel          context.CancelFunc
	wg              sync.WaitGroup
	pendingFutures  atomic.Int64 // Raft futures that waitFuture is waiting for

	invitations        invitations
	knowsCatchUpIndex  atomic.Bool // set once a joining node knows which index it must reach
	logTail            logTail
	divergenceReports  divergenceReports
	removal            removalTracker
	duplicates         duplicateDetector
	peerRejections     atomic.Uint64 // rejected connections and messages
	logLimiter         LogLimiter    // for messages that would repeat every second
	clock              *clusterClock
	peerChecker        *peerChecker
	leaderJobRunner    leaderJobRunner
	consistencyChecker *consistencyChecker
	diskMonitor        *diskMonitor
	storageVersions    storageVersionTracker
	reachability       leaderReachability
	freshness          freshnessTracker
	catchUps           catchUpQueue
	signers            signerContacts
	tokenUses          tokenUses
	apiURLs            apiURLs

	// lastLoggedSeq is the last audit event that needs no log line. Only logNewEvents changes it.
	lastLoggedSeq uint64

	openedAt    time.Time
	extraIssues atomic.Pointer[func() []Issue]

	diskFaultHooks struct{ log, applied, snapshots diskFaultHook } // used only by tests

	closeOnce sync.Once
	closeErr  error
}

// Open builds the state and the zone index from this node's own disk, without using Raft or the
// network. If the data directory is unreadable, the error includes the remedy. Call [Node.Start] to
// take part in the cluster.
func Open(c Config) (*Node, error) {
	t := defaultTuning()
	if c.PromoteQuickly {
		t.voterPromotionInterval = 100 * time.Millisecond
		t.voterPromotionDelay = t.voterPromotionInterval
	}
	return openWithTuning(c, t)
}

func openWithTuning(c Config, t nodeTuning) (n *Node, err error) {
	n = &Node{config: c, tuning: t, logger: c.Logger, processID: newProcessID(), fence: newFence(c.DataDir, c.Logger)}
	n.openedAt = time.Now()
	n.invitations = invitations{node: n, sem: make(chan struct{}, 1), byHash: make(map[[32]byte]invitation)}
	n.duplicates.node = n
	n.leaderJobRunner.node = n
	n.reachability.node = n
	n.removal.node = n
	n.storageVersions.node = n
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.Certificates = &Certificates{config: &n.config, state: n.State, now: n.Now}
	if err := n.open(); err != nil {
		if n.disk != nil {
			err = errors.Join(err, n.disk.Close())
		}
		return nil, fmt.Errorf("opening node %s: %w", c.ID, err)
	}
	if cause := readDivergedMarker(c.DataDir); cause != nil {
		n.fence.trip(cause)
	}
	if n.boot.minServingIndex > 0 {
		n.logger.Warn("state on disk is older than what this node had served; it must catch up first",
			"index", n.State().Index(), "need", n.boot.minServingIndex)
	}
	return n, nil
}

// open creates the node's components. It starts no goroutines and does not listen.
func (n *Node) open() (err error) {
	c := &n.config
	n.peerTransport, err = peer.New(peer.Config{
		TLS:              n.Certificates.tlsConfig(),
		RootCAs:          n.Certificates.roots,
		ClusterTime:      n.Now,
		Network:          c.Network,
		Logger:           n.logger,
		LocalHello:       n.newHello,
		Authorize:        n.authorizePeer,
		OnRaftConnection: n.recordKnownPeer,
		OnReject:         n.logRejectedPeer,
		Handler:          n.handleRPC,
		EncodeError:      errorToCode,
		DecodeError:      codeToError,
		HandleJoin:       n.invitations.handleJoin,
		CACert:           n.Certificates.caCertificate,
	})
	if err != nil {
		return err
	}
	if err := n.openStores(); err != nil {
		return err
	}
	n.peerChecker = newPeerChecker(n)
	n.clock = newClusterClock(n)
	n.Members = &Members{node: n, changeSem: make(chan struct{}, 1)}
	n.ServingNodes = &ServingNodes{node: n, dnsClient: zone.NewClient()}
	n.Backups = &Backups{node: n}
	if err := n.Certificates.open(); err != nil {
		return err
	}
	n.logTail.init(n.boot)
	n.leaderJobRunner.jobs = noLeaderJobs{}
	n.Keyring = keyring.New(keyring.Config{
		State: n.State, KEKs: c.KEKs, PairSource: c.KeySource, Now: n.Now, Random: c.Random,
	})
	n.consistencyChecker = newConsistencyChecker(n)
	n.lastLoggedSeq, _ = n.State().AuditLog().Head()
	return nil
}

// logRejectedPeer counts a rejected connection or message, and logs it at most once a minute per
// peer and message.
func (n *Node) logRejectedPeer(msg, peerID string, attrs ...any) {
	n.peerRejections.Add(1)
	suppressed, ok := n.logLimiter.Allow(msg + " " + peerID)
	if !ok {
		return
	}
	if suppressed > 0 {
		attrs = append(attrs, "suppressed", suppressed)
	}
	n.logger.Warn(msg, attrs...)
}

// openStores opens the data directory and builds the state from it.
func (n *Node) openStores() (err error) {
	dir := n.config.DataDir
	if err := CheckDataDir(dir); err != nil {
		return err
	}
	n.diskMonitor = &diskMonitor{config: &n.config, statfs: n.tuning.statfs}
	if n.disk, err = disk.Open(disk.Config{
		Dir: dir, ID: n.config.ID, NoSync: n.tuning.noSync, Logger: n.logger, RaftLogger: newRaftLogger(n.logger),
		OnFailure: n.fence.handleDiskFailure, ExitGoroutine: n.fence.parkUntilClosed,
		OnAppend: n.logTail.add, SnapshotUrgency: n.logTail.snapshotUrgency, CheckSpace: n.diskMonitor.checkSpace,
		Faults: disk.Faults{
			Log:       n.diskFaultHooks.log.inject,
			Applied:   n.diskFaultHooks.applied.inject,
			Snapshots: n.diskFaultHooks.snapshots.inject,
		},
	}); err != nil {
		return err
	}
	if n.knownPeers, err = openKnownPeers(filepath.Join(dir, knownPeersFile)); err != nil {
		return err
	}
	b := bootStateBuilder{
		disk:       n.disk,
		dir:        dir,
		logger:     n.logger,
		now:        n.config.Now,
		nodeID:     n.config.ID,
		knownPeers: n.knownPeers,
	}
	if n.boot, err = b.build(); err != nil {
		return err
	}
	if err := n.disk.SetStorageVersion(b.state.StorageVersion()); err != nil {
		return err
	}
	if n.knownPeers.wasCorrupt {
		// Assume the worst: that every member has taken part.
		for _, s := range n.boot.latestConfig.Servers {
			if err := n.knownPeers.setKnown(string(s.ID), true); err != nil {
				return err
			}
		}
	}
	n.fsm = newFSM(n, b.state)
	return nil
}

// MinServingIndex returns the index that this node must apply before it may answer DNS queries. It
// is 0 if the disk still has everything that the node ever served.
//
// A new node must first reach the index that the cluster had when it joined. Otherwise it would
// deny that existing names exist.
func (n *Node) MinServingIndex() uint64 {
	return max(n.boot.minServingIndex, n.disk.Applied.Get().CatchUpIndex)
}

// raft returns the Raft instance, or nil before Start.
func (n *Node) raft() *raft.Raft { return n.raftInstance.Load() }

// ZoneIndex returns the index from which DNS queries are answered. It returns the same pointer for
// the node's whole lifetime.
func (n *Node) ZoneIndex() *zone.Index { return n.fsm.zoneIndex }

// State returns the latest state that this node has applied. The caller must not modify it.
func (n *Node) State() state.State { return n.fsm.current() }

// recordKnownPeer records on disk that the node with the given ID takes part in Raft.
func (n *Node) recordKnownPeer(id string) {
	if err := n.knownPeers.setKnown(id, true); err != nil {
		n.logger.Error("recording a known peer", "peer", id, "error", err)
	}
}

// Fenced returns a channel that is closed when the node is fenced, that is, leaves Raft because its
// disk or data has failed. The process then takes no further part in the cluster.
func (n *Node) Fenced() <-chan struct{} { return n.fence.tripped }

// Leader returns the ID of the current leader, or "" if none is known.
func (n *Node) Leader() string {
	if n.raft() == nil || n.fence.err() != nil {
		return ""
	}
	_, id := n.raft().LeaderWithID()
	if string(id) == n.config.ID && n.isDiskStalled() {
		return "" // the other nodes are electing a new leader
	}
	return string(id)
}

// isLeader reports whether this node is the leader and can act as one: no failure has taken it out
// of Raft, and its disk has not stalled.
func (n *Node) isLeader() bool {
	return n.raft() != nil && n.fence.err() == nil && n.raft().State() == raft.Leader && !n.isDiskStalled()
}

// isDiskStalled reports whether a disk write has blocked for so long that this node must not lead.
// hashicorp/raft would remain the leader forever, because it notices a lost lease only after the
// write returns (hashicorp/raft issue 503). A node that has left Raft after a failure never counts
// as stalled, because its writes block on purpose.
func (n *Node) isDiskStalled() bool {
	return n.fence.err() == nil && n.disk.IsStalled(n.tuning.diskStallTimeout)
}

// mustAbstainFromElections reports whether this node must neither vote nor campaign, because its
// log is incomplete. A joining node cannot tell how much of the log it lacks, so it also abstains
// until it knows the other nodes' index.
func (n *Node) mustAbstainFromElections() bool {
	_, isCorrected := n.disk.Log.CorrectedLastIndex()
	return isCorrected || n.awaitsCatchUpIndex() || n.State().Index() < n.disk.Applied.Get().CatchUpIndex
}

// awaitsCatchUpIndex reports whether this node started without the cluster's data, and has not yet
// learned from its peers up to which log index it must catch up.
func (n *Node) awaitsCatchUpIndex() bool { return n.isJoining() && !n.knowsCatchUpIndex.Load() }

// isJoining reports whether this process started without the cluster's data.
func (n *Node) isJoining() bool { return n.boot.hasNoRaftState }

// CatchUpProgress returns a counter that grows while this node receives log entries or snapshot
// bytes. It also reports whether the node is currently loading a snapshot.
func (n *Node) CatchUpProgress() (progress uint64, loading bool) {
	return n.State().Index() + uint64(n.disk.Snapshots.BytesReceived()), n.fsm.loadingSnapshot.Load()
}

// WaitApplied waits until this node has applied index. It returns an error if ctx is done, or the
// node is fenced or closed, before that.
func (n *Node) WaitApplied(ctx context.Context, index uint64) error {
	for {
		changed := n.fsm.nextChange()
		applied := n.State().Index()
		if applied >= index {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("waiting for index %d, this node is at %d: %w", index, applied, ctx.Err())
		case <-n.fence.tripped:
			return fmt.Errorf("waiting for index %d, this node is at %d: %w", index, applied, errFenced)
		case <-n.ctx.Done():
			return fmt.Errorf("waiting for index %d, this node is at %d: node closed", index, applied)
		}
	}
}

// Stats holds a node's internal measurements, for export as metrics.
type Stats struct {
	// LogTailEntries and LogTailBytes are the size of the log that a restart would replay.
	LogTailEntries, LogTailBytes int64
	Disk                         DiskSpace
	ClockOffset                  time.Duration // this node's wall clock minus cluster time
	PeerRejections               uint64        // rejected connections and messages from other nodes
	PregeneratedKeys             int
	// LeaderChanges counts how often this node has seen one leader replace another.
	LeaderChanges uint64
	// CommitDurations holds how long this node, as the leader, took to commit and apply log entries.
	CommitDurations zone.DurationHistogram
}

// Stats returns the node's current measurements.
func (n *Node) Stats() Stats {
	wall, _ := n.clock.readings()
	tail := n.logTail.size()
	return Stats{
		LogTailEntries:   tail.entries,
		LogTailBytes:     tail.bytes,
		Disk:             n.DiskSpace(),
		ClockOffset:      wall.Sub(n.Now()).Round(time.Second),
		PeerRejections:   n.peerRejections.Load(),
		PregeneratedKeys: n.config.KeySource.NumReady(),
		LeaderChanges:    n.leaderObserver.numChanges.Load(),
		CommitDurations:  n.commitDurations.snapshot(),
	}
}

// Config configures a [Node]. Fields are required unless their comment describes the zero value.
type Config struct {
	// ID is this node's name, such as "node-1".
	ID string
	// DataDir holds the Raft log, the snapshots and the applied index. It is created with mode
	// 0700.
	DataDir string
	// Bind is the address on which the node listens for peers, and Advertise is the address that
	// peers dial. If Advertise is empty, Bind is used. Peer connections carry Raft RPCs and
	// forwarded writes over mutual TLS.
	Bind, Advertise string
	// Network carries the peer connections. If it is nil, TCP is used.
	Network peer.Network
	// QuerySOA asks a DNS server for a zone's serial. If it is nil, [zone.Client.QuerySOA] is used.
	QuerySOA func(ctx context.Context, server string, apex dnsdata.Name) (uint32, error)
	// CAFile holds the cluster's sealed CA (see [EncodeCA]). The node needs it to connect until it
	// has the cluster's data.
	CAFile string
	// Hosts lists further addresses and names for the node's certificate. It may be empty.
	Hosts []string
	// APIURL is where mail servers on other machines reach this node's API. If it is empty, the node
	// does not ask for the URLs of the others either.
	APIURL string
	// KEKs holds the key-encryption keys, which seal and unseal private keys.
	KEKs keys.KEKStore
	// ReadKEKFile returns the contents of the KEK file, to be sent to joining nodes.
	ReadKEKFile func() ([]byte, error)
	// KeySource supplies newly generated DKIM keys.
	KeySource keys.PairSource
	// DiskReserveBytes is the number of bytes that must stay free on the file system of DataDir.
	// Below that, the node transfers leadership to a voter that has space. Zero means 5% of the
	// file system, but at most 1 GiB.
	DiskReserveBytes uint64
	// ConfigProblems describes the parts of the node's configuration that have not taken effect, or
	// returns "" if there are none. It may be nil.
	ConfigProblems func() string
	// Release is the version of this program, such as "v1.1.0". It is used in messages and may be
	// empty.
	Release string
	// LastBackup returns when a backup was last saved through this node, and the oldest KEK version
	// that the backup needs. It returns the zero time if that is unknown. LastBackup may be nil.
	LastBackup func() (time.Time, uint16)
	// BackupJobs returns [MemberStatus.BackupJobs] for this node. It may be nil.
	BackupJobs func() map[string]BackupJob
	// IsLocalAddress reports whether this machine has ip. It may be nil.
	IsLocalAddress func(ip netip.Addr) bool
	// Logger receives messages for the operator.
	Logger *slog.Logger
	// Now reads the machine's wall clock. Components should use [Node.Now] instead.
	Now func() time.Time
	// TrustWallClock makes cluster time follow the wall clock without any check. It is meant for
	// demos, and for tests that skip time.
	TrustWallClock bool
	// PromoteQuickly makes new nodes voters as soon as they have caught up. It is meant for demos
	// and tests.
	PromoteQuickly bool
	// Random is the source of randomness for tokens and nonces.
	Random io.Reader
}

// A Member is a node in the Raft configuration.
type Member struct {
	ID      string
	Address string // host and port for peer connections
	Voter   bool
}

// nodeTuning holds the timers and hooks that tests override.
type nodeTuning struct {
	heartbeatTimeout, electionTimeout, leaderLeaseTimeout time.Duration
	// commitTimeout is Raft's CommitTimeout. The transport notifies followers of each commit, so it
	// matters only for a follower that missed the notification.
	commitTimeout time.Duration
	// leaderWaitTimeout is how long a write waits for a leader to become known.
	leaderWaitTimeout time.Duration
	// minTrailingLogs is the smallest number of log entries kept before a snapshot's index.
	minTrailingLogs uint64
	// certificateCheckInterval is how often this node's certificate is checked.
	// voterPromotionInterval is how often the leader looks for nonvoters to promote, and
	// voterPromotionDelay is how long they must have stayed caught up.
	certificateCheckInterval, voterPromotionInterval, voterPromotionDelay time.Duration
	// consistencyCheckInterval is how often the nodes compare their states, and
	// consistencyRetryInterval replaces it after a comparison has found differences. checksumTimeout
	// is how long the other nodes may take to reach the checkpoint.
	consistencyCheckInterval, consistencyRetryInterval, checksumTimeout time.Duration
	// peerCheckInterval is how often the leader checks the other members.
	peerCheckInterval time.Duration
	// storageVersionPollInterval is how often the leader polls the members for the storage versions
	// that they support. storageVersionRaiseDelay is how long all must have supported a version
	// before the leader raises it.
	storageVersionPollInterval, storageVersionRaiseDelay time.Duration
	// removalGracePeriod is how long a node must appear to be removed before it stops serving.
	removalGracePeriod time.Duration
	// diskStallTimeout is how long a disk write may block before a leader stops sending heartbeats.
	diskStallTimeout time.Duration
	// diskCheckInterval is how often statfs is called to measure the free disk space.
	diskCheckInterval time.Duration
	statfs            func(dir string) (free, total uint64, err error)
	// dialBackInterval is how often the leader checks that the other voters can connect to it.
	dialBackInterval time.Duration
	// snapshotCheckInterval is how often the node checks whether a snapshot is due.
	snapshotCheckInterval time.Duration
	// noSync disables fsync of the log, for tests that do not simulate a power failure.
	noSync bool
	// clockJumpBetween replaces [wallClockJump] if it is not nil.
	clockJumpBetween func(from, to time.Time) time.Duration
}

// defaultTuning returns the production settings. The Raft timeouts are twice the defaults of
// hashicorp/raft, because heartbeats can queue behind an fsync (see
// [raftTransport.SetHeartbeatHandler]).
func defaultTuning() nodeTuning {
	return nodeTuning{
		heartbeatTimeout:           2 * time.Second,
		electionTimeout:            2 * time.Second,
		leaderLeaseTimeout:         time.Second,
		commitTimeout:              50 * time.Millisecond,
		leaderWaitTimeout:          time.Second,
		minTrailingLogs:            minTrailingLogs,
		consistencyCheckInterval:   time.Hour,
		consistencyRetryInterval:   time.Minute,
		checksumTimeout:            5 * time.Second,
		peerCheckInterval:          peerCheckInterval,
		diskStallTimeout:           3 * time.Second,
		removalGracePeriod:         removalGracePeriod,
		diskCheckInterval:          2 * time.Second,
		statfs:                     statfs,
		storageVersionPollInterval: storageVersionPollInterval,
		storageVersionRaiseDelay:   storageVersionRaiseDelay,
		snapshotCheckInterval:      time.Second,
		dialBackInterval:           5 * time.Second,
		certificateCheckInterval:   time.Minute,
		voterPromotionInterval:     time.Second,
		voterPromotionDelay:        10 * time.Second,
	}
}

// numDurationBounds is the number of a histogram's bounds, which double from 1 ms to about 8 s.
const numDurationBounds = 14

// A durationHistogram counts durations. It is safe for concurrent use.
type durationHistogram struct {
	counts [numDurationBounds + 1]atomic.Uint64
	sum    atomic.Int64
}

func (h *durationHistogram) observe(d time.Duration) {
	i := 0
	for i < numDurationBounds && d > time.Millisecond<<i {
		i++
	}
	h.counts[i].Add(1)
	h.sum.Add(int64(d))
}

func (h *durationHistogram) snapshot() zone.DurationHistogram {
	out := zone.DurationHistogram{Sum: time.Duration(h.sum.Load())}
	for i := range h.counts {
		out.Counts = append(out.Counts, h.counts[i].Load())
		if i < numDurationBounds {
			out.Bounds = append(out.Bounds, time.Millisecond<<i)
		}
	}
	return out
}
