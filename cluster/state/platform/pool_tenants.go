package platform

import (
	"slices"

	"authd/cluster/state/apply"
)

// A pool can be limited to some tenants, because every domain in it gets the pool's addresses in
// its SPF record. The list applies to all callers, including admins. Domains stay in the pool when
// their tenant is removed from the list: their mail is in flight, and only the operator knows where
// to move them. state.State.DomainsOfDisallowedTenants finds them.

// checkAllowedTenants validates a pool's list of allowed tenants and returns it sorted.
func checkAllowedTenants(w Writer, list []string) ([]string, *apply.Rejection) {
	if len(list) > maxPoolTenants {
		return nil, apply.Invalid("tenants", "got %d tenants, but at most %d are allowed; an empty list allows all tenants", len(list), maxPoolTenants)
	}
	for i, id := range list {
		if !w.HasTenant(id) {
			return nil, apply.Invalid(apply.IndexedFieldName("tenants", i), "no tenant %s: add it first", apply.Quote(id))
		}
	}
	sorted := slices.Sorted(slices.Values(list))
	for i := 1; i < len(sorted); i++ {
		if sorted[i] == sorted[i-1] {
			return nil, apply.Invalid("tenants", "%s is listed twice", apply.Quote(sorted[i]))
		}
	}
	return sorted, nil
}

// SetPoolTenant adds or removes one allowed tenant of a pool. A platform may do this for every
// signup, so the command stays small however long the list is.
func (cfg *Config) SetPoolTenant(w Writer, c SetPoolTenant) (changed bool, r *apply.Rejection) {
	old, ok := cfg.pools.Get(c.Pool)
	if !ok {
		return false, apply.NotFound("pool", "no pool %s", apply.Quote(c.Pool))
	}
	if !w.HasTenant(c.Tenant) {
		return false, apply.NotFound("tenant", "no tenant %s: add it first", apply.Quote(c.Tenant))
	}
	i, listed := slices.BinarySearch(old.Tenants, c.Tenant)
	next := *old
	switch {
	case len(old.Tenants) == 0:
		return false, apply.Conflict("pool", "pool %s already allows all tenants. To restrict it, run: authd pool set %s --tenants %s", old.ID, old.ID, c.Tenant)
	case listed != c.Remove:
		return false, nil
	case c.Remove && len(old.Tenants) == 1:
		return false, apply.Conflict("tenant", "%s is the only allowed tenant of pool %s, and an empty list would allow all tenants: add another tenant first", c.Tenant, old.ID)
	case c.Remove:
		next.Tenants = slices.Delete(slices.Clone(old.Tenants), i, i+1)
	case len(old.Tenants) >= maxPoolTenants:
		return false, apply.Conflict("tenant", "the limit of %d allowed tenants has been reached in pool %s: use another pool", maxPoolTenants, old.ID)
	default:
		next.Tenants = slices.Insert(slices.Clone(old.Tenants), i, c.Tenant)
	}
	if r := cfg.storePool(w, old, &next); r != nil {
		return false, r
	}
	data := apply.NewEventData()
	data.AddString("id", next.ID)
	data.AddString("tenant", c.Tenant)
	data.AddBool("removed", c.Remove)
	w.Emit("pool.tenant_changed", "", data)
	return true, nil
}

// PoolIfTenantAllowed returns the pool with the given ID if tenant may add domains to it. If
// isTenantToken is set, the rejection does not reveal whether the pool exists.
func (cfg *Config) PoolIfTenantAllowed(id, tenant string, isTenantToken bool) (*Pool, *apply.Rejection) {
	pool, ok := cfg.pools.Get(id)
	switch {
	case ok && pool.AllowsTenant(tenant):
		return pool, nil
	case isTenantToken:
		return nil, apply.Invalid("pool", "there is no pool %s for tenant %s: ask the operator which pools it can use", apply.Quote(id), apply.Quote(tenant))
	case ok:
		return nil, apply.Invalid("pool", "pool %s does not allow tenant %s. Choose another pool, or run: authd pool set %s --add-tenant %s", apply.Quote(id), apply.Quote(tenant), id, tenant)
	}
	return nil, apply.Invalid("pool", "no pool %s: add it first", apply.Quote(id))
}
