package state

import (
	"slices"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A SendAsGrant is a key or an extra record that may let a party outside the nodes pass DMARC as a
// domain. Exactly one field is set.
//
// Every extra record is a grant, whatever its name and type. With relaxed alignment (RFC 9989), a
// key or an SPF record at any name in the zone counts, and a wildcard or a CNAME can hide either.
//
// Only an admin may import a key or change an extra record. [Domain.Grants] lists grants, and
// [State.CanUseKey] decides who may use one.
type SendAsGrant struct {
	DKIMKey     *keys.Slot
	ExtraRecord *zone.RRset
}

// Grants returns the grants of d. Together with the pool's records and the standby keys, which have
// never left the nodes, they are everything that authd serves for d.
//
// An empty slot is still a grant while the customer's DNS has a copy of its last key.
func (d *Domain) Grants() (grants []SendAsGrant) {
	for i := range d.Rings {
		r := &d.Rings[i]
		for j, s := range r.Slots {
			if s.FirstSigned != 0 && (s.Stage != keys.Empty || d.HasKeyCopy(r, j)) {
				grants = append(grants, SendAsGrant{DKIMKey: &r.Slots[j]})
			}
		}
	}
	for i := range d.Records {
		grants = append(grants, SendAsGrant{ExtraRecord: &d.Records[i]})
	}
	return grants
}

// addAccessToken stores a token, with the ancestors that follow from the actor.
func (w *writer) addAccessToken(c accounts.AddAccessToken) Result {
	c.Token.Ancestors = nil
	if parent, ok := w.accounts.Token(w.entry.Actor); ok && w.entry.ActorKind == ActorToken {
		c.Token.Ancestors = slices.Concat(parent.Ancestors, []string{parent.ID})
	}
	return newResult(w.accounts.AddAccessToken(w, c))
}

// A CompromisedToken selects the grants that a rotation ends: the keys that the token could have
// used. Only an admin can publish other grants, and ending them all would stop every customer's
// mail. They are left for the operator to review.
type CompromisedToken struct {
	// Token holds the rights of the token, but not its hash.
	Token accounts.AccessToken `cbor:"1,keyasint"`
	// CosigningDomains lists the cosigning domains of the token's pools when the rotation started.
	CosigningDomains []zone.Name `cbor:"2,keyasint,omitempty"`
}

// A FormerPool is a pool whose tokens could reach a domain until a time, in Unix seconds. Either
// the domain was in the pool, or it was the pool's cosigning domain.
type FormerPool struct {
	ID      string
	Until   int64
	KeyTime keys.Time // Until by the key clock
}

// EmergencyForTokens returns the emergency that ends the grants of tokens, or nil if their
// roles cannot use keys.
func (st State) EmergencyForTokens(tokens ...*accounts.AccessToken) *RotationSpec {
	var stolen []CompromisedToken
	for _, t := range tokens {
		if t.Role != accounts.RoleSigner && t.Role != accounts.RoleAdmin {
			continue
		}
		c := CompromisedToken{Token: t.IdentityAndRights()}
		for _, id := range t.Pools {
			if p, ok := st.PlatformConfig().Pool(id); ok && p.CosigningDomain != "" {
				c.CosigningDomains = append(c.CosigningDomains, p.CosigningDomain)
			}
		}
		stolen = append(stolen, c)
	}
	if len(stolen) == 0 {
		return nil
	}
	spec := &RotationSpec{Scope: RotationScope{All: true}, Leak: LeakSigned, Token: &stolen[0]}
	spec.OtherTokens = append(spec.OtherTokens, stolen[1:]...)
	return spec
}

// mayHaveGrantsIn reports whether d may have grants that t selects.
func (t *CompromisedToken) mayHaveGrantsIn(d *Domain) bool {
	limits := TokenDomainFilter(&t.Token)
	if slices.Contains(t.CosigningDomains, d.Name) {
		return true
	}
	if !limits.AllowsTenant(d.Tenant) {
		return false
	}
	return limits.AllowsPool(d.Pool) || slices.ContainsFunc(d.FormerPools, func(p FormerPool) bool {
		return p.Until >= t.Token.CreatedAt && limits.AllowsPool(p.ID)
	})
}

// CouldEverUseKey is like [State.CanUseKey], but also considers the pools that d left after t was
// created and the key in s had signed.
func (st State) CouldEverUseKey(t *accounts.AccessToken, d *Domain, s keys.Slot) bool {
	k := s.Key
	k.Imported = k.Imported || d.isExtraSlot(s.Selector) // also after its revocation
	return st.CanUseKey(t, d, k) || slices.ContainsFunc(d.FormerPools, func(p FormerPool) bool {
		if p.Until < t.CreatedAt || p.KeyTime < s.FirstSigned {
			return false
		}
		former := *d
		former.Pool = p.ID
		return st.CanUseKey(t, &former, k)
	})
}

// formerPool returns the element of d.FormerPools with the given ID, or the zero value.
func (d *Domain) formerPool(id string) FormerPool {
	for _, p := range d.FormerPools {
		if p.ID == id {
			return p
		}
	}
	return FormerPool{}
}

// addFormerPool records that the tokens of a pool could reach d until some time. The list has
// at most one entry for each pool.
func (d *Domain) addFormerPool(pool FormerPool) {
	d.FormerPools = slices.Clone(d.FormerPools)
	for i := range d.FormerPools {
		if p := &d.FormerPools[i]; p.ID == pool.ID {
			p.Until = max(p.Until, pool.Until)
			p.KeyTime = max(p.KeyTime, pool.KeyTime)
			return
		}
	}
	d.FormerPools = append(d.FormerPools, pool)
}

// recordFormerCosigner calls addFormerPool for the domain that stops cosigning for a pool when the
// pool changes from prev to next. A nil pool does not exist.
func (w *writer) recordFormerCosigner(prev, next *platform.Pool) {
	if prev == nil || prev.CosigningDomain == "" {
		return
	}
	if next != nil && next.CosigningDomain == prev.CosigningDomain && next.CosigningTenant == prev.CosigningTenant {
		return
	}
	for _, cosigner := range w.TenantDomainsNamed(prev.CosigningTenant, prev.CosigningDomain) {
		w.editDomain(cosigner.ID, func(_, d *Domain) Result {
			d.addFormerPool(FormerPool{prev.ID, w.time, w.KeyTime()})
			return resultChanged
		})
	}
}
