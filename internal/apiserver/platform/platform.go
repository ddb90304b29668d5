// Package platform answers requests about what all customers share: zones and their records, name servers, pools, tenants, and settings.
//
//   - zones.go and parents.go have platform zones. records.go and names.go have their records, and those of delegated domains.
//   - servers.go has name servers, and secondaries.go and public_secondaries.go those that run other software.
//   - pools.go has pools. pool_spf.go and pool_warnings.go say what cannot work in one.
//   - tenants.go has tenants, and settings.go what all nodes do alike.
package platform

import (
	"context"
	"net/netip"

	"authd/cluster/state/nodes"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/zone"
)

// API answers these requests. Its fields are what it needs.
type API struct {
	Writer                 *request.Writer
	ScanLimiter            *request.ScanLimiter
	Leader                 Leader
	Secrets                Secrets
	CustomerDNS            dnscheck.Prober // asks mail vendors' DNS; nil: this node cannot ask
	Catalog                *i18n.Catalog   // the languages of customers
	CanDisableVerification bool            // domain verification may be switched off
}

// Leader is what the platform needs of a *leader.Leader; see there for the contracts.
type Leader interface {
	CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck
	CheckServerAddresses(ctx context.Context, addresses []netip.Addr) (problems []string)
	ListSecondaryStates(ctx context.Context) ([]leader.SecondaryState, bool)
}

// Secrets encrypts what the nodes share with secondaries.
type Secrets interface {
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plaintext []byte) (nodes.Secret, error)
}

// Register adds the operations.
func (a *API) Register(routes *request.Routes) {
	(&zoneHandler{a.Writer, a.Leader}).Register(routes)
	(&serverHandler{a.Writer, a.Secrets, a.Leader.ListSecondaryStates, a.Leader.CheckParent, a.Leader.CheckServerAddresses}).Register(routes)
	(&recordHandler{a.Writer}).Register(routes)
	(&poolHandler{a.Writer, a.ScanLimiter, a.CustomerDNS}).Register(routes)
	(&settingsHandler{a.Writer, a.CanDisableVerification, a.Leader.CheckParent, a.Leader.CheckServerAddresses}).Register(routes)
	(&tenantHandler{a.Writer, a.Catalog}).Register(routes)
}
