package state

import (
	"slices"
	"strings"

	"authd/cluster/state/platform"
)

// While a customer's address is unusable, its tenant can send from the fallback address of the
// pool, such as via-acme@notify.platform.example. An ordinary domain of the platform signs that
// mail. All tenants share its key, so only the local part tells them apart.

// FallbackRoute returns the route for the fallback mail of p at the Unix time now. It is zero if
// the address is unusable or not set.
func (st State) FallbackRoute(p *platform.Pool, now int64) Route {
	if st.fallbackSigner(p) == nil {
		return Route{}
	}
	d := st.tables().sendingDomain(SendQuery{Tenant: p.Fallback.Owner, From: p.Fallback.Domain})
	if _, isBlocked := d.blocker(p.Fallback.Domain, true); isBlocked {
		return Route{}
	}
	return st.tables().route(d, now)
}

// fallbackSigner returns the domain that signs the fallback mail of p, or nil.
func (st State) fallbackSigner(p *platform.Pool) *Domain {
	if !p.Fallback.IsSet() {
		return nil
	}
	return st.BestSigningDomain(p.Fallback.Domain, TenantDomainFilter(p.Fallback.Owner))
}

// signerOfFallbackAddress returns the domain that signs mail if its From address is a fallback
// address of tenant, and otherwise nil.
func (st State) signerOfFallbackAddress(tenant string, mail DMARCIdentifiers) *Domain {
	for p := range st.PlatformConfig().Pools() {
		isMatch := p.Fallback.Domain == mail.From && equalFoldASCII(p.Fallback.LocalPartFor(tenant), mail.FromLocalPart)
		if isMatch && st.tables().tenantUsesPool(tenant, p.ID) {
			return st.fallbackSigner(p)
		}
	}
	return nil
}

// equalFoldASCII reports whether s equals the ASCII string ascii, ignoring case. The lengths rule
// out other characters that fold to ASCII, such as the Kelvin sign.
func equalFoldASCII(ascii, s string) bool { return len(ascii) == len(s) && strings.EqualFold(ascii, s) }

// tenantUsesPool reports whether the tenant, or one of its domains, is in the given pool.
func (t *tables) tenantUsesPool(tenant, pool string) bool {
	account, ok := t.accounts.Tenant(tenant)
	if !ok {
		return false
	}
	if homePool(account) == pool {
		return true
	}
	return slices.ContainsFunc(t.domainIDsOfTenant(tenant, maxSubdomainsScannedPerMessage), func(id ID) bool {
		d, _ := t.domainBasicFields(id)
		return d.Pool == pool
	})
}
