package leader

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"authd/cluster"
	"authd/internal/leader/checks"
	"authd/internal/leader/job"
	"authd/internal/leader/nameservers"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
	"authd/zone/dnsdata"
)

// Node is the part of [cluster.Node] that the leader's jobs use. See that type for the contracts.
type Node interface {
	job.Node
	CallLeader(ctx context.Context, req, reply any) bool
	CallHelperNode(ctx context.Context, req, reply any) bool
	SetLeaderJobs(l cluster.LeaderJobs)
}

// ServingNodes is the part of [cluster.ServingNodes] that the leader's jobs use. See that type for
// the contracts.
type ServingNodes interface {
	List() []cluster.Member
	ConfirmApplied(ctx context.Context, m cluster.Member, index uint64) (server string, err error)
	CheckServed(ctx context.Context, m cluster.Member, st state.State) error
	CheckSerial(ctx context.Context, server string, apex dnsdata.Name, want uint32) error
}

// Keyring is the part of [keyring.Keyring] that the leader's jobs use. See that type for the
// contracts.
type Keyring interface {
	NewRootSecret(random io.Reader) (nodes.PutSecret, error)
	GenerateKeys(ctx context.Context, id state.ID, algorithms []keys.Algorithm, urgent bool) ([]keys.Key, error)
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plain []byte) (nodes.Secret, error)
}

// Config configures a [Leader]. All fields are required unless noted otherwise.
type Config struct {
	// Node is the local node, which must not have been started yet.
	Node Node
	// Serving tracks the nodes that must serve each change over DNS.
	Serving ServingNodes
	// MemberStatus polls the members. If it is nil, no address is withdrawn.
	MemberStatus func(ctx context.Context) []cluster.MemberStatus
	// Keyring generates keys and encrypts secrets.
	Keyring Keyring
	// KEKs holds the key-encryption keys that are used to reseal private keys.
	KEKs keys.KEKStore
	// Checks configures the checks of customers' DNS. If it is zero, there are none.
	Checks checks.Config
	// NameServers configures the queries to parent zones and secondaries. If it is zero, there are none.
	NameServers nameservers.Config
	// Webhooks configures the delivery of events. If it is zero, none are delivered.
	Webhooks webhook.Config
	// ObtainCertificate requests a certificate from an ACME CA. If it is nil, there is no public
	// certificate.
	ObtainCertificate func(ctx context.Context, r CertificateRequest) (CertificateResult, error)
	// WallClock decides when that certificate is renewed, because the CA does not know cluster time.
	// It is required only with ObtainCertificate.
	WallClock func() time.Time
	// Logger receives messages for the operator.
	Logger *slog.Logger
	// Now is the clock that determines what is due.
	Now func() time.Time
	// Random is the source of entropy for secrets and nonces.
	Random io.Reader

	// MaxRoundInterval is the longest time between two rounds of a job; zero means 10 seconds.
	MaxRoundInterval time.Duration
	// MinRoundInterval, if nonzero, slows down the jobs that poll more often than that. Tests that
	// simulate years set it.
	MinRoundInterval time.Duration
}

// A Leader runs background jobs, such as key rotation, while its node is the Raft leader. Every
// node has one, and its query methods work on any node. It is safe for concurrent use.
type Leader struct {
	cfg           Config
	term          atomic.Pointer[term] // the current term, or nil if this node is not the leader
	serverChecker *nameservers.Checker
	checkCounters checks.Counters
}

const (
	// keyActor names the jobs for keys and secrets in the audit log.
	keyActor                = "key-rotator"
	defaultMaxRoundInterval = 10 * time.Second
)

// New returns a Leader and registers it with cfg.Node.
func New(cfg Config) *Leader {
	cfg.MaxRoundInterval = cmp.Or(cfg.MaxRoundInterval, defaultMaxRoundInterval)
	l := &Leader{
		cfg:           cfg,
		serverChecker: nameservers.NewChecker(cfg.NameServers, cfg.Node, cfg.Serving, cfg.Now),
	}
	cfg.Node.SetLeaderJobs(l)
	return l
}

// A term holds the jobs of one period of leadership, so that the Leader can pass requests to them.
// The jobs themselves cannot reach the term, and so use only the other jobs that they were given.
// The next leader starts from the replicated state alone.
type term struct {
	*job.Term
	dnsChecker    *checks.Checker
	parents       *nameservers.ParentMonitor
	secondaries   *nameservers.SecondaryMonitor
	webhooks      *webhook.Dispatcher
	keyJob        *keyJob
	watermarkJob  *watermarkJob
	revocationJob *revocationJob
	secretJob     *secretJob
	withdrawalJob *withdrawalJob
	certRenewer   *certRenewer
}

// newTerm creates the jobs for a term that ends with ctx, and gives each the settings and the other
// jobs that it uses. It starts none of them.
func (l *Leader) newTerm(ctx context.Context) *term {
	cfg := l.cfg
	t := job.NewTerm(ctx, cfg.Node, job.Config{
		Logger:           cfg.Logger,
		Now:              cfg.Now,
		MaxRoundInterval: cfg.MaxRoundInterval,
		MinRoundInterval: cfg.MinRoundInterval,
	})
	dnsChecker := checks.New(t, cfg.Checks, &l.checkCounters)
	parents := nameservers.NewParentMonitor(t, l.serverChecker, cfg.Random)
	secondaries := nameservers.NewSecondaryMonitor(t, cfg.NameServers, cfg.Serving, parents)
	servers := serverProgress{serving: cfg.Serving, secondaries: secondaries}
	return &term{
		Term:          t,
		dnsChecker:    dnsChecker,
		parents:       parents,
		secondaries:   secondaries,
		webhooks:      webhook.NewDispatcher(t, cfg.Webhooks),
		keyJob:        newKeyJob(t, cfg.Keyring, dnsChecker, secondaries),
		watermarkJob:  &watermarkJob{term: t, servers: servers},
		revocationJob: newRevocationJob(t, servers, secondaries),
		secretJob:     &secretJob{term: t, keyring: cfg.Keyring, keks: cfg.KEKs, random: cfg.Random},
		withdrawalJob: &withdrawalJob{term: t, memberStatus: cfg.MemberStatus},
		certRenewer: &certRenewer{
			term:        t,
			keyring:     cfg.Keyring,
			serving:     cfg.Serving,
			parents:     parents,
			secondaries: secondaries,
			obtain:      cfg.ObtainCertificate,
			wallClock:   cfg.WallClock,
		},
	}
}

// Lead implements [cluster.LeaderJobs]. It runs all jobs until ctx is done.
func (l *Leader) Lead(ctx context.Context) {
	t := l.newTerm(ctx)
	l.term.Store(t)
	defer l.term.Store(nil)
	t.Repeat(t.keyJob.takeSteps)
	t.Repeat(t.keyJob.publishKeys)
	t.Repeat(t.watermarkJob.record)
	t.Repeat(t.revocationJob.confirm)
	t.Repeat(t.secretJob.renewSecrets)
	t.Repeat(t.secretJob.reseal)
	if l.cfg.MemberStatus != nil {
		t.Go(t.withdrawalJob.run)
	}
	t.dnsChecker.Start()
	t.parents.Start()
	t.webhooks.Start()
	t.secondaries.Start()
	if l.cfg.ObtainCertificate != nil {
		t.Go(t.certRenewer.run)
	}
	t.Wait()
}

// Issues implements [cluster.LeaderJobs]. It returns nil unless this node is the leader.
func (l *Leader) Issues() []cluster.Issue {
	t := l.term.Load()
	if t == nil {
		return nil
	}
	return slices.Concat(t.parents.Issues(t.Now()), t.dnsChecker.Issues(), t.secondaries.Issues(),
		t.watermarkJob.issues(), t.keyJob.issues(), t.keyJob.backlogIssues(), t.certRenewer.issues())
}

// DNSCheckStats returns the statistics of the DNS checks that this node has made.
func (l *Leader) DNSCheckStats() checks.Stats {
	if t := l.term.Load(); t != nil {
		return t.dnsChecker.Stats()
	}
	return l.checkCounters.Stats()
}

// CheckParent compares a platform zone with its parent zone, from this node. See
// [nameservers.Checker.CheckParent].
func (l *Leader) CheckParent(ctx context.Context, apex dnsdata.Name) nameservers.ParentCheck {
	return l.serverChecker.CheckParent(ctx, apex)
}

// CheckServerAddresses queries the addresses of name servers, from this node. See
// [nameservers.Checker.CheckServerAddresses].
func (l *Leader) CheckServerAddresses(ctx context.Context, addresses []netip.Addr) (problems []string) {
	return l.serverChecker.CheckServerAddresses(ctx, addresses)
}
