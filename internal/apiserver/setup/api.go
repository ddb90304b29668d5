// Package setup serves the API behind the setup page, on which customers see and check the DNS
// records that they must add. It also serves setup links, one-click setup through Domain Connect,
// and a domain's details.
//
// It returns only data. Package setuppage renders that data as HTML.
//
// Start with [API], which also creates and authenticates setup links. The pageTracker type limits
// the DNS queries that open pages can cause, and oneClickHandler implements Domain Connect.
package setup

import (
	"net/netip"
	"time"

	"authd/cluster"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/fairqueue"
	"authd/internal/i18n"
	"authd/internal/web/domainconnect"
	"authd/state"
	"authd/state/nodes"
)

// Keyring is the subset of [keyring.Keyring] that this package uses.
type Keyring interface {
	DerivedKey(purpose string) ([32]byte, error)
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plaintext []byte) (nodes.Secret, error)
}

// Config holds the dependencies of an [API].
type Config struct {
	Domains         *domains.API
	RateLimiter     *request.RateLimiter
	Keyring         Keyring
	AllowedNetworks []netip.Prefix // non-public networks in which DNS providers may be contacted
	Catalog         *i18n.Catalog
	Now             func() time.Time
}

// An API serves the requests of the setup page, and those for setup links and a domain's details.
type API struct {
	*request.Writer
	dnsChecker  *domains.DNSChecker
	oneClick    *oneClickHandler
	pageTracker pageTracker
	checkTimes  checkTimes
	keyring     Keyring
	catalog     *i18n.Catalog
	limiter     *request.RateLimiter
	logLimiter  cluster.LogLimiter
	now         func() time.Time
}

// New returns an API that uses the dependencies in c.
func New(c Config) *API {
	w, checker := c.Domains.Writer, c.Domains.DNSChecker()
	finder := domainconnect.NewFinder(domainconnect.Config{
		LookupTXT:       checker.LookupTXT,
		AllowedNetworks: c.AllowedNetworks,
	})
	connect := &oneClickHandler{
		Writer:         w,
		keyring:        c.Keyring,
		dnsChecker:     checker,
		providerFinder: finder,
		now:            c.Now,
		waitTimeout:    pageWaitTimeout,
		querySlots:     fairqueue.NewSemaphore(maxProviderQueries),
		offers:         map[offerKey]*offer{},
	}
	return &API{
		Writer:     w,
		dnsChecker: checker,
		oneClick:   connect,
		keyring:    c.Keyring,
		catalog:    c.Catalog,
		limiter:    c.RateLimiter,
		now:        c.Now,
	}
}

// SetupURLForWebhook returns the URL of d's setup page for use in a webhook payload, or "" if no
// URL can be built. Calls with the same createdAt return the same URL. The deriveKey argument is
// [Keyring.DerivedKey].
func SetupURLForWebhook(
	deriveKey func(purpose string) ([32]byte, error), st state.State, d *state.Domain, createdAt time.Time,
) string {
	key, err := deriveKey(linkKeyPurpose)
	if err != nil {
		return ""
	}
	expiresAt := createdAt.Unix() + state.DefaultSetupLinkTTL
	return linkURL(st, signedLinkSecret(key, d, expiresAt), "")
}
