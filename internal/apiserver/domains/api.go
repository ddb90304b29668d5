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
	Machine() state.Machine
	WaitApplied(ctx context.Context, index uint64) error
	Wrong() []cluster.Wrong
}

// Material is what this package needs of a *keyring.Maker; see there for the contracts.
type Material interface {
	NewID() (state.ID, error)
	NewDomainID(n zone.Name, tenant string) (state.ID, error)
	Proves(id state.ID, n zone.Name, tenant string) keyring.Proof
	FirstKeys(ctx context.Context, of fairqueue.Flow, id state.ID, mode keys.RingMode, algorithms []keys.Algorithm) (active, standby []keys.Material, err error)
	NextKeys(ctx context.Context, of fairqueue.Flow, id state.ID, algorithms []keys.Algorithm) ([]keys.Material, error)
	Import(t state.ID, id uint32, selector string, p *keys.Pair) (keys.Material, error)
}

// Usage is what this package needs of a *keyusage.Record; see there for the contracts.
type Usage interface {
	KeyUse(ctx context.Context, id state.ID, ids ...uint32) map[uint32]keyusage.KeyUse
	FleetSigners(ctx context.Context, id state.ID) (keyusage.FleetSigners, bool)
}

// Leader is what this package needs of a *leader.Leader; see there for the contracts.
type Leader interface {
	Waiting(ctx context.Context, id state.ID) []leader.PropagationWait
	LastDNSCheck(ctx context.Context, id state.ID) (leader.DNSCheckState, bool)
	LastDNSChecks(ctx context.Context, ids []state.ID) []leader.DNSCheckState
	Doubted(ctx context.Context) []state.ID
	CheckDNSSoon(ctx context.Context, id state.ID)
	TellDNSCheck(ctx context.Context, report *dnscheck.Report, at int64)
	ConfirmDNSChecks(ctx context.Context) (domains int, ok bool)
	CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck
	Secondaries(ctx context.Context) ([]leader.SecondaryState, bool)
}

// Config is what New needs. Only Customers may be nil.
type Config struct {
	Writer    *request.Writer
	Walks     *request.Walks
	Limits    *request.Limits
	Replica   Replica
	Material  Material
	Usage     Usage
	Leader    Leader
	Customers dnscheck.Prober // asks customers' DNS
	Signing   *signing.API
	Words     *i18n.Catalog
	Now       func() time.Time
	// ConfirmWait is how long a rotation by hand waits for the nodes to confirm a standby key that was published just now.
	ConfirmWait time.Duration
	// Unreachable says why receivers find no customer's records. It returns nil if they do.
	Unreachable func(context.Context) *api.Cause
	// SetupLink makes a link to a domain's set-up page, which is valid until ends (Unix time).
	SetupLink func(ctx context.Context, m state.Machine, d *state.Domain, ends int64, language string) (api.Link, error)
}

// API answers the requests of this package.
type API struct {
	*request.Writer
	*request.Walks
	maker     *Maker
	material  Material
	dnsChecks *DNSChecks
	rings     *rings
	judge     *mailJudge
	removals  *removals
	setupLink func(context.Context, state.Machine, *state.Domain, int64, string) (api.Link, error)
	words     *i18n.Catalog
	now       func() time.Time
	parts     []interface{ Register(*request.Routes) }
}

// New makes the API.
func New(c Config) *API {
	w, maker := c.Writer, &Maker{c.Material}
	checks := &DNSChecks{Writer: w, leader: c.Leader, customers: c.Customers, allowed: c.Limits, now: c.Now}
	rings := &rings{Writer: w, replica: c.Replica, material: c.Material, uses: c.Usage, leader: c.Leader, dnsChecks: checks, now: c.Now, confirmWait: c.ConfirmWait}
	judge := &mailJudge{
		rings: rings, signing: c.Signing, sightings: c.Signing.Sightings, expected: &firstKeys{c.Walks, c.Now}, wrong: c.Replica.Wrong, lost: c.Unreachable, now: c.Now,
	}
	return &API{
		Writer: w, Walks: c.Walks, maker: maker, material: c.Material, dnsChecks: checks, rings: rings, judge: judge,
		removals: newRemovals(), setupLink: c.SetupLink, words: c.Words, now: c.Now,
		parts: []interface{ Register(*request.Routes) }{
			checks, rings, &edges{c.Now}, &grants{c.Now}, &timeline{c.Walks, c.Now},
			&explainer{dnsChecks: checks, judge: judge, served: w.Await, parent: c.Leader.CheckParent, now: c.Now},
			&importer{Writer: w, maker: maker, customers: c.Customers},
			&console{c.Walks, checks, judge, c.Now},
			&rotations{Writer: w, Walks: c.Walks, material: c.Material, uses: c.Usage, copies: c.Leader.Secondaries, allowed: c.Limits, now: c.Now},
		},
	}
}

// Register adds the requests.
func (h *API) Register(to *request.Routes) {
	h.register(to)
	for _, part := range h.parts {
		part.Register(to)
	}
}

// DNSChecks asks customers' DNS for other subjects.
func (h *API) DNSChecks() *DNSChecks { return h.dnsChecks }

// Mail says whether a domain's mail works. last is what DNSChecks.Last returned.
func (h *API) Mail(ctx context.Context, m state.Machine, d *state.Domain, last leader.DNSCheckState) *api.Mail {
	return h.judge.mail(ctx, m, d, last)
}

// Removed counts the domains that were removed through this node.
func (h *API) Removed() prometheus.Collector { return h.removals.total }
