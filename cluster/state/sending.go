package state

import (
	"cmp"

	"authd/cluster/state/accounts"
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
	Pool   string    // if not empty, only domains in this pool are considered
}

// A SendDecision is the answer to a [SendQuery].
type SendDecision struct {
	Action SendAction
	// Route is how to send the message. It is zero unless Action is ActionSend or ActionFallback.
	Route Route
	// Domain is the tenant's domain that covers the From address, in any state, or nil.
	Domain *Domain
	// Problem is why mail cannot be sent from the customer's address. It is zero with ActionSend.
	Problem SendProblem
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

// DecideSending decides how to send a message at the Unix time now. It is the only function that
// does so: the API, the commands and the pages present its result. It uses only the replicated
// state, so every node can answer without a quorum.
//
// An unknown tenant is treated like a suspended one.
func (st State) DecideSending(q SendQuery, now int64) SendDecision {
	filter := TenantDomainFilter(q.Tenant)
	if q.Pool != "" {
		filter = DomainFilter{Tenant: q.Tenant, Pools: []string{q.Pool}}
	}
	out := SendDecision{Action: ActionDefer, Domain: st.sendingDomain(q.From, filter)}
	tenant, ok := st.Accounts().Tenant(q.Tenant)
	if !ok || tenant.Suspended {
		out.Action = ActionReject
		out.Problem.Code = ProblemTenantSuspended
		return out
	}
	out.Route, out.Problem = st.findRoute(out.Domain, q.From, now)
	if out.Route.Signer != nil {
		out.Action = ActionSend
		return out
	}

	poolID := homePool(tenant)
	if out.Domain != nil {
		poolID = out.Domain.Pool
	}
	pool, ok := st.PlatformConfig().Pool(poolID)
	if !ok || !pool.Fallback.IsSet() {
		return out
	}
	out.FallbackAddress = pool.Fallback.AddressFor(q.Tenant)
	if pool.Fallback.Fits(q.Tenant) {
		out.Route = st.FallbackRoute(pool, now)
	}
	if out.Route.Signer != nil {
		out.Action = ActionFallback
	}
	return out
}

// OwnsAddress reports whether the tenant has proven, and not lost, the domain of the From address.
// Only then may a fallback message direct replies there, because any tenant can claim any address.
func (s *SendDecision) OwnsAddress() bool {
	return s.Domain != nil && (s.Domain.State == DomainVerified || s.Domain.State == DomainDegraded)
}

// homePool returns the ID of the pool that applies to addresses for which t has no domain.
func homePool(t *accounts.Tenant) string { return cmp.Or(t.Pool, platform.DefaultPool) }

// maxInactiveSubdomainsScanned limits the domains below a name that are examined to find one that
// will sign for it later. That domain affects only the explanation and the fallback address.
const maxInactiveSubdomainsScanned = 200

// sendingDomain returns the domain in filter that covers mail from the given name, or nil. It
// prefers the domain that mail servers sign with, and then the closest one that is not being
// deleted.
func (st State) sendingDomain(from zone.Name, filter DomainFilter) *Domain {
	t := st.tables()
	best := st.BestSigningDomain(from, filter)
	if best != nil && best.Name == from {
		return best
	}
	var ids []ID
	for n := range from.Suffixes() {
		if best != nil && n == best.Name {
			break
		}
		ids = append(ids, t.indexes[indexByName].lookup(n)...)
	}
	if best == nil {
		ids = append(ids, t.indexes[indexByName].inSubtree(from, maxInactiveSubdomainsScanned)...)
	}
	for _, id := range ids {
		if head, ok := t.domainBasicFields(id); !ok || !filter.Allows(&head) {
			continue
		}
		d, _ := t.findDomain(id)
		switch {
		case !from.In(d.ExpectedSigningScope(d.CustomerZoneApex())):
		case best == nil, best.State == DomainDeleting && d.State != DomainDeleting:
			best = d
		}
	}
	return best
}

// findRoute returns the route for mail from the given name that d signs, or else the reason why
// there is none. d may be nil.
func (st State) findRoute(d *Domain, from zone.Name, now int64) (Route, SendProblem) {
	if d == nil {
		return Route{}, SendProblem{Code: ProblemNoDomain}
	}
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	if !ok {
		return Route{}, SendProblem{Code: ProblemNoDomain}
	}
	if problem := st.sendProblem(d, from, now); problem.Code != "" {
		return Route{}, problem
	}
	route := Route{Signer: d}
	if len(pool.MX) > 0 {
		route.ReturnPathDomain = d.resolvableHostFor(PurposeBounce, now)
	}
	if len(pool.TrackingAddresses) > 0 || pool.TrackingCNAME != "" {
		route.TrackingDomain = d.resolvableHostFor(PurposeTracking, now)
	}
	return route, SendProblem{}
}

// resolvableHostFor is like [Domain.WorkingHostFor], but returns no host if the customer has restored
// its record and caches may still deny it at the Unix time now.
func (d *Domain) resolvableHostFor(p RecordPurpose, now int64) string {
	host, isCustomers := d.WorkingHostFor(p)
	if !isCustomers {
		return host
	}
	observed := d.Observed[0]
	if d.Mode == zone.ModeCNAME {
		observed = d.Observed[len(d.Targets.Keys)+ifElse(p == PurposeTracking, 1, 0)]
	}
	if observed.WasMissing && observed.Since > d.VerifiedAt && now < observed.CacheExpiry {
		return ""
	}
	return host
}
