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
	Machine() state.Machine
	Propose(ctx context.Context, who cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	WaitApplied(ctx context.Context, index uint64) error
	StorageVersion(ctx context.Context) cluster.StorageVersionStatus
	Leader() string
	CurrentAt(ctx context.Context) time.Time
	Wrong() []cluster.Wrong
	Stats() cluster.Stats

	Invite(ctx context.Context, who cluster.Actor, m cluster.Member, api []string, life time.Duration) (cluster.JoinToken, time.Time, error)
	ShareKEK(t cluster.JoinToken, until time.Time)
	CheckState(ctx context.Context) (cluster.CheckReport, error)
}

var _ Replica = (*cluster.Node)(nil)

// Serving is what the API needs of a *cluster.Serving; see there for the contracts.
type Serving interface {
	Wait(ctx context.Context, index uint64, questions ...zone.Question) error
}

var _ Serving = (*cluster.Serving)(nil)

// Reads is what the API needs of a *auditlog.Reads; see there for the contract.
type Reads interface {
	Release(r auditlog.KeyRead) error
}

var _ Reads = (*auditlog.Reads)(nil)

// Material is what the API needs of a *keyring.Maker; see there for the contracts.
type Material interface {
	domains.Material
	setup.Material
	OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error)
}

var _ Material = (*keyring.Maker)(nil)

// Signatures is what the API needs of a *keys.Signatures; see there for the contract.
type Signatures interface {
	Sign(ctx context.Context, who string, private, digest []byte) ([]byte, error)
}

var _ Signatures = (*keys.Signatures)(nil)

// Usage is what the API needs of a *keyusage.Record; see there for the contracts.
type Usage interface {
	domains.Usage
	HandedOut(id state.ID, key uint32, to keyusage.Signer)
	Signed(id state.ID, key uint32, by keyusage.Signer)
	SignedBy(ctx context.Context, token string, made int64) (list []keyusage.SignedFor, silent []string)
	Dropped(id state.ID, key uint32, by keyusage.Signer)
	NoteSigner(s keyusage.Signer, current int64)
	Signers(ctx context.Context) (list []keyusage.SignerState, silent []string)
}

var _ Usage = (*keyusage.Record)(nil)

// Leader is what the API needs of a *leader.Leader; see there for the contracts.
type Leader interface {
	domains.Leader
	PropagationWaits() []leader.PropagationWait
	EndedUses(ctx context.Context) ([]leader.EndedUse, bool)
	DNSCheckCounts() leader.DNSCheckCounts
	NotServing(ctx context.Context, addresses []netip.Addr) (message []string)
	Attempts(ctx context.Context, webhook string) ([]leader.Attempt, bool)
}

var _ Leader = (*leader.Leader)(nil)

// Config is what New needs.
type Config struct {
	// Replica is this node. Required.
	Replica Replica
	// Members are the members of the cluster, and Serving those that must answer DNS. Required.
	Members nodes.Members
	Serving Serving
	// Certificates are those of nodes, Snapshots are backups of all data, and Reads is the journal of who
	// got which key. Required.
	Certificates nodes.Certificates
	Snapshots    nodes.Snapshots
	Reads        Reads
	// Material makes, encrypts and opens keys and secrets. Required.
	Material Material
	// Signatures signs mail for mail servers without keys. Required.
	Signatures Signatures
	// Usage says which mail servers use which keys. Required.
	Usage Usage
	// Leader says what the cluster's leader waits for. Required.
	Leader Leader
	// Webhooks sends test messages to receivers, and shows secrets; nil: to public addresses alone.
	Webhooks *events.Webhooks
	// Customers asks customers' DNS for verify. nil: verify answers 501.
	Customers dnscheck.Prober
	// Allow are networks in which DNS providers of customers are called although their addresses are
	// not public.
	Allow []netip.Prefix
	// SaveReport gets the message of each DMARC report that counts, sometimes twice; nil: nobody wants them.
	SaveReport func(message []byte) error
	// Logger takes our own faults; requests are counted, not logged. Required.
	Logger *slog.Logger
	// NodeID and Version are shown by /health and in the metrics.
	NodeID, Version string
	// DNSStats reads the counters of the DNS server for /metrics; nil: none.
	DNSStats func() zone.Stats
	// Backups remembers when a backup was saved; nil: nobody does.
	Backups nodes.Backups
	// Ready says what is not ready yet, for /ready; nil: always ready.
	Ready func() []string
	// Lab lets the API switch domain verification off. Only lab builds set it.
	Lab bool
	// Processors is how many the process may use; 0: GOMAXPROCS.
	Processors int
	// Words are the languages of customers; nil: those that authd has.
	Words *i18n.Catalog
	// Now is the clock for the expiry of tokens. Required.
	Now func() time.Time
	// ConfirmWait is how long a manual rotation waits for the nodes to confirm a
	// standby published just now; 0 means 3 s.
	ConfirmWait time.Duration
	// BodyTime is how long a body may take that is not an import or a snapshot; 0
	// means 15 s, as for reading any request.
	BodyTime time.Duration
	// Heartbeat is how often a change stream without changes sends a sign of life; 0
	// means 15 s.
	Heartbeat time.Duration
}

const (
	// confirmTime is how long a manual rotation waits for the nodes.
	confirmTime = 3 * time.Second
	// heartbeat is how often a stream without changes sends a sign of life.
	heartbeat = 15 * time.Second
)

// complete checks what is required, and fills in what is not.
func (c *Config) complete() error {
	switch {
	case c.Replica == nil:
		return errors.New("no replica")
	case c.Members == nil || c.Serving == nil:
		return errors.New("no members")
	case c.Certificates == nil || c.Snapshots == nil || c.Reads == nil:
		return errors.New("no certificates, snapshots or journal of key reads")
	case c.Material == nil || c.Signatures == nil:
		return errors.New("no material or signatures")
	case c.Usage == nil:
		return errors.New("no usage of keys")
	case c.Leader == nil:
		return errors.New("no leader")
	case c.Logger == nil:
		return errors.New("no logger")
	case c.Now == nil:
		return errors.New("no clock")
	case c.Webhooks == nil || c.Webhooks.Sender == nil || c.Webhooks.Key == nil || c.Webhooks.Now == nil || c.Webhooks.Domain == nil || c.Webhooks.SetupLink == nil:
		return errors.New("no webhooks")
	case c.Words == nil:
		return errors.New("no words")
	}
	if c.Processors == 0 {
		c.Processors = runtime.GOMAXPROCS(0)
	}
	if c.ConfirmWait == 0 {
		c.ConfirmWait = confirmTime
	}
	if c.BodyTime == 0 {
		c.BodyTime = listen.DefaultLimits().Read
	}
	if c.Heartbeat == 0 {
		c.Heartbeat = heartbeat
	}
	return nil
}
