package request

import (
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/keys"
)

// A token acts for the domains of one tenant, of some pools, or for everything. The scopes of a
// route (Access) decide which tokens may send a request. Identity.MadeFor decides what they may see
// and change with it. The zero Identity acts for nothing.

// Sees reports whether i may see and change what belongs to tenant. The empty tenant stands for
// the platform.
func (i Identity) CanAccessTenant(tenant string) bool { return i.ActsFor.AllowsTenant(tenant) }

// CanUseKey reports whether i may read k, a key of d, or have a node sign with it.
// See [state.Machine.CanUseKey].
func (i Identity) CanUseKey(st state.State, d *state.Domain, k *keys.Key) bool {
	token := i.Token
	if token == nil && i.IsAdmin() { // the local socket
		token = &accounts.AccessToken{Scope: accounts.ScopeAdmin}
	}
	return st.CanUseKey(token, d, k)
}

// SenderOf is whose domains may sign a message that a tenant sends; empty: the request does not say who. Without that, anybody could send mail
// From: a customer's address, and would get the customer's signature (CERT VU#244112).
func (i Identity) SenderFor(tenant string) (s state.Sender, ok bool) {
	if s = i.ActsFor; tenant == "" {
		return s, i.IdentifiesSender()
	}
	return s.ForTenant(tenant), i.CanAccessTenant(tenant)
}

// KnowsSender says whether requests with the token say whose mail they are about, also without a tenant in their path.
func (i Identity) IdentifiesSender() bool {
	return i.Scope != accounts.ScopeSigner || i.Token.EnforcesFrom || i.ActsFor.Tenant != "" // many tenants share a pool
}
