package state

import (
	"slices"
	"strings"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/health"
	"authd/zone"
)

// This file holds the rules that only storage version 2 needs. A cluster follows them until its
// version is raised, because until then, some of its nodes may run v0.10.0. When MinStorageVersion
// becomes 3, delete this file and its test. The compiler then finds the calls.

// isVersion2 reports whether the rules of v0.10.0 still apply.
func (st State) isVersion2() bool { return st.storageVersion() == 2 }

// dropNodeMilterTokens removes the tokens of the nodes' milters from a backup that is being
// restored. v0.10.0 recognizes them by their notes.
func (w *reconciler) dropNodeMilterTokens() {
	if w.isVersion2() {
		w.accounts.DropTokens(func(t *accounts.AccessToken) bool { return strings.HasPrefix(t.Note, "milter on ") })
	}
}

// recoversUnusedRings reports whether a restore marks even a pending domain's rings as used, so that
// its first key waits for caches however late it is published.
func (st State) recoversUnusedRings() bool { return st.isVersion2() }

// trustsUndelegatedZones reports whether a zone verifies new domains inside it even if its delegation
// is missing. Only [State.CheckNesting] then prevents that.
func (st State) trustsUndelegatedZones() bool { return st.isVersion2() }

// tracesKeysAcrossRestores reports whether a restore gives former pools to the domains that have
// begun to cosign, or were purged, since the backup.
func (st State) tracesKeysAcrossRestores() bool { return !st.isVersion2() }

// StoresKeyResolves reports whether a check may set [health.Check.KeyResolves].
func (st State) StoresKeyResolves() bool { return !st.isVersion2() }

// endsProofDuringSuspension reports whether silent name servers cost a suspended tenant its share of
// a name on time. At version 2, they do so only with the domain's next change.
func (st State) endsProofDuringSuspension() bool { return !st.isVersion2() }

// DatesSuspensions reports whether a suspension sets [accounts.Tenant.SuspendedAt].
func (st State) DatesSuspensions() bool { return !st.isVersion2() }

// emergenciesForSingleTokens returns an emergency for each token whose rights no other one includes,
// because v0.10.0 knows only one token for each. If they start in one log entry, they concern the same
// generation of keys.
func emergenciesForSingleTokens(stolen []CompromisedToken) (list []RotationSpec) {
	includes := func(a, b *accounts.AccessToken) bool {
		isUnlimited := a.Tenant == "" && len(a.Pools) == 0
		return isUnlimited || a.Tenant == b.Tenant && slices.Equal(a.Pools, b.Pools) && a.CreatedAt <= b.CreatedAt
	}
	for _, t := range stolen {
		if !slices.ContainsFunc(list, func(s RotationSpec) bool { return includes(&s.Token.Token, &t.Token) }) {
			list = slices.DeleteFunc(list, func(s RotationSpec) bool { return includes(&t.Token, &s.Token.Token) })
			list = append(list, emergencyForTokens(t))
		}
	}
	return list
}

// ChecksSuspendedClaims reports whether the leader checks a suspended tenant's claims like any others.
func (st State) ChecksSuspendedClaims() bool { return st.isVersion2() }

// NotesCopiedHosts reports whether checks give tips for copied bounce and link records. v0.10.0 has
// no text for them.
func (st State) NotesCopiedHosts() bool { return !st.isVersion2() }

// CheckCanChooseHosts rejects [ChooseHosts] while the leader may run v0.10.0, which cannot decode it.
func (st State) CheckCanChooseHosts() *apply.Rejection {
	if st.isVersion2() {
		return apply.Conflict("storage_version",
			"hosts can be renamed only from storage version 3: the operator must first finish the upgrade")
	}
	return nil
}

// At version 2, a name belongs only to the tenants of the closest domains, whatever they list. Another
// tenant's domain that lists it has a stored problem.

// tenantsOfClosestDomains returns the tenants of the verified domains that are closest to n. Those
// are the domains named n, or else those below n whose scope includes it, or else the nearest ones
// above it.
func (st State) tenantsOfClosestDomains(n zone.Name) []string {
	owners := st.tenantsOf(st.indexes[indexOnceVerifiedByName].lookup(n))
	if len(owners) == 0 {
		owners = st.tenantsOf(st.indexes[indexBySigningScope].lookupN(n, maxSubdomainsScannedPerMessage))
	}
	if len(owners) == 0 {
		owners = st.tenantsOfEnclosingDomains(n.Parent())
	}
	return owners
}

// keepClosestOwners deletes from owners the tenants that list from, but may not use it yet.
func (st State) keepClosestOwners(owners []string, from zone.Name) []string {
	if !st.isVersion2() || len(owners) == 0 {
		return owners
	}
	closest := st.tenantsOfClosestDomains(from)
	return slices.DeleteFunc(owners, func(tenant string) bool { return !slices.Contains(closest, tenant) })
}

// isOwnedByCloserDomain reports whether from, a name in the scope of d, belongs only to other tenants.
func (st State) isOwnedByCloserDomain(d *Domain, from zone.Name) bool {
	var owners []string
	switch {
	case !st.isVersion2():
	case d.Name.In(from): // only a domain of that very name is closer than d
		owners = st.tenantsOf(st.indexes[indexOnceVerifiedByName].lookup(from))
	default:
		owners = st.tenantsOfClosestDomains(from)
	}
	return len(owners) > 0 && !slices.Contains(owners, d.Tenant)
}

// yieldsToCloserDomain returns the stored result of isOwnedByCloserDomain. The change feed can follow
// that, because a change of problems has an event.
func (d *Domain) yieldsToCloserDomain(from zone.Name) bool {
	return slices.ContainsFunc(d.Problems(), func(p health.Problem) bool {
		i, isFromName := p.Subject.FromIndex()
		return isFromName && p.Code == health.CodeFromOfAnotherTenant && i == slices.Index(d.FromNames, from)
	})
}

// reassessAfterOwnershipChanges reassesses the domains for which the current command may have changed
// the result of isOwnedByCloserDomain.
func (w *writer) reassessAfterOwnershipChanges() {
	if !w.isVersion2() {
		return
	}
	for i := 0; i < len(w.healthChanges); i++ { // the list may grow
		c := w.healthChanges[i]
		for _, d := range [...]*Domain{c.old, c.next} {
			if d != nil && d.State == DomainVerified && c.changesOwnership() {
				w.reassessOverlapping(d.Name)
				break
			}
		}
	}
}

// reassessOverlapping reassesses the domains that may list a From name which a domain named n owns.
func (w *writer) reassessOverlapping(n zone.Name) {
	ids := w.indexes[indexBySigningScope].lookupN(n, maxReassessedAtOnce+1)
	for ancestor := range n.Suffixes() {
		ids = append(ids, w.indexes[indexOnceVerifiedByName].lookup(ancestor)...)
	}
	w.reassess(ids)
}

// isBounceOnlyClaim reports whether d is a claim whose bounce record was found. At version 2, that
// makes SPF pass. It proves nothing: an attacker can claim a name below which the owner has such a
// record.
func (d *Domain) isBounceOnlyClaim() bool {
	_, hasBounceRecord := d.health.Present(health.Bounce)
	return hasBounceRecord && d.IsClaim()
}

// indexOfSPFRecords returns the index of the domains that protect the organizational domain with the
// given key prefix. At version 2, bounce-only claims do so if no other domain does.
func (st State) indexOfSPFRecords(prefix string) int {
	if st.isVersion2() && firstKey(&st.indexes[indexByOrgDomain].Table, prefix, prefix) == "" {
		return indexBounceOnlyClaims
	}
	return indexByOrgDomain
}
