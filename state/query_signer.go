package state

import (
	"cmp"
	"fmt"
	"slices"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file chooses the domain whose key signs a message. Several domains, even of different
// tenants, may send from one name. So each request has a [DomainFilter] that says whose domains may
// be used. Otherwise an attacker's mail with a customer's From: address would get that customer's
// signature.
//
// A domain lists its own name and its From names. It signs for those that it has proven, which
// means that the customer's DNS allows them; see [Domain.SigningScope]. A domain that was never
// verified has proven none. If no domain signs, the mail server must learn whether waiting can
// help. Suppose that the tenant acme has verified send.shop.example, which lists shop.example:
//
//	Tenant  From                 Result
//	acme    shop.example         send.shop.example signs
//	acme    a.send.shop.example  UnsignedNotListed: the domain could list the name
//	acme    news.shop.example    UnsignedNoDomain: the name is neither above nor below it
//	zeta    shop.example         UnsignedNoDomain: the domain is another tenant's
//
// If the domain is lost or being deleted, the first result becomes UnsignedAwaitingRecords. If
// acme is suspended, it becomes UnsignedSuspended.

// CanUseKey reports whether the holder of t may read k, a key of d, or have a node sign with it. No
// other function decides that. It allows only admin and signer tokens, and denies a nil token. It
// ignores the key's stage, the domain's state and the token's expiry.
//
// A token that is limited to one tenant gets only that tenant's keys. It never gets an imported
// key, because authd cannot know for which other domains that key is published.
func CanUseKey(t *accounts.AccessToken, d *Domain, k keys.Key) bool {
	hasRole := t != nil && (t.Role == accounts.RoleAdmin || t.Role == accounts.RoleSigner)
	if !hasRole {
		return false
	}
	isOwnGeneratedKey := t.Tenant == d.Tenant && !k.Imported
	return t.Tenant == "" || isOwnGeneratedKey
}

// CanSign reports whether mail servers may use the keys of d: it is verified, and its tenant is not
// suspended.
func (v Sending) CanSign(d *Domain) bool {
	return d.State == DomainVerified && !v.st.isDomainTenantSuspended(d)
}

const (
	// maxSigningCandidates limits the domains that are compared for one message. The owner of a
	// zone can create any number of domains that sign for it.
	maxSigningCandidates = 1000
	// maxSubdomainsScannedPerMessage limits the verified domains below a name, of any tenant, that
	// are examined for one message. A platform may have a million tenants' domains below one of its
	// own names.
	maxSubdomainsScannedPerMessage = 10_000
)

// An UnsignedReason explains why no domain can sign a message.
type UnsignedReason uint8

// These are the reasons. With UnsignedNoDomain, waiting will not help the message, whereas with
// UnsignedAwaitingRecords it may.
const (
	UnsignedNoDomain        UnsignedReason = iota // none of the sender's domains covers the name
	UnsignedAwaitingRecords                       // [Choice.Awaited] lacks its records or was deleted
	UnsignedSuspended                             // only suspended tenants could sign
	UnsignedNotListed                             // [Choice.Awaited] could list the name, but does not
)

// A Choice is the result of [Sending.ChooseDomain].
type Choice struct {
	// Signer is the domain whose key signs the mail. If it is nil, Reason says why.
	Signer *Domain
	Reason UnsignedReason
	// Awaited is a domain that may sign once it has its records, is restored or lists the name.
	Awaited *Domain
	// Intended is the named tenant's domain, in any state, that is closest to sending from the name.
	// It is Signer if there is one.
	Intended *Domain
	// Owners lists the tenants to which the name belongs, including suspended ones. It may have
	// duplicates.
	Owners []string
	// ListedAs is the wildcard through which Intended lists the name, or else the name itself.
	ListedAs dnsdata.Name
}

// ListedNames returns the domain's own name and its From names, which may be wildcards.
func (d *Domain) ListedNames() []dnsdata.Name {
	if slices.Contains(d.FromNames, d.Name) {
		return d.FromNames
	}
	return append([]dnsdata.Name{d.Name}, d.FromNames...)
}

// ProvenNames returns those of [Domain.ListedNames] for which the customer's DNS lets d sign, or
// did so before d was lost or deleted.
func (d *Domain) ProvenNames() []dnsdata.Name {
	return slices.DeleteFunc(slices.Clone(d.ListedNames()), func(n dnsdata.Name) bool { return !d.hasProven(n) })
}

// listings returns the IDs of the domains that have from as their own name or as a From name, and
// whose customer's DNS lets them sign for it, or once did.
func (v Sending) listings(from dnsdata.Name) []ID {
	return append(v.st.indexes[indexOnceVerifiedByName].lookup(from),
		v.st.indexes[indexByFromName].lookupN(from, maxSubdomainsScannedPerMessage)...)
}

// A listing is a From name or a wildcard, with the IDs of the domains that list it and may
// therefore sign for it.
type listing struct {
	name dnsdata.Name
	ids  []ID
}

// listingFor returns the domains that may sign mail from a name, with the name or wildcard by which
// they list it. If any domain lists the name itself, those count. Otherwise those count that list
// the nearest wildcard above it. The result may have no domains.
//
// A wildcard must never stand in for a customer's domain, even for one that is suspended, lost or
// deleted. So a name that another domain lists hides the wildcard, there and below. Suppose that
// desk.example lists *.desk.example and eu.desk.example, and a customer has verified vip.desk.example:
//
//	From                Listing
//	a.b.desk.example    *.desk.example
//	a.eu.desk.example   *.desk.example, because a domain's own names hide nothing from it
//	vip.desk.example    vip.desk.example, which is the customer's
//	a.vip.desk.example  none
func (v Sending) listingFor(from dnsdata.Name) listing {
	nearer := v.listings(from) // the domains that list a name between from and the wildcard
	if len(nearer) > 0 {
		return listing{from, nearer}
	}
	for n := range from.Parent().Suffixes() {
		if holders := v.listings(n.Wildcard()); len(holders) > 0 {
			isHidden := func(holder ID) bool {
				return slices.ContainsFunc(nearer, func(id ID) bool { return id != holder })
			}
			return listing{n.Wildcard(), slices.DeleteFunc(holders, isHidden)}
		}
		nearer = append(nearer, v.listings(n)...)
	}
	return listing{name: from}
}

// WildcardTenantsAbove returns the tenants whose domains list a wildcard above n, with duplicates.
// A wildcard does not cover a name that another domain lists. So when a domain begins or ceases to
// list n, the names for which these tenants can sign may change too.
func (v Sending) WildcardTenantsAbove(n dnsdata.Name) (tenants []string) {
	for above := range n.Parent().Suffixes() {
		for _, id := range v.listings(above.Wildcard()) {
			holder, _ := v.st.domains.basicFields(id)
			tenants = append(tenants, holder.Tenant)
		}
	}
	return tenants
}

// DomainsListing returns the domains that have n among their [Domain.ProvenNames].
func (v Sending) DomainsListing(n dnsdata.Name) []*Domain {
	return v.candidates(v.listings(n), AllDomainsFilter())
}

// candidates returns those of the given domains whose tenants s allows, up to maxSigningCandidates.
// It modifies ids.
func (v Sending) candidates(ids []ID, s DomainFilter) []*Domain {
	ids = v.st.idsOfTenants(ids, s)
	if v.decoded != nil && len(ids) == 1 && ids[0] == v.decoded.ID {
		return []*Domain{v.decoded}
	}
	return v.st.findDomains(ids[:min(len(ids), maxSigningCandidates)])
}

// ChooseListed chooses the domain that signs mail from the name from. It considers only the
// verified domains in s that list this very name, and ignores wildcards.
//
// Only domains that list the name affect the result. When a domain changes, the feed that updates
// mail servers therefore needs to choose again only for that domain's names.
func (v Sending) ChooseListed(from dnsdata.Name, s DomainFilter) Choice {
	return v.chooseVerified(from, listing{from, v.listings(from)}, s)
}

// chooseVerified chooses the domain that signs mail from the name from, among the verified domains
// of l that s allows. It prefers, in this order, one that can send, one whose key receivers can
// find, one whose key record has no unconfirmed failure, the closest name, and the earliest
// verified. A domain with problems thus signs if none is better.
func (v Sending) chooseVerified(from dnsdata.Name, l listing, s DomainFilter) Choice {
	c := Choice{Owners: v.tenantsOf(l.ids), ListedAs: from}
	isSuspended := false
	for _, d := range v.candidates(slices.Clone(l.ids), s) {
		switch {
		case d.State != DomainVerified, s.AnyTenant && !slices.Contains(c.Owners, d.Tenant):
			// Skip d. A former tenant's domain stays verified for a while without its records. If
			// another tenant has records for the name, d signs only if s names its tenant.
		case v.st.isDomainTenantSuspended(d):
			isSuspended = true
		case c.Signer == nil || d.isBetterSigner(c.Signer, l.name):
			c.Signer = d
		}
	}
	if c.Signer != nil {
		c.Intended, c.ListedAs = c.Signer, l.name
	} else if isSuspended {
		c.Reason = UnsignedSuspended
	}
	return c
}

// ChooseDomain chooses the domain, among those that s allows, that signs mail with the From: domain
// from. Every answer about which key signs derives from it. It agrees with [Sending.ChooseListed]
// if that finds a domain, but also follows wildcards. If no domain signs now, but one lists the
// name or could list it, the result names that domain as Awaited, so that the mail is deferred and
// does not bounce.
func (v Sending) ChooseDomain(from dnsdata.Name, s DomainFilter) Choice {
	l := v.listingFor(from)
	c := v.chooseVerified(from, l, s)
	if c.Signer != nil {
		return c
	}
	if d := v.version6PlatformSigner(from, s); d != nil {
		return Choice{Signer: d, Intended: d, Owners: []string{d.Tenant}, ListedAs: from}
	}
	for _, d := range v.domainsThatMayList(from, l, s) {
		if c.Intended == nil || d.needsFewerSteps(c.Intended, from, l) {
			c.Intended, c.ListedAs = d, l.nameIn(d, from)
		}
		switch isSuspended := v.st.isDomainTenantSuspended(d); {
		case d.WasNeverVerified() && (isSuspended || d.State == DomainDeleting):
			// No mail waits for such a domain, which was never verified. It does wait for a domain
			// that was once verified, because mail that was queued then must not bounce.
		case c.Awaited == nil || d.needsFewerSteps(c.Awaited, from, l):
			c.Awaited = d
		}
	}
	switch d := c.Awaited; {
	case d == nil, c.Reason == UnsignedSuspended:
		// The reason from chooseVerified stands.
	case v.hasDeparted(from, l, s):
		c.Reason = UnsignedSuspended
	case d.State == DomainVerified && !l.includes(d, from):
		c.Reason = UnsignedNotListed
	default:
		c.Reason = UnsignedAwaitingRecords
	}
	return c
}

// nameIn returns the name under which d would list from: the name of l, which may be a wildcard, if
// d is one of the domains of l, and otherwise from itself.
func (l listing) nameIn(d *Domain, from dnsdata.Name) dnsdata.Name {
	if l.name != from && slices.Contains(l.ids, d.ID) {
		return l.name
	}
	return from
}

// includes reports whether d lists from, either itself or through a wildcard. l must be the result
// of [Sending.listingFor] for from.
func (l listing) includes(d *Domain, from dnsdata.Name) bool { return d.lists(l.nameIn(d, from)) }

// hasDeparted reports whether the customer who sent from a name has left the platform, so that mail
// from it should be rejected. Mail for a lost or deleted domain would otherwise be deferred. l
// holds the domains that list the name. The customer has left if all of those that s allows belong
// to suspended tenants, and no other domain may take their place.
//
// The customer may be back under another tenant, whose mail must wait for its records. So any
// domain of an active tenant that could list the name makes the result false, even a pending one.
// Anyone can add such a domain, but that only delays the rejection. A domain above the name that
// was there first, such as a helpdesk's own, does not count.
func (v Sending) hasDeparted(from dnsdata.Name, l listing, s DomainFilter) bool {
	isActive := func(d *Domain) bool { return !v.st.isDomainTenantSuspended(d) }
	former := v.candidates(slices.Clone(l.ids), s)
	if len(former) == 0 || slices.ContainsFunc(former, isActive) {
		return false
	}
	if !s.AnyTenant {
		return true // The sender is the suspended tenant.
	}
	byName := &v.st.indexes[indexByName]
	ids := byName.inSubtree(from, maxSigningCandidates)
	for n := range from.Parent().Suffixes() {
		ids = append(ids, byName.lookupN(n, maxSigningCandidates)...)
	}
	if len(ids) >= maxSigningCandidates {
		return false // A successor may be among the domains that were not read.
	}
	first := slices.MinFunc(former, func(a, b *Domain) int { return cmp.Compare(a.CreatedAt, b.CreatedAt) })
	return !slices.ContainsFunc(v.st.findDomains(ids), func(d *Domain) bool {
		isOlderParent := !d.Name.In(from) && d.CreatedAt <= first.CreatedAt
		couldList := d.mayProve(from) && !isOlderParent
		return isActive(d) && (d.lists(from) || couldList)
	})
}

// domainsThatMayList returns the domains that s allows, and that list the name from or could list
// it. l must be the result of [Sending.listingFor] for from. A domain may be repeated. Anyone can
// add a pending domain for any name, and that must not delay another tenant's mail. So pending
// domains count only if s names their tenant.
func (v Sending) domainsThatMayList(from dnsdata.Name, l listing, s DomainFilter) []*Domain {
	ids := append(v.st.incompleteDomainIDs(s.Tenant, from.SortKey()), l.ids...)
	for n := range from.Parent().Suffixes() {
		ids = append(ids, v.st.indexes[indexOnceVerifiedByName].lookup(n)...)
		ids = append(ids, v.st.incompleteDomainIDs(s.Tenant, n.SortKey()+exactNameSep)...)
		ids = append(ids, v.st.indexes[indexByAwaitedName].lookupN(n.Wildcard(), maxSigningCandidates)...)
	}
	ids = append(ids, v.st.indexes[indexBySigningScope].lookupN(from, maxSubdomainsScannedPerMessage)...)
	ids = append(ids, v.st.indexes[indexByAwaitedName].lookupN(from, maxSigningCandidates)...)
	return slices.DeleteFunc(v.candidates(ids, s), func(d *Domain) bool {
		return !d.lists(from) && !d.mayProve(from) && !d.awaitsScopeForWildcardAbove(from)
	})
}

// awaitsScopeForWildcardAbove reports whether d lists a wildcard above from, and will probably sign
// for it once a DNS check has determined the names that d can sign for.
func (d *Domain) awaitsScopeForWildcardAbove(from dnsdata.Name) bool {
	return slices.ContainsFunc(d.FromNames, func(n dnsdata.Name) bool {
		return n.IsWildcard() && from.Parent().In(n.Parent()) && d.awaitsScopeFor(n)
	})
}

// needsFewerSteps reports whether d is closer than other to being able to send mail from the given
// name. It prefers, in this order, a domain that is not deleted, one that lists the name, and one
// that is verified. l must be the result of [Sending.listingFor] for from.
func (d *Domain) needsFewerSteps(other *Domain, from dnsdata.Name, l listing) bool {
	order := cmp.Or(
		compareBools(d.State != DomainDeleting, other.State != DomainDeleting),
		compareBools(l.includes(d, from), l.includes(other, from)),
		compareBools(d.State == DomainVerified, other.State == DomainVerified),
	)
	if order != 0 {
		return order > 0
	}
	return d.isBetterSigner(other, from)
}

// SharesNameWithOtherTenant reports whether a domain of another tenant signs for a name that d
// lists. It ignores the names that d cannot sign for. A tenant can list those without controlling
// them, and must not learn who else uses them.
func (v Sending) SharesNameWithOtherTenant(d *Domain) bool {
	isOtherSigner := func(id ID) bool {
		other, _ := v.st.domains.basicFields(id)
		return other.Tenant != d.Tenant && v.CanSign(&other)
	}
	return slices.ContainsFunc(d.ListedNames(), func(n dnsdata.Name) bool {
		return n.In(d.SigningScope()) && slices.ContainsFunc(v.listings(n), isOtherSigner)
	})
}

// isBetterSigner reports whether d is preferred over other for signing a message with the From:
// domain from.
func (d *Domain) isBetterSigner(other *Domain, from dnsdata.Name) bool {
	return cmp.Or(
		compareBools(other.canSendFrom(from), d.canSendFrom(from)),
		compareBools(other.SignaturesVerifiable(), d.SignaturesVerifiable()),
		compareBools(d.isKeyInDoubt(), other.isKeyInDoubt()),
		cmp.Compare(labelCountDifference(d.Name, from), labelCountDifference(other.Name, from)),
		cmp.Compare(d.VerifiedAt, other.VerifiedAt),
		compareIDs(d.ID, other.ID),
	) < 0
}

// SignaturesVerifiable reports whether receivers can verify mail from the domain's own name, as far
// as DNS checks have shown. A failure counts only once it is confirmed.
func (d *Domain) SignaturesVerifiable() bool {
	_, isBlocked := d.Problems().Blocker(0)
	return !isBlocked
}

// isKeyInDoubt reports whether the record of an active key has a problem that only another check,
// or the expiry of caches, can settle. This affects which domain signs, and mail servers must hear
// of each change to that. So it reads only the stored problems, because a change to those causes an
// event that mail servers follow.
func (d *Domain) isKeyInDoubt() bool {
	return slices.ContainsFunc(d.Problems(), func(p health.Problem) bool {
		awaitsCheck := p.Responsible != health.Customer && slices.Contains(d.activeKeySubjects(), p.Subject)
		return awaitsCheck || p.Code == health.CodeOldAnswerCached
	})
}

// activeKeySubjects returns the customer's records through which receivers find the active keys.
func (d *Domain) activeKeySubjects() (subjects []health.Subject) {
	for i := range d.Servers {
		subjects = append(subjects, health.Delegation(i))
	}
	for i := range d.Rings {
		if r := &d.Rings[i]; d.Mode == zone.ModeCNAME && r.Active() >= 0 {
			subjects = append(subjects, d.keySubject(r, r.Active()))
		}
	}
	return subjects
}

// compareBools orders false before true.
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
func labelCountDifference(a, b dnsdata.Name) int {
	return max(a.NumLabels()-b.NumLabels(), b.NumLabels()-a.NumLabels())
}

// CosigningDomain returns the platform's domain that adds a second signature to all mail of the
// pool p. If that domain cannot sign, it returns an error that names it and says why. Both
// results are nil if p has no cosigning domain.
func (v Sending) CosigningDomain(p *platform.Pool) (*Domain, error) {
	if p.CosigningDomain == "" {
		return nil, nil
	}
	reason := "does not belong to tenant " + p.CosigningTenant
	for _, candidate := range v.st.TenantDomainsNamed(p.CosigningTenant, p.CosigningDomain) {
		switch {
		case v.CanSign(candidate):
			return candidate, nil
		case v.st.isDomainTenantSuspended(candidate):
			reason = "belongs to a suspended tenant"
		default:
			reason = "is " + candidate.State.String()
		}
	}
	return nil, fmt.Errorf("%s %s", p.CosigningDomain.Host(), reason)
}

// SyncedAt says how up to date a client is that has read the audit log up to the event seq. It
// returns the Unix time before which that client knows every change in st. That is the time of the
// next event, or now if there is none, or 0 if the time is unknown.
func (st State) SyncedAt(seq uint64, now int64) int64 {
	if head, _ := st.AuditLog().Head(); seq == head {
		return now
	}
	if next, ok := st.AuditLog().Event(seq + 1); ok && seq != 0 {
		return next.Time.Unix()
	}
	return 0
}
