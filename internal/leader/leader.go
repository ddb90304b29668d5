package leader

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fxamacker/cbor/v2"
	"golang.org/x/sync/singleflight"

	"authd/cluster"
	"authd/internal/dnscheck"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Node is the part of [cluster.Node] that the leader's jobs use. See that type for the contracts.
type Node interface {
	State() state.State
	StateChanged() <-chan struct{}
	Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	WaitApplied(ctx context.Context, index uint64) error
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
	// Prober queries customers' DNS. If it is nil, there are no DNS checks.
	Prober dnscheck.Prober
	// ProbeResolvers reports whether any of this node's resolvers validates DNSSEC signatures, and
	// makes Prober avoid the silent ones. Its error names each one that fails, even if another
	// validates. If it is nil, the resolvers are not checked.
	ProbeResolvers func(ctx context.Context) (bool, error)
	// QueryParentZone fetches the delegation of a platform zone from its parent zone. It returns an
	// error if no server could be queried. If it is nil, delegations are not checked.
	QueryParentZone func(ctx context.Context, apex dnsdata.Name) (zone.ParentView, error)
	// QueryZoneHost queries the server at addr for a platform zone's SOA record. It may be nil.
	QueryZoneHost func(ctx context.Context, addr netip.Addr, apex dnsdata.Name) zone.ParentHost
	// IsHiddenByNAT reports whether addr may be a public address of this node's own NAT router,
	// which need not be reachable from behind it. It may be nil.
	IsHiddenByNAT func(addr netip.Addr) bool
	// QueryDS fetches a platform zone's DNSSEC keys from the server at addr. It returns the DS
	// records that match them, and the one that the server wants the parent to publish. It may be
	// nil.
	QueryDS func(ctx context.Context, addr netip.Addr, apex dnsdata.Name) (matching []string, requested string, err error)
	// DeliverWebhook sends an event to a webhook. It must return soon after ctx is done. If it is
	// nil, no webhooks are delivered.
	DeliverWebhook func(ctx context.Context, d WebhookDelivery) webhook.Result
	// SendNotify tells a secondary that a zone has changed, and QuerySerial returns the zone's
	// serial at one of the secondary's addresses. If either is nil, secondaries are not monitored.
	SendNotify  func(ctx context.Context, s *platform.Secondary, apex dnsdata.Name) error
	QuerySerial func(ctx context.Context, server netip.Addr, s *platform.Secondary, apex dnsdata.Name) (uint32, error)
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
	// checkScale, if nonzero, divides the capacity of DNS checks, so that each domain of a test stands
	// for that many.
	checkScale int
}

// A Leader runs background jobs, such as key rotation, while its node is the Raft leader. Every
// node has one, and its query methods work on any node. It is safe for concurrent use.
type Leader struct {
	cfg                Config
	term               atomic.Pointer[term] // the current term, or nil if this node is not the leader
	parentCheckFlights singleflight.Group   // deduplicates parent checks by apex, on any node
	checkCounts        [numCheckResults]atomic.Uint64
	reachedAddrs       sync.Map // the set of the nodes' name server addresses that have answered a parent check
}

// New returns a Leader and registers it with cfg.Node.
func New(cfg Config) *Leader {
	cfg.MaxRoundInterval = cmp.Or(cfg.MaxRoundInterval, defaultMaxRoundInterval)
	l := &Leader{cfg: cfg}
	cfg.Node.SetLeaderJobs(l)
	return l
}

// A term holds the jobs and in-memory data of one period of leadership. The next leader starts from
// the replicated state alone.
type term struct {
	Config
	leader            *Leader
	ctx               context.Context
	wg                sync.WaitGroup
	keyJob            *keyJob
	watermarkJob      *watermarkJob
	resealCursor      state.ID // the next domain to reseal
	dnsChecker        *dnsChecker
	parentChecker     *parentChecker
	webhookDispatcher *webhookDispatcher
	secondaryMonitor  *secondaryMonitor
	certRenewer       *certRenewer
}

// Lead implements [cluster.LeaderJobs]. It runs all jobs until ctx is done.
func (l *Leader) Lead(ctx context.Context) {
	t := &term{Config: l.cfg, leader: l, ctx: ctx}
	t.keyJob = newKeyJob(t)
	t.watermarkJob = &watermarkJob{term: t}
	t.dnsChecker = newDNSChecker(t)
	t.parentChecker = &parentChecker{term: t}
	t.webhookDispatcher = newWebhookDispatcher(t)
	t.secondaryMonitor = newSecondaryMonitor(t)
	t.certRenewer = &certRenewer{term: t}
	l.term.Store(t)
	defer l.term.Store(nil)
	t.repeat(t.keyJob.takeSteps)
	t.repeat(t.keyJob.publishKeys)
	t.repeat(t.watermarkJob.record)
	t.repeat(newRevocationJob(t).confirm)
	t.repeat(t.renewSecrets)
	t.repeat(t.reseal)
	if t.MemberStatus != nil {
		t.wg.Go((&withdrawalJob{term: t}).run)
	}
	if t.Prober != nil {
		t.wg.Go(t.dnsChecker.run)
		if t.ProbeResolvers != nil {
			t.wg.Go(t.dnsChecker.monitorResolvers)
		}
	}
	if t.QueryParentZone != nil {
		t.wg.Go(t.parentChecker.run)
	}
	if t.DeliverWebhook != nil {
		t.wg.Go(t.webhookDispatcher.run)
	}
	if t.SendNotify != nil && t.QuerySerial != nil {
		t.wg.Go(t.secondaryMonitor.run)
	}
	if t.ObtainCertificate != nil {
		t.wg.Go(t.certRenewer.run)
	}
	t.wg.Wait()
}

const (
	// keyActor names the jobs for keys and secrets in the audit log.
	keyActor = "key-rotator"
	// proposeTimeout limits one Raft proposal.
	proposeTimeout = time.Minute
	// minIdlePause keeps each log entry from starting a round of every job.
	minIdlePause            = 100 * time.Millisecond
	defaultMaxRoundInterval = 10 * time.Second
)

// repeat starts a job that calls round until the term ends. If round returns 0, it has more to do.
// Otherwise the job waits for that long, or until the state changes.
func (t *term) repeat(round func(state.State) time.Duration) {
	t.wg.Go(func() {
		for t.ctx.Err() == nil {
			changed := t.Node.StateChanged()
			delay := round(t.Node.State())
			if delay == 0 {
				continue
			}
			due := time.After(min(max(delay, t.MinRoundInterval), t.MaxRoundInterval))
			t.waitForChange(changed, due)
		}
	})
}

// waitForChange waits for minIdlePause, and then for either channel.
func (t *term) waitForChange(changed <-chan struct{}, due <-chan time.Time) {
	t.sleep(minIdlePause)
	select {
	case <-changed:
	case <-due:
	case <-t.ctx.Done():
	}
}

// commit proposes commands as one log entry, and returns its index. A rejection is an error.
func (t *term) commit(actor cluster.Actor, commands ...state.Command) (uint64, error) {
	ctx, cancel := context.WithTimeout(t.ctx, proposeTimeout)
	defer cancel()
	results, index, err := t.Node.Propose(ctx, actor, commands...)
	for _, r := range results {
		if err == nil && r.Rejection != nil {
			err = r.Rejection
		}
	}
	return index, err
}

// propose proposes commands as one log entry. It returns nil if there are none, or if the entry may
// not have been committed.
func (t *term) propose(actor string, commands ...state.Command) []state.Result {
	if len(commands) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(t.ctx, proposeTimeout)
	defer cancel()
	results, _, err := t.Node.Propose(ctx, cluster.Actor{ID: actor}, commands...)
	if err != nil && t.ctx.Err() == nil {
		t.Logger.Info("commands not confirmed; the leader will retry", "job", actor, "error", err)
	}
	return results
}

// sleep waits for d. It returns false if the term ends first.
func (t *term) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-t.ctx.Done():
		return false
	}
}

// A leaderRequest is a request from any node to the leader's jobs.
type leaderRequest struct {
	Domain  state.ID          `cbor:"1,keyasint"`
	Kind    leaderRequestKind `cbor:"2,keyasint"`
	Webhook string            `cbor:"3,keyasint,omitempty"`
}

// A leaderRequestKind selects the operation of a leaderRequest.
type leaderRequestKind uint8

const (
	requestVerify          leaderRequestKind = 1 // check the domain now
	requestDNSCheckSoon    leaderRequestKind = 2 // check the domain soon
	requestWebhookAttempts leaderRequestKind = 3 // get a webhook's recent deliveries
	requestSecondaryStates leaderRequestKind = 4 // get the secondaries' serials
	requestLastDNSCheck    leaderRequestKind = 5 // get the time of the domain's last check
)

// HandleLeaderCall implements [cluster.LeaderJobs]. It serves a request from another node.
func (l *Leader) HandleLeaderCall(ctx context.Context, body []byte) (any, error) {
	var req leaderRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, err
	}
	t := l.term.Load()
	if t == nil {
		return nil, errors.New("this node is not the leader")
	}
	if req.Kind == requestVerify {
		return t.dnsChecker.verify(ctx, req.Domain), nil
	}
	return t.handleRequest(req), nil
}

// handleRequest serves a request from another node or from the local API server.
func (t *term) handleRequest(req leaderRequest) any {
	switch req.Kind {
	case requestDNSCheckSoon:
		t.dnsChecker.checkSoon(req.Domain)
		return struct{}{}
	case requestLastDNSCheck:
		return t.dnsChecker.lastSeen(req.Domain)
	case requestWebhookAttempts:
		return t.webhookDispatcher.recentAttempts(req.Webhook)
	case requestSecondaryStates:
		return t.secondaryMonitor.listStates()
	}
	return nil
}

// leaderCallTimeout limits a request that the leader answers from its memory.
const leaderCallTimeout = time.Second

// callLeader sends req to the leader, which may be this node, and returns the reply. If no leader
// answers, ok is false.
func callLeader[T any](ctx context.Context, l *Leader, req leaderRequest) (reply T, ok bool) {
	if t := l.term.Load(); t != nil {
		reply, ok = t.handleRequest(req).(T)
		return reply, ok
	}
	ctx, cancel := context.WithTimeout(ctx, leaderCallTimeout)
	defer cancel()
	ok = l.cfg.Node.CallLeader(ctx, req, &reply)
	return reply, ok
}

// HandleHelperCall implements [cluster.LeaderJobs]. It tells the leader whether a platform zone
// resolves from this node.
func (l *Leader) HandleHelperCall(ctx context.Context, body []byte) (any, error) {
	var name string
	if err := cbor.Unmarshal(body, &name); err != nil {
		return nil, err
	}
	apex, err := dnsdata.ParseName(name)
	if err != nil {
		return nil, err
	}
	return l.CheckParent(ctx, apex).wasAnswered(), nil
}

// Issues implements [cluster.LeaderJobs]. It returns nil unless this node is the leader.
func (l *Leader) Issues() []cluster.Issue {
	t := l.term.Load()
	if t == nil {
		return nil
	}
	return slices.Concat(t.parentChecker.issues(t.Now()), t.dnsChecker.issues(), t.secondaryMonitor.issues(),
		t.watermarkJob.issues(), t.keyJob.issues(), t.keyJob.backlogIssues(), t.certRenewer.issues())
}
