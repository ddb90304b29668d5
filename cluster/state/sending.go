package state

import (
	"cmp"
	"slices"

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
	// AllowFallback must be false for callers that are limited to the tenant, because all tenants
	// share the fallback domain's key.
	AllowFallback bool
}

// A SendDecision is the answer to a [SendQuery].
type SendDecision struct {
	Action SendAction
	// Route is how to send the message. It is zero unless Action is ActionSend or ActionFallback.
	Route Route
	// Domain is the tenant's domain that covers the From address, in any state, or nil.
	Domain *Domain
	// Problem is why the pool's first transport cannot send from the customer's address. It may be
	// set with ActionSend, if a later transport can.
	Problem SendProblem
	// FallbackAddress is the tenant's fallback address, if the decision considered one. With
	// ActionDefer, that address is unusable too.
	FallbackAddress string
}

// A Route describes how to send mail so that it has an aligned DKIM signature that verifies.
type Route struct {
	Signer         *Domain
	Transports     []Transport // in order of preference
	TrackingDomain string      // the host for links, or "" if there is none
}

// A Transport is a vendor account, or the platform's own servers, as used for one domain.
type Transport struct {
	Name             string
	ReturnPathDomain string // the domain for MAIL FROM, or "" for the transport's own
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
	out := SendDecision{Action: ActionDefer, Domain: st.sendingDomain(q.From, filter, now)}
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
	if !ok || !q.AllowFallback || !pool.Fallback.IsSet() {
		return out
	}
	out.FallbackAddress = pool.Fallback.AddressFor(q.Tenant)
	if pool.Fallback.Fits(q.Tenant) {
		out.Route, _ = st.FallbackRoute(pool, now)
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

// UsableTransports returns the transports through which mail from the name of d can be sent at the
// Unix time now, in the order of its pool.
func (st State) UsableTransports(d *Domain, now int64) []string {
	route, _ := st.findRoute(d, d.Name, now)
	return route.TransportNames()
}

// TransportNames returns the names of the transports, in order of preference.
func (r Route) TransportNames() (names []string) {
	for _, t := range r.Transports {
		names = append(names, t.Name)
	}
	return names
}

// homePool returns the ID of the pool that applies to addresses for which t has no domain.
func homePool(t *accounts.Tenant) string { return cmp.Or(t.Pool, platform.DefaultPool) }

// maxInactiveSubdomainsScanned limits the domains below a name that are examined to find one that
// will sign for it later. That domain affects only the explanation and the fallback address.
const maxInactiveSubdomainsScanned = 200

// sendingDomain returns the domain in filter that covers mail from the given name, or nil. It
// prefers the domain that mail servers sign with, and then the closest one that is not being
// deleted.
func (st State) sendingDomain(from zone.Name, filter DomainFilter, now int64) *Domain {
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
		case d.IsAdoptedClaim() && from.In(d.Name) && len(st.UsableTransports(d, now)) > 0:
			return d // its vendor signs without any of authd's records
		case !from.In(d.ExpectedSigningScope(d.CustomerZoneApex())):
		case best == nil, best.State == DomainDeleting && d.State != DomainDeleting:
			best = d
		}
	}
	return best
}

// findRoute returns the route for mail from the given name that d signs, and the problem of its
// pool's first transport. The route is zero if no transport is usable, or if d is nil.
func (st State) findRoute(d *Domain, from zone.Name, now int64) (Route, SendProblem) {
	if d == nil {
		return Route{}, SendProblem{Code: ProblemNoDomain}
	}
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	if !ok {
		return Route{}, SendProblem{Code: ProblemNoDomain}
	}
	check := transportCheck{st: st, domain: d, ring: d.Ring(), from: from, now: now}
	var route Route
	var first SendProblem
	for i, name := range pool.Transports {
		if problem := check.problem(name); problem.Code == "" {
			route.Transports = append(route.Transports, Transport{name, st.returnPathDomain(d, pool, name, now)})
		} else if i == 0 {
			first = problem
			first.Transport = name
		}
	}
	if len(route.Transports) == 0 {
		return Route{}, first
	}
	route.Signer = d
	if len(pool.TrackingAddresses) > 0 || pool.TrackingCNAME != "" {
		route.TrackingDomain, _ = d.resolvableHostFor(PurposeTracking, now)
	}
	return route, first
}

// returnPathDomain returns the bounce host that a transport uses for d, or "" if the transport must
// use its own. A host's MX records can lead to only one transport.
func (st State) returnPathDomain(d *Domain, pool *platform.Pool, transport string, now int64) string {
	if transport != pool.BounceTransport || len(pool.MX) == 0 {
		return ""
	}
	if transport != platform.TransportSMTP && !traitsOfVendor(st.TransportKind(transport)).usesBounceHost {
		return ""
	}
	host, isCustomers := d.resolvableHostFor(PurposeBounce, now)
	if !isCustomers && transport != platform.TransportSMTP {
		return "" // vendors accept only a host below the customer's domain
	}
	return host
}

// resolvableHostFor is like [Domain.WorkingHostFor], but returns no host if the customer has restored
// its record and caches may still deny it at the Unix time now.
func (d *Domain) resolvableHostFor(p RecordPurpose, now int64) (host string, isCustomers bool) {
	host, isCustomers = d.WorkingHostFor(p)
	if !isCustomers {
		return host, false
	}
	observed := d.Observed[0]
	if d.Mode == zone.ModeCNAME {
		observed = d.Observed[len(d.Targets.Keys)+ifElse(p == PurposeTracking, 1, 0)]
	}
	if observed.WasMissing && observed.Since > d.VerifiedAt && now < observed.CacheExpiry {
		return "", false
	}
	return host, true
}

// IsPoolBlocked reports whether no domain of p can send, because each of its transports is a vendor
// account that has never reported or that may not send.
func (st State) IsPoolBlocked(p *platform.Pool) bool {
	return !slices.ContainsFunc(p.Transports, func(name string) bool {
		v, _ := st.Vendor(name)
		return name == platform.TransportSMTP || accountProblem(v) == ""
	})
}
