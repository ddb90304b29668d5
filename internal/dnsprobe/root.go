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

// Roots are the root servers of the Internet (https://www.iana.org/domains/root/servers).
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
	// maxDescent is how many zones may follow each other on the way from the root.
	maxDelegationDepth = 16
	// maxFirst is how many servers of a zone are asked until one answers, and patience after what time the next one is.
	maxServersTried, nextServerDelay = 8, 500 * time.Millisecond
	// maxDepend is how many delegations may depend on each other: the name servers of one zone are in the next.
	maxDependencyDepth = 6
)

// errLoop is why the name servers of some zones are never found: to find those of the one, one must know those of
// the other.
var errCyclicDependency = errors.New("the delegations depend on each other in a circle")

// descend follows a question from the closest zone that is known, referral by referral, to the servers that answer
// it. If nobody does, the answer says why. The zone may then have no servers.
func (p *Prober) resolveIteratively(ctx context.Context, q zone.Question) (*zoneServers, answer) {
	z := p.closestCachedZone(q)
	for range maxDelegationDepth {
		a := p.queryAnyServer(ctx, z, q)
		if !a.isUsable() || a.next == nil || a.next.zone == "" {
			return z, a
		}
		child, err := p.resolveServers(ctx, a.next)
		if err != nil {
			return &zoneServers{apex: a.next.zone}, answer{err: err}
		}
		p.cache.zones.put(child.apex, child, minCacheTTL)
		z = child
	}
	return z, answer{err: errors.New("too many zones follow each other")}
}

// closest is the lowest known zone from which a question leads on.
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

// first gives the first answer that counts, of any server of a zone.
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
		case <-time.After(nextServerDelay):
		}
	}
}

// some chooses servers by chance, those first that can be asked.
func (p *Prober) pickServers(servers []server, limit int) []server {
	servers = slices.Clone(servers)
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	slices.SortStableFunc(servers, p.compareReachability)
	return servers[:min(len(servers), limit)]
}

// answerOf asks one server, and keeps its message.
func (p *Prober) queryAndParse(ctx context.Context, s server, apex zone.Name, q zone.Question) answer {
	m, err := p.queryServer(ctx, s, Requester{}, q)
	if err != nil {
		return answer{server: s, err: err}
	}
	a := responseParser{Question: q, apex: apex, prober: p}.parse(m)
	a.server, a.message = s, m
	return a
}

type pendingZonesKey struct{}

// finding notes that the servers of a zone are looked for.
func withPendingZone(ctx context.Context, apex zone.Name) (context.Context, error) {
	pending, _ := ctx.Value(pendingZonesKey{}).([]zone.Name)
	switch {
	case slices.Contains(pending, apex):
		return nil, errCyclicDependency
	case len(pending) == maxDependencyDepth:
		return nil, errors.New("too many delegations depend on each other")
	}
	return context.WithValue(ctx, pendingZonesKey{}, append(slices.Clip(pending), apex)), nil
}

// Place is where a name lies.
type Location struct {
	// Zone is the lowest zone that is delegated for the name.
	Zone zone.Name
	// Missing: the zone's servers say that there is no such name.
	NXDomain bool
	// Alias is the target of a CNAME record at the name.
	Alias zone.Name
	// Silent is why no server of the zone answered; Loop: because the delegations depend on each other in a circle.
	Failure          string
	CyclicDependency bool
}

// Find follows the delegations to a name, from the root if there are Roots.
func (p *Prober) Locate(ctx context.Context, name zone.Name) Location {
	z, a := p.resolveIteratively(ctx, zone.Question{Name: name, Type: zone.TypeSOA})
	loc := Location{Zone: z.apex}
	if a.err != nil {
		loc.Failure, loc.CyclicDependency = a.err.Error(), errors.Is(a.err, errCyclicDependency)
		return loc
	}
	loc.NXDomain = a.view.Outcome == OutcomeNXDomain
	if len(a.view.Aliases) > 0 {
		loc.Alias = a.view.Aliases[0]
		return loc
	}
	for _, rr := range slices.Concat(a.message.Answer, a.message.Ns) { // one server may have the zones above, too
		if apex, err := zone.ParseName(rr.Header().Name); err == nil && rr.Header().Rrtype == dns.TypeSOA && name.In(apex) && apex.In(loc.Zone) {
			loc.Zone = apex
		}
	}
	return loc
}

// Host is what DNS has at the name of a name server.
type HostInfo struct {
	Name      zone.Name
	Addresses []netip.Addr
	// Partly: it may have more addresses, because nobody answered for one of the two types.
	Incomplete bool
	Location
}

// Host looks for the addresses of a name server, at the servers of its own zone: the glue may be another.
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
			h.Incomplete, h.Failure, h.CyclicDependency = true, a.err.Error(), errors.Is(a.err, errCyclicDependency)
			continue
		}
		h.NXDomain = a.view.Outcome == OutcomeNXDomain
		if len(a.view.Aliases) > 0 {
			h.Alias = a.view.Aliases[0]
			return h
		}
		for _, rr := range a.message.Answer {
			if address := addressOf(rr); address.IsValid() && len(h.Addresses) < 2*maxAddrsPerServer {
				h.Addresses = append(h.Addresses, address)
			}
		}
	}
	if len(h.Addresses) > 0 { // some servers fail for a type that they do not have
		h.NXDomain, h.Failure, h.CyclicDependency = false, "", false
	}
	return h
}
