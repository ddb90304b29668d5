// Package domains serves the API for customers' domains: adding and importing them, presenting their
// problems, and rotating their keys.
//
// It validates requests, builds commands and formats responses. It does not decide which changes
// are allowed or what is wrong with a domain, which is up to package state, or how keys move through
// their life cycle, which is up to package keys.
//
// Start with [API], which connects the handlers, and [ViewDomain], which converts a domain to its
// API form. [DNSChecker] asks the leader for DNS checks. The senderHandler type tells applications
// how to send, and rotationHandler replaces keys.
package domains

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/leader/nameservers"
	"authd/keys"
	"authd/state"
)

// LocalNode is the subset of [cluster.Node] that this package uses.
type LocalNode interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
	LastCaughtUp() time.Time
}

// Keyring is the subset of [keyring.Keyring] that this package uses. It generates IDs, and seals
// imported keys.
type Keyring interface {
	NewID() (state.ID, error)
	SealingKEKVersion() (uint16, error)
	SealImportedKey(id state.ID, p *keys.Pair) (keys.Key, error)
}

// Leader is the subset of [leader.Leader] that this package uses.
type Leader interface {
	CheckDNSSoon(ctx context.Context, id state.ID)
	LastDNSCheck(ctx context.Context, id state.ID) int64
	VerifyDomain(ctx context.Context, id state.ID) (queries int, err error)
	ListSecondaryStates(ctx context.Context) ([]nameservers.SecondaryState, bool)
}

// Config holds the dependencies of an [API]. Only Prober may be nil.
type Config struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	RateLimiter *request.RateLimiter
	LocalNode   LocalNode
	Keyring     Keyring
	Leader      Leader
	Prober      dnscheck.Prober // queries customers' name servers
	Now         func() time.Time
	// SwitchTimeout is how long a manual rotation waits for an imminent switch.
	SwitchTimeout time.Duration
	// MemberStatus returns the status of every node.
	MemberStatus func(context.Context) []cluster.MemberStatus
	// NewSetupLink returns a link to d's setup page that is valid until expiresAt, in Unix seconds.
	NewSetupLink func(st state.State, d *state.Domain, expiresAt int64, language string) (api.SetupLink, error)
}

// An API serves the requests for domains and their keys.
type API struct {
	*request.Writer
	*request.ScanLimiter
	keyring         Keyring
	dnsChecker      *DNSChecker
	deletionCounter prometheus.Counter
	newSetupLink    func(state.State, *state.Domain, int64, string) (api.SetupLink, error)
	now             func() time.Time
	handlers        []interface{ Register(*request.Routes) }
}

// New returns an API that uses the dependencies in c.
func New(c Config) *API {
	w := c.Writer
	checker := &DNSChecker{Writer: w, leader: c.Leader, prober: c.Prober, limiter: c.RateLimiter, now: c.Now}
	return &API{
		Writer:      w,
		ScanLimiter: c.ScanLimiter,
		keyring:     c.Keyring,
		dnsChecker:  checker,
		deletionCounter: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "authd_api_domains_deleted_total",
			Help: "Domains deleted or scheduled for deletion through this node, if imported or ever verified.",
		}),
		newSetupLink: c.NewSetupLink,
		now:          c.Now,
		handlers: []interface{ Register(*request.Routes) }{
			&senderHandler{c.LocalNode, c.Now},
			&certPermissionHandler{c.Now},
			&importer{Writer: w, keyring: c.Keyring},
			&rotationHandler{c, checker},
		},
	}
}

// Register adds all operations of this package to routes.
func (a *API) Register(routes *request.Routes) {
	a.registerDomains(routes)
	for _, handler := range a.handlers {
		handler.Register(routes)
	}
}

// DNSChecker returns the checker with which other packages can query customers' DNS.
func (a *API) DNSChecker() *DNSChecker { return a.dnsChecker }

// DeletionCounter returns the metric that counts the domains deleted through this node.
func (a *API) DeletionCounter() prometheus.Collector { return a.deletionCounter }
