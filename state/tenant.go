package state

import (
	"cmp"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/platform"
)

// TenantPool returns the ID of the pool for a tenant's new domains. The tenant need not exist.
func (st State) TenantPool(tenant string) string {
	if t, ok := st.Accounts().Tenant(tenant); ok {
		return homePool(t)
	}
	return platform.DefaultPool
}

// ChoosePool returns the pool with the given ID if a token with the given role may place tenant, or
// one of its domains, there. An admin may choose any pool, and every caller may choose the tenant's
// own. The application may also choose any pool that is marked as open, unless an admin has placed
// the tenant in one that is not. Only an admin learns whether a rejected pool exists.
//
// The choice is restricted because a pool determines the SPF record. An attacker who could move a
// domain into a pool that lists the attacker's own mail server could pass DMARC as that domain.
func (st State) ChoosePool(id, tenant string, role accounts.Role) (*platform.Pool, *apply.Rejection) {
	pool, ok := st.PlatformConfig().Pool(id)
	isOpenToRole := ok && pool.Open && role == accounts.RoleApp && !st.isInClosedPool(tenant)
	switch {
	case ok && (role == accounts.RoleAdmin || isOpenToRole || id == st.TenantPool(tenant)):
		return pool, nil
	case role == accounts.RoleAdmin:
		return nil, apply.Invalid("pool", "no pool %s: add it first", apply.Quote(id))
	}
	return nil, apply.Invalid("pool",
		"there is no pool %s that this token can choose for tenant %s: omit the pool, "+
			"or ask an admin to place the tenant in it", apply.Quote(id), apply.Quote(tenant))
}

// isInClosedPool reports whether tenant is in a pool that is not open, which means that only an
// admin can move it in or out.
func (st State) isInClosedPool(tenant string) bool {
	t, ok := st.Accounts().Tenant(tenant)
	if !ok {
		return false
	}
	p, ok := st.PlatformConfig().Pool(t.Pool)
	return ok && !p.Open
}

// choosePool calls [State.ChoosePool] for the actor of the current entry.
func (w *writer) choosePool(id, tenant string) (*platform.Pool, *apply.Rejection) {
	return w.ChoosePool(id, tenant, w.actorRole())
}

func (w *writer) addTenant(c accounts.AddTenant) Result {
	if c.Pool != "" {
		if _, r := w.choosePool(c.Pool, c.ID); r != nil {
			return rejected(r)
		}
	}
	return newResult(w.accounts.AddTenant(w, c))
}

func (w *writer) patchTenant(c accounts.PatchTenant) Result {
	if c.Pool != nil && *c.Pool != "" {
		if _, r := w.choosePool(*c.Pool, c.ID); r != nil {
			return rejected(r)
		}
	}
	if c.Pool != nil && *c.Pool == "" && w.isInClosedPool(c.ID) && !w.actorIsAdminOrNode() {
		return rejected(apply.Forbidden("pool", "only an admin can take tenant %s out of its closed pool", c.ID))
	}
	isLifted := c.Suspended != nil && !*c.Suspended
	if t, ok := w.accounts.Tenant(c.ID); ok && isLifted && t.SuspendedByAdmin && !w.actorIsAdminOrNode() {
		return rejected(apply.Forbidden("suspended", "an admin has suspended tenant %s, so only an admin can lift "+
			"the suspension: ask the operator", c.ID))
	}
	changed, r := w.accounts.PatchTenant(w, c)
	if changed && c.Suspended != nil {
		w.reassess(w.domainIDsOfTenant(c.ID, maxReassessedAtOnce+1))
	}
	return Result{Changed: changed, Rejection: r}
}

// removePool removes a pool. It rejects a pool that is still set as a tenant's pool, because that
// tenant would otherwise gain access to any later pool with the same ID.
func (w *writer) removePool(c platform.RemovePool) Result {
	for t := range w.accounts.Tenants("") {
		if t.Pool != "" && t.Pool == c.ID {
			return rejected(apply.Conflict("pool",
				"pool %s cannot be deleted while it is the pool of tenant %s. Run: authd tenant set %s --pool OTHER",
				c.ID, t.ID, t.ID))
		}
	}
	return newResult(w.platformConfig.RemovePool(w, c))
}

func (w *writer) deleteTenant(c accounts.DeleteTenant) Result {
	if c.ID != "" && w.isPlatformTenant(c.ID) {
		const format = "tenant %s owns the domain of a pool's fallback address or second signature: " +
			"change the pool first"
		return rejected(apply.Conflict("tenant", format, c.ID))
	}
	var neverVerified []ID
	for d := range w.DomainsOfTenant(c.ID, ID{}) {
		if !d.isDisposable() {
			neverVerified = nil // The command is rejected below.
			break
		}
		neverVerified = append(neverVerified, d.ID)
	}
	for _, d := range w.findDomains(neverVerified) {
		w.purgeDomain(d)
	}
	return newResult(w.accounts.DeleteTenant(w, c))
}

// homePool returns the ID of the pool that applies to addresses for which t has no domain.
func homePool(t *accounts.Tenant) string { return cmp.Or(t.Pool, platform.DefaultPool) }

// isDomainTenantSuspended reports whether the tenant that owns d is suspended.
func (st State) isDomainTenantSuspended(d *Domain) bool {
	tenant, ok := st.accounts.Tenant(d.Tenant)
	return ok && tenant.Suspended
}
