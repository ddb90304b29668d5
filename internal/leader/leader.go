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
	Propose(ctx context.Context, who cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	WaitApplied(ctx context.Context, index uint64) error
	CallLeader(ctx context.Context, ask, reply any) bool
	CallHelper(ctx context.Context, turn int, ask, reply any) bool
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
	GenerateNextKeys(ctx context.Context, of fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error)
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plain []byte) (nodes.Secret, error)
}

var _ Keyring = (*keyring.Keyring)(nil)

// Usage is what the leader needs of a *keyusage.Record; see there for the contracts.
type KeyUsage interface {
	KeyReportsAt(ctx context.Context, now int64, of []keyusage.KeyRef) []keyusage.KeyReport
	FetchedDomains(ctx context.Context, first, until int, since int64) []state.ID
	Signers(ctx context.Context) (list []keyusage.SignerStatus, silent []string)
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
	QueryZoneHost func(ctx context.Context, at netip.Addr, apex zone.Name) zone.ParentHost
	// Fitting asks the server that signs a platform zone which DS records fit its keys, and which one it wants; nil: nobody asks.
	QueryDS func(ctx context.Context, at netip.Addr, apex zone.Name) (fitting []string, wanted string, err error)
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
	c      Config
	term   atomic.Pointer[term] // the one that goes on; nil: none
	checks singleflight.Group   // of parents, by apex; also where this node does not lead
	helps  chan struct{}        // one for each DNS check that this node does for the leader
	counts DNSCheckCounts       // of the terms that ended; mu guards it
	mu     sync.Mutex

	deadlines map[awaited]deadline // never changed while it leads
}

var _ cluster.LeaderJobs = (*Leader)(nil)

// New gives a node its leader.
func New(c Config) (*Leader, error) {
	switch {
	case c.Node == nil:
		return nil, errors.New("making leader: Node is not set")
	case c.Serving == nil:
		return nil, errors.New("making leader: Serving is not set")
	case c.Keyring == nil:
		return nil, errors.New("making leader: Material is not set")
	case c.KeyUsage == nil:
		return nil, errors.New("making leader: Usage is not set")
	case c.KEKs == nil:
		return nil, errors.New("making leader: KEKs is not set")
	case c.Logger == nil:
		return nil, errors.New("making leader: Logger is not set")
	case c.Now == nil:
		return nil, errors.New("making leader: Now is not set")
	case c.Random == nil:
		return nil, errors.New("making leader: Random is not set")
	}
	if c.MaxRoundInterval == 0 {
		c.MaxRoundInterval = longestSleep
	}
	if c.RejectionBackoff == 0 {
		c.RejectionBackoff = refusedRest
	}
	l := &Leader{c: c, helps: make(chan struct{}, maxHelps), deadlines: deadlines()}
	c.Node.SetLeaderJobs(l)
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
	dnsChecks   *dnsChecks
	parents     *parentChecks
	propagation *propagation
	hooks       *webhooks
	secondaries *secondaries
	ended       *endedKeys
	certificate *certificates
	waits       waitList
}

// Lead implements cluster.Leader.
func (l *Leader) Lead(ctx context.Context) {
	t := &term{Config: l.c, leader: l, ctx: ctx}
	if t.QueryTXT == nil {
		client := zone.NewClient(t.Node.ZoneIndex())
		defer client.Close()
		t.QueryTXT = client.QueryTXT
	}
	t.rotator, t.propagation = newRotator(t), &propagation{term: t, waits: make(map[propagationKey]PropagationWait)}
	t.dnsChecks, t.parents, t.hooks, t.secondaries = newDNSChecks(t), &parentChecks{term: t}, newWebhooks(t), newSecondaries(t)
	t.ended, t.certificate = newEndedKeys(t), &certificates{term: t}
	l.term.Store(t)
	defer l.ended(t)
	t.wg.Go(t.rotator.run)
	t.wg.Go(t.rotator.runConfirm)
	t.wg.Go(t.rotator.runRetired)
	t.wg.Go(t.rotator.runFleet)
	t.wg.Go(t.rotator.runReseal)
	t.wg.Go(t.ended.run)
	if t.Prober != nil {
		t.wg.Go(t.dnsChecks.run)
		if t.ResolverValidatesDNSSEC != nil {
			t.wg.Go(t.dnsChecks.runValidate)
		}
	}
	if t.QueryParent != nil {
		t.wg.Go(t.parents.run)
	}
	if t.DeliverWebhook != nil {
		t.wg.Go(t.hooks.run)
	}
	if t.SendNotify != nil && t.QuerySerial != nil {
		t.wg.Go(t.secondaries.run)
	}
	if t.ObtainCertificate != nil {
		t.wg.Go(t.certificate.run)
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
func (l *Leader) ended(t *term) {
	l.mu.Lock() // so that nobody reads the counts without those of this term
	defer l.mu.Unlock()
	l.term.Store(nil)
	l.counts = l.counts.plus(t.dnsChecks.counted())
}

// question is what another node asks the leader. Without Subject, it is which nodes a domain's standby
// keys wait for.
type question struct {
	Domain  state.ID `cbor:"1,keyasint"`
	Kind    subject  `cbor:"2,keyasint"`
	Webhook string   `cbor:"3,keyasint,omitempty"`
	// Found is what the asking node saw in the domain's DNS.
	Result *DNSCheckStatus `cbor:"4,keyasint,omitempty"`
	// Domains are those of a question about several.
	Domains []state.ID `cbor:"5,keyasint,omitempty"`
}

type subject uint8

const (
	subjectDNSCheck    subject = 1 // the last DNS check of the domain
	subjectSoon        subject = 2 // to check it soon
	subjectConfirm     subject = 3 // to believe bad news that waits
	subjectAttempts    subject = 4 // the last deliveries to a webhook
	subjectSecondaries subject = 5 // what secondaries have
	subjectEnded       subject = 6 // who may sign with keys that ended
	subjectCheckResult subject = 7 // to remember what the asking node saw in the domain's DNS
	subjectDNSChecks   subject = 8 // the last check of each of several domains
	subjectDoubted     subject = 9 // verified domains with trouble that their state does not show
)

// Answer implements cluster.Leader.
func (l *Leader) HandleLeaderCall(body []byte) (any, error) {
	var q question
	if err := cbor.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	t := l.term.Load()
	if t == nil {
		return nil, errors.New("this node does not lead")
	}
	return t.answer(q), nil
}

// answer answers a question of another node, or of the API here.
func (t *term) answer(q question) any {
	switch q.Kind {
	case subjectDNSCheck:
		return t.dnsChecks.last(q.Domain)
	case subjectSoon:
		t.dnsChecks.soon(q.Domain)
		return struct{}{}
	case subjectCheckResult:
		t.dnsChecks.receive(q.Domain, q.Result)
		return struct{}{}
	case subjectDNSChecks:
		list := make([]DNSCheckStatus, len(q.Domains))
		for i, id := range q.Domains {
			list[i] = t.dnsChecks.last(id)
		}
		return list
	case subjectDoubted:
		return t.dnsChecks.doubted()
	case subjectAttempts:
		return t.hooks.last(q.Webhook)
	case subjectConfirm:
		return t.dnsChecks.believe()
	case subjectSecondaries:
		return t.secondaries.states()
	case subjectEnded:
		return t.ended.found()
	}
	return t.propagation.waiting(q.Domain)
}

// askLeader answers a question about the leader's work on any node. ok is false if no leader answers.
func askLeader[T any](ctx context.Context, l *Leader, q question) (answer T, ok bool) {
	if t := l.term.Load(); t != nil {
		answer, ok = t.answer(q).(T)
		return answer, ok
	}
	ok = l.c.Node.CallLeader(ctx, q, &answer)
	return answer, ok
}

// askHere answers a question on the leader alone, for metrics. Other nodes have nothing to say.
func askHere[T any](l *Leader, q question) (answer T) {
	if t := l.term.Load(); t != nil {
		answer, _ = t.answer(q).(T)
	}
	return answer
}

var errNoDomain = errors.New("there is no such domain")

// Help implements cluster.Leader: it does a second check of a customer's DNS.
func (l *Leader) HandleHelperCall(ctx context.Context, body []byte) (any, error) {
	var ask helpRequest
	if err := cbor.Unmarshal(body, &ask); err != nil {
		return nil, err
	}
	if ask.Zone != "" {
		return helpReply{ZoneResolves: l.CheckParent(ctx, ask.Zone).up}, nil
	}
	if l.c.Prober == nil {
		return nil, errors.New("this node does not ask customers' DNS")
	}
	return l.helpCheck(ctx, ask)
}

// Waiting asks the leader which nodes a domain's standbys wait for; nothing where
// there is no leader to ask.
func (l *Leader) DomainPropagationWaits(ctx context.Context, id state.ID) []PropagationWait {
	list, _ := askLeader[[]PropagationWait](ctx, l, question{Domain: id})
	return list
}

// PropagationWaits are all that this node waits for as the leader, for metrics.
func (l *Leader) PropagationWaits() []PropagationWait {
	return askHere[[]PropagationWait](l, question{})
}

// checksLate is when DNS checks are too late. Those of 5,000 new customers at one DNS host are ten minutes late.
const checksLate = 20 * time.Minute

// Wrong implements cluster.Leader.
func (l *Leader) Issues() []cluster.Issue {
	t := l.term.Load()
	if t == nil {
		return nil
	}
	list := t.parents.wrong(t.Now())
	add := func(code, text string) {
		if text != "" {
			list = append(list, cluster.Issue{Code: code, Message: text})
		}
	}
	customers, resolvers := t.dnsChecks.problems()
	add("rotation", strings.Join(t.rotator.problems(), "; "))
	add("customer_dns", customers)
	add("resolvers", resolvers)
	list = slices.Concat(list, t.secondaries.wrong(), t.ended.wrong(), t.waits.wrong(l.deadlines, t.Now().Unix()))
	list = append(list, lagging(l.laggingSigners(t))...)
	if since := t.dnsChecks.hosts.blindSince(); since != 0 && t.Now().Unix()-since >= listWaitsAfter/2 {
		list = append(list, cluster.Issue{Code: "no_dns", Since: since, Message: "this node reaches no customer's name server, and another node does"})
	}
	if late := t.dnsChecks.lateness(); late > checksLate {
		add("dns_checks_late", fmt.Sprintf("DNS checks of new customers are %s late", late.Round(time.Minute)))
	}
	add("public_certificate", t.certificate.problem())
	return list
}
