package state

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A SendAction tells an application what to do with a message.
type SendAction string

// These values are part of the API.
const (
	ActionSend     SendAction = "send"     // send it from the customer's address
	ActionFallback SendAction = "fallback" // send it from the pool's fallback address
	ActionDefer    SendAction = "defer"    // keep it, and ask again later
	ActionReject   SendAction = "reject"   // never send it
)

// A SendQuery describes a message that a tenant wants to send.
type SendQuery struct {
	Tenant string
	From   dnsdata.Name // the domain of the From address
}

// A SendDecision is the answer to a [SendQuery].
type SendDecision struct {
	Action SendAction
	// Route is how to send the message. It is zero unless Action is ActionSend or ActionFallback.
	Route Route
	// Domain is the tenant's domain that covers the From address, in any state, or nil.
	Domain *Domain
	// Problem is why mail cannot be sent from the customer's address. It is zero with ActionSend.
	Problem health.Problem
	// OwnsDomain is set if mail servers accept the From address as the tenant's. Only then may a
	// fallback message direct replies there, because any tenant can claim any address.
	OwnsDomain bool
	// FallbackAddress is the tenant's fallback address, if the decision considered one. With
	// ActionDefer, that address is unusable too.
	FallbackAddress string
}

// A Route describes how to send mail so that it has an aligned DKIM signature that verifies.
type Route struct {
	Signer           *Domain
	ReturnPathDomain string // the domain for MAIL FROM, or "" if none is known to work
	SPFAligns        bool   // ReturnPathDomain is in the customer's domain (RFC 7489, section 3.1.2)
	TrackingDomain   string // the host for links, or "" if none is known to work
}

// DecideSending decides how to send a message at the Unix time now. It follows the domain's stored
// problems, but checks suspension and ownership directly, because authorization cannot wait for a
// sweep. It uses only the replicated state, so every node can answer without a quorum.
func (st State) DecideSending(q SendQuery, now int64) SendDecision {
	out := SendDecision{Action: ActionDefer}
	tenant, ok := st.Accounts().Tenant(q.Tenant)
	if !ok && st.Accounts().IsDeletedTenant(q.Tenant) {
		out.Action = ActionReject
		out.Problem = health.OperatorProblem(health.CodeTenantDeleted, health.Blocking)
		return out
	}
	if !ok { // this node may lag behind, so rejecting could lose mail
		out.Problem = health.OperatorProblem(health.CodeTenantNotFound, health.Blocking)
		return out
	}
	choice := st.ChooseDomain(q.From, TenantDomainFilter(q.Tenant))
	out.Domain = choice.Intended
	if tenant.Suspended {
		out.Action = ActionReject
		out.Problem = health.OperatorProblem(health.CodeTenantSuspended, health.Blocking)
		return out
	}
	out.OwnsDomain = slices.Contains(choice.Owners, q.Tenant)
	problem, isBlocked := out.Domain.blocker(q.From, out.OwnsDomain && out.Domain == choice.Signer)
	if !isBlocked {
		out.Action = ActionSend
		out.Route = st.Route(out.Domain, now)
		return out
	}
	out.Problem = problem

	poolID := homePool(tenant)
	if out.Domain != nil {
		poolID = out.Domain.Pool
	}
	pool, ok := st.PlatformConfig().Pool(poolID)
	if !ok || !pool.Fallback.IsSet() {
		return out
	}
	out.FallbackAddress = pool.Fallback.AddressFor(q.Tenant)
	out.Route = st.FallbackRoute(pool, now)
	if out.Route.Signer != nil {
		out.Action = ActionFallback
	}
	return out
}

// homePool returns the ID of the pool that applies to addresses for which t has no domain.
func homePool(t *accounts.Tenant) string { return cmp.Or(t.Pool, platform.DefaultPool) }

func (d *Domain) lists(from dnsdata.Name) bool {
	return from == d.Name || slices.Contains(d.FromNames, from)
}

// canSendFrom reports whether d lists the name, and none of its problems stops mail from it.
func (d *Domain) canSendFrom(from dnsdata.Name) bool {
	_, isBlocked := d.blocker(from, true)
	return !isBlocked
}

// blocker returns the problem that keeps d, which may be nil, from sending mail from the given
// name, and reports whether there is one. isOwner tells whether the name is its tenant's.
func (d *Domain) blocker(from dnsdata.Name, isOwner bool) (health.Problem, bool) {
	if d == nil {
		return health.OperatorProblem(health.CodeDomainNotFound, health.Blocking), true
	}
	var subject health.Subject
	if i := slices.Index(d.FromNames, from); i >= 0 {
		subject = health.FromName(i)
	}
	switch p, isBlocked := d.Problems().Blocker(subject); {
	case isBlocked:
		return p, true
	case !d.lists(from):
		return health.OperatorProblem(health.CodeFromNotListed, health.Blocking), true
	case !isOwner:
		return health.OperatorProblem(health.CodeFromOfAnotherTenant, health.Blocking), true
	}
	return health.Problem{}, false
}

// Route returns the route for mail that d signs at the Unix time now. It is the only source of the
// hosts that applications and mail servers are told to use. Its return path resolves, and passes SPF
// for the servers of d's pool. Its link host resolves, and is allowed a certificate.
//
// The passing of time can add a host, but never removes one. A route may therefore be cached for as
// long as the state is the same.
func (st State) Route(d *Domain, now int64) Route {
	route := Route{Signer: d}
	pool, _ := st.platformConfig.Pool(d.Pool)
	if st.hostResolves(d, health.Bounce, d.Targets.Bounce, now) && st.mailRecordsResolve(pool) &&
		!st.mayHaveOldSPFCached(d, now) {
		route.ReturnPathDomain, route.SPFAligns = d.WorkingHostFor(PurposeBounce)
	}
	// Targets in a platform zone get no certificates, because they would share one quota at the CA.
	host, isCustomers := d.WorkingHostFor(PurposeTracking)
	if isCustomers && st.hasLinkAddress(pool) && st.hostResolves(d, health.Tracking, d.Targets.Tracking, now) &&
		st.trackingCertTime(d, now) <= now {
		route.TrackingDomain = host
	}
	return route
}

// hostResolves reports whether resolvers reach authd's records for the host that
// [Domain.WorkingHostFor] names. In CNAME mode, s is the customer's record, which points to target.
func (st State) hostResolves(d *Domain, s health.Subject, target zone.Target, now int64) bool {
	if d.Mode == zone.ModeDelegated {
		host := d.ReturnPathDomain
		if s == health.Tracking {
			host = d.TrackingDomain
		}
		if st.domainOwningZone(host()) != nil {
			return false // that zone hides the host
		}
		for i, server := range d.Servers {
			visibleAt, isPresent := d.health.Present(health.Delegation(i))
			if isPresent && now >= visibleAt+st.timeJumps.Total && !st.isZoneDown(server.Platform) {
				return true
			}
		}
		return false
	}
	visibleAt, isPresent := d.health.Present(s)
	isDeniedByCaches := isPresent && now < visibleAt+st.timeJumps.Total
	// Some of the customer's servers lack the record, or its failure awaits confirmation.
	isInDoubt := isPresent && d.health.Differs(health.Finding{Subject: s, Result: health.Good})
	return !isDeniedByCaches && !isInDoubt && !st.isZoneDown(target.Platform)
}

// hasLinkAddress reports whether the link hosts of p lead to an address, as far as authd knows.
func (st State) hasLinkAddress(p *platform.Pool) bool {
	if p.TrackingCNAME == "" {
		return len(p.TrackingAddresses) > 0
	}
	mayHaveAddress, isZoneDown := st.platformConfig.ResolveHost(p.TrackingCNAME)
	return mayHaveAddress && !isZoneDown
}

// mailRecordsResolve reports whether p has an MX host and SPF mechanisms, and needs no platform zone
// for them that is down.
func (st State) mailRecordsResolve(p *platform.Pool) bool {
	if parts := p.Answers().Includes(); len(parts) > 1 && st.isInZoneDown(parts[0].Owner) {
		return false // the record is split
	}
	for _, mechanism := range p.SPF {
		if host, ok := strings.CutPrefix(mechanism, "include:"); ok {
			if n, err := dnsdata.ParseHost(host); err == nil && st.isInZoneDown(n) {
				return false
			}
		}
	}
	return len(p.SPF) > 0 && slices.ContainsFunc(p.MX, func(mx zone.MX) bool { return !st.isInZoneDown(mx.Host) })
}

// isInZoneDown reports whether n is in a platform zone that does not resolve.
func (st State) isInZoneDown(n dnsdata.Name) bool {
	p := st.platformConfig.EnclosingZone(n)
	return p != nil && p.UnresolvableSince != 0
}

// mayHaveOldSPFCached reports whether receivers may still have the SPF record of a pool that d has
// left, which need not list the servers of its new pool.
func (st State) mayHaveOldSPFCached(d *Domain, now int64) bool {
	movedAt := st.UnixTime(d.PoolChangedAt)
	hadSPF := d.VerifiedAt <= movedAt || d.Imported
	return hadSPF && now < movedAt+zone.TTLMail+keys.ClockSkewMargin
}

// While a customer's address is unusable, its tenant can send from the fallback address of the
// pool, such as via-acme@notify.platform.example. An ordinary domain of the platform signs that
// mail. All tenants share its key, so only the local part tells them apart.

// FallbackRoute returns the route for the fallback mail of p at the Unix time now. It is zero if
// the address is unusable or not set.
func (st State) FallbackRoute(p *platform.Pool, now int64) Route {
	d := st.fallbackSigner(p)
	if _, isBlocked := d.blocker(p.Fallback.Domain, true); isBlocked {
		return Route{}
	}
	return st.Route(d, now)
}

// fallbackSigner returns the domain that signs the fallback mail of p, or nil.
func (st State) fallbackSigner(p *platform.Pool) *Domain {
	if !p.Fallback.IsSet() {
		return nil
	}
	return st.ChooseDomain(p.Fallback.Domain, TenantDomainFilter(p.Fallback.Owner)).Signer
}

// signerOfFallbackAddress returns the domain that signs mail if its From address is a fallback
// address of tenant, and otherwise nil.
func (st State) signerOfFallbackAddress(tenant string, mail DMARCIdentifiers) *Domain {
	for p := range st.PlatformConfig().Pools() {
		isMatch := p.Fallback.Domain == mail.From && equalFoldASCII(p.Fallback.LocalPartFor(tenant), mail.FromLocalPart)
		if isMatch && st.tenantUsesPool(tenant, p.ID) {
			return st.fallbackSigner(p)
		}
	}
	return nil
}

// equalFoldASCII reports whether s equals the ASCII string ascii, ignoring case. The lengths rule
// out other characters that fold to ASCII, such as the Kelvin sign.
func equalFoldASCII(ascii, s string) bool { return len(ascii) == len(s) && strings.EqualFold(ascii, s) }

// tenantUsesPool reports whether the tenant, or one of its domains, is in the given pool.
func (st State) tenantUsesPool(tenant, pool string) bool {
	account, ok := st.accounts.Tenant(tenant)
	if !ok {
		return false
	}
	if homePool(account) == pool {
		return true
	}
	return slices.ContainsFunc(st.domainIDsOfTenant(tenant, maxSubdomainsScannedPerMessage), func(id ID) bool {
		d, _ := st.domains.basicFields(id)
		return d.Pool == pool
	})
}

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

// CheckAlignment decides whether tenant may send a message with the given domains. A tenant that
// never existed owns nothing, and a suspended or deleted one may send nothing.
//
// In an organizational domain in which authd serves an SPF record, From must be a name that the
// tenant lists, and MAIL FROM must be that, or be within one of its domains.
//
// The cost does not depend on the total number of domains.
func (st State) CheckAlignment(tenant string, mail DMARCIdentifiers) AlignmentResult {
	switch account, ok := st.accounts.Tenant(tenant); {
	case !ok && st.accounts.IsDeletedTenant(tenant):
		return AlignmentSuspended
	case !ok:
		tenant = ""
	case account.Suspended:
		return AlignmentSuspended
	}

	result := AlignmentOwnFrom
	fallback := st.signerOfFallbackAddress(tenant, mail)
	c := st.ChooseDomain(mail.From, TenantDomainFilter(tenant))
	var stopped []*Domain
	if c.Signer == nil && len(c.Owners) == 0 {
		stopped = st.stoppedDomainsListing(tenant, mail.From)
	}
	switch {
	case slices.Contains(c.Owners, tenant):
	case fallback != nil:
		result = AlignmentFallbackFrom
		host, _ := fallback.WorkingHostFor(PurposeBounce)
		// Mail may still name a bounce host whose record is gone. It is signed all the same.
		isFormerHost := mail.MailFrom == fallback.ReturnPathDomain() && len(st.tenantsOfBounceHost(mail.MailFrom)) == 0
		if mail.MailFrom == mail.From || mail.MailFrom.Host() == host || isFormerHost {
			// The bounce host receives mail for the same tenants as the fallback domain.
			if st.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.From) {
				return AlignmentForeignFallback
			}
			return result
		}
	case len(stopped) > 0:
		// The tenant gets no key, so the mail cannot leave and use a neighbor's SPF record.
		result = AlignmentAwaitedFrom
		usesHostOf := func(d *Domain) bool { return mail.MailFrom == d.ReturnPathDomain() }
		isUsual := mail.MailFrom == mail.From || slices.ContainsFunc(stopped, usesHostOf)
		if isUsual && len(st.tenantsOfBounceHost(mail.MailFrom)) == 0 &&
			!st.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.MailFrom) {
			return result
		}
	case c.Signer == nil && len(c.Owners) == 0 && slices.Contains(st.tenantsOf(st.enclosingDomains(mail.From)), tenant):
		result = AlignmentAwaitedFrom // the tenant can list the name, whoever its neighbors are
	case st.orgDomainHasOtherTenant(mail.From, tenant), st.hasPlatformZoneIn(mail.FromOrgDomain):
		return AlignmentForeignFrom
	case c.Awaited != nil:
		result = AlignmentAwaitedFrom
	case st.orgDomainHasSPF(mail.From):
		return AlignmentForeignFrom // even the tenant's own SPF record must not vouch for an unlisted name
	default:
		result = AlignmentUnknownFrom
	}

	if mail.MailFrom == "" {
		return result
	}
	if st.isForeignMailFrom(tenant, mail) {
		return AlignmentForeignMailFrom
	}
	if st.isForeignFallbackAddress(tenant, mail.MailFromLocalPart, mail.MailFrom) {
		return AlignmentForeignFallback
	}
	return result
}

// stoppedDomainsListing returns the lost and deleted domains of tenant that list from, without claims.
func (st State) stoppedDomainsListing(tenant string, from dnsdata.Name) []*Domain {
	return slices.DeleteFunc(st.domainsThatMayList(from, TenantDomainFilter(tenant)), func(d *Domain) bool {
		return d.IsClaim() || d.State == DomainVerified || !d.lists(from)
	})
}

// isForeignMailFrom reports whether tenant, which may use the From: domain of mail, may not use its
// MAIL FROM domain.
func (st State) isForeignMailFrom(tenant string, mail DMARCIdentifiers) bool {
	n := mail.MailFrom
	if d := st.domainOfBounceTarget(n); d != nil {
		return d.Tenant != tenant
	}
	owners := st.tenantsOfBounceHost(n)
	if len(owners) == 0 {
		// A domain that lists n can displace an enclosing one, but not the reverse.
		listings := st.listings(n)
		owners = append(st.tenantsOf(listings), st.tenantsOf(append(st.enclosingDomains(n), listings...))...)
	}
	switch {
	case len(owners) > 0:
		return !slices.Contains(owners, tenant)
	case n == mail.From, !st.orgDomainHasSPF(n):
		return false
	}
	// Mail that waits for a domain must not bounce because it uses that domain's hosts.
	isHostOfOwn := func(d *Domain) bool {
		return n.In(d.Name) && (d.hasSPF() || mail.From.In(d.Name) || d.lists(mail.From))
	}
	return st.orgDomainHasOtherTenant(n, tenant) ||
		!slices.ContainsFunc(st.domainsThatMayList(n, TenantDomainFilter(tenant)), isHostOfOwn)
}

// isForeignFallbackAddress reports whether a bounce to localPart at domain may count as one to the
// fallback address of another tenant, even a deleted one. The platform's tenant that owns the
// fallback domain may use all addresses there.
func (st State) isForeignFallbackAddress(tenant, localPart string, domain dnsdata.Name) bool {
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

// enclosingDomains returns the domains of the nearest name at or above n that has a verified one.
func (st State) enclosingDomains(n dnsdata.Name) []ID {
	for n := range n.Suffixes() {
		if ids := st.indexes[indexOnceVerifiedByName].lookup(n); len(st.tenantsOf(ids)) > 0 {
			return ids
		}
	}
	return nil
}

// tenantsOf returns the tenants of the verified domains among ids. A domain that has its records
// displaces one that does not, whose customer may have changed tenants.
func (st State) tenantsOf(ids []ID) []string {
	var proven, others []string
	for _, id := range ids {
		head, _ := st.domains.basicFields(id)
		if head.State != DomainVerified {
			continue
		}
		if len(ids) == 1 {
			return []string{head.Tenant}
		}
		switch d := st.domainUnlessReady(id); {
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

// domainUnlessReady returns the domain id, or nil if it is ready, which saves decoding it.
func (st State) domainUnlessReady(id ID) *Domain {
	for s := health.Waiting; s < health.NumStatuses; s++ {
		if _, ok := st.indexes[indexByStatus].Get(string(s) + id.tableKey()); ok {
			d, _ := st.Domain(id)
			return d
		}
	}
	return nil
}

// tenantsOfBounceHost returns the tenants of the verified domains whose bounce record was found
// at n. Other tenants with a domain of the same name must not use its SPF record.
func (st State) tenantsOfBounceHost(n dnsdata.Name) []string {
	var owners []string
	for _, id := range st.indexes[indexOnceVerifiedByName].lookup(n.Parent()) {
		if head, _ := st.domains.basicFields(id); head.State != DomainVerified {
			continue
		}
		d, _ := st.Domain(id)
		if host, isFound := d.WorkingHostFor(PurposeBounce); isFound && host == n.Host() {
			owners = append(owners, d.Tenant)
		}
	}
	return owners
}

// hasSPF reports whether authd serves the pool's SPF record for d. A claim has none, unless an admin
// imported it: the customer's mail may already depend on its target.
func (d *Domain) hasSPF() bool { return !d.IsClaim() || d.Imported }

// orgDomainHasSPF reports whether n is in an organizational domain in which any tenant has an SPF
// record.
func (st State) orgDomainHasSPF(n dnsdata.Name) bool { return st.orgDomainHasOtherTenant(n, "") }

// orgDomainHasOtherTenant reports whether n is in an organizational domain in which a tenant other
// than the given one has an SPF record.
func (st State) orgDomainHasOtherTenant(n dnsdata.Name, tenant string) bool {
	ownKey := st.prefixOfTenant(tenant)
	for n := range n.Suffixes() {
		// Each tenant's keys are one range, so any other tenant's are before or after it.
		prefix := n.SortKey() + exactNameSep
		index := &st.indexes[indexByOrgDomain].Table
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
func (st State) hasPlatformZoneIn(org dnsdata.Name) bool {
	for p := range st.platformConfig.AllZones() {
		if p.Apex.In(org) {
			return true
		}
	}
	return false
}

// domainOfBounceTarget returns the domain whose bounce record points to n, or nil. Mail servers use
// n as MAIL FROM until the customer has added that record (see [Domain.WorkingHostFor]).
func (st State) domainOfBounceTarget(n dnsdata.Name) *Domain {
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
