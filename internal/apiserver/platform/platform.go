// Package platform implements the API for the resources that all customers share: platform zones,
// name servers, pools, tenants and cluster settings. It also serves the extra records of delegated
// domains, which work like those of platform zones.
//
// Start with [API], which has one file for each resource. The handlers parse requests and make
// the checks that need the network, such as whether a name server answers. They leave all other
// validation to the state machine (package state/platform).
package platform

import (
	"context"
	"fmt"
	"net/netip"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader/nameservers"
	"authd/state"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/zone/dnsdata"
)

// API serves the platform operations. Its fields are its dependencies.
type API struct {
	Writer                 *request.Writer
	ScanLimiter            *request.ScanLimiter
	Leader                 Leader
	Secrets                Secrets
	CustomerDNS            dnscheck.Prober // resolves included SPF records
	Catalog                *i18n.Catalog   // the languages available to customers
	CanDisableVerification bool            // set only in lab builds
}

// Leader is the subset of [leader.Leader] that this package uses. That type documents the methods.
type Leader interface {
	CheckParent(ctx context.Context, apex dnsdata.Name) nameservers.ParentCheck
	CheckServerAddresses(ctx context.Context, addresses []netip.Addr) (problems []string)
	ListSecondaryStates(ctx context.Context) ([]nameservers.SecondaryState, bool)
}

// Secrets encrypts and decrypts the TSIG keys of secondaries, and the Domain Connect key.
type Secrets interface {
	OpenSecret(name string) ([]byte, error)
	SealSecret(name string, plaintext []byte) (nodes.Secret, error)
}

// Register adds the platform operations to routes.
func (a *API) Register(routes *request.Routes) {
	a.registerPools(routes)
	a.registerZones(routes)
	a.registerNameServers(routes)
	a.registerRecords(routes)
	a.registerSettings(routes)
	a.registerTenants(routes)
}

// WriteParams holds the query parameters of a write. Huma sees only exported embedded types.
type WriteParams struct {
	request.WaitParam
	request.ReasonParam
}

// write replicates c, and returns the ETag of the version that it wrote.
func (a *API) write(ctx context.Context, p WriteParams, c state.Command) (apply.ETag, error) {
	result, err := a.Writer.Write(ctx, p.WaitParam, p.Reason, c)
	return result.ETag, err
}

type reply[T any] struct {
	ETag string `header:"ETag" doc:"Version of the object. Send it in If-Match."`
	Body T
}

func newReply[T any](etag apply.ETag, body T) *reply[T] {
	return &reply[T]{request.FormatETag(etag), body}
}

type listReply[T any] struct{ Body api.List[T] }

func newListReply[T any](items []T) *listReply[T] {
	return &listReply[T]{api.List[T]{Items: append([]T{}, items...)}}
}

// parseField is like [assign] for a field that must be parsed. An empty text clears dst.
func parseField[T any](field string, dst *T, src *string, parse func(string) (T, error)) (err error) {
	if src == nil {
		return nil
	}
	var value T
	if *src != "" {
		if value, err = parse(*src); err != nil {
			return request.InvalidField(field, "%s", err)
		}
	}
	*dst = value
	return nil
}

// parseList is like [parseField] for a list, which is replaced whole.
func parseList[T any](field string, dst *[]T, src []string, parse func(string) (T, error)) (err error) {
	if src != nil {
		*dst = make([]T, len(src))
	}
	for i, text := range src {
		if (*dst)[i], err = parse(text); err != nil {
			return request.InvalidField(apply.IndexedField(field, i), "%s", err)
		}
	}
	return nil
}

// checked returns a parser for text that is stored as it is.
func checked(check func(string) error) func(string) (string, error) {
	return func(text string) (string, error) { return text, check(text) }
}

// parseAddress parses an IP address. It rejects scoped and IPv4-mapped IPv6 addresses.
func parseAddress(text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(text)
	if err != nil || a.Zone() != "" || a.Is4In6() {
		return a, fmt.Errorf("%q is not an IP address", request.TruncateInput(text))
	}
	return a, nil
}
