package state

import (
	"cmp"
	"slices"
	"strings"

	"authd/cluster/state/accounts"
	"authd/cluster/state/health"
	"authd/cluster/state/platform"
	"authd/zone"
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
	From   zone.Name // the domain of the From address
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
	ReturnPathDomain string // the domain for MAIL FROM, or "" if there is none
	TrackingDomain   string // the host for links, or "" if there is none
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
		out.Route = st.route(out.Domain, now)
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

func (d *Domain) lists(from zone.Name) bool {
	return from == d.Name || slices.Contains(d.FromNames, from)
}

// canSendFrom reports whether d lists the name, and none of its problems stops mail from it.
func (d *Domain) canSendFrom(from zone.Name) bool {
	_, isBlocked := d.blocker(from, true)
	return !isBlocked
}

// blocker returns the problem that keeps d, which may be nil, from sending mail from the given
// name, and reports whether there is one. isOwner tells whether the name is its tenant's.
func (d *Domain) blocker(from zone.Name, isOwner bool) (health.Problem, bool) {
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

// route returns the route for mail that d signs at the Unix time now.
func (st State) route(d *Domain, now int64) Route {
	// A host is left out while caches may deny its restored record.
	host := func(p RecordPurpose, s health.Subject) string {
		if from, ok := d.health.Present(s); ok && now < from+st.timeJumps.Total {
			return ""
		}
		name, _ := d.WorkingHostFor(p)
		return name
	}
	route := Route{Signer: d}
	pool, _ := st.platformConfig.Pool(d.Pool)
	if len(pool.MX) > 0 {
		route.ReturnPathDomain = host(PurposeBounce, health.Bounce)
	}
	if usesTrackingHost(pool) {
		route.TrackingDomain = host(PurposeTracking, health.Tracking)
	}
	return route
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
	return st.route(d, now)
}

// fallbackSigner returns the domain that signs the fallback mail of p, or nil. It may lack its
// records, in which case that mail must wait, and not bounce.
func (st State) fallbackSigner(p *platform.Pool) *Domain {
	if !p.Fallback.IsSet() {
		return nil
	}
	c := st.ChooseDomain(p.Fallback.Domain, TenantDomainFilter(p.Fallback.Owner))
	if c.Signer == nil && c.Awaited != nil && st.CanSign(c.Awaited) && c.Awaited.FailsDMARC() {
		return c.Awaited
	}
	return c.Signer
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
