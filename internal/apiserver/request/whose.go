package request

import (
	"strings"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// A token acts for what it was made for: the domains of some tenants, or in some pools, or everything. The scopes of a route (Access) say
// which tokens may send the request. ActsFor says what they may see and change with it, and handlers ask nobody else.

// MadeFor is what a token was made for.
func MadeFor(t *accounts.AccessToken) state.Sender {
	if id, of := strings.CutPrefix(string(t.Scope), TenantScope); of {
		return state.Sender{Tenants: []string{id}}
	}
	return state.Sender{Tenants: t.Tenants, Pools: t.Pools}
}

// ActsFor says whether all of this is the token's to see and to change.
func (i Identity) ActsFor(of state.Sender) bool { return i.MadeFor.Covers(of) }

// Sees says whether what belongs to a tenant is the token's to see and to change. Empty: what belongs to the platform.
func (i Identity) Sees(tenant string) bool {
	return i.ActsFor(state.Sender{Tenants: []string{tenant}, Pools: i.MadeFor.Pools})
}

// SenderOf is whose domains may sign a message that a tenant sends; empty: the request does not say who. Without that, anybody could send mail
// From: a customer's address, and would get the customer's signature (CERT VU#244112).
func (i Identity) SenderOf(tenant string) (s state.Sender, ok bool) {
	if s = i.MadeFor; tenant == "" {
		return s, i.KnowsSender()
	}
	s.Tenants = []string{tenant}
	return s, i.Sees(tenant)
}

// KnowsSender says whether requests with the token say whose mail they are about, also without a tenant in their path.
func (i Identity) KnowsSender() bool {
	return i.Scope != accounts.ScopeSigner || i.Token.ChecksFrom || len(i.MadeFor.Tenants) == 1 // many tenants share a pool
}

// GetsPlatformKeys says whether the token gets the keys of the platform's own domains, which sign the mail of a pool too.
func (i Identity) GetsPlatformKeys() bool {
	return i.Sees("") || i.Token != nil && i.Token.AlsoSigns
}
