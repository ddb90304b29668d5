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
	SealSecret(name string, plaintext []byte) (nodes.Secret, error)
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
	dnsChecker  *domains.DNSChecker
	oneClick    *oneClickHandler
	domains     *domains.API
	tracker     *pageTracker
	linkHandler *linkHandler
	limiter     *request.RateLimiter
	catalog     *i18n.Catalog
	now         func() time.Time
}

// New makes the API.
func New(c Config) (*API, error) {
	w, checker := c.Domains.Writer, c.Domains.DNSChecker()
	finder, err := domainconnect.NewFinder(domainconnect.Config{LookupTXT: checker.LookupTXT, AllowedNetworks: c.AllowedNetworks})
	if err != nil {
		return nil, err
	}
	connect := &oneClickHandler{Writer: w, keyring: c.Keyring, dnsChecker: checker, finder: finder, catalog: c.Catalog}
	tracker := &pageTracker{dnsChecker: checker, oneClick: connect, now: c.Now, waitTimeout: preflightWaitTimeout, running: fairqueue.NewSemaphore(maxPreflights)}
	links := &linkHandler{Writer: w, keyring: c.Keyring, tracker: tracker, catalog: c.Catalog, now: c.Now}
	return &API{Writer: w, dnsChecker: checker, oneClick: connect, domains: c.Domains, tracker: tracker, linkHandler: links, limiter: c.RateLimiter, catalog: c.Catalog, now: c.Now}, nil
}

// Link makes a link to a domain's set-up page, which is valid until ends (Unix time).
func (h *API) NewSetupLink(ctx context.Context, st state.State, d *state.Domain, expiresAt int64, language string) (api.SetupLink, error) {
	return h.linkHandler.newLink(ctx, st, d, expiresAt, language)
}

// Visitor says who makes a request with the secret of a link.
func (h *API) AuthenticateSetupLink(st state.State, r *http.Request, secret string) (request.Identity, *request.Error) {
	return h.linkHandler.authenticate(st, r, secret)
}

// Busy says whether a pre-flight goes on that an earlier request has begun.
func (h *API) HasRunningPreflights() bool {
	return h.tracker.running.Available() < h.tracker.running.Limit()
}

// WebhookLink is the address of a domain's set-up page for the message of a webhook. The same time gives the same link. The address is
// empty if there is none. key is Material.DerivedKey.
func SetupURLForWebhook(deriveKey func(purpose string) ([32]byte, error), st state.State, d *state.Domain, createdAt time.Time) string {
	key, err := deriveKey(linkKeyPurpose)
	if err != nil {
		return ""
	}
	return linkURL(st, d, sealLink(key, d, createdAt.Add(domains.DefaultSetupLinkTTL).Unix()), "")
}
