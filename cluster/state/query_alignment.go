package state

import (
	"slices"
	"strings"
	"unicode"

	"authd/cluster/state/health"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Tenants share the addresses in their pool's SPF record. A message therefore passes DMARC without
// a signature if its MAIL FROM is a customer's bounce host and its From: is anywhere in the same
// organizational domain (RFC 7489, section 3.1.2; CERT VU#244112). Only the mail server can prevent
// that, and CheckAlignment tells it how.

// An AlignmentResult is the result of [State.CheckAlignment].
type AlignmentResult uint8

const (
	// AlignmentForeignFrom means that the From: domain aligns with a domain that the tenant may not
	// use.
	AlignmentForeignFrom AlignmentResult = iota
	// AlignmentForeignMailFrom means that the MAIL FROM domain aligns with a domain that the tenant
	// may not use.
	AlignmentForeignMailFrom
	// AlignmentOwnFrom means that neither domain is foreign, and that the tenant has verified the
	// From: domain.
	AlignmentOwnFrom
	// AlignmentUnknownFrom means that neither domain is foreign, and that no active domain covers
	// the From: domain.
	AlignmentUnknownFrom
	// AlignmentFallbackFrom means that the From: address is a fallback address of the tenant, and
	// that the MAIL FROM domain is not foreign.
	AlignmentFallbackFrom
	// AlignmentForeignFallback means that neither domain is foreign, but that MAIL FROM may be
	// another tenant's fallback address.
	AlignmentForeignFallback
	// AlignmentSuspended means that the tenant is suspended.
	AlignmentSuspended
)

// DMARCIdentifiers are the domains that DMARC compares in a message.
type DMARCIdentifiers struct {
	From          zone.Name
	FromOrgDomain zone.Name // the organizational domain of From, by the caller's public suffix list
	MailFrom      zone.Name // empty for the null sender

	// The local parts matter only for fallback addresses. They are not quoted.
	FromLocalPart, MailFromLocalPart string
}

// CheckAlignment decides whether tenant may send a message with the given domains. A tenant that
// does not exist owns nothing, and a suspended one may send nothing.
//
// A name belongs to the tenants whose active domains are closest to it, so several tenants can
// share an organizational domain. Any other name is foreign if another tenant has verified a domain
// in its organizational domain, whatever that domain's state is now, because authd serves the SPF
// record until the domain is deleted. A claim never owns a name, and never blocks an active
// domain's tenant.
//
// The cost does not depend on the total number of domains.
func (st State) CheckAlignment(tenant string, mail DMARCIdentifiers) AlignmentResult {
	ownKey := st.prefixOfTenant(tenant)
	switch account, ok := st.accounts.Tenant(tenant); {
	case !ok:
		tenant = ""
	case account.Suspended:
		return AlignmentSuspended
	}

	result := AlignmentOwnFrom
	fallback := st.signerOfFallbackAddress(tenant, mail)
	switch owners := st.tenantsOfClosestDomains(mail.From); {
	case slices.Contains(owners, tenant):
	case fallback != nil:
		result = AlignmentFallbackFrom
		host, _ := fallback.WorkingHostFor(PurposeBounce)
		if mail.MailFrom == mail.From || mail.MailFrom.Host() == host {
			// The bounce host receives mail for the same tenants as the fallback domain.
			if st.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.From) {
				return AlignmentForeignFallback
			}
			return result
		}
	case len(owners) > 0, st.orgDomainHasOtherTenant(mail.From, ownKey), st.hasPlatformZoneIn(mail.FromOrgDomain):
		return AlignmentForeignFrom
	default:
		result = AlignmentUnknownFrom
	}

	if mail.MailFrom == "" {
		return result
	}
	owners := st.tenantsOfBounceHost(mail.MailFrom)
	if len(owners) == 0 {
		owners = st.tenantsOfClosestDomains(mail.MailFrom)
	}
	if d := st.domainOfBounceTarget(mail.MailFrom); d != nil {
		owners = []string{d.Tenant}
	}
	if !slices.Contains(owners, tenant) && (len(owners) > 0 || st.orgDomainHasOtherTenant(mail.MailFrom, ownKey)) {
		return AlignmentForeignMailFrom
	}
	if st.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.MailFrom) {
		return AlignmentForeignFallback
	}
	return result
}

// isForeignFallbackAddress reports whether a bounce to localPart at domain may count as one to the
// fallback address of another tenant, even a deleted one. The platform's tenant that owns the
// fallback domain may use all addresses there.
func (st State) isForeignFallbackAddress(tenant, localPart string, domain zone.Name) bool {
	var fallback platform.Fallback // all pools have the same pattern in one domain
	for p := range st.platformConfig.Pools() {
		if p.Fallback.Domain == domain {
			fallback = p.Fallback
			if fallback.Owner == tenant {
				return false
			}
		}
	}
	if !fallback.IsSet() {
		return false
	}
	// A mail server may remove a route before the name, or fold other letters to ASCII.
	if strings.ContainsFunc(localPart, func(r rune) bool { return r == '!' || r == ':' || r > unicode.MaxASCII }) {
		return true
	}
	// Any punctuation may begin a subaddress (RFC 5233), but IDs contain punctuation too. The
	// longest match decides, so that the tenants a and a-b can each use their own address.
	isPunctuation := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	for name := strings.ToLower(localPart); name != ""; name = name[:max(0, strings.LastIndexFunc(name, isPunctuation))] {
		if id, ok := fallback.TenantOf(name); ok {
			if id, exists := st.accounts.TenantIDIgnoringCase(id); exists {
				return id != tenant
			}
		}
	}
	return false
}

// tenantsOfClosestDomains returns the tenants of the verified domains that are closest to n. Those
// are the domains named n, or else those below n that sign for it, or else the nearest ones above
// it.
func (st State) tenantsOfClosestDomains(n zone.Name) []string {
	owners := st.tenantsOf(st.indexes[indexOnceVerifiedByName].lookup(n))
	if len(owners) == 0 {
		owners = st.tenantsOf(st.indexes[indexBySigningScope].lookupN(n, maxSubdomainsScannedPerMessage))
	}
	for ancestor := range n.Parent().Suffixes() {
		if len(owners) > 0 {
			break
		}
		owners = st.tenantsOf(st.indexes[indexOnceVerifiedByName].lookup(ancestor))
	}
	return owners
}

// tenantsOf returns the tenants of the verified domains among ids. A domain that has its records
// displaces one that does not, whose customer may have changed tenants.
func (st State) tenantsOf(ids []ID) []string {
	var proven, others []string
	for _, id := range ids {
		switch d, _ := st.domains.basicFields(id); {
		case d.State != DomainVerified:
		case len(ids) == 1 || st.hasProof(id):
			proven = append(proven, d.Tenant)
		default:
			others = append(others, d.Tenant)
		}
	}
	if len(proven) == 0 {
		return others
	}
	return proven
}

// hasProof reports whether the customer's DNS still leads to the domain id. It decodes only domains
// that are not ready.
func (st State) hasProof(id ID) bool {
	for s := health.Waiting; s < health.NumStatuses; s++ {
		if _, ok := st.indexes[indexByStatus].Get(string(s) + id.tableKey()); ok {
			d, _ := st.Domain(id)
			return d.health.HasProof()
		}
	}
	return true
}

// tenantsOfBounceHost returns the tenants of the active CNAME domains whose bounce record was found
// at n. Other tenants with a domain of the same name must not use its SPF record.
func (st State) tenantsOfBounceHost(n zone.Name) []string {
	var owners []string
	for _, id := range st.indexes[indexOnceVerifiedByName].lookup(n.Parent()) {
		if head, _ := st.domains.basicFields(id); head.Mode != zone.ModeCNAME || head.State != DomainVerified {
			continue
		}
		d, _ := st.Domain(id)
		if host, isFound := d.WorkingHostFor(PurposeBounce); isFound && host == n.Host() {
			owners = append(owners, d.Tenant)
		}
	}
	return owners
}

// A key in the index indexByOrgDomain consists of an organizational domain, one of these ranks, a
// tenant and a domain ID.
const (
	// orgClassVerified is for verified domains.
	orgClassVerified = "a"
	// orgClassFormerlyVerified is for domains that were verified, and are now lost or scheduled for
	// deletion.
	orgClassFormerlyVerified = "f"
	// orgClassBounceOnly is for claims whose bounce record was found. That makes SPF pass, but it
	// proves nothing: an attacker can claim a name below which the owner has such a record.
	orgClassBounceOnly = "b"
)

// orgDomainVerificationRank returns d's rank in the index indexByOrgDomain, or "" if the customer's
// DNS never pointed to d's SPF record.
func (d *Domain) orgDomainVerificationRank() string {
	_, hasBounceRecord := d.health.Present(health.Bounce)
	switch {
	case d.State == DomainVerified:
		return orgClassVerified
	case !d.IsClaim():
		return orgClassFormerlyVerified
	case hasBounceRecord:
		return orgClassBounceOnly
	}
	return ""
}

// orgDomainHasOtherTenant reports whether n is in an organizational domain in which a tenant other
// than the one with the index key ownKey has a domain. Claims count only if no domain there is
// active.
func (st State) orgDomainHasOtherTenant(n zone.Name, ownKey string) bool {
	index := &st.indexes[indexByOrgDomain].Table
	for n := range n.Suffixes() {
		for _, rank := range [...]string{orgClassFormerlyVerified, orgClassVerified, orgClassBounceOnly} {
			prefix := n.SortKey() + exactNameSep + rank
			first := firstKey(index, prefix, prefix)
			if first == "" {
				continue
			}
			// Each tenant's keys are one range, so any other tenant's are before or after it.
			isFirstOwn := strings.HasPrefix(first, prefix+ownKey)
			if !isFirstOwn || firstKey(index, prefix+ownKey+keySuffixAfterAllIDs, prefix) != "" {
				return true
			}
			if rank == orgClassVerified {
				break
			}
		}
	}
	return false
}

// keySuffixAfterAllIDs sorts after the 16 bytes of every ID.
const keySuffixAfterAllIDs = "\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"

// hasPlatformZoneIn reports whether a platform zone is at or below org. The bounce targets in such
// a zone have SPF records, and would let any tenant pass DMARC as the platform.
func (st State) hasPlatformZoneIn(org zone.Name) bool {
	for p := range st.platformConfig.AllZones() {
		if p.Apex.In(org) {
			return true
		}
	}
	return false
}

// domainOfBounceTarget returns the domain whose bounce record points to n, or nil. Mail servers use
// n as MAIL FROM until the customer has added that record (see [Domain.WorkingHostFor]).
func (st State) domainOfBounceTarget(n zone.Name) *Domain {
	ids := st.indexes[indexByBoundTarget].lookup(n)
	if id, err := ParseID(n.FirstLabel()); err == nil {
		ids = append(ids, id)
	}
	for _, id := range ids {
		if d, ok := st.Domain(id); ok && d.Targets.Bounce.Name == n {
			return d
		}
	}
	return nil
}
