package state

import (
	"encoding/binary"
	"math"
	"slices"
	"strings"

	"authd/keys"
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
	// fallback message direct replies there, because any tenant can name any address.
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

// Decide decides how to send a message at the Unix time now. It relies on the domain's stored
// problems, but checks directly whether the tenant is suspended and owns the name. After a change
// to many domains, their problems are updated in batches, and a refusal must not wait for that. It
// uses only the replicated state, so every node can answer without a quorum.
func (v Sending) Decide(q SendQuery, now int64) SendDecision {
	out := SendDecision{Action: ActionDefer}
	tenant, ok := v.st.Accounts().Tenant(q.Tenant)
	if !ok && v.st.Accounts().IsDeletedTenant(q.Tenant) {
		out.Action = ActionReject
		out.Problem = health.OperatorProblem(health.CodeTenantDeleted, health.Blocking)
		return out
	}
	if !ok { // this node may lag behind, so rejecting could lose mail
		out.Problem = health.OperatorProblem(health.CodeTenantNotFound, health.Blocking)
		return out
	}
	choice := v.ChooseDomain(q.From, TenantDomainFilter(q.Tenant))
	out.Domain = choice.Intended
	if tenant.Suspended {
		out.Action = ActionReject
		out.Problem = health.OperatorProblem(health.CodeTenantSuspended, health.Blocking)
		return out
	}
	out.OwnsDomain = slices.Contains(choice.Owners, q.Tenant)
	problem, isBlocked := out.Domain.blocker(choice.ListedAs, out.OwnsDomain && out.Domain == choice.Signer)
	if !isBlocked {
		out.Action = ActionSend
		out.Route = v.Route(out.Domain, now)
		return out
	}
	out.Problem = problem

	poolID := homePool(tenant)
	if out.Domain != nil {
		poolID = out.Domain.Pool
	}
	pool, ok := v.st.PlatformConfig().Pool(poolID)
	if !ok || !pool.Fallback.IsSet() {
		return out
	}
	out.FallbackAddress = pool.Fallback.AddressFor(q.Tenant)
	out.Route = v.FallbackRoute(pool, now)
	if out.Route.Signer != nil {
		out.Action = ActionFallback
	}
	return out
}

// canSendFrom reports whether d lists the name, and none of its problems stops mail from it.
func (d *Domain) canSendFrom(from dnsdata.Name) bool {
	_, isBlocked := d.blocker(from, true)
	return !isBlocked
}

// blocker returns the problem that keeps d, which may be nil, from sending mail from the given
// name, and reports whether there is one. The caller sets isOwner if the name belongs to the tenant
// of d.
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
func (v Sending) Route(d *Domain, now int64) Route {
	route := Route{Signer: d}
	pool, _ := v.st.platformConfig.Pool(d.Pool)
	if v.hostResolves(d, health.Bounce, d.Targets.Bounce, now) && v.mailRecordsResolve(pool) &&
		!v.mayHaveOldSPFCached(d, now) {
		route.ReturnPathDomain, route.SPFAligns = d.WorkingHostFor(PurposeBounce)
	}
	// Targets in a platform zone get no certificates, because they would share one quota at the CA.
	host, isCustomers := d.WorkingHostFor(PurposeTracking)
	if isCustomers && v.HasLinkAddress(pool) && v.hostResolves(d, health.Tracking, d.Targets.Tracking, now) &&
		v.trackingCertTime(d, now) <= now {
		route.TrackingDomain = host
	}
	return route
}

// hostResolves reports whether resolvers reach authd's records for the bounce or link host of d,
// under the name that [Domain.WorkingHostFor] returns. In CNAME mode, s is the customer's record,
// which points to target.
func (v Sending) hostResolves(d *Domain, s health.Subject, target zone.Target, now int64) bool {
	if d.Mode == zone.ModeDelegated {
		host := d.ReturnPathDomain
		if s == health.Tracking {
			host = d.TrackingDomain
		}
		if v.st.domainOwningZone(host()) != nil {
			return false // that zone hides the host
		}
		for i, server := range d.Servers {
			ns := health.Delegation(i)
			isDeniedByCaches := d.health.IsFailureCached(ns, v.st.KeyTimeAt(now))
			if d.health.CountsAsWorking(ns) && !isDeniedByCaches && !v.st.isZoneDown(server.Platform) {
				return true
			}
		}
		return false
	}
	isWorking := d.health.CountsAsWorking(s)
	isDeniedByCaches := isWorking && d.health.IsFailureCached(s, v.st.KeyTimeAt(now))
	// Some of the customer's servers lack the record, or its failure awaits confirmation.
	isInDoubt := isWorking && d.health.Differs(health.Finding{Subject: s, Result: health.Good})
	return !isDeniedByCaches && !isInDoubt && !v.st.isZoneDown(target.Platform)
}

// HasLinkAddress reports whether the link hosts of p lead to an address, as far as authd knows.
func (v Sending) HasLinkAddress(p *platform.Pool) bool {
	if p.TrackingCNAME == "" {
		return len(p.TrackingAddresses) > 0
	}
	mayHaveAddress, isZoneDown := v.st.platformConfig.ResolveHost(p.TrackingCNAME)
	return mayHaveAddress && !isZoneDown
}

// mailRecordsResolve reports whether receivers can look up the MX and SPF records that p gives its
// bounce hosts. That takes an MX host and SPF mechanisms, and they must not depend on a platform
// zone that is down.
func (v Sending) mailRecordsResolve(p *platform.Pool) bool {
	if parts := p.Answers().Includes(); len(parts) > 1 && v.isInZoneDown(parts[0].Owner) {
		return false // the record is split
	}
	for _, mechanism := range p.SPF {
		if host, ok := strings.CutPrefix(mechanism, "include:"); ok {
			if n, err := dnsdata.ParseHost(host); err == nil && v.isInZoneDown(n) {
				return false
			}
		}
	}
	return len(p.SPF) > 0 && slices.ContainsFunc(p.MX, func(mx zone.MX) bool { return !v.isInZoneDown(mx.Host) })
}

// isInZoneDown reports whether n is in a platform zone that does not resolve.
func (v Sending) isInZoneDown(n dnsdata.Name) bool {
	p := v.st.platformConfig.EnclosingZone(n)
	return p != nil && p.UnresolvableSince != 0
}

// mayHaveOldSPFCached reports whether d has moved to another pool so recently that receivers may
// still have the old pool's SPF record. That record may not list the servers of the new pool, so
// SPF could fail.
func (v Sending) mayHaveOldSPFCached(d *Domain, now int64) bool {
	movedAt := v.st.UnixTime(d.PoolChangedAt)
	hadSPF := d.VerifiedAt <= movedAt || d.Imported
	return hadSPF && now < movedAt+zone.TTLMail+keys.ClockSkewMargin
}

// While a customer's address is unusable, its tenant can send from the fallback address of the
// pool, such as via-acme@notify.platform.example. An ordinary domain of the platform signs that
// mail. All tenants share its key, so only the local part tells them apart.

// FallbackRoute returns the route for the fallback mail of p at the Unix time now. It is zero if
// the address is unusable or not set.
func (v Sending) FallbackRoute(p *platform.Pool, now int64) Route {
	c := v.chooseForFallback(p)
	if _, isBlocked := c.Signer.blocker(c.ListedAs, true); isBlocked {
		return Route{}
	}
	return v.Route(c.Signer, now)
}

// chooseForFallback chooses the domain that signs the fallback mail of p, if there is one.
func (v Sending) chooseForFallback(p *platform.Pool) Choice {
	if !p.Fallback.IsSet() {
		return Choice{}
	}
	return v.ChooseDomain(p.Fallback.Domain, TenantDomainFilter(p.Fallback.Owner))
}

// signerOfFallbackAddress returns the domain that signs mail if its From address is a fallback
// address of tenant, and otherwise nil.
func (v Sending) signerOfFallbackAddress(tenant string, mail DMARCIdentifiers) *Domain {
	for p := range v.st.PlatformConfig().Pools() {
		isMatch := p.Fallback.Domain == mail.From && equalFoldASCII(p.Fallback.LocalPartFor(tenant), mail.FromLocalPart)
		if isMatch && v.tenantUsesPool(tenant, p.ID) {
			return v.chooseForFallback(p).Signer
		}
	}
	return nil
}

// equalFoldASCII reports whether s equals the ASCII string ascii, ignoring case. Comparing the
// lengths rules out other characters that fold to ASCII, such as the Kelvin sign.
func equalFoldASCII(ascii, s string) bool { return len(ascii) == len(s) && strings.EqualFold(ascii, s) }

// tenantUsesPool reports whether the tenant, or one of its domains, is in the given pool.
func (v Sending) tenantUsesPool(tenant, pool string) bool {
	account, ok := v.st.accounts.Tenant(tenant)
	if !ok {
		return false
	}
	if homePool(account) == pool {
		return true
	}
	return slices.ContainsFunc(v.st.domainIDsOfTenant(tenant, maxSubdomainsScannedPerMessage), func(id ID) bool {
		d, _ := v.st.domains.basicFields(id)
		return d.Pool == pool
	})
}

const (
	// maxWeeklyCertsPerRegisteredDomain limits the new link hosts under one registered domain that
	// get certificates in a week. It matches the limit of Let's Encrypt.
	maxWeeklyCertsPerRegisteredDomain = 50
	certRateLimitPeriod               = 7 * 24 * 3600 // in seconds
	// maxTrackingHostScan limits the verified domains under one registered domain that are counted,
	// because anyone can make a web server ask for a certificate.
	maxTrackingHostScan = 20_000
)

// DomainOfTrackingHost returns the domain whose link host is host. The domain must have been
// verified, and the customer's DNS must still have the host's CNAME or the delegation. A deleted
// domain counts until it is purged, because its link host must still work for delivered mail. If
// several domains match, it returns the one that has waited longest for a certificate, which is
// normally the first that was verified.
func (v Sending) DomainOfTrackingHost(host dnsdata.Name) (*Domain, bool) {
	var first *Domain
	for _, id := range v.st.indexes[indexOnceVerifiedByName].lookup(host.Parent()) {
		// The host is one label below its domain.
		d, ok := v.st.Domain(id)
		if !ok || d.certQueuedAt() == 0 {
			continue
		}
		if d.Mode == zone.ModeDelegated && !d.ownsZone() {
			continue
		}
		used, isCustomers := d.WorkingHostFor(PurposeTracking)
		if isCustomers && used == host.Host() && (first == nil || d.certQueuedAt() < first.certQueuedAt()) {
			first = d
		}
	}
	return first, first != nil
}

// TrackingCertAllowedAt returns the time, in Unix seconds, from which web servers may obtain a TLS
// certificate for the link host of d, a verified domain. A CA limits the certificates per week for
// one registered domain, so the domains under it take turns in the order of their verification.
// Domains that were verified later than d affect neither the result nor its cost.
func (v Sending) TrackingCertAllowedAt(d *Domain) int64 {
	return v.trackingCertTime(d, math.MaxInt64)
}

// trackingCertTime is like [Sending.TrackingCertAllowedAt] for a caller that does not care about
// times after horizon: if the true result is later, it may return any time after horizon. That lets
// it stop at the first earlier domain that must wait so long. It is called for each message, and a
// tenant could otherwise make that expensive by verifying many names.
func (v Sending) trackingCertTime(d *Domain, horizon int64) int64 {
	// Hosts take turns at the week's slots. Domains that are scheduled for deletion count too, because
	// they have had their certificates.
	var freeAt [maxWeeklyCertsPerRegisteredDomain]int64
	count := 0
	prefix := string(d.appendCertQuotaKey(nil))
	own := string(binary.BigEndian.AppendUint64([]byte(prefix), uint64(d.certQueuedAt()))) + string(d.ID[:])
	v.st.indexes[indexByVerification].Ascend(prefix, func(key string, _ struct{}) bool {
		if key >= own {
			return false
		}
		verifiedAt := int64(binary.BigEndian.Uint64([]byte(key[len(prefix):])))
		slot := &freeAt[count%len(freeAt)]
		*slot = max(*slot, verifiedAt) + certRateLimitPeriod
		count++
		return count < maxTrackingHostScan && freeAt[count%len(freeAt)] <= horizon
	})
	return max(d.certQueuedAt(), freeAt[count%len(freeAt)])
}
