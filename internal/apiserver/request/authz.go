package request

import (
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/keys"
)

// A route's [Access] decides which tokens may send a request. Signer tokens and setup links may act
// for only some domains, so the routes that admit them must also check [Identity.ActsFor]. The zero
// Identity acts for nothing.

// CanAccessTenant reports whether i acts for tenant. The empty tenant stands for the platform.
func (i Identity) CanAccessTenant(tenant string) bool { return i.ActsFor.AllowsTenant(tenant) }

// CanUseKey reports whether i may read k, a key of d, or have a node sign with it. See
// [state.State.CanUseKey].
func (i Identity) CanUseKey(st state.State, d *state.Domain, k keys.Key) bool {
	token := i.Token
	if token == nil && i.IsAdmin() { // the local socket
		token = &accounts.AccessToken{Role: accounts.RoleAdmin}
	}
	return st.CanUseKey(token, d, k)
}

// SenderFor returns the set of domains that may sign a message from tenant, and reports whether i
// may ask for that tenant. If tenant is empty, the token itself must identify the sender. Otherwise
// any user of the platform could put a customer's address in From and get the customer's signature
// (CERT VU#244112).
func (i Identity) SenderFor(tenant string) (s state.DomainFilter, ok bool) {
	s = i.ActsFor
	if tenant == "" {
		return s, i.ImpliesSendingTenant()
	}
	return s.NarrowToTenant(tenant), i.CanAccessTenant(tenant)
}

// ImpliesSendingTenant reports whether i may request keys without naming the sending tenant.
func (i Identity) ImpliesSendingTenant() bool {
	return i.Role != accounts.RoleSigner || i.Token.SignerEnforcesFromDomains || i.ActsFor.Tenant != "" // a pool is not enough, because many tenants share it
}
