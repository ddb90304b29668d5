package apiserver

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"runtime"
	"time"

	"authd/cluster"
	"authd/cluster/auditlog"
	"authd/cluster/keyring"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/setup"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
)

// Replica is what the API needs of a *cluster.Node; see there for the contracts.
type Replica interface {
	State() state.State
	Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	WaitApplied(ctx context.Context, index uint64) error
	StorageVersion(ctx context.Context) cluster.StorageVersionStatus
	Leader() string
	LastCaughtUp(ctx context.Context) time.Time
	Issues() []cluster.Issue
	Stats() cluster.Stats

	Invite(ctx context.Context, actor cluster.Actor, m cluster.Member, apiHosts []string, ttl time.Duration) (cluster.JoinToken, time.Time, error)
	ShareKEK(t cluster.JoinToken, expiresAt time.Time)
	CheckConsistency(ctx context.Context) (cluster.ConsistencyReport, error)
}

var _ Replica = (*cluster.Node)(nil)

// Serving is what the API needs of a *cluster.Serving; see there for the contracts.
type PropagationWaiter interface {
	WaitPropagated(ctx context.Context, index uint64, questions ...zone.Question) error
}

var _ PropagationWaiter = (*cluster.ServingNodes)(nil)

// Reads is what the API needs of a *auditlog.Reads; see there for the contract.
type KeyAccessLog interface {
	RecordKeyRead(r auditlog.KeyRead) error
}

var _ KeyAccessLog = (*auditlog.KeyAccessLog)(nil)

// Material is what the API needs of a *keyring.Maker; see there for the contracts.
type Keyring interface {
	domains.Keyring
	setup.Keyring
	OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error)
}

var _ Keyring = (*keyring.Keyring)(nil)

// Signatures is what the API needs of a *keys.Signatures; see there for the contract.
type DigestSigner interface {
	Sign(ctx context.Context, caller string, private, digest []byte) ([]byte, error)
}

var _ DigestSigner = (*keys.SigningService)(nil)

// Usage is what the API needs of a *keyusage.Record; see there for the contracts.
type KeyUsageTracker interface {
	domains.KeyUsage
	RecordDelivery(id state.ID, key uint32, to keyusage.Signer)
	RecordSignature(id state.ID, key uint32, by keyusage.Signer)
	SignatureCounts(ctx context.Context, token string, createdAt int64) (list []keyusage.SignatureCount, unreachable []string)
	RecordKeyDropped(id state.ID, key uint32, by keyusage.Signer)
	RecordSignerRequest(s keyusage.Signer, current int64)
	Signers(ctx context.Context) (list []keyusage.SignerStatus, unreachable []string)
}

var _ KeyUsageTracker = (*keyusage.Tracker)(nil)

// Leader is what the API needs of a *leader.Leader; see there for the contracts.
type Leader interface {
	domains.Leader
	PropagationWaits() []leader.PropagationWait
	RevokedKeyUses(ctx context.Context) ([]leader.RevokedKeyUse, bool)
	DNSCheckCounts() leader.DNSCheckCounts
	CheckServerAddresses(ctx context.Context, addresses []netip.Addr) (problems []string)
	RecentDeliveryAttempts(ctx context.Context, webhook string) ([]leader.DeliveryAttempt, bool)
}

var _ Leader = (*leader.Leader)(nil)

// Config is what New needs.
type Config struct {
	// Replica is this node. Required.
	Replica Replica
	// Members are the members of the cluster, and Serving those that must answer DNS. Required.
	Members     nodes.Members
	Propagation PropagationWaiter
	// Certificates are those of nodes, Snapshots are backups of all data, and Reads is the journal of who
	// got which key. Required.
	Certificates nodes.Certificates
	Snapshots    nodes.Snapshots
	KeyAccessLog KeyAccessLog
	// Material makes, encrypts and opens keys and secrets. Required.
	Keyring Keyring
	// Signatures signs mail for mail servers without keys. Required.
	DigestSigner DigestSigner
	// Usage says which mail servers use which keys. Required.
	KeyUsage KeyUsageTracker
	// Leader says what the cluster's leader waits for. Required.
	Leader Leader
	// Webhooks sends test messages to receivers, and shows secrets; nil: to public addresses alone.
	Webhooks *events.Webhooks
	// Customers asks customers' DNS for verify. nil: verify answers 501.
	CustomerDNS dnscheck.Prober
	// Allow are networks in which DNS providers of customers are called although their addresses are
	// not public.
	AllowedNetworks []netip.Prefix
	// SaveReport gets the message of each DMARC report that counts, sometimes twice; nil: nobody wants them.
	SaveReport func(message []byte) error
	// Logger takes our own faults; requests are counted, not logged. Required.
	Logger *slog.Logger
	// NodeID and Version are shown by /health and in the metrics.
	NodeID, Version string
	// DNSStats reads the counters of the DNS server for /metrics; nil: none.
	DNSStats func() zone.Stats
	// Backups remembers when a backup was saved; nil: nobody does.
	BackupHistory nodes.BackupHistory
	// Ready says what is not ready yet, for /ready; nil: always ready.
	NotReadyReasons func() []string
	// Lab lets the API switch domain verification off. Only lab builds set it.
	LabMode bool
	// Processors is how many the process may use; 0: GOMAXPROCS.
	MaxProcs int
	// Words are the languages of customers; nil: those that authd has.
	Catalog *i18n.Catalog
	// Now is the clock for the expiry of tokens. Required.
	Now func() time.Time
	// ConfirmWait is how long a manual rotation waits for the nodes to confirm a
	// standby published just now; 0 means 3 s.
	ConfirmTimeout time.Duration
	// BodyTime is how long a body may take that is not an import or a snapshot; 0
	// means 15 s, as for reading any request.
	BodyReadTimeout time.Duration
	// Heartbeat is how often a change stream without changes sends a sign of life; 0
	// means 15 s.
	HeartbeatInterval time.Duration
}

const (
	// confirmTime is how long a manual rotation waits for the nodes.
	defaultConfirmTimeout = 3 * time.Second
	// heartbeat is how often a stream without changes sends a sign of life.
	defaultHeartbeatInterval = 15 * time.Second
)

// complete checks what is required, and fills in what is not.
func (c *Config) validateAndSetDefaults() error {
	switch {
	case c.Replica == nil:
		return errors.New("no replica")
	case c.Members == nil || c.Propagation == nil:
		return errors.New("no members")
	case c.Certificates == nil || c.Snapshots == nil || c.KeyAccessLog == nil:
		return errors.New("no certificates, snapshots or journal of key reads")
	case c.Keyring == nil || c.DigestSigner == nil:
		return errors.New("no material or signatures")
	case c.KeyUsage == nil:
		return errors.New("no usage of keys")
	case c.Leader == nil:
		return errors.New("no leader")
	case c.Logger == nil:
		return errors.New("no logger")
	case c.Now == nil:
		return errors.New("no clock")
	case c.Webhooks == nil || c.Webhooks.Sender == nil || c.Webhooks.DeriveKey == nil || c.Webhooks.Now == nil || c.Webhooks.ViewDomain == nil || c.Webhooks.SetupLink == nil:
		return errors.New("no webhooks")
	case c.Catalog == nil:
		return errors.New("no words")
	}
	if c.MaxProcs == 0 {
		c.MaxProcs = runtime.GOMAXPROCS(0)
	}
	if c.ConfirmTimeout == 0 {
		c.ConfirmTimeout = defaultConfirmTimeout
	}
	if c.BodyReadTimeout == 0 {
		c.BodyReadTimeout = listen.DefaultLimits().ReadTimeout
	}
	if c.HeartbeatInterval == 0 {
		c.HeartbeatInterval = defaultHeartbeatInterval
	}
	return nil
}
