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
type Material interface {
	DerivedKey(purpose string) ([32]byte, error)
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plain []byte) (nodes.Secret, error)
}

// Config is what New needs.
type Config struct {
	Domains  *domains.API
	Limits   *request.Limits
	Material Material
	Allow    []netip.Prefix // networks in which DNS providers are called, although their addresses are not public
	Words    *i18n.Catalog
	Now      func() time.Time
}

// API answers the requests of this package.
type API struct {
	*request.Writer
	dnsChecks *domains.DNSChecks
	oneClick  *oneClick
	domains   *domains.API
	visits    *visits
	links     *links
	allowed   *request.Limits
	words     *i18n.Catalog
	now       func() time.Time
}

// New makes the API.
func New(c Config) (*API, error) {
	w, checks := c.Domains.Writer, c.Domains.DNSChecks()
	finder, err := domainconnect.New(domainconnect.Config{TXT: checks.TXT, Allow: c.Allow})
	if err != nil {
		return nil, err
	}
	click := &oneClick{Writer: w, material: c.Material, dnsChecks: checks, finder: finder, words: c.Words}
	visits := &visits{dnsChecks: checks, oneClick: click, now: c.Now, patience: preflightPatience, flights: fairqueue.NewRoom(maxPreflights)}
	links := &links{Writer: w, material: c.Material, visits: visits, words: c.Words, now: c.Now}
	return &API{Writer: w, dnsChecks: checks, oneClick: click, domains: c.Domains, visits: visits, links: links, allowed: c.Limits, words: c.Words, now: c.Now}, nil
}

// Link makes a link to a domain's set-up page, which is valid until ends (Unix time).
func (h *API) Link(ctx context.Context, m state.Machine, d *state.Domain, ends int64, language string) (api.Link, error) {
	return h.links.to(ctx, m, d, ends, language)
}

// Visitor says who makes a request with the secret of a link.
func (h *API) Visitor(m state.Machine, r *http.Request, secret string) (request.Identity, *request.Failure) {
	return h.links.visitor(m, r, secret)
}

// Busy says whether a pre-flight goes on that an earlier request has begun.
func (h *API) Busy() bool { return h.visits.flights.Free() < h.visits.flights.Limit() }

// WebhookLink is the address of a domain's set-up page for the message of a webhook. The same time gives the same link. The address is
// empty if there is none. key is Material.DerivedKey.
func WebhookLink(key func(purpose string) ([32]byte, error), m state.Machine, d *state.Domain, made time.Time) string {
	sealing, err := key(linkPurpose)
	if err != nil {
		return ""
	}
	return linkAddress(m, d, sealLink(sealing, d, made.Add(domains.LinkLife).Unix()), "")
}
