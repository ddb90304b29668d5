// Package domains serves the API for customers' domains: adding and importing them, checking their
// DNS records, rotating their keys, and diagnosing their mail.
//
// It validates requests, builds commands and formats responses. It does not decide which changes
// are allowed, which is up to package state, or how keys move through their life cycle, which is up
// to package keys.
//
// Start with [API], which connects the handlers, and [ViewDomain], which converts a domain to its
// API form. [DNSChecker] runs DNS checks on demand. The senderHandler type tells applications how
// to send, and mailAdvisor and mailExplainer add advice to the same decision for staff. The
// keyHandler type rotates the keys of one domain, and bulkRotationHandler those of many.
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

// Replica is the subset of [cluster.Node] that this package uses.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
	Issues() []cluster.Issue
	Leader() string
	LastCaughtUp(ctx context.Context) time.Time
}

// Keyring is the subset of [keyring.Keyring] that this package uses. It generates IDs and keys.
type Keyring interface {
	NewID() (state.ID, error)
	NewDomainID(n zone.Name, tenant string) (state.ID, error)
	VerifyDomainID(id state.ID, n zone.Name, tenant string) keyring.DomainIDProof
	GenerateInitialKeys(ctx context.Context, flow fairqueue.Flow, id state.ID, mode keys.SelectorMode, algorithms []keys.Algorithm) (active, standby []keys.Material, err error)
	GenerateNextKeys(ctx context.Context, flow fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error)
	SealImportedKey(t state.ID, id uint32, selector string, p *keys.Pair) (keys.Material, error)
}

// KeyUsage is the subset of [keyusage.Tracker] that this package uses.
type KeyUsage interface {
	DomainKeyReports(ctx context.Context, id state.ID, ids ...uint32) map[uint32]keyusage.KeyReport
	RotationSigners(ctx context.Context, id state.ID) (keyusage.RotationSigners, bool)
}

// Leader is the subset of [leader.Leader] that this package uses.
type Leader interface {
	DomainPropagationWaits(ctx context.Context, id state.ID) []leader.PropagationWait
	LastDNSCheck(ctx context.Context, id state.ID) (leader.DNSCheckStatus, bool)
	LastDNSChecks(ctx context.Context, ids []state.ID) []leader.DNSCheckStatus
	DomainsWithUnconfirmedProblems(ctx context.Context) []state.ID
	CheckDNSSoon(ctx context.Context, id state.ID)
	ShareDNSCheck(ctx context.Context, report *dnscheck.Report, at int64)
	ConfirmMissingRecords(ctx context.Context) (domains int, ok bool)
	CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck
	ListSecondaryStates(ctx context.Context) ([]leader.SecondaryState, bool)
}

// Config holds the dependencies of an [API]. Only Prober may be nil.
type Config struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	RateLimiter *request.RateLimiter
	Replica     Replica
	Keyring     Keyring
	KeyUsage    KeyUsage
	Leader      Leader
	Prober      dnscheck.Prober // queries customers' name servers
	Signing     *signing.API
	Catalog     *i18n.Catalog
	Now         func() time.Time
	// StandbyConfirmTimeout is how long a manual rotation waits for the nodes to confirm a standby
	// key that has just been published.
	StandbyConfirmTimeout time.Duration
	// DiagnoseUnresolvable returns the reason why receivers cannot resolve any customer's records,
	// or nil if they can.
	DiagnoseUnresolvable func(context.Context) *api.Diagnosis
	// MemberStatus returns the status of every node.
	MemberStatus func(context.Context) []cluster.MemberStatus
	// NewSetupLink returns a link to d's setup page that is valid until expiresAt, in Unix seconds.
	NewSetupLink func(ctx context.Context, st state.State, d *state.Domain, expiresAt int64, language string) (api.SetupLink, error)
}

// An API serves the requests for domains and their keys.
type API struct {
	*request.Writer
	*request.ScanLimiter
	addDomainBuilder *addDomainBuilder
	keyring          Keyring
	dnsChecker       *DNSChecker
	keyHandler       *keyHandler
	mailAdvisor      *mailAdvisor
	removalLimiter   *removalLimiter
	newSetupLink     func(context.Context, state.State, *state.Domain, int64, string) (api.SetupLink, error)
	catalog          *i18n.Catalog
	now              func() time.Time
	handlers         []interface{ Register(*request.Routes) }
}

// New returns an API that uses the dependencies in c.
func New(c Config) *API {
	w := c.Writer
	builder := &addDomainBuilder{c.Keyring}
	checker := &DNSChecker{Writer: w, leader: c.Leader, prober: c.Prober, limiter: c.RateLimiter, now: c.Now}
	staleNodes := staleNodeFinder{c.Replica, c.MemberStatus}
	keyAPI := &keyHandler{Writer: w, staleNodes: staleNodes, replica: c.Replica, keyring: c.Keyring, usage: c.KeyUsage, leader: c.Leader, dnsChecker: checker, now: c.Now, standbyConfirmTimeout: c.StandbyConfirmTimeout}
	advisor := &mailAdvisor{
		keyHandler: keyAPI, signing: c.Signing, signerActivity: c.Signing.SignerActivity, firstKeyEstimator: &firstKeyEstimator{c.ScanLimiter, c.Now}, issues: c.Replica.Issues, diagnoseUnresolvable: c.DiagnoseUnresolvable, now: c.Now,
	}
	return &API{
		Writer: w, ScanLimiter: c.ScanLimiter, addDomainBuilder: builder, keyring: c.Keyring, dnsChecker: checker, keyHandler: keyAPI, mailAdvisor: advisor,
		removalLimiter: newRemovalLimiter(), newSetupLink: c.NewSetupLink, catalog: c.Catalog, now: c.Now,
		handlers: []interface{ Register(*request.Routes) }{
			checker, keyAPI, &senderHandler{c.Replica, c.Now}, &certPermissionHandler{c.Now}, &grantHandler{c.Now}, &timelineHandler{c.ScanLimiter, c.Now},
			&mailExplainer{dnsChecker: checker, advisor: advisor, waitPropagated: w.WaitPropagated, checkParentZone: c.Leader.CheckParent, now: c.Now},
			&importer{Writer: w, builder: builder, prober: c.Prober},
			&overviewHandler{checker, advisor, c.Now},
			&bulkRotationHandler{Writer: w, staleNodes: staleNodes, ScanLimiter: c.ScanLimiter, keyring: c.Keyring, usage: c.KeyUsage, secondaryStates: c.Leader.ListSecondaryStates, now: c.Now},
		},
	}
}

// Register adds all operations of this package to routes.
func (h *API) Register(routes *request.Routes) {
	h.registerDomains(routes)
	for _, handler := range h.handlers {
		handler.Register(routes)
	}
}

// DNSChecker returns the checker with which other packages can query customers' DNS.
func (h *API) DNSChecker() *DNSChecker { return h.dnsChecker }

// DeletionCounter returns the metric that counts the domains deleted through this node.
func (h *API) DeletionCounter() prometheus.Collector { return h.removalLimiter.deletionCounter }
