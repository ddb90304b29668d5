package state

import (
	"slices"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A CompromisedToken selects the grants that a rotation ends: the keys that the token could have
// used.
type CompromisedToken struct {
	// Token holds the rights of the token, but not its hash.
	Token accounts.AccessToken `cbor:"1,keyasint"`
	// CosigningDomains lists the cosigning domains of the token's pools when the rotation started.
	CosigningDomains []zone.Name `cbor:"2,keyasint,omitempty"`
}

// A FormerPool is a pool whose tokens could reach a domain until a time, in Unix seconds. Either
// the domain was in the pool, or it was the pool's cosigning domain.
type FormerPool struct {
	ID    string
	Until int64
}

// CompromisedTokenRotation returns the rotation that ends the grants of t. It reports false if the
// scope of t cannot use keys.
func (st State) CompromisedTokenRotation(t *accounts.AccessToken) (RotationSpec, bool) {
	stolen := &CompromisedToken{Token: t.IdentityAndRights()}
	spec := RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevokeAfterSignersSwitch, CompromisedToken: stolen}
	switch {
	case t.Scope == accounts.ScopeSigner:
		for _, id := range t.Pools {
			if p, ok := st.PlatformConfig().Pool(id); ok && p.CosigningDomain != "" {
				stolen.CosigningDomains = append(stolen.CosigningDomains, p.CosigningDomain)
			}
		}
	case t.Scope != accounts.ScopeAdmin:
		return RotationSpec{}, false
	}
	return spec, true
}

// mayHaveGrantsIn reports whether d may have grants that s selects. It does not decode the keys.
func (s *CompromisedToken) mayHaveGrantsIn(d *Domain) bool {
	limits := TokenDomainFilter(&s.Token)
	if slices.Contains(s.CosigningDomains, d.Name) {
		return true
	}
	if !limits.AllowsTenant(d.Tenant) {
		return false
	}
	return limits.AllowsPool(d.Pool) || slices.ContainsFunc(d.FormerPools, func(p FormerPool) bool {
		return p.Until >= s.Token.CreatedAt && limits.AllowsPool(p.ID)
	})
}

// CompromisedKeys returns the keys of d that the token could have used, in the present pool of d
// or in a former one.
//
// Only an admin can publish other grants, and ending them all would stop every customer's mail.
// They are left for the operator to review.
func (st State) CompromisedKeys(s *CompromisedToken, d *Domain, ring keys.Ring) []*keys.Key {
	var list []*keys.Key
	for _, g := range d.Grants(ring) {
		if g.DKIMKey != nil && st.CouldEverUseKey(&s.Token, d, g.DKIMKey) {
			list = append(list, g.DKIMKey)
		}
	}
	return list
}

// CouldEverUseKey is like [State.CanUseKey], but also considers the pools that d left after both t
// and k were created.
func (st State) CouldEverUseKey(t *accounts.AccessToken, d *Domain, k *keys.Key) bool {
	return st.CanUseKey(t, d, k) || slices.ContainsFunc(d.FormerPools, func(p FormerPool) bool {
		if p.Until < t.CreatedAt || p.Until < k.CreatedAt {
			return false
		}
		former := *d
		former.Pool = p.ID
		return st.CanUseKey(t, &former, k)
	})
}

// endCompromisedGrants ends the grants of one domain in a rotation for a stolen token. It reports
// whether the domain now takes part in the rotation, to switch keys or to get a new standby.
func (w keyRules) endCompromisedGrants(r *BulkRotation, old *Domain) bool {
	ring := old.Ring()
	var grants []SendAsGrant
	for _, k := range (State{t: w.tables}).CompromisedKeys(r.CompromisedToken, old, ring) {
		grants = append(grants, SendAsGrant{DKIMKey: k})
	}
	if len(grants) == 0 {
		return false
	}
	e, err := w.endGrants(old, ring, grants, r.Number)
	if err != nil {
		// The API reports these grants, and then states no time at which the exposure ends.
		w.editRotation(r.Number, func(r *BulkRotation) { r.GrantsFailed += uint32(len(grants)) })
		return false
	}
	var exposed int64
	for _, g := range grants {
		exposed = max(exposed, e.ring.ExposedUntil(g.DKIMKey.ID, w.rotationPolicy(old)))
	}
	w.attributeEventsToRotation(r, func() {
		w.storeEndedGrants(old, ring, e)
		w.emitVerifiedIfNewlyReady(old, e.domain, ring, e.ring)
	})
	w.editRotation(r.Number, func(r *BulkRotation) {
		r.GrantsRevoked += uint32(len(grants))
		r.OldKeysCachedUntil = max(r.OldKeysCachedUntil, exposed)
	})
	return e.ring.BulkRotation == r.Number
}

// addFormerPool records that the tokens of a pool could reach d until the given time. The list has
// at most one entry for each pool.
func (d *Domain) addFormerPool(pool string, until int64) {
	d.FormerPools = slices.Clone(d.FormerPools)
	for i := range d.FormerPools {
		if p := &d.FormerPools[i]; p.ID == pool {
			p.Until = max(p.Until, until)
			return
		}
	}
	d.FormerPools = append(d.FormerPools, FormerPool{ID: pool, Until: until})
}

// recordFormerCosigner calls addFormerPool for the domain that stops cosigning for a pool when the
// pool changes from prev to next. A nil pool does not exist.
func (w *writer) recordFormerCosigner(prev, next *platform.Pool) {
	if prev == nil || prev.CosigningDomain == "" || next != nil && next.CosigningDomain == prev.CosigningDomain && next.CosigningTenant == prev.CosigningTenant {
		return
	}
	for _, old := range w.domainsNamed(prev.CosigningDomain) {
		if old.Tenant == prev.CosigningTenant {
			d := *old
			d.addFormerPool(prev.ID, w.time)
			w.storeDomain(old, &d)
		}
	}
}
