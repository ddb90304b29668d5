package state

import (
	"cmp"
	"fmt"
	"slices"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A domain signs for its own name, for all names below it, and for the names above it that the
// customer's DNS allows; see [Domain.SigningScope]. A signing request states whose domains may be
// used. Otherwise an attacker's mail with a customer's From: address would get that customer's
// signature.

// A DomainFilter is a set of domains: those that may sign a message, or those for which a token
// acts. A domain is in the set if both its tenant and its pool match. The zero DomainFilter allows
// nothing.
type DomainFilter struct {
	Tenant    string
	AnyTenant bool // every tenant matches, and Tenant is empty
	Pools     []string
	AnyPool   bool // every pool matches, and Pools is empty
}

// AllDomainsFilter returns the filter that allows every domain.
func AllDomainsFilter() DomainFilter { return DomainFilter{AnyTenant: true, AnyPool: true} }

// TenantDomainFilter returns the filter that allows the domains of one tenant, in any pool.
func TenantDomainFilter(tenant string) DomainFilter {
	return DomainFilter{Tenant: tenant, AnyPool: true}
}

// TokenDomainFilter returns the domains for which t acts. Its role decides what it may do with
// them.
func TokenDomainFilter(t *accounts.AccessToken) DomainFilter {
	return DomainFilter{Tenant: t.Tenant, AnyTenant: t.Tenant == "", Pools: t.Pools, AnyPool: len(t.Pools) == 0}
}

// NarrowToTenant returns the part of f that belongs to tenant. It never allows more than f does.
func (f DomainFilter) NarrowToTenant(tenant string) DomainFilter {
	if !f.AllowsTenant(tenant) {
		return DomainFilter{}
	}
	return DomainFilter{Tenant: tenant, Pools: f.Pools, AnyPool: f.AnyPool}
}

// Allows reports whether d is in f.
func (f DomainFilter) Allows(d *Domain) bool { return f.AllowsTenant(d.Tenant) && f.AllowsPool(d.Pool) }

// AllowsTenant reports whether tenant matches f. The empty tenant stands for the platform, and
// matches only if every tenant does.
func (f DomainFilter) AllowsTenant(tenant string) bool {
	return f.AnyTenant || tenant != "" && tenant == f.Tenant
}

// AllowsPool reports whether pool matches f.
func (f DomainFilter) AllowsPool(pool string) bool {
	return f.AnyPool || slices.Contains(f.Pools, pool)
}

// CanUseKey reports whether the holder of t may read k, a key of d, or have a node sign with it.
// It is the whole policy, and denies whatever it does not list, including a nil token. It ignores
// the key's stage, the domain's state and the token's expiry.
//
// Tokens that are limited to a tenant or to pools never get an imported key, because authd cannot
// know for which other domains that key is published.
func (st State) CanUseKey(t *accounts.AccessToken, d *Domain, k keys.Key) bool {
	if t == nil {
		return false
	}
	s := TokenDomainFilter(t)
	isSigner := t.Role == accounts.RoleSigner
	switch {
	case t.Role == accounts.RoleAdmin, isSigner && s.AnyTenant && s.AnyPool:
		return true
	case k.Imported, !isSigner:
		return false
	case s.Allows(d):
		return true
	case !s.AnyTenant:
		return false
	}
	return slices.ContainsFunc(s.Pools, func(id string) bool {
		p, ok := st.PlatformConfig().Pool(id)
		return ok && p.CosigningDomain == d.Name && p.CosigningTenant == d.Tenant
	})
}

// CanSign reports whether signers may use the keys of d: it is verified, and not
// suspended.
func (st State) CanSign(d *Domain) bool {
	return d.State == DomainVerified && !st.isDomainTenantSuspended(d)
}

// isDomainTenantSuspended reports whether the tenant that owns d is suspended.
func (st State) isDomainTenantSuspended(d *Domain) bool {
	tenant, ok := st.accounts.Tenant(d.Tenant)
	return ok && tenant.Suspended
}

// SigningScope returns the highest name for which d signs, which is its own name or an ancestor.
func (d *Domain) SigningScope() zone.Name {
	top := max(d.SigningScopeLabelCount, d.ScopeLimitLabelCount)
	if d.SigningScopeLabelCount == 0 || d.VerifiedAt == 0 {
		return d.Name
	}
	return d.Name.Suffix(int(top))
}

// CustomerZoneApex returns the apex of the DNS zone in which the customer adds the records for d.
// It defaults to the registered domain.
func (d *Domain) CustomerZoneApex() zone.Name {
	if d.ZoneApexLabelCount == 0 {
		return cmp.Or(d.RegisteredDomain, d.Name)
	}
	return d.Name.Suffix(int(d.ZoneApexLabelCount))
}

// ExpectedSigningScope returns the signing scope that d will have once the customer has added its
// records in the zone apex.
func (d *Domain) ExpectedSigningScope(apex zone.Name) zone.Name {
	hasScope := d.VerifiedAt != 0 && d.State != DomainLost
	if hasScope || !d.Name.In(apex) {
		return d.SigningScope()
	}
	return d.Name.Suffix(max(apex.NumLabels(), int(d.ScopeLimitLabelCount)))
}

const (
	// maxSigningCandidates limits the domains that are compared for one message. The owner of a
	// zone can create any number of domains that sign for it.
	maxSigningCandidates = 1000
	// maxSubdomainsScannedPerMessage limits the domains below a name, of any tenant, that are
	// examined for one message. A platform may have a million tenants' domains below one of its own
	// names.
	maxSubdomainsScannedPerMessage = 10_000
	// publicSuffixSampleSize is the number of domains below a name that are sampled to recognize it
	// as a public suffix and skip the full scan.
	publicSuffixSampleSize = 500
)

// An UnsignedReason explains why no domain can sign a message.
type UnsignedReason uint8

// UnsignedNoDomain is permanent, whereas UnsignedAwaitingRecords is temporary.
const (
	// UnsignedNoDomain means that none of the sender's domains covers the name.
	UnsignedNoDomain UnsignedReason = iota
	// UnsignedAwaitingRecords means that a domain will sign for the name once the customer has
	// added its records.
	UnsignedAwaitingRecords
	// UnsignedSuspended means that a suspended tenant, which may be the sender, has verified the
	// name or an ancestor.
	UnsignedSuspended
)

// SigningDomainFor returns the domain in s whose key should sign a message with the From: domain
// from. It prefers a domain that the sender request approves for the name, then one whose key
// receivers can find, the closest name, and the earliest verified. If there is none, it returns nil
// and the reason.
//
// If a suspended tenant has verified the name or an ancestor, no domain signs, because the message
// may be that tenant's and would go out with another's signature. This does not apply if s excludes
// the suspended tenant.
func (st State) SigningDomainFor(from zone.Name, s DomainFilter) (best *Domain, reason UnsignedReason) {
	for n := range from.Suffixes() {
		if st.IsBlockedBySuspension(n, s) {
			return nil, UnsignedSuspended
		}
	}
	best = st.BestSigningDomain(from, s)
	if best != nil {
		return best, UnsignedNoDomain
	}
	for n := range from.Suffixes() {
		if st.HasPendingSigningDomain(n, s) {
			return nil, UnsignedAwaitingRecords
		}
	}
	return nil, UnsignedNoDomain
}

// IsBlockedBySuspension reports whether a suspended tenant that s allows has a verified
// domain named exactly n. The domain's pool is ignored, because the tenant may send through any
// mail server.
func (st State) IsBlockedBySuspension(n zone.Name, s DomainFilter) bool {
	return st.anySuspended(st.indexes[indexByName].lookup(n), s)
}

// anySuspended reports whether one of the domains is verified, and belongs to a suspended tenant
// that s allows.
func (st State) anySuspended(ids []ID, s DomainFilter) bool {
	return slices.ContainsFunc(ids, func(id ID) bool {
		d, ok := st.domains.basicFields(id)
		return ok && s.AllowsTenant(d.Tenant) && d.State == DomainVerified && st.isDomainTenantSuspended(&d)
	})
}

// HasPendingSigningDomain reports whether a pending or lost domain in s, at or below n, will sign
// for n once the customer has added its records.
func (st State) HasPendingSigningDomain(n zone.Name, s DomainFilter) bool {
	sample := st.indexes[indexByName].inSubtree(n, publicSuffixSampleSize)
	isFull := len(sample) == publicSuffixSampleSize
	if isFull && st.hasRegisteredDomainBelow(sample[0], n) && st.hasRegisteredDomainBelow(sample[len(sample)-1], n) {
		return false // n is a public suffix such as com, for which no domain signs
	}
	candidates := st.indexes[indexByName].inSubtree(n, maxSubdomainsScannedPerMessage)
	if len(candidates) == maxSubdomainsScannedPerMessage && !s.AnyTenant {
		// Other tenants' claims may have crowded out the sender's domains.
		candidates = st.domainIDsOfTenant(s.Tenant, maxSubdomainsScannedPerMessage)
	}
	awaited := slices.ContainsFunc(candidates, func(id ID) bool {
		d, ok := st.domains.basicFields(id)
		awaitsProof := ok && (d.State == DomainPending || d.State == DomainLost)
		if !awaitsProof || !d.Name.In(n) || !s.Allows(&d) || st.isDomainTenantSuspended(&d) {
			return false
		}
		if d.Name == n {
			return true
		}
		r, _ := st.domains.Get(id.tableKey())
		return n.In(st.decodeDomain(r).ExpectedSigningScope(d.RegisteredDomain))
	})
	if awaited || len(candidates) < maxSubdomainsScannedPerMessage {
		return awaited
	}
	// The customer's domain may be hidden behind thousands of claims. Err toward deferring the
	// mail, which can be retried, rather than rejecting it.
	last, _ := st.domains.basicFields(candidates[maxSubdomainsScannedPerMessage-1])
	return last.RegisteredDomain != "" && n.In(last.RegisteredDomain)
}

// hasRegisteredDomainBelow reports whether the registered domain of the domain id is strictly below
// n.
func (st State) hasRegisteredDomainBelow(id ID, n zone.Name) bool {
	d, ok := st.domains.basicFields(id)
	return ok && d.RegisteredDomain != n && d.RegisteredDomain.In(n)
}

// basicFields returns the domain id with only its basic fields decoded: the mode, state,
// names, tenant and pool.
func (t *domainTable) basicFields(id ID) (d Domain, ok bool) {
	r, ok := t.Get(id.tableKey())
	if !ok {
		return d, false
	}
	return r.decodeBasicFields(), true
}

// BestSigningDomain is like [State.SigningDomainFor], but ignores suspended tenants' domains at and
// above from, and returns no reason.
func (st State) BestSigningDomain(from zone.Name, s DomainFilter) (best *Domain) {
	compared := 0
	consider := func(ids []ID) {
		for _, id := range ids {
			// Domains that cannot sign do not count against the limit, so claims cannot crowd out
			// verified domains.
			d, ok := st.domains.basicFields(id)
			if !ok || compared == maxSigningCandidates || !s.Allows(&d) || !st.CanSign(&d) {
				continue
			}
			compared++
			if d, _ := st.Domain(id); best == nil || d.isBetterSigner(best, from) {
				best = d
			}
		}
	}
	for n := range from.Suffixes() {
		consider(st.indexes[indexByName].lookup(n))
	}
	// A suspended tenant may have sent the message through its domain below the name. In that case,
	// only domains at or above the name may sign.
	below := st.indexes[indexBySigningScope].lookupN(from, maxSubdomainsScannedPerMessage)
	if !st.anySuspended(below, s) {
		consider(below)
	}
	return best
}

// SigningScopeOverlapsOtherTenant reports whether a domain of another tenant signs for any address
// in the signing scope of d.
func (st State) SigningScopeOverlapsOtherTenant(d *Domain) bool {
	t, top := st, d.SigningScope()
	anyOtherTenant := func(ids []ID) bool {
		return slices.ContainsFunc(ids, func(id ID) bool {
			other, ok := t.Domain(id)
			return ok && other.Tenant != d.Tenant && other.VerifiedAt != 0 && st.CanSign(other)
		})
	}
	for n := range top.Suffixes() {
		if anyOtherTenant(t.indexes[indexByName].lookupN(n, maxSigningCandidates)) {
			return true
		}
	}
	if anyOtherTenant(t.indexes[indexBySigningScope].lookupN(top, maxSigningCandidates)) {
		return true
	}
	examined := 0
	for below := range t.topZonesBelow(top) {
		if below.Tenant != d.Tenant && st.CanSign(below) {
			return true
		}
		if examined++; examined == maxSigningCandidates {
			break
		}
	}
	return false
}

// isBetterSigner reports whether d is preferred over other for signing a message with the From:
// domain from.
func (d *Domain) isBetterSigner(other *Domain, from zone.Name) bool {
	return cmp.Or(
		compareBools(other.canSendFrom(from), d.canSendFrom(from)),
		compareBools(other.SignaturesVerifiable(), d.SignaturesVerifiable()),
		cmp.Compare(labelCountDifference(d.Name, from), labelCountDifference(other.Name, from)),
		cmp.Compare(d.VerifiedAt, other.VerifiedAt),
		compareIDs(d.ID, other.ID),
	) < 0
}

func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// labelCountDifference returns the difference between the numbers of labels in a and b.
func labelCountDifference(a, b zone.Name) int {
	return max(a.NumLabels()-b.NumLabels(), b.NumLabels()-a.NumLabels())
}

// CosigningDomain returns the platform's domain that adds a second signature to all mail of the
// pool p. If that domain cannot sign, it returns an error that names it and says why. Both
// results are nil if p has no cosigning domain.
func (st State) CosigningDomain(p *platform.Pool) (*Domain, error) {
	if p.CosigningDomain == "" {
		return nil, nil
	}
	reason := "does not belong to tenant " + p.CosigningTenant
	for _, candidate := range st.DomainsNamed(p.CosigningDomain) {
		switch {
		case candidate.Tenant != p.CosigningTenant: // any tenant can claim the name
		case st.CanSign(candidate):
			return candidate, nil
		case st.isDomainTenantSuspended(candidate):
			reason = "belongs to a suspended tenant"
		default:
			reason = "is " + candidate.State.String()
		}
	}
	return nil, fmt.Errorf("%s %s", p.CosigningDomain.Host(), reason)
}
