package state

import (
	"maps"
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// addDomain creates a tenant's claim to a name.
//
// A domain in CNAME mode owns only its targets, so any tenant may add one for any name outside the
// platform zones. It does not sign until the customer's DNS points to it.
func (w domainRules) addDomain(c AddDomain) Result {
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
	w.emitDomainEvent("domain.added", d)
	w.emitVerifiedIfNewlyReady(nil, d, keys.Ring{}, d.Ring())
	return Result{ID: d.ID, Changed: true}
}

// insertDomain stores the new domain d with its initial keys. It stores nothing if it returns a
// rejection.
func (w domainRules) insertDomain(d *Domain, c AddDomain) *apply.Rejection {
	if r := w.platformConfig.CheckDomainModeServable(d.Mode); r != nil {
		return r
	}
	active, standby := c.ActiveKeys, c.StandbyKeys
	if d.Mode == zone.ModeCNAME && d.State == DomainPending {
		active, standby = nil, slices.Concat(active, standby) // the customer's DNS determines which key signs first
	}
	ring, err := keys.NewRing(d.selectorMode(), keys.JitterForID(d.ID[:]), w.time, active, standby)
	if err != nil {
		return apply.Invalid("keys", "%v", err)
	}
	if d.VerifiedAt != 0 && !c.KeyRecordExists {
		ring = w.markKeysAwaitingSecondaries(d, ring, w.time)
	}
	ring.CustomerDNS = d.observedForRing(ring)
	if r := w.checkNewKeys(d, keys.Ring{}, ring, c.KeyRecordExists); r != nil {
		return r
	}
	displaced := w.takeOverZone(d) // these are lost domains; any others were rejected as conflicts
	if d.Answers, err = w.renderAnswers(d, ring); err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	w.unverifyDomains(displaced)
	if d.ownsZone() && c.KeyRecordExists {
		w.unverifyOtherTenantsInZone(d)
	}
	if domains := w.domainsNamed(d.Name); len(domains) >= maxDomainsPerName {
		w.withoutActor(func() { w.deleteClaim(claimToEvict(w.tables, domains)) })
	}
	w.registerDomain(d, changedKeyIndexData(ring, keys.Ring{}))
	w.scheduleAndStore(nil, d, ring)
	return nil
}

// newDomain validates c and returns the domain that it describes, without keys.
func (w domainRules) newDomain(c AddDomain) (*Domain, *apply.Rejection) {
	if r := w.checkIDUnused(c.ID); r != nil {
		return nil, r
	}
	if r := w.checkNewDomain(c); r != nil {
		return nil, r
	}
	if r := apply.CheckKeyValueLabels(c.Labels); r != nil {
		return nil, r
	}
	if r := apply.CheckDMARC("dmarc_policy", c.DMARC); r != nil {
		return nil, r
	}
	pool, _ := w.platformConfig.Pool(c.Pool)
	d := &Domain{
		ID: c.ID, Name: c.Name, Mode: c.Mode, State: DomainPending, Tenant: c.Tenant, Pool: c.Pool,
		Labels: maps.Clone(c.Labels), DMARC: c.DMARC, Algorithms: slices.Clone(pool.RotationPolicy.Algorithms),
		Serial: w.initialDomainSerial(), RegisteredDomain: c.RegisteredDomain, PurchasedDomain: c.PurchasedDomain, AllowApexDelegation: c.AllowApexDelegation, CreatedAt: w.time, DeleteAt: w.time + pendingDomainTimeout,
	}
	if len(d.Labels) == 0 {
		d.Labels = nil
	}
	if r := checkInitialKeys(c, d.Algorithms); r != nil {
		return nil, r
	}
	if c.Mode == zone.ModeCNAME {
		if r := w.assignCNAMETargets(d, c, pool.RecordNamePattern); r != nil {
			return nil, r
		}
	} else {
		if len(c.BoundTargets.Keys) > 0 || c.BoundTargets.Bounce != "" || c.BoundTargets.Tracking != "" || c.BoundTargets.DMARC != "" {
			return nil, apply.Invalid("cname_targets", "CNAME targets apply only to CNAME mode, not to a delegated domain")
		}
		if !c.CustomerNames.isEmpty() {
			return nil, apply.Invalid("cname_labels", "CNAME labels apply only to CNAME mode, not to a delegated domain")
		}
		if r := w.assignNameServers(d, c); r != nil {
			return nil, r
		}
	}
	return d, w.verifyIfNoCheckNeeded(d, c)
}

// verifyIfNoCheckNeeded marks a new domain as verified if it needs no DNS check: verification is
// off, an admin imports a domain that is already in use, or authd serves the parent zone for the
// same tenant.
func (w domainRules) verifyIfNoCheckNeeded(d *Domain, c AddDomain) *apply.Rejection {
	if w.settings().RequiresVerification(d) && !c.KeyRecordExists && !w.tenantOwnsParentZone(d) {
		return nil
	}
	if d.Mode == zone.ModeDelegated {
		if r := w.checkZoneOwnershipConflict(d, nil); r != nil {
			return r
		}
	}
	d.Observed = d.assumeAllFound(w.time)
	d.State = DomainVerified
	d.VerifiedAt = w.time
	d.DeleteAt = 0
	if !c.KeyRecordExists {
		d.SigningScopeLabelCount = signingScopeLabelCount(d, ifElse(w.settings().RequiresVerification(d), d.Name, d.RegisteredDomain))
		return nil
	}
	if len(c.ActiveKeys) == 0 {
		return apply.Invalid("live", "%s is already sending mail, so its current signing key is required: provide it in existing_keys", apply.QuoteName(d.Name))
	}
	for i := range d.Observed {
		d.Observed[i].Since = 0 // not observed yet
	}
	if d.Mode == zone.ModeCNAME {
		// Only the records of the imported keys are assumed to exist.
		for i := range d.Observed {
			keyIndex := slices.IndexFunc(c.ActiveKeys, func(m keys.Material) bool { return d.slotLabelAt(i) == initialSlotLabel(m) })
			switch {
			case keyIndex < 0:
				d.Observed[i] = ObservedRecord{}
			case i >= len(c.BoundTargets.Keys) || c.BoundTargets.Keys[i] == "":
				// The record is not a CNAME to authd, so receivers get this particular key until
				// the customer changes it.
				d.Observed[i].TXTKeyID = uint32(keyIndex) + 1
			}
		}
	}
	if c.SigningScope != "" && (!apply.IsCanonicalName(c.SigningScope) || !d.Name.In(c.SigningScope) || c.SigningScope.NumLabels() == 0) {
		return apply.Invalid("signing_scope", "%s must be %s or one of its parents", apply.QuoteName(c.SigningScope), apply.QuoteName(d.Name))
	}
	d.SigningScopeLabelCount = signingScopeLabelCount(d, c.SigningScope)
	return nil
}

// tenantOwnsParentZone reports whether d is a delegated domain inside a verified zone that authd
// serves for the same tenant, so that no delegation has to be added.
func (w domainRules) tenantOwnsParentZone(d *Domain) bool {
	parent := w.domainOwningEnclosingZone(d.Name.Parent())
	return d.Mode == zone.ModeDelegated && parent != nil && parent.Tenant == d.Tenant && parent.State == DomainVerified
}

// initialSlotLabel returns the slot that m occupies as the active key of a new domain.
func initialSlotLabel(m keys.Material) string {
	if m.Selector == "" {
		return keys.SlotLabel(m.Algorithm, 1)
	}
	return m.Selector
}

// signingScopeLabelCount returns the value of Domain.SigningScopeLabelCount for the signing scope
// top. An empty top selects the domain's own name.
func signingScopeLabelCount(d *Domain, top zone.Name) uint8 {
	if top == "" {
		top = d.Name
	}
	return uint8(top.NumLabels())
}

// signingScopeLimit returns the highest name for which the tenant allows d to sign, or "" if it has
// set no limit.
func (d *Domain) signingScopeLimit() zone.Name {
	if d.ScopeLimitLabelCount == 0 {
		return ""
	}
	return d.Name.Suffix(int(d.ScopeLimitLabelCount))
}

// checkIDUnused rejects an ID that is zero, is or was in use, or shares its prefix with another
// domain's.
func (w domainRules) checkIDUnused(id ID) *apply.Rejection {
	if id == (ID{}) {
		return apply.Invalid("token", "a domain needs an ID")
	}
	switch w.idWithPrefix(id.prefix()) {
	case ID{}:
	case id:
		return domainConflict([]ID{id}, "token", "domain ID %s is already in use", id)
	default:
		return apply.Conflict("token", "domain ID %s has the same prefix as another domain's ID: retry with a new ID", id)
	}
	if w.idTombstones.Has(id) {
		return apply.Conflict("token", "domain ID %s belonged to a deleted domain and cannot be reused", id)
	}
	return nil
}

// checkNewDomain validates the name, mode, tenant and pool in c, and checks limits and conflicts
// with existing domains.
func (w domainRules) checkNewDomain(c AddDomain) *apply.Rejection {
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
		return apply.NotFound("tenant", "no tenant %s: add it first", apply.Quote(c.Tenant))
	}
	pool, _ := w.platformConfig.Pool(c.Pool)
	if c.Mode == zone.ModeCNAME {
		if r := pool.CheckRotationPolicy(true); r != nil {
			return apply.Invalid("pool", "pool %s rotates keys too often for CNAME mode: %s", apply.Quote(c.Pool), r.Message)
		}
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
			return domainConflict([]ID{other.ID}, "domain", "%s is scheduled for deletion and can still be restored: POST /v1/domains/%s/restore", apply.QuoteName(c.Name), other.ID)
		}
		return domainConflict([]ID{other.ID}, "domain", "%s already exists in tenant %s as domain %s", apply.QuoteName(c.Name), apply.Quote(c.Tenant), other.ID)
	}
	if len(domains) >= maxDomainsPerName && claimToEvict(w.tables, domains) == nil {
		return apply.Conflict("domain", "%s is already verified in %d domains, and at most %d are allowed", apply.QuoteName(c.Name), len(domains), maxDomainsPerName)
	}
	return nil
}

// checkClusterDomainLimits enforces the cluster's limits on the number of domains and on the number
// of IDs ever used, which are kept as tombstones.
func checkClusterDomainLimits(domains, tombstones int) *apply.Rejection {
	if domains >= maxDomains {
		return apply.Invalid("domain", "the cluster already has %d domains, and at most %d are allowed", domains, maxDomains)
	}
	if domains+tombstones >= maxTombstones {
		return apply.Invalid("domain", "the cluster has reached its limit of current (%d) plus deleted (%d) domains, which is %d: restore a deleted domain, or use another cluster", domains, tombstones, maxTombstones)
	}
	return nil
}

// checkPublicSuffixRules prevents claiming a public suffix, or delegating a registered domain, by
// accident. It relies on the proposer's public suffix list, whose results are in c.
func checkPublicSuffixRules(c AddDomain) *apply.Rejection {
	if c.RegisteredDomain != "" && (!apply.IsCanonicalName(c.RegisteredDomain) || !c.Name.In(c.RegisteredDomain)) {
		return apply.Invalid("domain", "the registrable domain %s must be %s or one of its parents", apply.QuoteName(c.RegisteredDomain), apply.QuoteName(c.Name))
	}
	if c.PurchasedDomain != "" && (!apply.IsCanonicalName(c.PurchasedDomain) || !c.Name.In(c.PurchasedDomain)) {
		return apply.Invalid("domain", "the purchased domain %s must be %s or one of its parents", apply.QuoteName(c.PurchasedDomain), apply.QuoteName(c.Name))
	}
	if c.AllowApexDelegation {
		return nil
	}
	if c.IsPublicSuffix {
		return apply.Invalid("domain", "%s is a public suffix, which no customer owns: use a domain that is registered under it", apply.QuoteName(c.Name))
	}
	if c.Mode == zone.ModeDelegated && c.Name == c.RegisteredDomain {
		return apply.Invalid("domain", "%s is a registered domain, so delegating it would move all of its DNS to authd: use a subdomain such as send.%s, or CNAME mode", apply.QuoteName(c.Name), c.Name.Host())
	}
	return nil
}

// patchDomain applies the non-nil fields of c to a domain.
func (w domainRules) patchDomain(c PatchDomain) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		return rejected(r)
	}
	d := *old
	if r := w.applyPatch(&d, old, c); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	visible := d.Pool != old.Pool || d.DMARC != old.DMARC
	if !visible && maps.Equal(d.Labels, old.Labels) && d.ScopeLimitLabelCount == old.ScopeLimitLabelCount && slices.Equal(d.CustomerNames.relativeNames(), old.CustomerNames.relativeNames()) {
		return Result{ID: c.ID}
	}
	if r := w.authorizeSharedDomainChange(old); r != nil {
		return Result{ID: c.ID, Rejection: r}
	}
	if visible {
		d.Serial = w.serialAfterPoolMove(old, d.Pool)
	}
	oldRing := old.Ring()
	ring := oldRing
	if d.Pool != old.Pool {
		ring = ring.ChangePool(w.rotationPolicy(old), w.rotationPolicy(&d), w.time)
		if !d.isNeverVerifiedDelegation(oldRing) {
			ring = w.rotateKeysAfterPoolChange(&d, oldRing, ring)
		}
	}
	answers, err := w.renderAnswers(&d, ring)
	if err != nil {
		return Result{ID: c.ID, Rejection: apply.Invalid("dmarc_policy", "%v", err)}
	}
	d.Answers = answers
	if old.Pool != d.Pool {
		w.adjustPoolDomainCount(old, -1)
		w.adjustPoolDomainCount(&d, 1)
	}
	w.emitDomainUpdated(old, &d)
	if old.Pool != d.Pool {
		w.storeRenderedDomain(old, &d, oldRing, ring)
		w.followPoolAlgorithms(d.ID)
	} else {
		w.scheduleAndStore(old, &d, ring)
	}
	return Result{ID: c.ID, Changed: true}
}

// applyPatch validates the non-nil fields of c and writes them to d, which is a copy of old.
func (w domainRules) applyPatch(d, old *Domain, c PatchDomain) (r *apply.Rejection) {
	if c.Pool != nil && *c.Pool != old.Pool {
		pool, r := w.choosePool(*c.Pool, old.Tenant)
		if r != nil {
			return r
		}
		if old.Mode == zone.ModeCNAME {
			if r := pool.CheckRotationPolicy(true); r != nil {
				return apply.Invalid("pool", "pool %s rotates keys too often for CNAME mode: %s", apply.Quote(*c.Pool), r.Message)
			}
		}
		w.recordPoolChange(d)
		d.Pool = *c.Pool
	}
	if c.Labels != nil {
		if r := apply.CheckKeyValueLabels(*c.Labels); r != nil {
			return r
		}
		d.Labels = maps.Clone(*c.Labels)
	}
	if c.DMARC != nil {
		if r := apply.CheckDMARC("dmarc_policy", *c.DMARC); r != nil {
			return r
		}
		d.DMARC = *c.DMARC
	}
	if c.SigningScope != nil {
		top := *c.SigningScope
		if top != "" && (!apply.IsCanonicalName(top) || !old.Name.In(top) || top == zone.Root) {
			return apply.Invalid("signing_scope", "%s must be %s or one of its parents", apply.QuoteName(top), apply.QuoteName(old.Name))
		}
		d.ScopeLimitLabelCount = 0
		if top != "" {
			d.ScopeLimitLabelCount = uint8(top.NumLabels())
		}
	}
	if c.CustomerNames != nil {
		d.CustomerNames, r = w.patchedCustomerNames(old, *c.CustomerNames)
		if r != nil {
			return r
		}
	}
	return nil
}

// patchedCustomerNames returns the customer's names for d with the requested ones substituted. The
// names cannot change once the domain has been verified.
func (w domainRules) patchedCustomerNames(d *Domain, requested CustomerNames) (CustomerNames, *apply.Rejection) {
	if d.Mode != zone.ModeCNAME {
		return d.CustomerNames, apply.Invalid("cname_labels", "CNAME labels apply only to CNAME mode, not to a delegated domain")
	}
	if d.VerifiedAt != 0 {
		return d.CustomerNames, apply.Conflict("cname_labels", "the CNAME labels of %s cannot be changed, because the domain has been verified with them", apply.QuoteName(d.Name))
	}
	return w.withRequestedNames(d, d.CustomerNames, requested, w.recordNamesInUse(d), d.SlotsPerAlgorithm())
}

// serialAfterPoolMove returns the serial that d needs after moving to pool, so that the zone's SOA
// serial, the sum of the domain's and the pool's, still increases (RFC 1982).
func (w domainRules) serialAfterPoolMove(d *Domain, pool string) uint32 {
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
		return nil, apply.NotFound("domain", "domain %s has been permanently deleted, and its record targets are never reused", id)
	}
	return nil, apply.NotFound("domain", "no domain %s", id)
}
