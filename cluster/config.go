package cluster

import (
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"time"

	"authd/cluster/auditlog"
	"authd/cluster/peer"
	"authd/keys"
)

// Config is what Open needs. Every field is required unless it says otherwise.
type Config struct {
	// ID is this node's name, as in its certificate: "node-1".
	ID string
	// DataDir holds raft.db, snapshots and the applied index. Created with mode 0700.
	DataDir string
	// Bind is the address the node link listens on; Advertise is what peers dial
	// (empty: Bind). The link carries Raft and forwarded writes over mutual TLS.
	Bind, Advertise string
	// Bootstrap are the founding members, this node among them; used only while
	// the data directory is new.
	Bootstrap []Member
	// TLS authenticates both ends: its certificate's name is the node's ID and
	// its pools hold the cluster's own CA.
	TLS *tls.Config
	// Identity, where set, takes the place of TLS and is renewed by the node.
	Identity *Identity
	// KEKs seals and opens private keys.
	KEKs keys.KEKStore
	// KEKText reads the file with the key-encryption key, for nodes that join; nil: operators carry it there by hand.
	ReadKEKFile func() ([]byte, error)
	// Source gives new keys.
	KeySource keys.PairSource
	// DiskReserve is how many bytes must be free for the data directory; with less
	// the node does not lead while another has room. 0: a twentieth of the file
	// system, at most 1 GiB.
	DiskReserve uint64
	// Retention is how long audit files and the journal of key reads are kept.
	Retention auditlog.Retention
	// Alone is closed once no other process answers DNS with an older state of this
	// node, as a predecessor does for a moment while it hands over; nil: none does.
	// Until then the node confirms to nobody what it answers with.
	PredecessorDone <-chan struct{}
	// Release is the name of this program, such as v1.1.0, for messages; may be empty.
	Release string
	// LastBackup is when somebody last saved a backup through this node, and the oldest version of the key-encryption key that the backup
	// needs; zero: not known. nil: nobody remembers.
	LastBackup func() (time.Time, uint16)
	// Logger takes what an operator must know.
	Logger *slog.Logger
	// Now is the clock of proposals.
	Now func() time.Time
	// Random is the entropy of tokens and nonces.
	Random io.Reader
}

// Member is one node of the cluster.
type Member struct {
	ID      string
	Address string // of the node link
	Voter   bool
}

func (c *Config) validate() error {
	if c.Identity != nil {
		c.TLS = c.Identity.TLSConfig()
	}
	missing := func(field string) error { return fmt.Errorf("opening node: %s is not set", field) }
	switch {
	case c.ID == "":
		return missing("ID")
	case c.DataDir == "":
		return missing("DataDir")
	case c.Bind == "":
		return missing("Bind")
	case c.TLS == nil:
		return missing("TLS")
	case c.KEKs == nil:
		return missing("KEKs")
	case c.KeySource == nil:
		return missing("Source")
	case c.Logger == nil:
		return missing("Logger")
	case c.Now == nil:
		return missing("Now")
	case c.Random == nil:
		return missing("Random")
	}
	return checkBootstrap(c)
}

func checkBootstrap(c *Config) error {
	seen := make(map[string]bool)
	for _, m := range c.Bootstrap {
		if m.ID == "" || m.Address == "" {
			return fmt.Errorf("opening node %s: Bootstrap: member %q at %q: both are needed", c.ID, m.ID, m.Address)
		}
		if seen[m.ID] {
			return fmt.Errorf("opening node %s: Bootstrap names %s twice", c.ID, m.ID)
		}
		seen[m.ID] = true
	}
	if len(seen) > 0 && !seen[c.ID] {
		return fmt.Errorf("opening node %s: Bootstrap does not name this node", c.ID)
	}
	return nil
}

// tuning is what tests change.
type nodeTuning struct {
	heartbeatTimeout, electionTimeout, leaderLeaseTimeout time.Duration
	// commit is the library's CommitTimeout. Followers learn of a commit from the
	// transport; this is for those that could not be told then.
	commitTimeout time.Duration
	// patience is how long a write waits for a leader to be known.
	leaderWaitTimeout time.Duration
	// trailing is the fewest entries kept behind a snapshot.
	minTrailingLogs uint64
	// piece is how much of a restored snapshot one entry holds.
	restoreChunkSize int
	// certificates is how often the certificate is checked, promoteEvery how often
	// nodes that joined are, promoteAfter how long they must have kept up.
	certificateCheckInterval, promotionInterval, promotionDelay time.Duration
	// check is how often the nodes compare their machines, recheck how often while
	// they differ and no majority says who is right, checkWait how long the others
	// may take to come to the place.
	consistencyInterval, consistencyRetryInterval, checksumTimeout time.Duration
	// scrub is how often a node counts its own machine anew, clock how often a leader compares its clock with the others'.
	scrubInterval, clockCheckInterval time.Duration
	// storageVersionEvery is how often the leader asks which storage versions nodes know, storageVersionAfter for how long all
	// must have known one before it rises.
	storageVersionInterval, storageVersionDelay time.Duration
	// removed is how long a node must seem to be removed before it believes it.
	removalGracePeriod time.Duration
	// stall is how long an append may hang before a leader falls silent.
	diskStallTimeout time.Duration
	// disk is how often free space is measured, statfs how.
	diskCheckInterval time.Duration
	statfs            func(dir string) (free, total uint64, err error)
	// reach is how often a leader finds out who reaches it.
	dialBackInterval time.Duration
	// reads is how often the end of the journal of key reads is told at most.
	accessLogHeadInterval time.Duration
	// keep is how often the length of the log is checked, count how often what the
	// DNS workers counted is added up.
	snapshotCheckInterval, keyUsageInterval time.Duration
	// noSync leaves the log to the kernel, for tests that do not cut the power.
	noSync bool
	// network is what the node link runs over; nil: TCP.
	network peer.Network
	// now is the clock that certificates are judged by; nil: time.Now.
	now func() time.Time
}

// defaultTuning: heartbeats queue behind fsync (see transport), so the timers
// are twice the library's.
func defaultTuning() nodeTuning {
	return nodeTuning{
		heartbeatTimeout: 2 * time.Second, electionTimeout: 2 * time.Second, leaderLeaseTimeout: time.Second,
		commitTimeout:       50 * time.Millisecond,
		leaderWaitTimeout:   time.Second,
		minTrailingLogs:     minTrailingLogs,
		restoreChunkSize:    restoreChunkSize,
		consistencyInterval: time.Hour, consistencyRetryInterval: time.Minute, checksumTimeout: 5 * time.Second, scrubInterval: scrubInterval, clockCheckInterval: clockCheckInterval,
		diskStallTimeout: 3 * time.Second, removalGracePeriod: removalGracePeriod,
		diskCheckInterval: 2 * time.Second, statfs: statfs,
		accessLogHeadInterval: accessLogHeadInterval, storageVersionInterval: storageVersionInterval, storageVersionDelay: storageVersionDelay,
		snapshotCheckInterval: time.Second, keyUsageInterval: time.Second, dialBackInterval: 5 * time.Second,

		certificateCheckInterval: time.Minute, promotionInterval: time.Second, promotionDelay: 10 * time.Second,
	}
}
