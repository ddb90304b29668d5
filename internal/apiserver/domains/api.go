// Package domains answers requests about customers' domains: how they are added, what their customers' DNS has, which keys they have, and
// whether their mail works. The rules for what may exist are in cluster/state, and those for the life of a key in package keys.
//
// # Where things are
//
//   - Domains: domains.go, domains_list.go, domain.go (how one is shown), add_domain.go, new_domain.go, importer*.go, removals.go.
//   - DNS checks: dns_checks.go, preflight.go, questions.go.
//   - Why mail fails: judge*.go for all views, explain*.go for one address, overview.go and troubles.go for many domains.
//   - Keys of one domain: keys.go, key_page.go, key_waits.go, emergency.go, bring.go, compromise.go, needs_record.go, timeline.go.
//   - Keys of many domains: rotations*.go.
//   - Who can send as a domain: grants.go, stolen_token.go.
//   - Certificates for link hosts: edges.go.
package domains

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/keyring"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
)

// Replica is what this package needs of a *cluster.Node; see there for the contracts.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
	Issues() []cluster.Issue
}

// Material is what this package needs of a *keyring.Maker; see there for the contracts.
type Keyring interface {
	NewID() (state.ID, error)
	NewDomainID(n zone.Name, tenant string) (state.ID, error)
	VerifyDomainID(id state.ID, n zone.Name, tenant string) keyring.IDProof
	GenerateInitialKeys(ctx context.Context, flow fairqueue.Flow, id state.ID, mode keys.SelectorMode, algorithms []keys.Algorithm) (active, standby []keys.Material, err error)
	GenerateNextKeys(ctx context.Context, flow fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error)
	SealImportedKey(t state.ID, id uint32, selector string, p *keys.Pair) (keys.Material, error)
}

// Usage is what this package needs of a *keyusage.Record; see there for the contracts.
type KeyUsage interface {
	DomainKeyReports(ctx context.Context, id state.ID, ids ...uint32) map[uint32]keyusage.KeyReport
	RotationSigners(ctx context.Context, id state.ID) (keyusage.RotationSigners, bool)
}

// Leader is what this package needs of a *leader.Leader; see there for the contracts.
type Leader interface {
	DomainPropagationWaits(ctx context.Context, id state.ID) []leader.PropagationWait
	LastDNSCheck(ctx context.Context, id state.ID) (leader.DNSCheckStatus, bool)
	LastDNSChecks(ctx context.Context, ids []state.ID) []leader.DNSCheckStatus
	SuspectDomains(ctx context.Context) []state.ID
	CheckDNSSoon(ctx context.Context, id state.ID)
	ShareDNSCheck(ctx context.Context, report *dnscheck.Report, at int64)
	ConfirmMissingRecords(ctx context.Context) (domains int, ok bool)
	CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck
	ListSecondaryStates(ctx context.Context) ([]leader.SecondaryState, bool)
}

// Config is what New needs. Only Customers may be nil.
type Config struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	RateLimiter *request.RateLimiter
	Replica     Replica
	Keyring     Keyring
	KeyUsage    KeyUsage
	Leader      Leader
	Prober      dnscheck.Prober // asks customers' DNS
	Signing     *signing.API
	Catalog     *i18n.Catalog
	Now         func() time.Time
	// ConfirmWait is how long a rotation by hand waits for the nodes to confirm a standby key that was published just now.
	ConfirmTimeout time.Duration
	// Unreachable says why receivers find no customer's records. It returns nil if they do.
	DiagnoseUnresolvable func(context.Context) *api.Diagnosis
	// SetupLink makes a link to a domain's set-up page, which is valid until ends (Unix time).
	NewSetupLink func(ctx context.Context, st state.State, d *state.Domain, expiresAt int64, language string) (api.SetupLink, error)
}

// API answers the requests of this package.
type API struct {
	*request.Writer
	*request.ScanLimiter
	builder        *AddDomainBuilder
	keyring        Keyring
	dnsChecker     *DNSChecker
	keyHandler     *keyHandler
	evaluator      *mailEvaluator
	removalLimiter *removalLimiter
	newSetupLink   func(context.Context, state.State, *state.Domain, int64, string) (api.SetupLink, error)
	catalog        *i18n.Catalog
	now            func() time.Time
	handlers       []interface{ Register(*request.Routes) }
}

// New makes the API.
func New(c Config) *API {
	w, builder := c.Writer, &AddDomainBuilder{c.Keyring}
	checker := &DNSChecker{Writer: w, leader: c.Leader, prober: c.Prober, limiter: c.RateLimiter, now: c.Now}
	keyAPI := &keyHandler{Writer: w, replica: c.Replica, keyring: c.Keyring, usage: c.KeyUsage, leader: c.Leader, dnsChecker: checker, now: c.Now, confirmTimeout: c.ConfirmTimeout}
	evaluator := &mailEvaluator{
		keyHandler: keyAPI, signing: c.Signing, signerActivity: c.Signing.SignerActivity, estimator: &firstKeyEstimator{c.ScanLimiter, c.Now}, issues: c.Replica.Issues, diagnoseUnresolvable: c.DiagnoseUnresolvable, now: c.Now,
	}
	return &API{
		Writer: w, ScanLimiter: c.ScanLimiter, builder: builder, keyring: c.Keyring, dnsChecker: checker, keyHandler: keyAPI, evaluator: evaluator,
		removalLimiter: newRemovalLimiter(), newSetupLink: c.NewSetupLink, catalog: c.Catalog, now: c.Now,
		handlers: []interface{ Register(*request.Routes) }{
			checker, keyAPI, &tlsAskHandler{c.Now}, &grantHandler{c.Now}, &timelineHandler{c.ScanLimiter, c.Now},
			&explainer{dnsChecker: checker, evaluator: evaluator, waitPropagated: w.WaitPropagated, checkParent: c.Leader.CheckParent, now: c.Now},
			&importer{Writer: w, builder: builder, prober: c.Prober},
			&overviewHandler{c.ScanLimiter, checker, evaluator, c.Now},
			&bulkRotationHandler{Writer: w, ScanLimiter: c.ScanLimiter, keyring: c.Keyring, usage: c.KeyUsage, secondaryStates: c.Leader.ListSecondaryStates, limiter: c.RateLimiter, now: c.Now},
		},
	}
}

// Register adds the requests.
func (h *API) Register(routes *request.Routes) {
	h.registerDomains(routes)
	for _, handler := range h.handlers {
		handler.Register(routes)
	}
}

// DNSChecks asks customers' DNS for other subjects.
func (h *API) DNSChecker() *DNSChecker { return h.dnsChecker }

// Mail says whether a domain's mail works. last is what DNSChecks.Last returned.
func (h *API) MailStatus(ctx context.Context, st state.State, d *state.Domain, last leader.DNSCheckStatus) *api.MailStatus {
	return h.evaluator.mailStatus(ctx, st, d, last)
}

// Removed counts the domains that were removed through this node.
func (h *API) DeletionCounter() prometheus.Collector { return h.removalLimiter.total }
