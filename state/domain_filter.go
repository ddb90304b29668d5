package state

import "authd/state/accounts"

// A DomainFilter is a set of domains: those that may sign a message, or those for which a token
// acts. The zero DomainFilter allows nothing.
type DomainFilter struct {
	Tenant    string
	AnyTenant bool // every tenant matches, and Tenant is empty
}

// AllDomainsFilter returns the filter that allows every domain.
func AllDomainsFilter() DomainFilter { return DomainFilter{AnyTenant: true} }

// TenantDomainFilter returns the filter that allows the domains of one tenant.
func TenantDomainFilter(tenant string) DomainFilter {
	return DomainFilter{Tenant: tenant}
}

// TokenDomainFilter returns the domains for which t acts. Its role decides what it may do with
// them.
func TokenDomainFilter(t *accounts.AccessToken) DomainFilter {
	return DomainFilter{Tenant: t.Tenant, AnyTenant: t.Tenant == ""}
}

// NarrowToTenant returns the part of f that belongs to tenant. It never allows more than f does.
func (f DomainFilter) NarrowToTenant(tenant string) DomainFilter {
	if !f.AllowsTenant(tenant) {
		return DomainFilter{}
	}
	return DomainFilter{Tenant: tenant}
}

// AllowsTenant reports whether tenant matches f. The empty tenant stands for the platform, and
// matches only if every tenant does.
func (f DomainFilter) AllowsTenant(tenant string) bool {
	isNamed := tenant != "" && tenant == f.Tenant
	return f.AnyTenant || isNamed
}
