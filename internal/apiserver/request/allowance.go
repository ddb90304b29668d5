package request

import (
	"slices"

	"authd/state"
	"authd/state/accounts"
	"authd/zone/dnsdata"
)

const applicationLimitKeyPrefix = "application for "

// chargeTenant counts a change that an application makes toward the rate limit of the tenant that
// it concerns, or returns a 429 error. A batch of commands is one change. The caller calls refund
// if the change has certainly not reached the log.
//
// It does not use [RateLimiter.SpendTenant], with which new tenants share one limit. An attacker's
// free accounts could use that up, and keep a new customer from adding domains.
func (wr *Writer) chargeTenant(req *Request, commands []state.Command) (refund func(), _ *Error) {
	if req.Caller.Role != accounts.RoleApp || req.PreviousResult != nil {
		return func() {}, nil
	}
	t, ok := req.State.Accounts().Tenant(tenantToCharge(req.State, commands[0]))
	if !ok {
		return func() {}, nil // made-up IDs must not fill the limiter
	}
	key, limit := applicationLimitKeyPrefix+t.ID, t.HourlyChangeLimit()
	if wait := wr.ChangeLimiter.Spend(key, limit, wr.Clock()); wait > 0 {
		wr.OnReject("tenant_changes")
		const format = "tenant %q has made too many changes, so this attempt changed nothing; try again in %s"
		return nil, TooManyRequests(wait, format, t.ID, wait)
	}
	return func() { wr.ChangeLimiter.chargeUnconditionally(key, limit, -1) }, nil
}

// tenantToCharge returns the ID of the tenant toward whose rate limit an application's command c
// counts, or "" if it counts toward none. Commands that stop mail, such as a suspension, do not
// count, because they must always work. An application still cannot make such changes without end,
// because undoing them does count.
func tenantToCharge(st state.State, c state.Command) string {
	var domain state.ID
	switch c := c.(type) {
	case accounts.PatchTenant:
		if t, ok := st.Accounts().Tenant(c.ID); ok && isSuspension(t, c) {
			return ""
		}
		return c.ID
	case state.AddDomain:
		return c.Tenant
	case state.SetFromNames:
		if d, ok := st.Domain(c.ID); ok && isRemoval(d, c.Names) {
			return ""
		}
		domain = c.ID
	case state.ChooseHosts:
		domain = c.ID
	case state.RestoreDomain:
		domain = c.ID
	case state.AddSetupLink:
		domain = c.Domain
	case state.RequestRotation:
		domain = c.Domain
	}
	if d, ok := st.Domain(domain); ok {
		return d.Tenant
	}
	return ""
}

// isSuspension reports whether the command c suspends the tenant t. If t is suspended already, c
// counts only if it changes nothing else, as when a client repeats its request.
func isSuspension(t *accounts.Tenant, c accounts.PatchTenant) bool {
	changesName := c.Name != nil && *c.Name != t.Name
	changesPool := c.Pool != nil && *c.Pool != t.Pool
	changesMore := changesName || changesPool
	return c.Suspended != nil && *c.Suspended && (!t.Suspended || !changesMore)
}

// isRemoval reports whether replacing the From names of d with names only removes some, or changes
// nothing, as in a repeated request. The list cannot be empty, so a client removes the last name by
// listing only d's own name. That counts as a removal too.
func isRemoval(d *state.Domain, names []dnsdata.Name) bool {
	return KeepsOrRemovesNames(names, d.FromNames) || slices.Equal(names, []dnsdata.Name{d.Name})
}

// KeepsOrRemovesNames reports whether names equals current, or has only some of its names.
func KeepsOrRemovesNames(names, current []dnsdata.Name) bool {
	isNew := func(n dnsdata.Name) bool { return !slices.Contains(current, n) }
	onlyRemoves := len(names) < len(current) && !slices.ContainsFunc(names, isNew)
	return slices.Equal(names, current) || onlyRemoves
}
