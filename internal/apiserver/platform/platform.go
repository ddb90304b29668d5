// Package platform implements the API for the resources that all customers share: platform zones,
// name servers, pools, tenants and cluster settings. It also serves the extra records of delegated
// domains, which work like those of platform zones.
//
// Start with [API], which registers one handler per resource. The handlers parse requests and make
// the checks that need the network, such as whether a name server answers. They leave all other
// validation to the state machine (package cluster/state/platform).
package platform

import (
	"context"
	"net/netip"

	"authd/cluster"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/zone"
)

// API serves the platform operations. Its fields are its dependencies.
type API struct {
	Writer                 *request.Writer
	ScanLimiter            *request.ScanLimiter
	Leader                 Leader
	Secrets                Secrets
	CustomerDNS            dnscheck.Prober // resolves included SPF records; nil if this node cannot
	Catalog                *i18n.Catalog   // the languages available to customers
	CanDisableVerification bool            // set only in lab builds
	StorageVersion         func(context.Context) cluster.StorageVersionStatus
}

// Leader is the subset of [leader.Leader] that this package uses. That type documents the methods.
type Leader interface {
	CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck
	CheckServerAddresses(ctx context.Context, addresses []netip.Addr) (problems []string)
	ListSecondaryStates(ctx context.Context) ([]leader.SecondaryState, bool)
}

// Secrets encrypts and decrypts the TSIG keys that the nodes share with secondaries.
type Secrets interface {
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plaintext []byte) (nodes.Secret, error)
}

// Register adds the platform operations to routes.
func (a *API) Register(routes *request.Routes) {
	(&zoneHandler{a.Writer, a.Leader}).Register(routes)
	(&nameServerHandler{a.Writer, a.Secrets, a.Leader.ListSecondaryStates, a.Leader.CheckParent, a.Leader.CheckServerAddresses}).Register(routes)
	(&recordHandler{a.Writer}).Register(routes)
	(&poolHandler{a.Writer, a.CustomerDNS}).Register(routes)
	(&settingsHandler{a.Writer, a.CanDisableVerification, a.Leader.CheckParent, a.Leader.CheckServerAddresses, a.StorageVersion}).Register(routes)
	(&tenantHandler{a.Writer, a.ScanLimiter}).Register(routes)
}
