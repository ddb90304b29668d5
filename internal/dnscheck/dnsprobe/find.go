package dnsprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/internal/parallel"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A zoneServers is a zone with the addresses of its name servers. It is immutable.
type zoneServers struct {
	apex      dnsdata.Name
	servers   []server
	fromCache bool
}

// zoneToQuery returns the zone that contains the name of q or, for NS and DS questions, the zone
// that delegates it. The result may be an ancestor of that zone, whose servers then return a
// referral.
func (p *Prober) zoneToQuery(ctx context.Context, q zone.Question) (*zoneServers, error) {
	if isPrivateQuestion(q) {
		return nil, privateNameError(q.Name)
	}
	if z := startZone(ctx, q); z != nil {
		return z, nil
	}
	if !isParentSideType(q.Type) {
		if p.config.Stub.zoneOf(q.Name) != "" {
			return p.enclosingZone(ctx, q.Name)
		}
		if z, ok := p.cache.getZone(q.Name); ok {
			return z, nil
		}
	}
	return p.enclosingZone(ctx, q.Name.Parent())
}

// enclosingZone returns the zone that contains name. It uses the resolvers, except in a stub zone.
func (p *Prober) enclosingZone(ctx context.Context, name dnsdata.Name) (*zoneServers, error) {
	if s := p.config.Stub; s.zoneOf(name) != "" {
		return &zoneServers{
			apex:    s.zoneOf(name),
			servers: []server{{s.Server, s.Address.Addr(), s.Address.Port()}},
		}, nil
	}
	if z := startZone(ctx, zone.Question{Name: name}); z != nil && z.apex == name {
		return z, nil
	}
	for _, at := range append(slices.Collect(name.Suffixes()), dnsdata.Root) {
		if z, ok := p.cache.getZone(at); ok {
			return z, nil
		}
		m, err := p.resolve(ctx, at, dns.TypeNS)
		if err != nil {
			return nil, fmt.Errorf("find zone of %s: %w", name, err)
		}
		if len(nsTargets(m.Answer, at)) > 0 {
			return p.cacheZone(ctx, at, m.Answer)
		}
		// The SOA record in a negative answer names the zone (RFC 2308, section 3), unless the
		// answer followed an alias into another zone.
		for _, rr := range m.Ns {
			apex := ownerOf(rr)
			if rr.Header().Rrtype != dns.TypeSOA || apex == at || !at.In(apex) {
				continue
			}
			z, ok := p.cache.getZone(apex)
			if !ok {
				if m, err = p.resolve(ctx, apex, dns.TypeNS); err != nil {
					return nil, fmt.Errorf("find name servers of %s: %w", apex, err)
				}
				if z, err = p.cacheZone(ctx, apex, m.Answer); err != nil {
					return nil, err
				}
			}
			p.cache.serversByZone.put(at, z, minCacheTTL)
			return z, nil
		}
	}
	return nil, errors.New("resolvers returned no zone, not even the root")
}

// cacheZone resolves the name servers in a resolver's NS records for apex and caches the result.
func (p *Prober) cacheZone(ctx context.Context, apex dnsdata.Name, records []dns.RR) (*zoneServers, error) {
	z, err := p.resolveServers(ctx, &nextHop{childZone: apex, childServerNames: nsTargets(records, apex)})
	if err == nil {
		p.cache.serversByZone.put(apex, z, cacheTTL(records))
	}
	return z, err
}

// serverNames returns the distinct names of the zone's servers, sorted.
func (z *zoneServers) serverNames() []dnsdata.Name {
	var names []dnsdata.Name
	for _, s := range z.servers {
		names = append(names, s.name)
	}
	return sortedSet(names)
}

// resolveServers looks up the addresses of the name servers in a referral. It does not cache the
// zone, because one outdated parent server would then affect all later queries.
func (p *Prober) resolveServers(ctx context.Context, h *nextHop) (*zoneServers, error) {
	if len(h.childServerNames) == 0 {
		return nil, fmt.Errorf("no name servers found for %s", h.childZone)
	}
	names := h.childServerNames[:min(len(h.childServerNames), maxServersPerZone)]
	type hostResult struct {
		addresses []netip.Addr
		err       error
	}
	hosts := parallel.MapLimit(names, maxParallelQueries, func(n dnsdata.Name) (found hostResult) {
		var glue []netip.Addr
		for _, g := range h.glue {
			if g.Name == n && len(glue) < maxAddrsPerServer {
				glue = append(glue, g.Address)
			}
		}
		// A resolver with an empty cache can reach an in-domain server only through its glue.
		if len(glue) == 0 || !n.In(h.childZone) {
			found.addresses, found.err = p.lookupServerAddrs(ctx, n)
		}
		if len(found.addresses) == 0 && len(glue) > 0 {
			return hostResult{addresses: glue}
		}
		return found
	})
	z := &zoneServers{apex: h.childZone}
	seen := map[netip.Addr]bool{}
	var errs []error
	for i, h := range hosts {
		errs = append(errs, h.err)
		for _, a := range h.addresses {
			// Use each address once. An attacker could point many names at one victim.
			if !seen[a] {
				seen[a] = true
				z.servers = append(z.servers, server{name: names[i], address: a})
			}
		}
	}
	if len(z.servers) == 0 {
		return nil, fmt.Errorf("resolve name servers of %s: %w", h.childZone,
			cmp.Or(joinFirstErrors(errs), errNotPublic))
	}
	return z, nil
}

// pickServers returns up to limit servers in random order, preferring those that are reachable.
func (p *Prober) pickServers(servers []server, limit int) []server {
	servers = slices.Clone(servers)
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	slices.SortStableFunc(servers, p.compareReachability)
	return servers[:min(len(servers), limit)]
}

// compareReachability orders IPv4 servers first, then IPv6 servers, which not every node can reach,
// and finally servers that cannot be queried, so that these do not displace usable ones.
func (p *Prober) compareReachability(a, b server) int {
	rank := func(s server) int {
		switch {
		case p.isForbiddenAddr(s.address):
			return 2
		case s.address.Is6():
			return 1
		}
		return 0
	}
	return rank(a) - rank(b)
}

// lookupServerAddrs returns the addresses of a name server, from the cache if possible.
func (p *Prober) lookupServerAddrs(ctx context.Context, name dnsdata.Name) ([]netip.Addr, error) {
	if a, ok := p.cache.addrsByHost.get(name); ok {
		return a, nil
	}
	if isPrivateName(name) {
		return nil, errNotPublic
	}
	var found []netip.Addr
	var errs []error
	ttl := maxCacheTTL
	for _, t := range []uint16{dns.TypeA, dns.TypeAAAA} {
		m, err := p.resolve(ctx, name, t)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for _, rr := range m.Answer {
			if a := addressOf(rr); a.IsValid() && len(found) < maxAddrsPerServer {
				found = append(found, a)
			}
		}
		ttl = min(ttl, cacheTTL(m.Answer))
	}
	if len(found) > 0 {
		p.cache.addrsByHost.put(name, found, ttl)
		return found, nil
	}
	return nil, joinFirstErrors(errs)
}

// evictZone removes z and the addresses of its servers from the cache, after they have failed. It
// does nothing if the check has dropped a query because too many others were waiting for a server.
// The cached data is then probably not at fault.
func (p *Prober) evictZone(ctx context.Context, z *zoneServers) {
	if b, ok := ctx.Value(budgetContextKey{}).(*QueryBudget); ok && b.ServerBusy() {
		return
	}
	p.cache.serversByZone.remove(z.apex)
	for _, s := range z.servers {
		p.cache.addrsByHost.remove(s.name)
	}
}

// Zones and server addresses are cached for their TTL, within these limits. A check sends many
// queries to one zone, and many customers share a DNS provider.
const (
	minCacheTTL, maxCacheTTL = 5 * time.Minute, time.Hour
	maxCacheEntries          = 16384 // per generation of each ttlCache
)

// cacheTTL returns the lowest TTL of records, clamped to the limits of the cache.
func cacheTTL(records []dns.RR) time.Duration {
	ttl := maxCacheTTL
	for _, rr := range records {
		ttl = min(ttl, time.Duration(rr.Header().Ttl)*time.Second)
	}
	return max(ttl, minCacheTTL)
}

// A serverCache caches the name servers of zones and the addresses of those servers.
type serverCache struct {
	serversByZone ttlCache[dnsdata.Name, *zoneServers]
	addrsByHost   ttlCache[dnsdata.Name, []netip.Addr]
}

// getZone returns a copy of the zone cached for name, with fromCache set.
func (c *serverCache) getZone(name dnsdata.Name) (*zoneServers, bool) {
	z, ok := c.serversByZone.get(name)
	if !ok {
		return nil, false
	}
	return &zoneServers{z.apex, z.servers, true}, true
}

// A ttlCache is a cache with expiring entries in two generations. When the current generation is
// full, the previous one is discarded.
type ttlCache[K comparable, T any] struct {
	mu                                    sync.Mutex // guards the fields below
	currentGeneration, previousGeneration map[K]cacheEntry[T]
}

type cacheEntry[T any] struct {
	value   T
	expires time.Time
}

func (c *ttlCache[K, T]) get(key K) (value T, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry, ok := c.currentGeneration[key]
	if !ok {
		entry, ok = c.previousGeneration[key]
	}
	if !ok || time.Now().After(entry.expires) {
		return value, false
	}
	return entry.value, true
}

func (c *ttlCache[K, T]) put(key K, value T, ttl time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.currentGeneration == nil || len(c.currentGeneration) >= maxCacheEntries {
		c.currentGeneration, c.previousGeneration = map[K]cacheEntry[T]{}, c.currentGeneration
	}
	c.currentGeneration[key] = cacheEntry[T]{value, time.Now().Add(ttl)}
}

func (c *ttlCache[K, T]) remove(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.currentGeneration, key)
	delete(c.previousGeneration, key)
}
