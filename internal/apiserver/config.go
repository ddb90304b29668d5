package apiserver

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"runtime"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/setup"
	"authd/internal/apiserver/signing"
	"authd/internal/cmdenv"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader/checks"
	"authd/keys"
	"authd/state"
	"authd/zone"
)

// LocalNode is the subset of [cluster.Node] that the API uses. The methods are documented there.
type LocalNode interface {
	nodes.Node
	signing.LocalNode
	Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	StorageVersion(ctx context.Context) cluster.StorageVersionStatus
	Condition() cluster.Condition
	RecordTokenUse(id string, at int64)
	Issues() []cluster.Issue
}

// A PropagationWaiter waits until the serving nodes serve a change. It is implemented by
// [cluster.ServingNodes].
type PropagationWaiter interface {
	WaitPropagated(ctx context.Context, index uint64) error
}

// Keyring is the subset of [keyring.Keyring] that the API uses. The methods are documented there.
type Keyring interface {
	domains.Keyring
	setup.Keyring
	OpenKey(d *state.Domain, k keys.Key) (*keys.Pair, error)
	OpenCompactKey(d *state.Domain, k keys.Key) ([]byte, error)
}

// A DigestSigner signs a message digest with a private key. It is implemented by
// [keys.SigningService].
type DigestSigner interface {
	Sign(ctx context.Context, caller string, pair *keys.Pair, digest []byte) ([]byte, error)
}

// Leader is the subset of [leader.Leader] that the API uses. The methods are documented there.
type Leader interface {
	domains.Leader
	platform.Leader
	PropagationWait() time.Duration
	DNSCheckStats() checks.Stats
	RecentWebhookAttempts(ctx context.Context, webhook string) ([]api.WebhookAttempt, bool)
}

// Config holds the dependencies and settings of a [Handler].
type Config struct {
	// LocalNode is the local node. It is required.
	LocalNode LocalNode
	// Members manages the cluster's membership, and Propagation waits for the members that must
	// answer DNS. Both are required.
	Members     nodes.Members
	Propagation PropagationWaiter
	// Certificates has the node's certificate, and Snapshots saves backups. Both are required.
	Certificates nodes.Certificates
	Snapshots    nodes.Snapshots
	// Keyring generates, encrypts and decrypts keys and secrets. It is required.
	Keyring Keyring
	// DigestSigner signs mail on behalf of mail servers that do not hold the keys. It is required.
	DigestSigner DigestSigner
	// Leader reports the status of the leader's background jobs. It is required.
	Leader Leader
	// Webhooks sends test messages and derives webhook secrets. It is required; see [NewWebhooks].
	Webhooks *events.Webhooks
	// CustomerDNS queries customers' name servers on behalf of requests, except for DNS checks,
	// which the leader runs.
	CustomerDNS dnscheck.Prober
	// AllowedNetworks lists the non-public networks in which the server may contact a customer's
	// DNS provider.
	AllowedNetworks []netip.Prefix
	// SaveDMARCReport, if not nil, is called with the mail message of each DMARC report that is
	// counted. It may be called twice for the same report.
	SaveDMARCReport func(message []byte) error
	// Logger receives the server's own errors. Requests are counted but not logged. It is required.
	Logger *slog.Logger
	// LogQueue, if not nil, is the output of Logger. /metrics counts the lines that it drops.
	LogQueue *cmdenv.LogQueue
	// NodeID and Version appear in /health and in the metrics.
	NodeID, Version string
	// DNSStats, if not nil, returns the DNS server's counters for /metrics.
	DNSStats func() zone.Stats
	// BackupHistory, if not nil, records when the last backup was saved.
	BackupHistory nodes.BackupHistory
	// DNSIssue returns why the DNS server is not ready, or nil if it is, for the status and /ready.
	// If it is nil, the DNS server is always considered ready.
	DNSIssue func() *cluster.Issue
	// LabMode allows domain verification to be disabled through the API. Only lab builds set it.
	LabMode bool
	// MaxProcs is the number of CPUs that the process may use. If it is zero, GOMAXPROCS is used.
	MaxProcs int
	// Catalog holds the translated texts for customers. It is required.
	Catalog *i18n.Catalog
	// Now returns the current time, against which token expiry is checked. It is required.
	Now func() time.Time
	// SwitchTimeout is how long a manual rotation waits for an imminent switch. The default is
	// 10 seconds.
	SwitchTimeout time.Duration
	// BodyReadTimeout limits the time to read a request body, except for imports. If
	// it is zero, the listener's default read timeout of 15 seconds is used.
	BodyReadTimeout time.Duration
}

// setDefaults assigns defaults to the optional fields.
func (c *Config) setDefaults() {
	c.MaxProcs = cmp.Or(c.MaxProcs, runtime.GOMAXPROCS(0))
	c.SwitchTimeout = cmp.Or(c.SwitchTimeout, 10*time.Second)
	c.BodyReadTimeout = cmp.Or(c.BodyReadTimeout, listen.DefaultLimits().ReadTimeout)
}
