// Package setup answers customers who add their DNS records, and the programs that lead them there. It has the data of the set-up page.
// Package setuppage turns these data into HTML.
//
// # Where things are
//
//   - setup.go has what the page shows, and visits.go how often a page may cause DNS queries.
//   - links.go makes and checks the secret links to the page.
//   - oneclick*.go has DNS providers add the records, by Domain Connect. snippet.go writes the records for other tools.
//   - appearance.go has the platform's name, logo and colour.
package setup

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/domainconnect"
	"authd/internal/i18n"
)

// Material is what this package needs of a *keyring.Maker; see there for the contracts.
type Keyring interface {
	DerivedKey(purpose string) ([32]byte, error)
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plain []byte) (nodes.Secret, error)
}

// Config is what New needs.
type Config struct {
	Domains         *domains.API
	RateLimiter     *request.RateLimiter
	Keyring         Keyring
	AllowedNetworks []netip.Prefix // networks in which DNS providers are called, although their addresses are not public
	Catalog         *i18n.Catalog
	Now             func() time.Time
}

// API answers the requests of this package.
type API struct {
	*request.Writer
	dnsChecks *domains.DNSChecker
	oneClick  *oneClick
	domains   *domains.API
	visits    *visits
	links     *links
	allowed   *request.RateLimiter
	words     *i18n.Catalog
	now       func() time.Time
}

// New makes the API.
func New(c Config) (*API, error) {
	w, checks := c.Domains.Writer, c.Domains.DNSChecker()
	finder, err := domainconnect.NewFinder(domainconnect.Config{LookupTXT: checks.LookupTXT, AllowedNetworks: c.AllowedNetworks})
	if err != nil {
		return nil, err
	}
	click := &oneClick{Writer: w, material: c.Keyring, dnsChecks: checks, finder: finder, words: c.Catalog}
	visits := &visits{dnsChecks: checks, oneClick: click, now: c.Now, patience: preflightPatience, flights: fairqueue.NewSemaphore(maxPreflights)}
	links := &links{Writer: w, material: c.Keyring, visits: visits, words: c.Catalog, now: c.Now}
	return &API{Writer: w, dnsChecks: checks, oneClick: click, domains: c.Domains, visits: visits, links: links, allowed: c.RateLimiter, words: c.Catalog, now: c.Now}, nil
}

// Link makes a link to a domain's set-up page, which is valid until ends (Unix time).
func (h *API) NewSetupLink(ctx context.Context, m state.State, d *state.Domain, ends int64, language string) (api.SetupLink, error) {
	return h.links.to(ctx, m, d, ends, language)
}

// Visitor says who makes a request with the secret of a link.
func (h *API) AuthenticateSetupLink(m state.State, r *http.Request, secret string) (request.Identity, *request.Error) {
	return h.links.visitor(m, r, secret)
}

// Busy says whether a pre-flight goes on that an earlier request has begun.
func (h *API) HasRunningPreflights() bool {
	return h.visits.flights.Available() < h.visits.flights.Limit()
}

// WebhookLink is the address of a domain's set-up page for the message of a webhook. The same time gives the same link. The address is
// empty if there is none. key is Material.DerivedKey.
func SetupURLForWebhook(key func(purpose string) ([32]byte, error), m state.State, d *state.Domain, made time.Time) string {
	sealing, err := key(linkPurpose)
	if err != nil {
		return ""
	}
	return linkAddress(m, d, sealLink(sealing, d, made.Add(domains.DefaultSetupLinkTTL).Unix()), "")
}
