package leader

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fxamacker/cbor/v2"
	"golang.org/x/sync/singleflight"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/keyring"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/internal/dnscheck"
	"authd/keys"
	"authd/zone"
)

// Node is the part of [cluster.Node] that the leader's jobs use. See that type for the contracts.
type Node interface {
	State() state.State
	ZoneIndex() *zone.Index
	StateChanged() <-chan struct{}
	Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	WaitApplied(ctx context.Context, index uint64) error
	CallLeader(ctx context.Context, req, reply any) bool
	CallHelperNode(ctx context.Context, helperIndex int, req, reply any) bool
	SetLeaderJobs(l cluster.LeaderJobs)
}

var _ Node = (*cluster.Node)(nil)

// ServingNodes is the part of [cluster.ServingNodes] that the leader's jobs use. See that type for
// the contracts.
type ServingNodes interface {
	List() []cluster.Member
	ConfirmApplied(ctx context.Context, m cluster.Member, index uint64) (server string, err error)
}

var _ ServingNodes = (*cluster.ServingNodes)(nil)

// Keyring is the part of [keyring.Keyring] that the leader's jobs use. See that type for the
// contracts.
type Keyring interface {
	NewRootSecret(random io.Reader) (nodes.PutSecret, error)
	GenerateNextKeys(ctx context.Context, flow fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error)
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plain []byte) (nodes.Secret, error)
}

var _ Keyring = (*keyring.Keyring)(nil)

// KeyUsage is the part of [keyusage.Tracker] that the leader's jobs use. See that type for the
// contracts.
type KeyUsage interface {
	KeyReports(ctx context.Context, refs []keyusage.KeyRef) []keyusage.KeyReport
	DomainsWithKeyFetches(ctx context.Context, first, until int, since int64) []state.ID
	Signers(ctx context.Context) (list []keyusage.SignerStatus, unreachable []string)
}

var _ KeyUsage = (*keyusage.Tracker)(nil)

// Config configures a [Leader]. All fields are required unless noted otherwise.
type Config struct {
	// Node is the local node, which must not have been started yet.
	Node Node
	// Serving tracks the nodes that must serve each change over DNS.
	Serving ServingNodes
	// Keyring generates keys and encrypts secrets.
	Keyring Keyring
	// KeyUsage reports which mail servers use which keys.
	KeyUsage KeyUsage
	// KEKs holds the key-encryption keys that are used to reseal private keys.
	KEKs keys.KEKStore
	// Prober queries customers' DNS. If it is nil, there are no DNS checks.
	Prober dnscheck.Prober
	// ResolverValidatesDNSSEC reports whether any of this node's resolvers validates DNSSEC
	// signatures. It returns an error if none answers. If it is nil, the resolvers are not checked.
	ResolverValidatesDNSSEC func(ctx context.Context) (bool, error)
	// QueryParentZone fetches the delegation of a platform zone from its parent zone. It returns an
	// error if no server could be queried. If it is nil, delegations are not checked.
	QueryParentZone func(ctx context.Context, apex zone.Name) (zone.ParentView, error)
	// QueryZoneHost queries the server at addr for a platform zone's SOA record. It may be nil.
	QueryZoneHost func(ctx context.Context, addr netip.Addr, apex zone.Name) zone.ParentHost
	// QueryDS fetches a platform zone's DNSSEC keys from the server at addr. It returns the DS
	// records that match them, and the one that the server wants the parent to publish. It may be
	// nil.
	QueryDS func(ctx context.Context, addr netip.Addr, apex zone.Name) (matching []string, requested string, err error)
	// DeliverWebhook sends an event to a webhook. It must return soon after ctx is done. If it is
	// nil, no webhooks are delivered.
	DeliverWebhook func(ctx context.Context, d WebhookDelivery) WebhookDeliveryResult
	// SendNotify tells a secondary that a zone has changed, and QuerySerial returns the zone's
	// serial at one of the secondary's addresses. If either is nil, secondaries are not monitored.
	SendNotify  func(ctx context.Context, s *platform.Secondary, apex zone.Name) error
	QuerySerial func(ctx context.Context, server netip.Addr, s *platform.Secondary, apex zone.Name) (uint32, error)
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

	// MaxRotatorRoundInterval is the longest time between two rounds of due tasks; zero means 10
	// seconds. RejectionBackoff is the delay before a rejected step is proposed again; zero means
	// 30 seconds.
	MaxRotatorRoundInterval, RejectionBackoff time.Duration
	// minRoundInterval, if nonzero, slows down the jobs that poll more often than that. Tests that
	// simulate years set it.
	minRoundInterval time.Duration
	// QueryTXT queries a DNS server for key records. If it is nil, a TCP client is used.
	QueryTXT func(ctx context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error)
}

// A Leader runs background jobs, such as key rotation, while its node is the Raft leader. Every
// node has one, and its query methods work on any node. It is safe for concurrent use.
type Leader struct {
	cfg                  Config
	term                 atomic.Pointer[term] // the current term, or nil if this node is not the leader
	parentCheckFlights   singleflight.Group   // deduplicates parent checks by apex, on any node
	helperCheckSemaphore chan struct{}        // limits the DNS checks that this node runs for the leader
	pastTermsCheckCounts DNSCheckCounts       // totals of finished terms; guarded by mu
	mu                   sync.Mutex

	waitPolicies map[waitReason]waitPolicy // read-only during a term
}

var _ cluster.LeaderJobs = (*Leader)(nil)

// New returns a Leader and registers it with cfg.Node.
func New(cfg Config) (*Leader, error) {
	switch {
	case cfg.Node == nil:
		return nil, errors.New("creating leader: Node is not set")
	case cfg.Serving == nil:
		return nil, errors.New("creating leader: Serving is not set")
	case cfg.Keyring == nil:
		return nil, errors.New("creating leader: Keyring is not set")
	case cfg.KeyUsage == nil:
		return nil, errors.New("creating leader: KeyUsage is not set")
	case cfg.KEKs == nil:
		return nil, errors.New("creating leader: KEKs is not set")
	case cfg.Logger == nil:
		return nil, errors.New("creating leader: Logger is not set")
	case cfg.Now == nil:
		return nil, errors.New("creating leader: Now is not set")
	case cfg.Random == nil:
		return nil, errors.New("creating leader: Random is not set")
	}
	if cfg.MaxRotatorRoundInterval == 0 {
		cfg.MaxRotatorRoundInterval = defaultMaxRoundInterval
	}
	if cfg.RejectionBackoff == 0 {
		cfg.RejectionBackoff = defaultRejectedStepBackoff
	}
	l := &Leader{cfg: cfg, helperCheckSemaphore: make(chan struct{}, maxConcurrentHelperDNSChecks), waitPolicies: defaultWaitPolicies()}
	cfg.Node.SetLeaderJobs(l)
	return l, nil
}

// A term holds the jobs and in-memory data of one period of leadership. The next leader starts from
// the replicated state alone.
type term struct {
	Config
	leader             *Leader
	ctx                context.Context
	wg                 sync.WaitGroup
	rotator            *rotator
	dnsChecker         *dnsChecker
	parentChecker      *parentChecker
	propagationChecker *propagationChecker
	webhookDispatcher  *webhookDispatcher
	secondaryMonitor   *secondaryMonitor
	revokedKeyMonitor  *revokedKeyMonitor
	certRenewer        *certRenewer
	waits              waitTracker
}

// Lead implements [cluster.LeaderJobs]. It runs all jobs until ctx is done.
func (l *Leader) Lead(ctx context.Context) {
	t := &term{Config: l.cfg, leader: l, ctx: ctx}
	if t.QueryTXT == nil {
		client := zone.NewClient(t.Node.ZoneIndex())
		defer client.Close()
		t.QueryTXT = client.QueryTXT
	}
	t.rotator = newRotator(t)
	t.propagationChecker = &propagationChecker{term: t, waits: make(map[propagationWaitKey]PropagationWait)}
	t.dnsChecker = newDNSChecker(t)
	t.parentChecker = &parentChecker{term: t}
	t.webhookDispatcher = newWebhookDispatcher(t)
	t.secondaryMonitor = newSecondaryMonitor(t)
	t.revokedKeyMonitor = newRevokedKeyMonitor(t)
	t.certRenewer = &certRenewer{term: t}
	l.term.Store(t)
	defer l.endTerm(t)
	t.wg.Go(t.rotator.run)
	t.wg.Go(t.rotator.runPropagationConfirmations)
	t.wg.Go(t.rotator.runRevocations)
	t.wg.Go(t.rotator.runBulkRotations)
	t.wg.Go(t.rotator.runReseal)
	t.wg.Go(t.revokedKeyMonitor.run)
	if t.Prober != nil {
		t.wg.Go(t.dnsChecker.run)
		if t.ResolverValidatesDNSSEC != nil {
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

// sleep waits for d. It returns false if the term ends first.
func (t *term) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-t.ctx.Done():
		return false
	}
}

// endTerm clears the current term and adds its DNS check counts to the totals.
func (l *Leader) endTerm(t *term) {
	l.mu.Lock() // readers must not see the totals without this term's counts
	defer l.mu.Unlock()
	l.term.Store(nil)
	l.pastTermsCheckCounts = l.pastTermsCheckCounts.plus(t.dnsChecker.currentCounts())
}

// A leaderRequest is a request from any node to the leader's jobs. A zero Kind asks which nodes a
// domain's standby keys are waiting for.
type leaderRequest struct {
	Domain  state.ID          `cbor:"1,keyasint"`
	Kind    leaderRequestKind `cbor:"2,keyasint"`
	Webhook string            `cbor:"3,keyasint,omitempty"`
	// Result is the sender's own DNS check of the domain, for requestStoreDNSCheck.
	Result *DNSCheckStatus `cbor:"4,keyasint,omitempty"`
	// Domains lists the domains for requestLastDNSChecks.
	Domains []state.ID `cbor:"5,keyasint,omitempty"`
}

// A leaderRequestKind selects the operation of a leaderRequest.
type leaderRequestKind uint8

const (
	requestLastDNSCheck          leaderRequestKind = 1 // get the domain's last DNS check
	requestDNSCheckSoon          leaderRequestKind = 2 // check the domain soon
	requestConfirmMissingRecords leaderRequestKind = 3 // accept failures held by self-preservation
	requestWebhookAttempts       leaderRequestKind = 4 // get a webhook's recent deliveries
	requestSecondaryStates       leaderRequestKind = 5 // get the secondaries' serials
	requestRevokedKeyUses        leaderRequestKind = 6 // get the signers that may use revoked keys
	requestStoreDNSCheck         leaderRequestKind = 7 // cache the sender's DNS check of the domain
	requestLastDNSChecks         leaderRequestKind = 8 // get the last DNS checks of several domains
	requestSuspectDomains        leaderRequestKind = 9 // get verified domains with unconfirmed problems
)

// HandleLeaderCall implements [cluster.LeaderJobs]. It serves a request from another node.
func (l *Leader) HandleLeaderCall(body []byte) (any, error) {
	var req leaderRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, err
	}
	t := l.term.Load()
	if t == nil {
		return nil, errors.New("this node is not the leader")
	}
	return t.handleRequest(req), nil
}

// handleRequest serves a request from another node or from the local API server.
func (t *term) handleRequest(req leaderRequest) any {
	switch req.Kind {
	case requestLastDNSCheck:
		return t.dnsChecker.checkStatus(req.Domain)
	case requestDNSCheckSoon:
		t.dnsChecker.startFrequentChecks(req.Domain)
		return struct{}{}
	case requestStoreDNSCheck:
		t.dnsChecker.cacheOtherNodesCheck(req.Domain, req.Result)
		return struct{}{}
	case requestLastDNSChecks:
		list := make([]DNSCheckStatus, len(req.Domains))
		for i, id := range req.Domains {
			list[i] = t.dnsChecker.checkStatus(id)
		}
		return list
	case requestSuspectDomains:
		return t.dnsChecker.domainsWithUnconfirmedProblems()
	case requestWebhookAttempts:
		return t.webhookDispatcher.recentAttempts(req.Webhook)
	case requestConfirmMissingRecords:
		return t.dnsChecker.releaseHeldFailures()
	case requestSecondaryStates:
		return t.secondaryMonitor.listStates()
	case requestRevokedKeyUses:
		return t.revokedKeyMonitor.currentUses()
	}
	return t.propagationChecker.listWaits(req.Domain)
}

// callLeader sends req to the leader, which may be this node, and returns the reply. If no leader
// answers, ok is false.
func callLeader[T any](ctx context.Context, l *Leader, req leaderRequest) (reply T, ok bool) {
	if t := l.term.Load(); t != nil {
		reply, ok = t.handleRequest(req).(T)
		return reply, ok
	}
	ok = l.cfg.Node.CallLeader(ctx, req, &reply)
	return reply, ok
}

// serveLocallyIfLeader serves req if this node is the leader, and otherwise returns the zero value.
// It is for metrics that only the leader exports.
func serveLocallyIfLeader[T any](l *Leader, req leaderRequest) (reply T) {
	if t := l.term.Load(); t != nil {
		reply, _ = t.handleRequest(req).(T)
	}
	return reply
}

var errDomainNotFound = errors.New("no such domain")

// HandleHelperCall implements [cluster.LeaderJobs]. It repeats a check of a customer's domain or of
// a platform zone on behalf of the leader.
func (l *Leader) HandleHelperCall(ctx context.Context, body []byte) (any, error) {
	var req helperCheckRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, err
	}
	if req.Zone != "" {
		return helperCheckReply{ZoneResolves: l.CheckParent(ctx, req.Zone).resolvable}, nil
	}
	if l.cfg.Prober == nil {
		return nil, errors.New("DNS checks are disabled on this node")
	}
	return l.serveHelperCheck(ctx, req)
}

// DomainPropagationWaits asks the leader which nodes and secondaries a domain's standby keys are
// waiting for. It returns nil if no leader answers.
func (l *Leader) DomainPropagationWaits(ctx context.Context, id state.ID) []PropagationWait {
	list, _ := callLeader[[]PropagationWait](ctx, l, leaderRequest{Domain: id})
	return list
}

// PropagationWaits returns the propagation waits of all domains, for metrics. It returns nil unless
// this node is the leader.
func (l *Leader) PropagationWaits() []PropagationWait {
	return serveLocallyIfLeader[[]PropagationWait](l, leaderRequest{})
}

// maxDNSCheckLag is how long DNS checks may be overdue before that is an issue. For comparison,
// 5,000 new customers at one DNS provider cause a lag of ten minutes.
const maxDNSCheckLag = 20 * time.Minute

// Issues implements [cluster.LeaderJobs]. It returns nil unless this node is the leader.
func (l *Leader) Issues() []cluster.Issue {
	t := l.term.Load()
	if t == nil {
		return nil
	}
	list := t.parentChecker.issues(t.Now())
	add := func(code, text string) {
		if text != "" {
			list = append(list, cluster.Issue{Code: code, Message: text})
		}
	}
	addError := func(code string, err error) {
		if err != nil {
			add(code, err.Error())
		}
	}
	add("rotation_blocked", strings.Join(t.rotator.problems(), "; "))
	addError("mass_dns_check_failure", t.dnsChecker.selfPreservationError())
	addError("resolvers_not_validating", t.dnsChecker.resolverError())
	list = slices.Concat(list, t.secondaryMonitor.issues(), t.revokedKeyMonitor.issues(), t.waits.issues(l.waitPolicies, t.Now().Unix()))
	list = append(list, laggingSignerIssues(l.retiredKeyCountsBySigner(t))...)
	if since := t.dnsChecker.prober.nodeIsolatedSince(); since != 0 && t.Now().Unix()-since >= secondsUntilWaitIssue/2 {
		list = append(list, cluster.Issue{Code: "outbound_dns_blocked", Since: since, Message: "this node cannot reach any customer's name servers, although another node can"})
	}
	if lag := t.dnsChecker.currentLag(); lag > maxDNSCheckLag {
		add("dns_checks_delayed", fmt.Sprintf("DNS checks of new domains are delayed by %s", lag.Round(time.Minute)))
	}
	addError("acme_renewal_failed", t.certRenewer.lastError())
	return list
}
