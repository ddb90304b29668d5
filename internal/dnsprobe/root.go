package dnsprobe

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
)

// RootServers returns the addresses of the Internet's root servers
// (https://www.iana.org/domains/root/servers).
func RootServers() []netip.Addr {
	var all []netip.Addr
	for _, text := range [...]string{
		"198.41.0.4", "170.247.170.2", "192.33.4.12", "199.7.91.13", "192.203.230.10", "192.5.5.241", "192.112.36.4",
		"198.97.190.53", "192.36.148.17", "192.58.128.30", "193.0.14.129", "199.7.83.42", "202.12.27.33",
		"2001:503:ba3e::2:30", "2801:1b8:10::b", "2001:500:2::c", "2001:500:2d::d", "2001:500:a8::e", "2001:500:2f::f", "2001:500:12::d0d",
		"2001:500:1::53", "2001:7fe::53", "2001:503:c27::2:30", "2001:7fd::1", "2001:500:9f::42", "2001:dc3::35",
	} {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

const (
	// maxDelegationDepth limits the referrals that are followed from the root.
	maxDelegationDepth = 16
	// maxServersTried limits the servers of a zone that are tried until one answers.
	// serverStaggerDelay is how long to wait for a response before also trying the next server.
	maxServersTried, serverStaggerDelay = 8, 500 * time.Millisecond
	// maxNSDependencyDepth limits a chain of zones in which each zone's name servers are in the
	// next.
	maxNSDependencyDepth = 6
)

// errCyclicDependency means that the name servers of two or more zones cannot be resolved because
// resolving each requires another.
var errCyclicDependency = errors.New("cyclic dependency between delegations")

// resolveIteratively follows referrals for q, starting at the closest cached zone, and returns the
// final zone and its answer. On failure the answer holds the error, and the zone may have no
// servers.
func (p *Prober) resolveIteratively(ctx context.Context, q zone.Question) (*zoneServers, answer) {
	z := p.closestCachedZone(q)
	for range maxDelegationDepth {
		a := p.queryAnyServer(ctx, z, q)
		if !a.isUsable() || a.nextHop == nil || a.nextHop.childZone == "" {
			return z, a
		}
		child, err := p.resolveServers(ctx, a.nextHop)
		if err != nil {
			return &zoneServers{apex: a.nextHop.childZone}, answer{err: err}
		}
		p.cache.serversByZone.put(child.apex, child, minCacheTTL)
		z = child
	}
	return z, answer{err: errors.New("too many nested delegations")}
}

// closestCachedZone returns the deepest cached zone at which resolution of q can start, or the
// root.
func (p *Prober) closestCachedZone(q zone.Question) *zoneServers {
	at := q.Name
	if isParentSideType(q.Type) {
		at = at.Parent()
	}
	for ; at != zone.Root; at = at.Parent() {
		if z, ok := p.cache.getZone(at); ok {
			return z
		}
	}
	root := &zoneServers{apex: zone.Root}
	for _, a := range p.config.Roots {
		root.servers = append(root.servers, server{name: zone.Root, address: a})
	}
	return root
}

// queryAnyServer queries the servers of z with staggered starts and returns the first usable
// answer.
func (p *Prober) queryAnyServer(ctx context.Context, z *zoneServers, q zone.Question) answer {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	servers := p.pickServers(z.servers, maxServersTried)
	answers := make(chan answer, len(servers))
	var errs []error
	for started, pending := 0, 0; ; {
		if started < len(servers) {
			s := servers[started]
			go func() { answers <- p.queryAndParse(ctx, s, z.apex, q) }()
			started, pending = started+1, pending+1
		}
		if pending == 0 {
			return answer{err: joinFirstErrors(errs)}
		}
		select {
		case a := <-answers:
			if a.isUsable() {
				return a
			}
			pending--
			errs = append(errs, a.err)
		case <-time.After(serverStaggerDelay):
		}
	}
}

// pickServers returns up to limit servers in random order, preferring those that are reachable.
func (p *Prober) pickServers(servers []server, limit int) []server {
	servers = slices.Clone(servers)
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	slices.SortStableFunc(servers, p.compareReachability)
	return servers[:min(len(servers), limit)]
}

// queryAndParse queries one server and returns its parsed answer, including the full message.
func (p *Prober) queryAndParse(ctx context.Context, s server, apex zone.Name, q zone.Question) answer {
	m, err := p.queryServer(ctx, s, Requester{}, q)
	if err != nil {
		return answer{server: s, err: err}
	}
	a := responseParser{Question: q, apex: apex, prober: p}.parse(m)
	a.server, a.rawResponse = s, m
	return a
}

type pendingZonesContextKey struct{}

// withPendingZone returns a context that records that the name servers of apex are being resolved.
// It returns an error if that would form a cycle or exceed maxNSDependencyDepth.
func withPendingZone(ctx context.Context, apex zone.Name) (context.Context, error) {
	pending, _ := ctx.Value(pendingZonesContextKey{}).([]zone.Name)
	switch {
	case slices.Contains(pending, apex):
		return nil, errCyclicDependency
	case len(pending) == maxNSDependencyDepth:
		return nil, errors.New("too many delegations depend on each other")
	}
	return context.WithValue(ctx, pendingZonesContextKey{}, append(slices.Clip(pending), apex)), nil
}

// A Location describes where a name lies in the delegation hierarchy.
type Location struct {
	// Zone is the deepest delegated zone that contains the name.
	Zone zone.Name
	// NXDomain is set if the zone's servers report that the name does not exist.
	NXDomain bool
	// CNAMETarget is the target of a CNAME record at the name.
	CNAMETarget zone.Name
	// Failure describes why no server of the zone answered, and is empty if one did.
	// CyclicDependency is set if the cause is a cycle among delegations.
	Failure          string
	CyclicDependency bool
}

// Locate follows referrals to the zone that contains name. It requires [Config.Roots].
func (p *Prober) Locate(ctx context.Context, name zone.Name) Location {
	z, a := p.resolveIteratively(ctx, zone.Question{Name: name, Type: zone.TypeSOA})
	loc := Location{Zone: z.apex}
	if a.err != nil {
		loc.Failure = a.err.Error()
		loc.CyclicDependency = errors.Is(a.err, errCyclicDependency)
		return loc
	}
	loc.NXDomain = a.view.Outcome == OutcomeNXDomain
	if len(a.view.Aliases) > 0 {
		loc.CNAMETarget = a.view.Aliases[0]
		return loc
	}
	for _, rr := range slices.Concat(a.rawResponse.Answer, a.rawResponse.Ns) { // one server may host both parent and child
		if apex, err := zone.ParseName(rr.Header().Name); err == nil && rr.Header().Rrtype == dns.TypeSOA && name.In(apex) && apex.In(loc.Zone) {
			loc.Zone = apex
		}
	}
	return loc
}

// HostInfo holds the addresses and location of a name server's host name.
type HostInfo struct {
	Name      zone.Name
	Addresses []netip.Addr
	// Incomplete is set if the A or AAAA query failed, so the host may have more addresses.
	Incomplete bool
	Location
}

// LookupHost queries the authoritative servers for the addresses of a name server, which may differ
// from the glue.
func (p *Prober) LookupHost(ctx context.Context, name zone.Name) HostInfo {
	h := HostInfo{Name: name}
	type result struct {
		*zoneServers
		answer
	}
	for _, f := range ParallelMap([]zone.Type{zone.TypeA, zone.TypeAAAA}, func(t zone.Type) result {
		z, a := p.resolveIteratively(ctx, zone.Question{Name: name, Type: t})
		return result{z, a}
	}) {
		a := f.answer
		h.Zone = f.apex
		if a.err != nil {
			h.Incomplete = true
			h.Failure = a.err.Error()
			h.CyclicDependency = errors.Is(a.err, errCyclicDependency)
			continue
		}
		h.NXDomain = a.view.Outcome == OutcomeNXDomain
		if len(a.view.Aliases) > 0 {
			h.CNAMETarget = a.view.Aliases[0]
			return h
		}
		for _, rr := range a.rawResponse.Answer {
			if address := addressOf(rr); address.IsValid() && len(h.Addresses) < 2*maxAddrsPerServer {
				h.Addresses = append(h.Addresses, address)
			}
		}
	}
	if len(h.Addresses) > 0 { // some servers fail for types that they have no records of
		h.NXDomain = false
		h.Failure = ""
		h.CyclicDependency = false
	}
	return h
}
