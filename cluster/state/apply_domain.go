package state

import (
	"cmp"

	"authd/api"
	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// addDomain creates a tenant's claim to a name.
//
// A domain in CNAME mode owns only its targets, so any tenant may add one for any name outside the
// platform zones. It does not sign until the customer's DNS points to it.
func (w *writer) addDomain(c AddDomain) Result {
	if _, r := w.choosePool(c.Pool, c.Tenant); r != nil {
		return rejected(r)
	}
	d, r := w.newDomain(c)
	if r == nil {
		r = w.insertDomain(d, c)
	}
	if r != nil {
		return rejected(r)
	}
	w.emitDomain(api.EventDomainAdded, d, nil, d.fields())
	return Result{ID: d.ID, Changed: true}
}

// insertDomain stores the new domain d. It stores nothing if it returns a rejection.
func (w *writer) insertDomain(d *Domain, c AddDomain) *apply.Rejection {
	if r := w.platformConfig.CheckDomainModeServable(d.Mode); r != nil {
		return r
	}
	displaced := w.takeOverZone(d) // these are lost domains; any others were rejected as conflicts
	var err error
	if d.Answers, err = w.renderAnswers(d); err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	w.unverifyDomains(displaced)
	if d.ownsZone() && len(c.ImportedKeys) > 0 {
		w.unverifyOtherTenantsInZone(d)
	}
	if domains := w.domainsNamed(d.Name); len(domains) >= maxDomainsPerName {
		w.withoutActor(func() { w.purgeDomain(claimToEvict(w.tables, domains)) })
	}
	w.adjustDomainCounts(d, 1)
	w.rotateSharedKeys(d)
	w.putDomain(nil, d)
	return nil
}

// newDomain validates c and returns the domain that it describes.
func (w *writer) newDomain(c AddDomain) (*Domain, *apply.Rejection) {
	if r := cmp.Or(w.checkIDUnused(c.ID), w.checkNewDomain(c), apply.CheckDMARC("dmarc_policy", c.DMARC)); r != nil {
		return nil, r
	}
	pool, _ := w.platformConfig.Pool(c.Pool)
	d := &Domain{
		ID:                  c.ID,
		Name:                c.Name,
		Mode:                c.Mode,
		Tenant:              c.Tenant,
		Pool:                c.Pool,
		DMARC:               c.DMARC,
		RegisteredDomain:    c.RegisteredDomain,
		PurchasedDomain:     c.PurchasedDomain,
		AllowApexDelegation: c.AllowApexDelegation,
		State:               DomainPending,
		Serial:              uint32(w.time), // past that of any earlier domain with this name
		CreatedAt:           w.time,
		DeleteAt:            w.time + pendingDomainTimeout,
	}
	for _, a := range pool.RotationPolicy.Algorithms {
		d.Rings = append(d.Rings, Ring{Algorithm: a})
	}
	if c.Mode == zone.ModeCNAME {
		if r := w.assignCNAMETargets(d, c); r != nil {
			return nil, r
		}
	} else {
		if b := c.BoundTargets; len(b.Keys) > 0 || cmp.Or(b.Bounce, b.Tracking, b.DMARC) != "" {
			return nil, apply.Invalid("cname_targets",
				"CNAME targets apply only to CNAME mode, not to a delegated domain")
		}
		if n := c.CustomerNames; len(n.DKIMSelectors) > 0 || cmp.Or(n.Bounce, n.Tracking) != "" {
			return nil, apply.Invalid("cname_labels",
				"CNAME labels apply only to CNAME mode, not to a delegated domain")
		}
		if r := w.assignNameServers(d, c); r != nil {
			return nil, r
		}
	}
	if r := w.initRings(d, c); r != nil {
		return nil, r
	}
	return d, w.initHealth(d, c)
}

// tenantOwnsParentZone reports whether d is a delegated domain inside a verified zone that authd
// serves for the same tenant, so that no delegation has to be added.
func (w *writer) tenantOwnsParentZone(d *Domain) bool {
	parent := w.domainOwningEnclosingZone(d.Name.Parent())
	return d.Mode == zone.ModeDelegated && parent != nil && parent.Tenant == d.Tenant && parent.State == DomainVerified
}

// signingScopeLimit returns the highest name for which an admin allows d to sign, or "" if there
// is no limit.
func (d *Domain) signingScopeLimit() zone.Name {
	if d.ScopeLimitLabelCount == 0 {
		return ""
	}
	return d.Name.Suffix(int(d.ScopeLimitLabelCount))
}

// checkIDUnused rejects an ID that is zero, is or was in use, or shares its prefix with another
// domain's.
func (w *writer) checkIDUnused(id ID) *apply.Rejection {
	if id == (ID{}) {
		return apply.Invalid("token", "a domain needs an ID")
	}
	switch w.idWithPrefix(id.prefix()) {
	case ID{}:
	case id:
		return domainConflict(id, "token", "domain ID %s is already in use", id)
	default:
		return apply.Conflict("token",
			"domain ID %s has the same prefix as another domain's ID: retry with a new ID", id)
	}
	if w.idTombstones.Has(id) {
		return apply.Conflict("token", "domain ID %s belonged to a deleted domain and cannot be reused", id)
	}
	return nil
}

// checkNewDomain validates the name, mode, tenant and pool in c, and checks limits and conflicts
// with existing domains.
func (w *writer) checkNewDomain(c AddDomain) *apply.Rejection {
	if r := apply.CheckHost("domain", c.Name); r != nil {
		return r
	}
	if err := zone.CheckMailDomain(c.Name); err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	if c.Mode != zone.ModeDelegated && c.Mode != zone.ModeCNAME {
		return apply.Invalid("mode", "the mode must be delegated or cname")
	}
	if _, ok := w.accounts.Tenant(c.Tenant); !ok {
		return apply.NotFound("tenant", "no tenant %s: add it with POST /v1/tenants or \"authd tenant add\"",
			apply.Quote(c.Tenant))
	}
	if p := w.platformConfig.OverlappingZone(c.Name); p != nil {
		return apply.Conflict("domain", "%s overlaps the platform zone %s", apply.QuoteName(c.Name), p.Apex.Host())
	}
	if r := checkPublicSuffixRules(c); r != nil {
		return r
	}
	if r := checkClusterDomainLimits(w.domains.Len(), w.idTombstones.Len()); r != nil {
		return r
	}
	domains := w.domainsNamed(c.Name)
	for _, other := range domains {
		if other.Tenant != c.Tenant || other.Mode != c.Mode {
			continue
		}
		if other.State == DomainDeleting {
			return domainConflict(other.ID, "domain",
				"%s is scheduled for deletion and can still be restored: POST /v1/domains/%s/restore",
				apply.QuoteName(c.Name), other.ID)
		}
		return domainConflict(other.ID, "domain",
			"%s already exists in tenant %s as domain %s", apply.QuoteName(c.Name), apply.Quote(c.Tenant), other.ID)
	}
	if len(domains) >= maxDomainsPerName && claimToEvict(w.tables, domains) == nil {
		return apply.Conflict("domain", "%s is already verified in %d domains, and at most %d are allowed",
			apply.QuoteName(c.Name), len(domains), maxDomainsPerName)
	}
	return nil
}

// checkClusterDomainLimits enforces the cluster's limits on the number of domains and on the number
// of IDs ever used, which are kept as tombstones.
func checkClusterDomainLimits(domains, tombstones int) *apply.Rejection {
	if domains >= maxDomains {
		return apply.Invalid("domain",
			"the cluster already has %d domains, and at most %d are allowed", domains, maxDomains)
	}
	if domains+tombstones >= maxTombstones {
		return apply.Invalid("domain",
			"the cluster has reached its limit of current (%d) plus deleted (%d) domains, which is %d: "+
				"restore a deleted domain, or use another cluster", domains, tombstones, maxTombstones)
	}
	return nil
}

// checkPublicSuffixRules prevents claiming a public suffix, or delegating a registered domain, by
// accident. It relies on the proposer's public suffix list, whose results are in c.
func checkPublicSuffixRules(c AddDomain) *apply.Rejection {
	r := cmp.Or(checkAncestor("domain", c.RegisteredDomain, c.Name), checkAncestor("domain", c.PurchasedDomain, c.Name))
	if r != nil || c.AllowApexDelegation {
		return r
	}
	if c.IsPublicSuffix {
		return apply.Invalid("domain",
			"%s is a public suffix, which no customer owns: use a domain that is registered under it",
			apply.QuoteName(c.Name))
	}
	if c.Mode == zone.ModeDelegated && c.Name == c.RegisteredDomain {
		return apply.Invalid("domain",
			"%s is a registered domain, so delegating it would move all of its DNS to authd: "+
				"use a subdomain such as send.%s, or CNAME mode", apply.QuoteName(c.Name), c.Name.Host())
	}
	return nil
}

// checkAncestor rejects top unless it is empty, n itself, or a parent of n other than the root.
func checkAncestor(field string, top, n zone.Name) *apply.Rejection {
	if top != "" && (!apply.IsCanonicalName(top) || !n.In(top) || top == zone.Root) {
		return apply.Invalid(field, "%s must be %s or one of its parents", apply.QuoteName(top), apply.QuoteName(n))
	}
	return nil
}

// patchDomain applies the non-nil fields of c to a domain.
func (w *writer) patchDomain(c PatchDomain) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		return rejected(r)
	}
	d := old.clone()
	if r := w.applyPatch(d, old, c); r != nil {
		return rejected(r)
	}
	visible := d.Pool != old.Pool || d.DMARC != old.DMARC
	if !visible && d.ScopeLimitLabelCount == old.ScopeLimitLabelCount {
		return Result{ID: c.ID}
	}
	if visible {
		d.Serial = w.serialAfterPoolMove(old, d.Pool)
	}
	if err := w.checkRenders(d); err != nil {
		return rejected(apply.Invalid("dmarc_policy", "%v", err))
	}
	var leaked []leakedImport
	if old.Pool != d.Pool {
		w.adjustPoolDomainCount(old, -1)
		w.adjustPoolDomainCount(d, 1)
		w.leavePool(d, old.Pool)
		leaked = w.visitBeforeLeaving(old, d)
	}
	w.storeDomain(old, d)
	w.markOtherHolders(leaked)
	w.emitDomainUpdated(old, d)
	return Result{ID: c.ID, Changed: true}
}

// leavePool records that d has left a pool, and replaces the keys that its signers may have.
func (w *writer) leavePool(d *Domain, pool string) {
	d.PoolChangedAt = w.time
	d.addFormerPool(FormerPool{pool, w.time, w.keyTime()})
	d.requestRotation(ID{}, keys.Never)
}

// applyPatch validates the non-nil fields of c and writes them to d, which is a copy of old.
func (w *writer) applyPatch(d, old *Domain, c PatchDomain) (r *apply.Rejection) {
	if c.Pool != nil && *c.Pool != old.Pool {
		if _, r := w.choosePool(*c.Pool, old.Tenant); r != nil {
			return r
		}
		d.Pool = *c.Pool
	}
	if c.DMARC != nil {
		if r := apply.CheckDMARC("dmarc_policy", *c.DMARC); r != nil {
			return r
		}
		d.DMARC = *c.DMARC
	}
	if c.SigningScope != nil {
		top := *c.SigningScope
		if r := checkAncestor("signing_scope", top, old.Name); r != nil {
			return r
		}
		d.ScopeLimitLabelCount = 0
		if top != "" {
			d.ScopeLimitLabelCount = uint8(top.NumLabels())
		}
	}
	return nil
}

// serialAfterPoolMove returns the serial that d needs after moving to pool, so that the zone's SOA
// serial, the sum of the domain's and the pool's, still increases (RFC 1982).
func (w *writer) serialAfterPoolMove(d *Domain, pool string) uint32 {
	from, _ := w.platformConfig.Pool(d.Pool)
	to, _ := w.platformConfig.Pool(pool)
	if from.Serial > to.Serial {
		return d.Serial + (from.Serial - to.Serial) + 1
	}
	return d.Serial + 1
}

// requireDomain returns the domain with the given ID, or a rejection if it does not exist.
func (w *writer) requireDomain(id ID) (*Domain, *apply.Rejection) {
	if d, ok := w.findDomain(id); ok {
		return d, nil
	}
	if w.idTombstones.Has(id) {
		return nil, apply.NotFound("domain",
			"domain %s has been permanently deleted, and its record targets are never reused", id)
	}
	return nil, apply.NotFound("domain", "no domain %s", id)
}
