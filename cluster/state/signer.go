package state

import (
	"cmp"
	"slices"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A domain signs for its own name, for all names below it, and for the names above it that the
// customer's DNS allows (Reach). Whose domains may sign a message, the request says: without that, a
// stranger's mail From: a customer's address would get the customer's signature.

// A Sender is a set of domains: those that may sign a message, or those for which a token acts.
// A domain is in the set if both its tenant and its pool match. The zero Sender allows nothing.
type Sender struct {
	Tenant    string
	AnyTenant bool // every tenant matches, and Tenant is empty
	Pools     []string
	AnyPool   bool // every pool matches, and Pools is empty
}

// AnySender returns the Sender that allows every domain.
func AnySender() Sender { return Sender{AnyTenant: true, AnyPool: true} }

// TenantSender returns the Sender that allows the domains of one tenant, in any pool.
func TenantSender(tenant string) Sender { return Sender{Tenant: tenant, AnyPool: true} }

// TokenSender returns the domains for which t acts. Its scope decides what it may do with them.
func TokenSender(t *accounts.AccessToken) Sender {
	tenant := cmp.Or(t.Scope.Tenant(), t.Tenant)
	return Sender{Tenant: tenant, AnyTenant: tenant == "", Pools: t.Pools, AnyPool: len(t.Pools) == 0}
}

// ForTenant returns the part of s that belongs to tenant. It never allows more than s does.
func (s Sender) ForTenant(tenant string) Sender {
	if !s.AllowsTenant(tenant) {
		return Sender{}
	}
	return Sender{Tenant: tenant, Pools: s.Pools, AnyPool: s.AnyPool}
}

// Allows reports whether d is in s.
func (s Sender) Allows(d *Domain) bool { return s.AllowsTenant(d.Tenant) && s.AllowsPool(d.Pool) }

// AllowsTenant reports whether tenant matches s. The empty tenant stands for the platform, and
// matches only if every tenant does.
func (s Sender) AllowsTenant(tenant string) bool {
	return s.AnyTenant || tenant != "" && tenant == s.Tenant
}

// AllowsPool reports whether pool matches s.
func (s Sender) AllowsPool(pool string) bool { return s.AnyPool || slices.Contains(s.Pools, pool) }

// Covers reports whether s matches every tenant and every pool that o matches.
func (s Sender) Covers(other Sender) bool {
	tenants := s.AnyTenant || !other.AnyTenant && other.Tenant == s.Tenant
	pools := s.AnyPool || !other.AnyPool && !slices.ContainsFunc(other.Pools, func(p string) bool { return !s.AllowsPool(p) })
	return tenants && pools
}

// CanUseKey reports whether the holder of t may read k, a key of d, or have a node sign with it.
// It is the whole policy, and denies whatever it does not list, including a nil token. It ignores
// the key's stage, the domain's state and the token's expiry.
//
// Tokens that are limited to a tenant or to pools never get an imported key, because authd cannot
// know for which other domains that key is published.
func (st State) CanUseKey(t *accounts.AccessToken, d *Domain, k *keys.Key) bool {
	if t == nil || k.PublicOnly {
		return false
	}
	s := TokenSender(t)
	isSigner := t.Scope == accounts.ScopeSigner
	switch {
	case t.Scope == accounts.ScopeAdmin, isSigner && s.AnyTenant && s.AnyPool:
		return true
	case k.Imported:
		return false
	case t.Scope.Tenant() != "":
		return s.Allows(d)
	case !isSigner:
		return false
	case s.Allows(d):
		return true
	case !s.AnyTenant:
		// The tenant's mail servers also sign for the name that the platform lends it (see Rewrite).
		return d.SendingTenant == s.Tenant && s.AllowsPool(d.Pool)
	}
	return slices.ContainsFunc(s.Pools, func(id string) bool {
		p, ok := st.PlatformConfig().Pool(id)
		return ok && p.CosigningDomain == d.Name && p.CosigningTenant == d.Tenant
	})
}

// Signs says whether mail servers get the domain's keys.
func (st State) CanSign(d *Domain) bool {
	return (d.State == DomainVerified || d.State == DomainDegraded) && !st.tables().isSuspended(d)
}

// SignsUpTo is the highest name that the domain signs for: its own, or one above it.
func (d *Domain) SigningScope() zone.Name {
	top := max(d.ScopeLabels, d.ScopeLimitLabels)
	if d.ScopeLabels == 0 || d.VerifiedAt == 0 {
		return d.Name
	}
	return ancestorWithLabels(d.Name, int(top))
}

// above is the name at or above another that has so many labels.
func ancestorWithLabels(n zone.Name, labels int) zone.Name {
	for n.NumLabels() > labels {
		n = n.Parent()
	}
	return n
}

// Zone is the DNS zone in which the customer adds the records, as the DNS checks found it.
func (d *Domain) CustomerZone() zone.Name {
	if d.ZoneLabels == 0 {
		return cmp.Or(d.RegisteredDomain, d.Name)
	}
	return ancestorWithLabels(d.Name, int(d.ZoneLabels))
}

// WillSignUpTo is SignsUpTo once the customer has added the records in a DNS zone.
func (d *Domain) ExpectedSigningScope(apex zone.Name) zone.Name {
	if d.VerifiedAt != 0 || !d.Name.In(apex) {
		return d.SigningScope()
	}
	return ancestorWithLabels(d.Name, max(apex.NumLabels(), int(d.ScopeLimitLabels)))
}

const (
	// maxSigners bounds the domains that are compared for one message. Whoever edits a zone decides
	// how many domains below it sign for it.
	maxSigningCandidates = 1000
	// maxBelow bounds the domains below a name that are looked at for one message, whosever they are:
	// a platform may have a million of its tenants' domains below a name of its own.
	maxSubtreeScan = 10_000
	// manyBelow is how many domains below a name are too many to look at each, if it is a public suffix.
	publicSuffixSampleSize = 500
)

// Unsigned says why nobody signs a message.
type UnsignedReason uint8

// NoSigner is final: nobody may sign for the name. Awaited passes.
const (
	// NoSigner: no domain of the senders could sign for the name.
	UnsignedNoDomain UnsignedReason = iota
	// Awaited: a domain signs for the name once the customer's DNS has its records.
	UnsignedAwaitingRecords
	// Silenced: a suspended tenant has proven the name or one above it, and may be the sender.
	UnsignedSuspended
)

// SignerFor finds the domain whose key signs a message From: a name. Of several, a domain whose key
// receivers can find comes first, then the closest name, then the one that was verified first. why says
// why there is none.
//
// If a suspended tenant has proven the name or one above it, nobody signs: the message may be that tenant's, and would
// go on with another tenant's signature. Where the request says that another tenant is sending, this does not count.
func (st State) SigningDomainFor(from zone.Name, s Sender) (best *Domain, reason UnsignedReason) {
	for n := from; n != zone.Root; n = n.Parent() {
		if st.IsBlockedBySuspension(n, s) {
			return nil, UnsignedSuspended
		}
	}
	if best = st.BestSigningDomain(from, s); best != nil {
		return best, UnsignedNoDomain
	}
	for n := from; n != zone.Root; n = n.Parent() {
		if st.HasPendingSigningDomain(n, s) {
			return nil, UnsignedAwaitingRecords
		}
	}
	return nil, UnsignedNoDomain
}

// IsSilenced says whether a suspended tenant that may be the sender has proven a domain with exactly this name.
// An unproven claim does not count, nor one whose records are gone. The domain's pool does not matter: the tenant may
// send through any mail server.
func (st State) IsBlockedBySuspension(n zone.Name, s Sender) bool {
	t := st.tables()
	return slices.ContainsFunc(t.indexes[byName].lookup(n), func(id ID) bool { return t.blocksSigning(id, s) })
}

// silences says whether a domain is proven and belongs to a suspended tenant that may be the sender.
func (t *tables) blocksSigning(id ID, s Sender) bool {
	d, ok := t.headOf(id)
	return ok && s.AllowsTenant(d.Tenant) && (d.State == DomainVerified || d.State == DomainDegraded) && t.isSuspended(&d)
}

// Awaits says whether a domain with this name, or one below it, signs for the name once the customer's DNS has its
// records.
func (st State) HasPendingSigningDomain(n zone.Name, s Sender) bool {
	t := st.tables()
	if sample := t.indexes[byName].inSubtree(n, publicSuffixSampleSize); len(sample) == publicSuffixSampleSize && t.isRegisteredBelow(sample[0], n) && t.isRegisteredBelow(sample[publicSuffixSampleSize-1], n) {
		return false // it is a name such as com, for which none of them signs
	}
	candidates := t.indexes[byName].inSubtree(n, maxSubtreeScan)
	if len(candidates) == maxSubtreeScan && !s.AnyTenant { // perhaps strangers' claims, behind which those of the senders stand
		candidates = t.domainIDsOf(s.Tenant, maxSubtreeScan)
	}
	awaited := slices.ContainsFunc(candidates, func(id ID) bool {
		d, ok := t.headOf(id)
		if !ok || !d.Name.In(n) || !s.Allows(&d) || d.State != DomainPending && d.State != DomainLost || t.isSuspended(&d) {
			return false
		}
		if d.Name == n {
			return true
		}
		r, _ := t.domains.Get(id.key())
		return n.In(t.decodeDomain(r).ExpectedSigningScope(d.RegisteredDomain))
	})
	if awaited || len(candidates) < maxSubtreeScan {
		return awaited
	}
	// A customer's domain may stand behind thousands of claims. Mail that waits can be sent later, and refused mail cannot.
	last, _ := t.headOf(candidates[maxSubtreeScan-1])
	return last.RegisteredDomain != "" && n.In(last.RegisteredDomain)
}

// registeredBelow says whether the registered domain of a domain is below a name.
func (t *tables) isRegisteredBelow(id ID, n zone.Name) bool {
	d, ok := t.headOf(id)
	return ok && d.RegisteredDomain != n && d.RegisteredDomain.In(n)
}

// headOf is the first part of a domain: its state, names, tenant and pool.
func (t *tables) headOf(id ID) (d Domain, ok bool) {
	r, ok := t.domains.Get(id.key())
	if !ok {
		return d, false
	}
	return r.decodeHead(), true
}

// BestSigner is SignerFor without asking IsSilenced.
func (st State) BestSigningDomain(from zone.Name, s Sender) (best *Domain) {
	t := st.tables()
	compared := 0
	consider := func(ids []ID) {
		for _, id := range ids {
			// Claims that never proved anything must not fill the room of those that did.
			d, ok := t.headOf(id)
			if !ok || compared == maxSigningCandidates || !s.Allows(&d) || !st.CanSign(&d) {
				continue
			}
			compared++
			r, _ := t.domains.Get(id.key())
			if d := t.decodeDomain(r); best == nil || d.isBetterSigner(best, from) {
				best = d
			}
		}
	}
	for n := from; n != zone.Root; n = n.Parent() {
		consider(t.indexes[byName].lookup(n))
	}
	// A suspended tenant may have sent the message by its domain below the name. Then only who has the name itself, or one
	// above it, signs on.
	below := t.indexes[bySigningScope].lookupN(from, maxSubtreeScan)
	if !slices.ContainsFunc(below, func(id ID) bool { return t.blocksSigning(id, s) }) {
		consider(below)
	}
	return best
}

// SentByOther says whether a domain of another tenant signs for addresses for which a domain does, wherever its records are.
func (st State) OverlapsOtherTenant(d *Domain) bool {
	t, top := st.tables(), d.SigningScope()
	anyOtherTenant := func(ids []ID) bool {
		return slices.ContainsFunc(ids, func(id ID) bool {
			other, ok := t.find(id)
			return ok && other.Tenant != d.Tenant && other.VerifiedAt != 0 && st.CanSign(other)
		})
	}
	for n := top; n != zone.Root; n = n.Parent() {
		if anyOtherTenant(t.indexes[byName].lookupN(n, maxSigningCandidates)) {
			return true
		}
	}
	if anyOtherTenant(t.indexes[bySigningScope].lookupN(top, maxSigningCandidates)) {
		return true
	}
	from, prefix := top.SortKey()+subtreeSep, top.SortKey()
	for range maxSigningCandidates {
		below := t.indexes[byOwnedZone].firstFrom(from, prefix)
		if len(below) == 0 || anyOtherTenant(below) {
			return len(below) > 0
		}
		other, _ := t.find(below[0])
		from = afterSubtree(other.Name)
	}
	return false
}

// signsBefore orders two domains that may both sign a message.
func (d *Domain) isBetterSigner(other *Domain, from zone.Name) bool {
	order := compareBools(other.IsVerifiable(), d.IsVerifiable())
	if order == 0 {
		order = cmp.Compare(labelDistance(d.Name, from), labelDistance(other.Name, from))
	}
	if order == 0 {
		order = cmp.Compare(d.VerifiedAt, other.VerifiedAt)
	}
	if order == 0 {
		order = cmp.Compare(d.ID.key(), other.ID.key())
	}
	return order < 0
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

// apart is by how many labels two names differ, one of which is in the other.
func labelDistance(a, b zone.Name) int {
	return max(a.NumLabels()-b.NumLabels(), b.NumLabels()-a.NumLabels())
}

// Verifiable says whether receivers can verify what the domain signs now: the record of a key that
// signs was found in the customer's DNS.
func (d *Domain) IsVerifiable() bool {
	if d.VerifiedAt == 0 {
		return false
	}
	ring := d.Ring()
	for _, a := range d.Algorithms {
		if k, ok := ring.ActiveKey(a); ok && !k.PublicOnly && ring.VerifiableAt(k) != 0 {
			return true
		}
	}
	return false
}

// VerifiableAt says whether receivers can verify at a time what the domain, whose ring is given, signs.
// Other than Verifiable, it knows of caches that still have a stolen key which was replaced in its place.
func (d *Domain) IsVerifiableAt(ring keys.Ring, at int64) bool {
	return d.VerifiedAt != 0 && ring.IsVerifiable(at)
}

// PlatformSigner is the domain of the platform's own whose key signs all mail of a pool too. why says what
// is wrong with it; empty: nothing, or there is none.
func (st State) CosigningDomain(p *platform.Pool) (d *Domain, reason string) {
	if p.CosigningDomain == "" {
		return nil, ""
	}
	reason = "is not a domain of the tenant " + p.CosigningTenant
	for _, candidate := range st.DomainsNamed(p.CosigningDomain) {
		switch {
		case candidate.Tenant != p.CosigningTenant: // any tenant may claim the name
		case st.CanSign(candidate):
			return candidate, ""
		case st.tables().isSuspended(candidate):
			reason = "is of a suspended tenant"
		default:
			reason = "is " + candidate.State.String()
		}
	}
	return nil, reason
}
