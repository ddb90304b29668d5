package cluster

import (
	"context"
	"io"
	"log/slog"
	"time"

	"authd/cluster/peer"
	"authd/keys"
	"authd/zone/dnsdata"
)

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
	// consistencyRetryInterval replaces it after a split verdict. checksumTimeout is how long the
	// other nodes may take to reach the checkpoint.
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
// hashicorp/raft, because heartbeats can queue behind an fsync (see [raftTransport]).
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
