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

// Node is what the leader needs of a *cluster.Node; see there for the contracts.
type Node interface {
	State() state.State
	ZoneIndex() *zone.Index
	Changed() <-chan struct{}
	ClockTrusted() bool
	Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	WaitApplied(ctx context.Context, index uint64) error
	CallLeader(ctx context.Context, req, reply any) bool
	CallHelper(ctx context.Context, helperIndex int, req, reply any) bool
	SetLeaderJobs(l cluster.LeaderJobs)
}

var _ Node = (*cluster.Node)(nil)

// Serving is what the leader needs of a *cluster.Serving; see there for the contracts.
type ServingNodes interface {
	List() []cluster.Member
	ConfirmApplied(ctx context.Context, m cluster.Member, index uint64) (server string, err error)
}

var _ ServingNodes = (*cluster.ServingNodes)(nil)

// Material is what the leader needs of a *keyring.Maker; see there for the contracts.
type Keyring interface {
	NewRootSecret(random io.Reader) (nodes.PutSecret, error)
	GenerateNextKeys(ctx context.Context, flow fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error)
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plain []byte) (nodes.Secret, error)
}

var _ Keyring = (*keyring.Keyring)(nil)

// Usage is what the leader needs of a *keyusage.Record; see there for the contracts.
type KeyUsage interface {
	KeyReportsAt(ctx context.Context, now int64, refs []keyusage.KeyRef) []keyusage.KeyReport
	FetchedDomains(ctx context.Context, first, until int, since int64) []state.ID
	Signers(ctx context.Context) (list []keyusage.SignerStatus, unreachable []string)
}

var _ KeyUsage = (*keyusage.Tracker)(nil)

// Config is what New needs. Every field is required unless it says otherwise.
type Config struct {
	// Node is this node, which is not started yet.
	Node Node
	// Serving are the nodes that must answer DNS with each change.
	Serving ServingNodes
	// Material makes keys and encrypts secrets.
	Keyring Keyring
	// Usage says which mail servers use which keys.
	KeyUsage KeyUsage
	// KEKs seals private keys anew.
	KEKs keys.KEKStore
	// Customers asks customers' DNS; nil: there are no DNS checks.
	Prober dnscheck.Prober
	// Validates says whether any resolver of this node checks DNSSEC signatures; an error: none
	// answered; nil: nobody does.
	ResolverValidatesDNSSEC func(ctx context.Context) (bool, error)
	// Parent asks what the zone above a platform zone says of it; an error: nobody could be
	// asked. nil: no such asking.
	QueryParent func(ctx context.Context, apex zone.Name) (zone.ParentView, error)
	// Serves asks what answers at an address for a platform zone; nil: nobody asks.
	QueryZoneHost func(ctx context.Context, addr netip.Addr, apex zone.Name) zone.ParentHost
	// Fitting asks the server that signs a platform zone which DS records fit its keys, and which one it wants; nil: nobody asks.
	QueryDS func(ctx context.Context, addr netip.Addr, apex zone.Name) (matching []string, requested string, err error)
	// Deliver sends an event to a webhook; nil: nobody gets any. It returns soon after ctx ends.
	DeliverWebhook func(ctx context.Context, d Delivery) DeliveryResult
	// Notify tells a secondary that a zone changed, and Serial asks it at one of its addresses which
	// serial it has. nil: nobody follows secondaries.
	SendNotify  func(ctx context.Context, s *platform.Secondary, apex zone.Name) error
	QuerySerial func(ctx context.Context, server netip.Addr, s *platform.Secondary, apex zone.Name) (uint32, error)
	// Certify gets a certificate from a CA. nil: there is no public certificate.
	ObtainCertificate func(ctx context.Context, r CertificateRequest) (CertificateResult, error)
	// Logger takes what an operator must know.
	Logger *slog.Logger
	// Now is the clock that says what is due. Required.
	Now func() time.Time
	// Random is the entropy of secrets and nonces. Required.
	Random io.Reader

	// Sleep is the longest pause between two rounds of what is due; 0: ten seconds. Refused is
	// how long a step that was refused is left alone; 0: half a minute.
	MaxRoundInterval, RejectionBackoff time.Duration
	// Idle is the shortest pause between two rounds of any work; 0: each has its own. Tests of years set it.
	MinRoundInterval time.Duration
	// Ask asks a node's DNS server for keys; nil: over TCP.
	QueryTXT func(ctx context.Context, server string, names []zone.Name) ([]zone.TXTAnswer, error)
}

// Leader does the work that no request starts, such as key rotations, while its node leads. Safe
// for concurrent use.
type Leader struct {
	cfg           Config
	term          atomic.Pointer[term] // the one that goes on; nil: none
	parentFlights singleflight.Group   // of parents, by apex; also where this node does not lead
	helperSem     chan struct{}        // one for each DNS check that this node does for the leader
	counts        DNSCheckCounts       // of the terms that ended; mu guards it
	mu            sync.Mutex

	waitPolicies map[waitReason]waitPolicy // never changed while it leads
}

var _ cluster.LeaderJobs = (*Leader)(nil)

// New gives a node its leader.
func New(cfg Config) (*Leader, error) {
	switch {
	case cfg.Node == nil:
		return nil, errors.New("making leader: Node is not set")
	case cfg.Serving == nil:
		return nil, errors.New("making leader: Serving is not set")
	case cfg.Keyring == nil:
		return nil, errors.New("making leader: Material is not set")
	case cfg.KeyUsage == nil:
		return nil, errors.New("making leader: Usage is not set")
	case cfg.KEKs == nil:
		return nil, errors.New("making leader: KEKs is not set")
	case cfg.Logger == nil:
		return nil, errors.New("making leader: Logger is not set")
	case cfg.Now == nil:
		return nil, errors.New("making leader: Now is not set")
	case cfg.Random == nil:
		return nil, errors.New("making leader: Random is not set")
	}
	if cfg.MaxRoundInterval == 0 {
		cfg.MaxRoundInterval = defaultMaxRoundInterval
	}
	if cfg.RejectionBackoff == 0 {
		cfg.RejectionBackoff = defaultRejectionBackoff
	}
	l := &Leader{cfg: cfg, helperSem: make(chan struct{}, maxConcurrentHelperChecks), waitPolicies: defaultWaitPolicies()}
	cfg.Node.SetLeaderJobs(l)
	return l, nil
}

// term is a leader's work and memory, from its election until another node leads. The next leader
// begins with the replicated state alone.
type term struct {
	Config
	leader      *Leader
	ctx         context.Context
	wg          sync.WaitGroup
	rotator     *rotator
	dnsChecker  *dnsChecker
	parents     *parentChecker
	propagation *propagationChecker
	webhooks    *webhookDispatcher
	secondaries *secondaryMonitor
	revokedKeys *revokedKeyMonitor
	certRenewer *certRenewer
	waits       waitTracker
}

// Lead implements cluster.Leader.
func (l *Leader) Lead(ctx context.Context) {
	t := &term{Config: l.cfg, leader: l, ctx: ctx}
	if t.QueryTXT == nil {
		client := zone.NewClient(t.Node.ZoneIndex())
		defer client.Close()
		t.QueryTXT = client.QueryTXT
	}
	t.rotator, t.propagation = newRotator(t), &propagationChecker{term: t, waits: make(map[propagationKey]PropagationWait)}
	t.dnsChecker, t.parents, t.webhooks, t.secondaries = newDNSChecker(t), &parentChecker{term: t}, newWebhookDispatcher(t), newSecondaryMonitor(t)
	t.revokedKeys, t.certRenewer = newRevokedKeyMonitor(t), &certRenewer{term: t}
	l.term.Store(t)
	defer l.endTerm(t)
	t.wg.Go(t.rotator.run)
	t.wg.Go(t.rotator.runConfirmations)
	t.wg.Go(t.rotator.runRevocations)
	t.wg.Go(t.rotator.runBulkRotations)
	t.wg.Go(t.rotator.runReseal)
	t.wg.Go(t.revokedKeys.run)
	if t.Prober != nil {
		t.wg.Go(t.dnsChecker.run)
		if t.ResolverValidatesDNSSEC != nil {
			t.wg.Go(t.dnsChecker.monitorResolvers)
		}
	}
	if t.QueryParent != nil {
		t.wg.Go(t.parents.run)
	}
	if t.DeliverWebhook != nil {
		t.wg.Go(t.webhooks.run)
	}
	if t.SendNotify != nil && t.QuerySerial != nil {
		t.wg.Go(t.secondaries.run)
	}
	if t.ObtainCertificate != nil {
		t.wg.Go(t.certRenewer.run)
	}
	t.wg.Wait()
}

// sleep waits, and says whether the term goes on.
func (t *term) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-t.ctx.Done():
		return false
	}
}

// ended keeps what is counted over all terms.
func (l *Leader) endTerm(t *term) {
	l.mu.Lock() // so that nobody reads the counts without those of this term
	defer l.mu.Unlock()
	l.term.Store(nil)
	l.counts = l.counts.plus(t.dnsChecker.currentCounts())
}

// question is what another node asks the leader. Without Subject, it is which nodes a domain's standby
// keys wait for.
type leaderRequest struct {
	Domain  state.ID    `cbor:"1,keyasint"`
	Kind    requestKind `cbor:"2,keyasint"`
	Webhook string      `cbor:"3,keyasint,omitempty"`
	// Found is what the asking node saw in the domain's DNS.
	Result *DNSCheckStatus `cbor:"4,keyasint,omitempty"`
	// Domains are those of a question about several.
	Domains []state.ID `cbor:"5,keyasint,omitempty"`
}

type requestKind uint8

const (
	requestLastDNSCheck    requestKind = 1 // the last DNS check of the domain
	requestCheckSoon       requestKind = 2 // to check it soon
	requestConfirmMissing  requestKind = 3 // to believe bad news that waits
	requestWebhookAttempts requestKind = 4 // the last deliveries to a webhook
	requestSecondaryStates requestKind = 5 // what secondaries have
	requestRevokedKeyUses  requestKind = 6 // who may sign with keys that ended
	requestStoreDNSCheck   requestKind = 7 // to remember what the asking node saw in the domain's DNS
	requestLastDNSChecks   requestKind = 8 // the last check of each of several domains
	requestSuspectDomains  requestKind = 9 // verified domains with trouble that their state does not show
)

// Answer implements cluster.Leader.
func (l *Leader) HandleLeaderCall(body []byte) (any, error) {
	var req leaderRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, err
	}
	t := l.term.Load()
	if t == nil {
		return nil, errors.New("this node does not lead")
	}
	return t.handleRequest(req), nil
}

// answer answers a question of another node, or of the API here.
func (t *term) handleRequest(req leaderRequest) any {
	switch req.Kind {
	case requestLastDNSCheck:
		return t.dnsChecker.checkStatus(req.Domain)
	case requestCheckSoon:
		t.dnsChecker.boost(req.Domain)
		return struct{}{}
	case requestStoreDNSCheck:
		t.dnsChecker.storeRemoteResult(req.Domain, req.Result)
		return struct{}{}
	case requestLastDNSChecks:
		list := make([]DNSCheckStatus, len(req.Domains))
		for i, id := range req.Domains {
			list[i] = t.dnsChecker.checkStatus(id)
		}
		return list
	case requestSuspectDomains:
		return t.dnsChecker.suspectDomains()
	case requestWebhookAttempts:
		return t.webhooks.recentAttempts(req.Webhook)
	case requestConfirmMissing:
		return t.dnsChecker.releasePreserved()
	case requestSecondaryStates:
		return t.secondaries.listStates()
	case requestRevokedKeyUses:
		return t.revokedKeys.currentUses()
	}
	return t.propagation.listWaits(req.Domain)
}

// askLeader answers a question about the leader's work on any node. ok is false if no leader answers.
func callLeader[T any](ctx context.Context, l *Leader, req leaderRequest) (reply T, ok bool) {
	if t := l.term.Load(); t != nil {
		reply, ok = t.handleRequest(req).(T)
		return reply, ok
	}
	ok = l.cfg.Node.CallLeader(ctx, req, &reply)
	return reply, ok
}

// askHere answers a question on the leader alone, for metrics. Other nodes have nothing to say.
func callIfLeader[T any](l *Leader, req leaderRequest) (reply T) {
	if t := l.term.Load(); t != nil {
		reply, _ = t.handleRequest(req).(T)
	}
	return reply
}

var errNoDomain = errors.New("there is no such domain")

// Help implements cluster.Leader: it does a second check of a customer's DNS.
func (l *Leader) HandleHelperCall(ctx context.Context, body []byte) (any, error) {
	var req helperRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, err
	}
	if req.Zone != "" {
		return helperReply{ZoneResolves: l.CheckParent(ctx, req.Zone).resolvable}, nil
	}
	if l.cfg.Prober == nil {
		return nil, errors.New("this node does not ask customers' DNS")
	}
	return l.serveHelperCheck(ctx, req)
}

// Waiting asks the leader which nodes a domain's standbys wait for; nothing where
// there is no leader to ask.
func (l *Leader) DomainPropagationWaits(ctx context.Context, id state.ID) []PropagationWait {
	list, _ := callLeader[[]PropagationWait](ctx, l, leaderRequest{Domain: id})
	return list
}

// PropagationWaits are all that this node waits for as the leader, for metrics.
func (l *Leader) PropagationWaits() []PropagationWait {
	return callIfLeader[[]PropagationWait](l, leaderRequest{})
}

// checksLate is when DNS checks are too late. Those of 5,000 new customers at one DNS host are ten minutes late.
const maxDNSCheckLag = 20 * time.Minute

// Wrong implements cluster.Leader.
func (l *Leader) Issues() []cluster.Issue {
	t := l.term.Load()
	if t == nil {
		return nil
	}
	list := t.parents.issues(t.Now())
	add := func(code, text string) {
		if text != "" {
			list = append(list, cluster.Issue{Code: code, Message: text})
		}
	}
	customers, resolvers := t.dnsChecker.problems()
	add("rotation", strings.Join(t.rotator.problems(), "; "))
	add("customer_dns", customers)
	add("resolvers", resolvers)
	list = slices.Concat(list, t.secondaries.issues(), t.revokedKeys.issues(), t.waits.issues(l.waitPolicies, t.Now().Unix()))
	list = append(list, laggingSignerIssues(l.laggingSigners(t))...)
	if since := t.dnsChecker.prober.isolatedSince(); since != 0 && t.Now().Unix()-since >= waitIssueSeconds/2 {
		list = append(list, cluster.Issue{Code: "no_dns", Since: since, Message: "this node reaches no customer's name server, and another node does"})
	}
	if lag := t.dnsChecker.currentLag(); lag > maxDNSCheckLag {
		add("dns_checks_late", fmt.Sprintf("DNS checks of new customers are %s late", lag.Round(time.Minute)))
	}
	add("public_certificate", t.certRenewer.problem())
	return list
}
