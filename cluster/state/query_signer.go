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
	// maxSubdomainsScannedPerMessage limits the verified domains below a name, of any tenant, that
	// are examined for one message. A platform may have a million tenants' domains below one of its
	// own names.
	maxSubdomainsScannedPerMessage = 10_000
	// maxIncompleteDomainsScanned limits a tenant's own domains below a name that are examined to
	// find one that will sign for it later.
	maxIncompleteDomainsScanned = 200
)

// An UnsignedReason explains why no domain can sign a message.
type UnsignedReason uint8

// UnsignedNoDomain is permanent, whereas UnsignedAwaitingRecords is temporary.
const (
	UnsignedNoDomain        UnsignedReason = iota // none of the sender's domains covers the name
	UnsignedAwaitingRecords                       // a domain lacks its records or was deleted; see [Choice.Awaited]
	UnsignedSuspended                             // see [Choice.Suspended]
)

// A Choice is the result of [State.ChooseDomain].
type Choice struct {
	// Signer is the domain whose key signs the mail. If it is nil, Reason says why.
	Signer *Domain
	Reason UnsignedReason
	// Suspended is the nearest verified domain of a suspended tenant whose mail this may be, or nil.
	Suspended *Domain
	// Awaited is the nearest domain that may sign once it has its records or is restored, or nil.
	Awaited *Domain
	// Nearest is the nearest domain that could sign, even if Signer is a better one, or nil.
	Nearest *Domain
	// Intended is the named tenant's domain, in any state, that is closest to sending from the name.
	// It is Signer if that can send.
	Intended *Domain
	// Owners lists the tenants to which the name belongs, including suspended ones. It may have
	// duplicates.
	Owners []string
}

// ChooseDomain chooses among the domains in s for mail with the From: domain from. Every answer
// about which key signs derives from it. It prefers a domain that the sender request approves for
// the name, then one whose key receivers can find, the closest name, and the earliest verified.
//
// A claim counts only if s names its tenant. A domain that has been verified, but no longer is,
// makes mail from its name and the names below it wait, so that a queue does not leave unsigned.
//
// If s names no tenant, a parent domain never signs for a name that only other tenants own. A
// suspension does not change who owns a name. The mail may be the suspended owner's, so only
// another owner may sign it.
func (st State) ChooseDomain(from zone.Name, s DomainFilter) (c Choice) {
	c.Owners = st.tenantsOfClosestDomains(from)
	isSender := func(d *Domain) bool { return !s.AnyTenant || slices.Contains(c.Owners, d.Tenant) }
	candidates := st.candidatesFor(from, s)
	for _, d := range candidates {
		// The pool is ignored, because the tenant may send through any mail server.
		if d.covers(from) && st.isDomainTenantSuspended(d) && isSender(d) && d.precedesAsOwner(c.Suspended, from) {
			c.Suspended = d
		}
	}
	for _, d := range candidates {
		isIntended := d.lists(from) || from.In(d.ExpectedSigningScope(d.CustomerZoneApex()))
		if !s.AnyTenant && isIntended && (c.Intended == nil || d.needsFewerSteps(c.Intended, from)) {
			c.Intended = d
		}
		switch {
		case !s.AllowsPool(d.Pool):
		case st.isAwaited(d, from, s) && d.precedesAsOwner(c.Awaited, from):
			c.Awaited = d
		case !d.covers(from), st.isDomainTenantSuspended(d):
		case !isSender(d) && (c.Suspended != nil || !d.Name.In(from)):
		default:
			if d.precedesAsOwner(c.Nearest, from) {
				c.Nearest = d
			}
			if c.Signer == nil || d.isBetterSigner(c.Signer, from) {
				c.Signer = d
			}
		}
	}
	switch {
	case c.Signer != nil:
		if !s.AnyTenant && c.Signer.canSendFrom(from) {
			c.Intended = c.Signer
		}
	case c.Suspended != nil && c.Suspended.precedesAsOwner(c.Awaited, from):
		c.Reason = UnsignedSuspended
	case c.Awaited != nil:
		c.Reason = UnsignedAwaitingRecords
	}
	return c
}

// candidatesFor returns the domains of the tenants in s that may matter for mail from the given
// name. All are at, above or below it. It reads only the claims of the tenant that s names.
func (st State) candidatesFor(from zone.Name, s DomainFilter) (list []*Domain) {
	var onceVerified, incomplete []ID
	for n := range from.Suffixes() {
		onceVerified = append(onceVerified, st.indexes[indexOnceVerifiedByName].lookup(n)...)
		incomplete = append(incomplete, st.incompleteDomainIDs(s.Tenant, n.SortKey()+exactNameSep)...)
	}
	onceVerified = append(onceVerified, st.indexes[indexBySigningScope].lookupN(from, maxSubdomainsScannedPerMessage)...)
	incomplete = append(incomplete, st.incompleteDomainIDs(s.Tenant, from.SortKey())...)
	onceVerified = st.idsOfTenants(onceVerified, s)
	return st.findDomains(append(incomplete, onceVerified[:min(len(onceVerified), maxSigningCandidates)]...))
}

// covers reports whether d, which is at, above or below from, is verified for that name.
func (d *Domain) covers(from zone.Name) bool {
	return d.State == DomainVerified && from.In(d.SigningScope())
}

// isAwaited reports whether mail from the given name waits for d if no other domain in s signs it.
func (st State) isAwaited(d *Domain, from zone.Name, s DomainFilter) bool {
	switch {
	case d.State == DomainVerified:
		return false
	case !d.IsClaim() && from.In(d.Name):
		return true
	case s.AnyTenant, d.State == DomainDeleting, st.isDomainTenantSuspended(d):
		return false
	}
	return from.In(d.ExpectedSigningScope(d.RegisteredDomain))
}

// precedesAsOwner reports whether d precedes other, which may be nil, in the order of ownership: the
// domains named from, then those below it, and then those above it, upward.
func (d *Domain) precedesAsOwner(other *Domain, from zone.Name) bool {
	return other == nil || cmp.Or(
		compareBools(d.Name == from, other.Name == from),
		cmp.Compare(min(d.Name.NumLabels(), from.NumLabels()), min(other.Name.NumLabels(), from.NumLabels())),
	) > 0
}

// needsFewerSteps reports whether d needs fewer steps than other to send mail from the given name.
func (d *Domain) needsFewerSteps(other *Domain, from zone.Name) bool {
	order := cmp.Or(
		compareBools(d.State != DomainDeleting, other.State != DomainDeleting),
		compareBools(d.lists(from), other.lists(from)),
		compareBools(d.State == DomainVerified, other.State == DomainVerified),
	)
	return order > 0 || order == 0 && d.isBetterSigner(other, from)
}

// mayYieldToParent reports whether [State.ChooseDomain] may prefer a parent domain of the same
// tenant to d: for the name of d while it cannot send, or for a name between the two.
func (d *Domain) mayYieldToParent() bool {
	hasNameBetween := d.SigningScope() != d.Name && d.Name.Parent() != cmp.Or(d.PurchasedDomain, d.RegisteredDomain)
	return d.State == DomainVerified && (hasNameBetween || !d.canSendFrom(d.Name))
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

// SigningScopeOverlapsOtherTenant reports whether a domain of another tenant signs for any address
// in the signing scope of d.
func (st State) SigningScopeOverlapsOtherTenant(d *Domain) bool {
	top := d.SigningScope()
	anyOtherTenant := func(ids []ID) bool {
		return slices.ContainsFunc(ids, func(id ID) bool {
			other, _ := st.domains.basicFields(id)
			return other.Tenant != d.Tenant && st.CanSign(&other)
		})
	}
	for n := range top.Suffixes() {
		if anyOtherTenant(st.indexes[indexOnceVerifiedByName].lookupN(n, maxSigningCandidates)) {
			return true
		}
	}
	if anyOtherTenant(st.indexes[indexBySigningScope].lookupN(top, maxSigningCandidates)) {
		return true
	}
	examined := 0
	for below := range st.topZonesBelow(top) {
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
	for _, candidate := range st.TenantDomainsNamed(p.CosigningTenant, p.CosigningDomain) {
		switch {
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
