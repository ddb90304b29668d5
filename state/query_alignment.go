package state

import (
	"slices"
	"strings"
	"unicode"

	"authd/state/health"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// This file keeps one tenant from passing DMARC as another through SPF.
//
// Tenants share the addresses in their pool's SPF record. A message therefore passes DMARC without
// a signature if its MAIL FROM is a customer's bounce host and its From: aligns with that, by being
// in the same organizational domain (RFC 7489, section 3.1.2; CERT VU#244112). Leaving it unsigned
// does not help. The mail server must refuse the message, and CheckAlignment tells it when.
//
// A name is foreign if the sending tenant may not use it. Suppose that the tenant acme has
// delegated send.shop.example, which lists shop.example as a From name:
//
//	Tenant  From                 MAIL FROM                 Result
//	acme    shop.example         bounce.send.shop.example  AlignmentOwnFrom
//	acme    a.send.shop.example  bounce.send.shop.example  AlignmentAwaitedFrom: it could be listed
//	acme    news.shop.example    bounce.send.shop.example  AlignmentForeignFrom: it could not
//	zeta    shop.example         any                       AlignmentForeignFrom
//	zeta    other.example        bounce.send.shop.example  AlignmentForeignMailFrom
//	zeta    other.example        other.example             AlignmentUnknownFrom

// An AlignmentResult is the result of [Sending.CheckAlignment].
type AlignmentResult uint8

const (
	// AlignmentForeignFrom means that the From: domain aligns with a domain that the tenant may not
	// use.
	AlignmentForeignFrom AlignmentResult = iota
	// AlignmentForeignMailFrom means that the MAIL FROM domain aligns with a domain that the tenant
	// may not use.
	AlignmentForeignMailFrom
	// AlignmentOwnFrom means that neither domain is foreign, and that the tenant owns the From: domain.
	AlignmentOwnFrom
	// AlignmentAwaitedFrom means that neither domain is foreign, and that the message must wait until a
	// domain of the tenant signs for the From: domain.
	AlignmentAwaitedFrom
	// AlignmentUnknownFrom means that neither domain is foreign, and that no SPF record of a domain
	// aligns with the From: domain.
	AlignmentUnknownFrom
	// AlignmentFallbackFrom means that the From: address is a fallback address of the tenant, and
	// that the MAIL FROM domain is not foreign.
	AlignmentFallbackFrom
	// AlignmentForeignFallback means that neither domain is foreign, but that MAIL FROM may be
	// another tenant's fallback address.
	AlignmentForeignFallback
	// AlignmentSuspended means that the tenant is suspended or deleted.
	AlignmentSuspended
)

// DMARCIdentifiers are the domains that DMARC compares in a message.
type DMARCIdentifiers struct {
	From          dnsdata.Name
	FromOrgDomain dnsdata.Name // the organizational domain of From, by the caller's public suffix list
	MailFrom      dnsdata.Name // empty for the null sender

	// The local parts matter only for fallback addresses. They are not quoted.
	FromLocalPart, MailFromLocalPart string
}

// CheckAlignment decides whether tenant may send a message with the given From and MAIL FROM
// domains, or might pass DMARC as another tenant with them. A tenant that never existed owns
// nothing, and a suspended or deleted one may send nothing.
//
// Tenants share the addresses in their SPF records. So in an organizational domain in which authd
// serves such a record, From must be a name that the tenant lists, and MAIL FROM must be the same
// name, or be within one of the tenant's domains.
//
// The cost does not depend on the total number of domains.
func (v Sending) CheckAlignment(tenant string, mail DMARCIdentifiers) AlignmentResult {
	switch account, ok := v.st.accounts.Tenant(tenant); {
	case !ok && v.st.accounts.IsDeletedTenant(tenant):
		return AlignmentSuspended
	case !ok:
		tenant = ""
	case account.Suspended:
		return AlignmentSuspended
	}

	result := AlignmentOwnFrom
	fallback := v.signerOfFallbackAddress(tenant, mail)
	c := v.ChooseDomain(mail.From, TenantDomainFilter(tenant))
	var stopped []*Domain
	if c.Signer == nil && len(c.Owners) == 0 {
		stopped = v.stoppedDomainsListing(tenant, mail.From)
	}
	switch {
	case slices.Contains(c.Owners, tenant):
		// A verified domain of the tenant lists the name, itself or through a wildcard.
	case fallback != nil:
		// From is the tenant's address in a domain of the platform. That domain and its bounce host
		// belong to another tenant, so they need an exception from the checks at the end.
		result = AlignmentFallbackFrom
		host, _ := fallback.WorkingHostFor(PurposeBounce)
		// Mail may still name a bounce host whose record is gone. It is signed all the same.
		isFormerHost := mail.MailFrom == fallback.ReturnPathDomain() && len(v.tenantsOfBounceHost(mail.MailFrom)) == 0
		if mail.MailFrom == mail.From || mail.MailFrom.Host() == host || isFormerHost {
			// The bounce host receives mail for the same tenants as the fallback domain.
			if v.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.From) {
				return AlignmentForeignFallback
			}
			return result
		}
	case len(stopped) > 0:
		// The tenant's domain is lost or deleted, and no other has taken the name. Its mail may
		// wait for a repair, even if other tenants share the organizational domain. The tenant gets
		// no key, so the mail cannot leave and use their SPF records.
		result = AlignmentAwaitedFrom
		usesHostOf := func(d *Domain) bool { return mail.MailFrom == d.ReturnPathDomain() }
		isUsual := mail.MailFrom == mail.From || slices.ContainsFunc(stopped, usesHostOf)
		if isUsual && len(v.tenantsOfBounceHost(mail.MailFrom)) == 0 &&
			!v.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.MailFrom) {
			return result
		}
	case c.Signer == nil && len(c.Owners) == 0 && slices.Contains(v.tenantsOf(v.enclosingDomains(mail.From)), tenant):
		// The nearest verified domain above From is the tenant's. It can list the name, even if
		// other tenants share the organizational domain.
		result = AlignmentAwaitedFrom
	case v.orgDomainHasOtherTenant(mail.From, tenant), v.hasPlatformZoneIn(mail.FromOrgDomain):
		return AlignmentForeignFrom
	case c.Awaited != nil:
		// A domain of the tenant may sign later. It may be only a pending one, which anyone can
		// add, so this case must follow the check for other tenants.
		result = AlignmentAwaitedFrom
	case v.orgDomainHasSPF(mail.From):
		return AlignmentForeignFrom // even the tenant's own SPF record must not vouch for an unlisted name
	default:
		result = AlignmentUnknownFrom
	}

	if mail.MailFrom == "" {
		return result
	}
	if v.isForeignMailFrom(tenant, mail) {
		return AlignmentForeignMailFrom
	}
	if v.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.MailFrom) {
		return AlignmentForeignFallback
	}
	return result
}

// stoppedDomainsListing returns the lost and deleted domains of tenant that have from among their
// From names. It omits domains that were never verified.
func (v Sending) stoppedDomainsListing(tenant string, from dnsdata.Name) []*Domain {
	l := v.listingFor(from)
	return slices.DeleteFunc(v.domainsThatMayList(from, l, TenantDomainFilter(tenant)), func(d *Domain) bool {
		return d.WasNeverVerified() || d.State == DomainVerified || !l.includes(d, from)
	})
}

// isForeignMailFrom reports whether the MAIL FROM domain of mail is one that tenant may not use,
// such as another tenant's bounce host. The caller has already checked that tenant may use the
// From: domain.
func (v Sending) isForeignMailFrom(tenant string, mail DMARCIdentifiers) bool {
	n := mail.MailFrom
	if d := v.domainOfBounceTarget(n); d != nil {
		return d.Tenant != tenant
	}
	owners, l := v.tenantsOfBounceHost(n), v.listingFor(n)
	if len(owners) == 0 {
		// n belongs to the tenants that list it, and to those of the nearest domain at or above it.
		// The first call of tenantsOf omits the latter, so that a parent with records cannot
		// displace a domain that lists n. The second lets such a domain displace a parent without
		// records.
		owners = append(v.tenantsOf(l.ids), v.tenantsOf(append(v.enclosingDomains(n), l.ids...))...)
	}
	switch {
	case len(owners) > 0:
		return !slices.Contains(owners, tenant)
	case n == mail.From, !v.orgDomainHasSPF(n):
		return false
	}
	// No verified domain owns n, but an SPF record aligns with it. Mail that waits for a domain
	// must not bounce because it uses that domain's hosts. So allow a name within such a domain of
	// the tenant, unless another tenant has an SPF record in the organizational domain.
	isHostOfOwn := func(d *Domain) bool {
		return n.In(d.Name) && (d.hasSPF() || mail.From.In(d.Name) || d.lists(mail.From))
	}
	return v.orgDomainHasOtherTenant(n, tenant) ||
		!slices.ContainsFunc(v.domainsThatMayList(n, l, TenantDomainFilter(tenant)), isHostOfOwn)
}

// isForeignFallbackAddress reports whether the address localPart@domain could be taken for the
// fallback address of a tenant other than the given one, even a deleted one. Bounces to it would
// then be attributed to that tenant. The result is false for the platform's own tenant that owns
// the fallback domain, which may use all addresses there.
func (v Sending) isForeignFallbackAddress(tenant, localPart string, domain dnsdata.Name) bool {
	var fallback platform.Fallback // all pools have the same pattern in one domain
	for p := range v.st.platformConfig.Pools() {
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
			if id, exists := v.st.accounts.TenantIDIgnoringCase(id); exists {
				return id != tenant
			}
		}
	}
	return false
}

// enclosingDomains returns the domains of the nearest name at or above n that has a verified one.
func (v Sending) enclosingDomains(n dnsdata.Name) []ID {
	for n := range n.Suffixes() {
		if ids := v.st.indexes[indexOnceVerifiedByName].lookup(n); len(v.tenantsOf(ids)) > 0 {
			return ids
		}
	}
	return nil
}

// tenantsOf returns the tenants of the verified domains among ids. When a customer changes tenants,
// the former domain stays verified for a while without its records. So if the customer's DNS still
// leads to any of the domains, the tenants of the others are left out.
func (v Sending) tenantsOf(ids []ID) []string {
	var proven, others []string
	for _, id := range ids {
		head, _ := v.st.domains.basicFields(id)
		if head.State != DomainVerified {
			continue
		}
		if len(ids) == 1 {
			return []string{head.Tenant}
		}
		switch d := v.domainUnlessReady(id); {
		case d == nil || d.health.HasProof():
			proven = append(proven, head.Tenant)
		default:
			others = append(others, head.Tenant)
		}
	}
	if len(proven) == 0 {
		return others
	}
	return proven
}

// domainUnlessReady returns the domain id, or nil if its status is ready. It finds that out from an
// index, so that the usual, ready domain need not be decoded.
func (v Sending) domainUnlessReady(id ID) *Domain {
	for s := health.Waiting; s < health.NumStatuses; s++ {
		if _, ok := v.st.indexes[indexByStatus].Get(string(s) + id.tableKey()); ok {
			d, _ := v.st.Domain(id)
			return d
		}
	}
	return nil
}

// tenantsOfBounceHost returns the tenants of the verified domains whose bounce host is n, and has
// its record in the customer's DNS. Only they may use n as MAIL FROM, and so pass SPF with it, even
// if another tenant has a domain of the same name.
func (v Sending) tenantsOfBounceHost(n dnsdata.Name) []string {
	var owners []string
	for _, id := range v.st.indexes[indexOnceVerifiedByName].lookup(n.Parent()) {
		if head, _ := v.st.domains.basicFields(id); head.State != DomainVerified {
			continue
		}
		d, _ := v.st.Domain(id)
		if host, isFound := d.WorkingHostFor(PurposeBounce); isFound && host == n.Host() {
			owners = append(owners, d.Tenant)
		}
	}
	return owners
}

// orgDomainHasSPF reports whether n is in an organizational domain in which any tenant has an SPF
// record.
func (v Sending) orgDomainHasSPF(n dnsdata.Name) bool { return v.orgDomainHasOtherTenant(n, "") }

// orgDomainHasOtherTenant reports whether n is in an organizational domain in which a tenant other
// than the given one has an SPF record.
func (v Sending) orgDomainHasOtherTenant(n dnsdata.Name, tenant string) bool {
	ownKey := v.st.prefixOfTenant(tenant)
	for n := range n.Suffixes() {
		// Each tenant's keys are one range, so any other tenant's are before or after it.
		prefix := n.SortKey() + exactNameSep
		index := &v.st.indexes[indexByOrgDomain].Table
		first := firstKey(index, prefix, prefix)
		isFirstOther := first != "" && !strings.HasPrefix(first, prefix+ownKey)
		if isFirstOther || firstKey(index, prefix+ownKey+keySuffixAfterAllIDs, prefix) != "" {
			return true
		}
	}
	return false
}

// keySuffixAfterAllIDs sorts after the 16 bytes of every ID.
const keySuffixAfterAllIDs = "\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"

// hasPlatformZoneIn reports whether a platform zone is at or below org. The bounce targets in such
// a zone have SPF records, and would let any tenant pass DMARC as the platform.
func (v Sending) hasPlatformZoneIn(org dnsdata.Name) bool {
	for p := range v.st.platformConfig.AllZones() {
		if p.Apex.In(org) {
			return true
		}
	}
	return false
}

// domainOfBounceTarget returns the domain whose bounce record points to n, or nil. Mail servers use
// n as MAIL FROM until the customer has added that record (see [Domain.WorkingHostFor]).
func (v Sending) domainOfBounceTarget(n dnsdata.Name) *Domain {
	ids := v.st.indexes[indexByBoundTarget].lookup(n)
	if id, err := ParseID(n.FirstLabel()); err == nil {
		ids = append(ids, id)
	}
	for _, id := range ids {
		if d, ok := v.st.Domain(id); ok && d.Targets.Bounce.Name == n {
			return d
		}
	}
	return nil
}
