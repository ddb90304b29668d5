package state

import (
	"cmp"
	"slices"

	"authd/api"
	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// AddDomain is the command that adds a domain for a tenant. The domain is normally pending until a
// check finds its records.
type AddDomain struct {
	ID               ID           `cbor:"1,keyasint"`
	Name             dnsdata.Name `cbor:"2,keyasint"`
	Mode             zone.Mode    `cbor:"3,keyasint"`
	Tenant           string       `cbor:"4,keyasint"`
	Pool             string       `cbor:"5,keyasint"`
	DMARC            string       `cbor:"8,keyasint"`
	RegisteredDomain dnsdata.Name `cbor:"9,keyasint"` // according to the proposer's public suffix list
	// IsPublicSuffix is set if Name is itself a public suffix, which requires AllowApexDelegation.
	IsPublicSuffix      bool `cbor:"10,keyasint"`
	AllowApexDelegation bool `cbor:"11,keyasint"` // an admin allows a public suffix, or delegating a registered domain
	// BoundTargets lists existing names in the platform zones that an admin chose as the targets of
	// a domain in CNAME mode. Empty fields get generated names.
	BoundTargets BoundTargets `cbor:"12,keyasint"`
	// Keys has at most one generated key per algorithm, which becomes the first next key. A node
	// never sets it, because the leader supplies the first key when the customer's DNS leads to a
	// slot. It lets tests and benchmarks build a signing domain with one command. An
	// [AdvanceDomain] cannot replace it there, because its key waits for a DNS check and for the
	// name servers.
	Keys []keys.Key `cbor:"13,keyasint,omitempty"`
	// FromNames sets [Domain.FromNames]. It defaults to Name.
	FromNames []dnsdata.Name `cbor:"14,keyasint,omitempty"`
	// CustomerNames are the owner names of the customer's records in CNAME mode. Empty fields get
	// defaults.
	CustomerNames CustomerNames `cbor:"15,keyasint,omitempty"`
	// ImportedKeys has at most one key per algorithm. With them, an admin asserts that the customer's
	// DNS already has their records. They are active, and the domain is verified until a DNS check
	// shows otherwise. It may sign for names up to SigningScope.
	ImportedKeys []ImportedKey `cbor:"16,keyasint,omitempty"`
	SigningScope dnsdata.Name  `cbor:"17,keyasint,omitempty"`
	// PurchasedDomain sets [Domain.PurchasedDomain]. It comes from the same list as
	// RegisteredDomain.
	PurchasedDomain dnsdata.Name `cbor:"19,keyasint,omitempty"`
	// Imported sets [Domain.Imported].
	Imported bool `cbor:"21,keyasint,omitempty"`
	// Recovered is set if a lost cluster has served the domain under ID. Receivers may have cached its
	// keys, so the first new one waits until those answers have expired.
	Recovered bool `cbor:"22,keyasint,omitempty"`
}

func (AddDomain) Code() apply.Code { return 37 }

// BoundTargets lists names in the platform zones to which a customer's CNAMEs already point, and
// which an admin has therefore chosen as a domain's targets. Keys is empty, or has two or three
// names for each algorithm, in slot order.
type BoundTargets struct {
	Keys     []dnsdata.Name `cbor:"1,keyasint"`
	Bounce   dnsdata.Name   `cbor:"2,keyasint"`
	Tracking dnsdata.Name   `cbor:"3,keyasint"`
	DMARC    dnsdata.Name   `cbor:"4,keyasint"`
}

// addDomain adds a domain for a tenant.
//
// A domain in CNAME mode owns only its targets, so any tenant may add one for any name outside the
// platform zones. It does not sign until the customer's DNS points to it.
func (w *writer) addDomain(c AddDomain) Result {
	if _, r := w.choosePool(c.Pool, c.Tenant); r != nil {
		return rejected(r)
	}
	d, r := w.newDomain(c, nil)
	if r == nil {
		r = w.insertDomain(d, c)
	}
	if r != nil {
		return rejected(r)
	}
	w.emitDomain(api.EventDomainAdded, d, nil, d.fields())
	return Result{ID: d.ID, Changed: true}
}

// insertDomain stores the new domain d.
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
	w.rotateSharedKeys(d)
	w.storeDomain(nil, d)
	return nil
}

// newDomain validates c and returns the domain that it describes. If the tenant has deleted an
// unused pending domain with the same name and mode, newDomain purges that first. If former is not
// nil, the new domain gets its settings.
func (w *writer) newDomain(c AddDomain, former *Domain) (*Domain, *apply.Rejection) {
	for _, other := range w.TenantDomainsNamed(c.Tenant, c.Name) {
		if other.Mode == c.Mode && other.isDisposable() {
			w.purgeDomain(other)
		}
	}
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
		isUnused:            !c.Imported,
		State:               DomainPending,
		Serial:              uint32(w.time), // past that of any earlier domain with this name
		CreatedAt:           w.time,
		Imported:            c.Imported,
	}
	if former != nil {
		d.CopySettings(former)
	}
	if r := cmp.Or(w.checkIDUnused(c.ID), w.checkNewDomain(c), apply.CheckDMARC("dmarc_policy", d.DMARC)); r != nil {
		return nil, r
	}
	d.expireAfter(w.time + pendingDomainTimeout)
	pool, _ := w.platformConfig.Pool(c.Pool)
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
			return nil, apply.Invalid("mode",
				"chosen selectors and hosts apply only to CNAME mode, not to a delegated domain")
		}
		if r := assignNameServers(&w.platformConfig, d); r != nil {
			return nil, r
		}
	}
	if r := w.initRings(d, c); r != nil {
		return nil, r
	}
	w.initHosts(d, c)
	return d, w.initHealth(d, c)
}

// CopySettings gives d, which takes the place of former, the settings that are not chosen when a
// domain is added: the DMARC policy, the limit on the signing scope, and the extra records. They
// thus survive a change of mode, and also if a pending domain is deleted and added again.
func (d *Domain) CopySettings(former *Domain) {
	d.DMARC = former.DMARC
	d.ScopeLimitLabelCount = min(former.ScopeLimitLabelCount, uint8(d.Name.NumLabels())) // d's name may be shorter
	d.Records = former.Records
}

// expireAfter schedules the deletion of d, a pending domain, for the Unix time at or for when its
// setup links have expired, whichever is later. An imported domain never expires.
func (d *Domain) expireAfter(at int64) {
	if !d.Imported {
		d.DeleteAt = max(at, d.linksExpireAt)
	}
}

// tenantOwnsParentZone reports whether d is a delegated domain inside a verified zone that authd
// serves for the same tenant, so that no delegation has to be added.
func (w *writer) tenantOwnsParentZone(d *Domain) bool {
	parent := w.domainOwningEnclosingZone(d.Name.Parent())
	return d.Mode == zone.ModeDelegated && parent != nil && parent.Tenant == d.Tenant &&
		parent.State == DomainVerified && parent.health.HasProof()
}

// checkIDUnused rejects an ID that is zero, or is or was in use.
func (w *writer) checkIDUnused(id ID) *apply.Rejection {
	if id == (ID{}) {
		return apply.Invalid("id", "a domain needs an ID that is not zero")
	}
	if _, ok := w.domains.Get(id.tableKey()); ok {
		return domainConflict(id, "id", "domain ID %s is already in use", id)
	}
	if w.tombstones.ids.Has(id) {
		return apply.Conflict("id", "domain ID %s belonged to a deleted domain and cannot be reused", id)
	}
	return nil
}

// checkNewDomain validates the name, mode, tenant and pool in c, and checks limits and conflicts
// with existing domains.
func (w *writer) checkNewDomain(c AddDomain) *apply.Rejection {
	if r := apply.CheckHost("domain", c.Name); r != nil {
		return r
	}
	if err := dnsdata.CheckMailDomain(c.Name); err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	if c.Mode != zone.ModeDelegated && c.Mode != zone.ModeCNAME {
		return apply.Invalid("mode", "the mode must be delegated or cname")
	}
	if _, ok := w.accounts.Tenant(c.Tenant); !ok {
		return apply.NotFound("tenant", "no tenant %s: add it first", apply.Quote(c.Tenant))
	}
	if p := w.platformConfig.OverlappingZone(c.Name); p != nil {
		return apply.Conflict("domain", "%s overlaps the platform zone %s", apply.QuoteName(c.Name), p.Apex.Host())
	}
	if r := checkPublicSuffixRules(c); r != nil {
		return r
	}
	if r := checkClusterDomainLimits(w.domains.Len(), w.tombstones.ids.Len()); r != nil {
		return r
	}
	for _, other := range w.TenantDomainsNamed(c.Tenant, c.Name) {
		if other.Mode != c.Mode {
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
	if w.isNameFull(c.Name) {
		return apply.Conflict("domain",
			"%s has been verified in too many domains: at most %d are allowed, so have the operator purge a lost one",
			apply.QuoteName(c.Name), maxDomainsPerName)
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

// checkPublicSuffixRules prevents adding a public suffix as a domain, or delegating a registered
// domain, by accident. It relies on the proposer's public suffix list, whose results are in c.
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
func checkAncestor(field string, top, n dnsdata.Name) *apply.Rejection {
	if top != "" && (!top.IsCanonical() || !n.In(top) || top == dnsdata.Root) {
		return apply.Invalid(field, "%s must be %s or one of its parents", apply.QuoteName(top), apply.QuoteName(n))
	}
	return nil
}

// PatchDomain is the command that updates a domain. Nil fields are left unchanged.
type PatchDomain struct {
	ID    ID      `cbor:"1,keyasint"`
	Pool  *string `cbor:"2,keyasint"`
	DMARC *string `cbor:"4,keyasint"`
	// SigningScope limits the highest name for which the domain may sign. An empty name removes the
	// limit, so that only the customer's DNS decides.
	SigningScope *dnsdata.Name `cbor:"6,keyasint"`
}

func (PatchDomain) Code() apply.Code { return 38 }

// patchDomain applies the non-nil fields of c to a domain.
func (w *writer) patchDomain(c PatchDomain) Result {
	e := w.editDomain(c.ID, func(old, d *Domain) Result {
		if r := w.applyPatch(d, c); r != nil {
			return rejected(r)
		}
		return Result{Changed: !d.hasSameSettings(old) || d.ScopeLimitLabelCount != old.ScopeLimitLabelCount}
	})
	if e.Changed {
		w.emitDomainUpdated(e.old, e.next)
	}
	return e.Result
}

// applyPatch validates the non-nil fields of c and writes them to d.
func (w *writer) applyPatch(d *Domain, c PatchDomain) (r *apply.Rejection) {
	if c.Pool != nil && *c.Pool != d.Pool {
		if _, r := w.choosePool(*c.Pool, d.Tenant); r != nil {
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
		if r := checkAncestor("signing_scope", top, d.Name); r != nil {
			return r
		}
		d.ScopeLimitLabelCount = uint8(top.NumLabels())
	}
	return nil
}

// serialAfterPoolMove returns the serial that d needs after moving to pool, so that the zone's SOA
// serial, the sum of the domain's and the pool's, still increases (RFC 1982).
func serialAfterPoolMove(cfg *platform.Config, d *Domain, pool string) uint32 {
	from, _ := cfg.Pool(d.Pool)
	to, _ := cfg.Pool(pool)
	if from.Serial > to.Serial {
		return d.Serial + (from.Serial - to.Serial) + 1
	}
	return d.Serial + 1
}

// requireDomain returns the domain with the given ID, or a rejection if it does not exist.
func (w *writer) requireDomain(id ID) (*Domain, *apply.Rejection) {
	if d, ok := w.Domain(id); ok {
		return d, nil
	}
	if w.tombstones.ids.Has(id) {
		return nil, apply.NotFound("domain",
			"domain %s has been permanently deleted, and its record targets are never reused", id)
	}
	return nil, apply.NotFound("domain", "no domain %s", id)
}

// DeleteDomain is the command that schedules a domain for deletion. With Immediate, which requires
// a reason, it deletes the domain at once. An application may do that only to a domain that has no
// keys left, and whose usual delay after a deletion has passed. An admin may do it to any domain.
type DeleteDomain struct {
	ID        ID   `cbor:"1,keyasint"`
	Immediate bool `cbor:"2,keyasint"`
}

func (DeleteDomain) Code() apply.Code { return 44 }

// deleteDomain schedules a domain for deletion, or deletes it at once if c.Immediate is set.
func (w *writer) deleteDomain(c DeleteDomain) Result {
	if c.Immediate {
		return w.deleteDomainNow(c.ID)
	}
	e := w.editDomain(c.ID, func(old, d *Domain) Result {
		switch d.State {
		case DomainDeleting:
			return resultUnchanged
		case DomainLost:
			// Another tenant may own the name by now, so a restored domain must be verified again.
			d.VerifiedAt = 0
		}
		d.State = DomainDeleting
		d.DeletingSince = w.time
		d.DeletedBy = sanitizeText(w.entry.Actor, maxActorLen)
		d.DeleteAt = max(w.time+domainDeletionDelay, w.lastRevocation(d))
		if w.hasWorkingLinkHost(old) && !w.version4KeepsNoLinkHost() {
			d.DeleteAt = max(d.DeleteAt, w.time+linkHostRetention)
		}
		return resultChanged
	})
	if e.Changed {
		w.emitDomain(api.EventDomainDeleted, e.next, e.old.fields(), e.next.fields())
	}
	return e.Result
}

// hasWorkingLinkHost reports whether delivered mail may have links to the link host of d, and that
// host still leads to the pool. A domain that was never verified has sent no mail, unless it was
// imported.
func (st State) hasWorkingLinkHost(d *Domain) bool {
	hasDelegation := d.ownsZone() && d.health.HasProof()
	resolves := d.health.CountsAsWorking(health.Tracking) || hasDelegation
	return resolves && (!d.WasNeverVerified() || d.Imported) && st.requiresRecord(d, health.Tracking)
}

// hasEnded reports whether d is deleted, has no keys left, and has passed the usual delay after a
// deletion. It is then kept only so that its link host works for delivered mail, and an application
// may purge it. The delay applies even to a domain that never had a key, or the thief of a token
// could destroy such a domain before anyone notices.
func (w *writer) hasEnded(d *Domain) bool {
	return d.State == DomainDeleting && !d.hasKeys() && w.time >= d.DeletingSince+domainDeletionDelay
}

func (w *writer) deleteDomainNow(id ID) Result {
	d, r := w.requireDomain(id)
	switch {
	case r != nil && w.tombstones.ids.Has(id):
		return Result{ID: id} // already deleted
	case r != nil:
		return rejected(r)
	case !w.actorIsAdminOrNode() && !w.hasEnded(d) && w.ChecksRoleOfPurge():
		return rejected(domainConflict(d.ID, "domain",
			"an application can purge %s only once it has been deleted for %d days, and has no keys: "+
				"wait, or ask the operator", apply.QuoteName(d.Name), domainDeletionDelay/(24*3600)))
	case w.entry.Reason == "":
		return rejected(apply.Invalid("reason",
			"deleting %s immediately requires a reason, because bounces of mail that was already sent will be lost",
			apply.QuoteName(d.Name)))
	}
	w.purgeDomain(d)
	return Result{ID: id, Changed: true}
}

// RestoreDomain is the command that cancels a domain's scheduled deletion.
type RestoreDomain struct {
	ID ID `cbor:"1,keyasint"`
}

func (RestoreDomain) Code() apply.Code { return 45 }

// restoreDomain cancels the scheduled deletion of a domain.
func (w *writer) restoreDomain(c RestoreDomain) Result {
	e := w.editDomain(c.ID, func(_, d *Domain) Result {
		if d.State != DomainDeleting {
			return resultUnchanged
		}
		if w.Settings().RequiresVerification(d) && !w.trustsFindings(d) {
			d.health.RequireRecheck()
		}
		d.DeletingSince = 0
		d.DeletedBy = ""
		d.DeleteAt = 0
		if d.VerifiedAt == 0 {
			d.State = DomainPending
			d.expireAfter(w.time + pendingDomainTimeout)
		} else {
			d.State = DomainVerified
		}
		return resultChanged
	})
	if e.Changed {
		w.emitDomainUpdated(e.old, e.next)
	}
	return e.Result
}

// trustsFindings reports whether the restore of d may keep what checks found before its deletion, so
// that its mail flows at once.
//
// A deleted domain is not checked, so the deletion must be recent. The actor must be an admin,
// because a tenant could otherwise escape every check, by deleting the domain just before and
// restoring it afterward. If another tenant has verified the name too, only a check can tell whose
// records the customer has now.
func (w *writer) trustsFindings(d *Domain) bool {
	isRival := func(other *Domain) bool { return other.Tenant != d.Tenant }
	return d.VerifiedAt != 0 && w.time <= d.DeletingSince+undoDeletionPeriod && w.actorIsAdminOrNode() &&
		!slices.ContainsFunc(w.OnceVerifiedDomainsNamed(d.Name), isRival)
}

// isDisposable reports whether d is deleted, was never verified or imported, and has never had a
// record in the customer's DNS. Nothing depends on such a domain, so it may be purged early.
func (d *Domain) isDisposable() bool { return d.State == DomainDeleting && d.isUnused }

// purgeDomain deletes d permanently. It keeps tombstones of the ID, and of the targets that an
// admin chose, so that no other tenant can take over a delegation or CNAME that the customer has
// left behind. A domain that was never verified normally leaves no tombstone, because no record
// points to its random ID, and free accounts could otherwise consume memory for good.
func (w *writer) purgeDomain(d *Domain) {
	for _, n := range d.adminBoundTargets() {
		w.tombstones.addName(truncatedSHA256(string(n)))
	}
	w.abandonRequests(d)
	w.unregisterDomain(d)
	if !d.WasNeverVerified() || len(d.adminBoundTargets()) > 0 {
		w.tombstones.addID(d.ID)
	}
	w.emitDomain(api.EventDomainPurged, d, d.fields(), nil)
}

// unregisterDomain removes d from the tables, indexes and counters.
func (w *writer) unregisterDomain(d *Domain) {
	if len(w.Exposure(d, w.time).Selectors) > 0 {
		// A pasted key cannot be tracked any further, because DNS checks need the domain.
		w.stolenKeysCachedUntil = max(w.stolenKeysCachedUntil, w.goneFromCaches(w.time))
	}
	w.replace(d, nil)
	w.healthChanges = append(w.healthChanges, healthChange{d, nil})
}

// adminBoundTargets returns the targets of d that an admin chose because the customer's CNAMEs
// already pointed there, as opposed to those that authd generated.
func (d *Domain) adminBoundTargets() (names []dnsdata.Name) {
	id := d.ID.label()
	add := func(t zone.Target, labels ...string) {
		if t.Name != "" && !id.isGenerated(t, labels...) {
			names = append(names, t.Name)
		}
	}
	for i, t := range d.Targets.Keys {
		add(t, d.slotLabelAt(i), platform.DKIMSubtreeLabel)
	}
	add(d.Targets.Bounce, platform.BounceSubtreeLabel)
	add(d.Targets.Tracking, platform.TrackingSubtreeLabel)
	add(d.Targets.DMARC, platform.DMARCSubtreeLabel)
	return names
}

// These are the default and maximum lifetimes of a setup link, in seconds.
const (
	DefaultSetupLinkTTL = 30 * 24 * 3600
	MaxSetupLinkTTL     = 90 * 24 * 3600
)

// AddSetupLink is the command that records in the audit log that a setup link was created, and
// keeps a pending domain until the link expires. The setup link itself is not stored; nodes verify
// its signature.
type AddSetupLink struct {
	Domain ID `cbor:"1,keyasint"`
	// Zero selects DefaultSetupLinkTTL from the cluster's time, which does not depend on the node's
	// clock.
	ExpiresAt int64 `cbor:"2,keyasint"`
}

func (AddSetupLink) Code() apply.Code { return 41 }

// addSetupLink validates the expiry of a new setup link, and keeps a pending domain until then.
func (w *writer) addSetupLink(c AddSetupLink) Result {
	expiresAt := cmp.Or(c.ExpiresAt, w.time+DefaultSetupLinkTTL)
	e := w.editDomain(c.Domain, func(_, d *Domain) Result {
		switch {
		case d.State == DomainDeleting:
			return rejected(domainConflict(d.ID, "domain",
				"%s is scheduled for deletion, so it cannot get a setup link: restore it first",
				apply.QuoteName(d.Name)))
		case expiresAt <= w.time || expiresAt > w.time+MaxSetupLinkTTL+setupLinkMaxClockSkew:
			return rejected(apply.Invalid("expires_at",
				"a setup link must expire in the future, and within %d days", MaxSetupLinkTTL/(24*3600)))
		case d.State != DomainPending:
			return resultUnchanged
		}
		d.linksExpireAt = max(d.linksExpireAt, expiresAt)
		d.expireAfter(d.DeleteAt)
		return resultChanged
	})
	if e.Rejection == nil {
		w.auditDomain(api.ObjectSetupLink, e.next, nil, apply.Fields{"expires_at": apply.FormatTime(expiresAt)})
		e.Changed = true
	}
	return e.Result
}

// setupLinkMaxClockSkew is the difference between two nodes' clocks that is tolerated in a setup
// link's expiry, in seconds.
const setupLinkMaxClockSkew = 3600

// ChangeMode is the command that switches a domain between delegation and CNAME mode. It is
// rejected once the domain has been verified.
type ChangeMode struct {
	Domain ID        `cbor:"1,keyasint"`
	Mode   zone.Mode `cbor:"2,keyasint"`
}

func (ChangeMode) Code() apply.Code { return 43 }

// changeMode switches an unverified domain between delegation and CNAME mode. Almost every field
// depends on the mode, so the domain is created again with the same ID.
func (w *writer) changeMode(c ChangeMode) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	if old.Mode == c.Mode {
		return Result{ID: c.Domain}
	}
	if r := checkModeChange(old); r != nil {
		return rejected(r)
	}
	hosts := w.chosenHostLabels(old)
	name := old.Name
	if from := platform.FromDomainOfDelegation(name); c.Mode == zone.ModeCNAME {
		name = from
	} else if from != name && cmp.Or(hosts.Bounce, hosts.Tracking) != "" {
		return rejected(domainConflict(old.ID, "mode",
			"%s cannot be delegated, because a change back would move its chosen hosts to %s: add a separate domain",
			apply.QuoteName(name), apply.QuoteName(from)))
	}
	name, r = platform.DomainToSetUpFor(name, old.RegisteredDomain, c.Mode)
	if r != nil {
		return rejected(r)
	}
	w.unregisterDomain(old)
	isOutOfReach := func(from dnsdata.Name) bool { return !mayListFromName(name, old.RegisteredDomain, from) }
	add := AddDomain{
		ID: old.ID, Name: name, Mode: c.Mode, Tenant: old.Tenant, Pool: old.Pool,
		RegisteredDomain:    old.RegisteredDomain,
		PurchasedDomain:     old.PurchasedDomain,
		AllowApexDelegation: old.AllowApexDelegation,
		Imported:            old.Imported,
		FromNames:           slices.DeleteFunc(slices.Clone(old.FromNames), isOutOfReach),
	}
	if c.Mode == zone.ModeCNAME {
		add.CustomerNames = hosts
	}
	d, r := w.newDomain(add, old)
	if r == nil {
		if c.Mode == zone.ModeDelegated {
			d.CustomerNames = hosts
		}
		d.isUnused = old.isUnused
		d.hosts = cmp.Or(old.hosts, d.hosts)
		d.CreatedAt = old.CreatedAt
		d.linksExpireAt = old.linksExpireAt
		if d.State == DomainPending {
			d.DeleteAt = old.DeleteAt
		}
		d.LinkVariant = old.LinkVariant
		d.Serial = max(d.Serial, old.Serial+1)
		r = w.insertDomain(d, add)
	}
	if r != nil {
		return rejected(r)
	}
	w.healthChanges = append([]healthChange{{old, d}}, w.healthChanges...)
	w.emitDomainUpdated(old, d)
	return Result{ID: c.Domain, Changed: true}
}

// chosenHostLabels returns the labels of the hosts of d that are not the default ones.
func (st State) chosenHostLabels(d *Domain) (chosen CustomerNames) {
	defaults := st.defaultHostLabels(d)
	if label := d.CustomerNames.Bounce; label != defaults.Bounce {
		chosen.Bounce = label
	}
	if label := d.CustomerNames.Tracking; label != defaults.Tracking {
		chosen.Tracking = label
	}
	return chosen
}

// checkModeChange rejects recreating d if it has been verified, or if it has extra records, or
// targets that an admin chose, that would be lost.
func checkModeChange(d *Domain) *apply.Rejection {
	switch {
	case d.State != DomainPending || !d.WasNeverVerified() || d.hasSigned():
		return domainConflict(d.ID, "mode",
			"the mode of %s cannot be changed, because it has been verified: add a separate domain in the other mode",
			apply.QuoteName(d.Name))
	case len(d.adminBoundTargets()) > 0:
		return domainConflict(d.ID, "mode",
			"the mode of %s cannot be changed, because it has custom CNAME targets", apply.QuoteName(d.Name))
	case len(d.Records) > 0:
		return domainConflict(d.ID, "mode",
			"%s has custom records, which only a delegated domain can have: delete them first", apply.QuoteName(d.Name))
	}
	return nil
}
