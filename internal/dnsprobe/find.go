package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
)

// cut is a zone with its servers' addresses. It does not change once made.
type cut struct {
	apex       zone.Name
	servers    []server
	remembered bool // not asked for just now
}

// find gives the zone to ask: the one that a name lies in, or that delegates it.
// The resolvers may find one above it: its servers refer to the right one.
func (p *Prober) find(ctx context.Context, q zone.Question) (*cut, error) {
	if p.hidden(q) {
		return nil, errPrivate(q.Name)
	}
	if !delegates(q.Type) {
		if p.config.Stub.zone(q.Name) != "" {
			return p.zoneOf(ctx, q.Name)
		}
		if z, ok := p.known.zone(q.Name); ok {
			return z, nil
		}
	}
	return p.zoneOf(ctx, q.Name.Parent())
}

// zoneOf gives the zone that a name lies in, as the resolvers know it.
func (p *Prober) zoneOf(ctx context.Context, name zone.Name) (*cut, error) {
	if s := p.config.Stub; s.zone(name) != "" {
		return &cut{apex: s.zone(name), servers: []server{{s.Server, s.Address.Addr(), s.Address.Port()}}}, nil
	}
	if len(p.config.Roots) > 0 {
		z, a := p.descend(ctx, zone.Question{Name: name, Type: zone.TypeSOA})
		if len(z.servers) == 0 {
			return nil, fmt.Errorf("finding the zone of %s: %w", name, a.err)
		}
		return z, nil
	}
	for at := name; ; at = at.Parent() {
		if z, ok := p.known.zone(at); ok {
			return z, nil
		}
		m, err := p.resolve(ctx, at, dns.TypeNS)
		if err != nil {
			return nil, fmt.Errorf("finding the zone of %s: %w", name, err)
		}
		if names := targets(m.Answer, at); len(names) > 0 {
			return p.remember(ctx, at, m.Answer)
		}
		// Beside a negative answer the SOA record names the zone (RFC 2308 section 3).
		// After an alias it is that of somebody else's zone.
		for _, rr := range m.Ns {
			apex, err := zone.ParseName(rr.Header().Name)
			if rr.Header().Rrtype != dns.TypeSOA || err != nil || apex == at || !at.In(apex) {
				continue
			}
			z, ok := p.known.zone(apex)
			if !ok {
				if m, err = p.resolve(ctx, apex, dns.TypeNS); err != nil {
					return nil, fmt.Errorf("finding the servers of %s: %w", apex, err)
				}
				if z, err = p.remember(ctx, apex, m.Answer); err != nil {
					return nil, err
				}
			}
			p.known.zones.put(at, z, shortest)
			return z, nil
		}
		if at == zone.Root {
			return nil, errors.New("the resolvers name no zone, not even the root")
		}
	}
}

// remember notes a zone whose servers the resolvers know.
func (p *Prober) remember(ctx context.Context, apex zone.Name, records []dns.RR) (*cut, error) {
	z, err := p.referred(ctx, &hop{zone: apex, ns: targets(records, apex)})
	if err == nil {
		p.known.zones.put(apex, z, lifetime(records))
	}
	return z, err
}

// names are those of the servers, sorted.
func (z *cut) names() []zone.Name {
	var names []zone.Name
	for _, s := range z.servers {
		names = append(names, s.name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// referred finds the addresses of a zone's servers. It does not remember the zone: one outdated
// server above it would decide for all who ask later.
func (p *Prober) referred(ctx context.Context, h *hop) (*cut, error) {
	if len(h.ns) == 0 {
		return nil, fmt.Errorf("nobody knows name servers of %s", h.zone)
	}
	names := h.ns[:min(len(h.ns), maxServers)]
	fromRoot := len(p.config.Roots) > 0
	if fromRoot {
		var err error
		if ctx, err = finding(ctx, h.zone); err != nil {
			return nil, err
		}
	}
	type host struct {
		addresses []netip.Addr
		err       error
	}
	hosts := ParallelMap(names, func(n zone.Name) (found host) {
		if !fromRoot {
			found.addresses, found.err = p.host(ctx, n)
		}
		if len(found.addresses) == 0 { // glue is the only way to servers below their own zone, if that is broken
			for _, g := range h.glue {
				if g.Name == n {
					found = host{append(found.addresses, g.Address), nil}
				}
			}
		}
		if fromRoot && len(found.addresses) == 0 {
			found.addresses, found.err = p.host(ctx, n)
		}
		return found
	})
	z := &cut{apex: h.zone}
	seen := map[netip.Addr]bool{}
	var causes []error
	for i, h := range hosts {
		causes = append(causes, h.err)
		for _, a := range h.addresses {
			// Each address once: many names may have that of somebody who is to get our questions.
			if !seen[a] {
				seen[a] = true
				z.servers = append(z.servers, server{name: names[i], address: a})
			}
		}
	}
	if len(z.servers) == 0 {
		if err := join(causes); err != nil {
			return nil, fmt.Errorf("finding the addresses of the name servers of %s: %w", h.zone, err)
		}
		return nil, fmt.Errorf("finding the addresses of the name servers of %s: %w", h.zone, errNotPublic)
	}
	return z, nil
}

// order puts servers that cannot be asked last, so that they take nobody's place, and before
// them those of IPv6, which not every node has.
func (p *Prober) order(a, b server) int {
	last := func(s server) int {
		switch {
		case p.refuses(s.address), p.closed(s.address):
			return 2
		case s.address.Is6():
			return 1
		}
		return 0
	}
	return last(a) - last(b)
}

// host gives the addresses of a name server.
func (p *Prober) host(ctx context.Context, name zone.Name) ([]netip.Addr, error) {
	if a, ok := p.known.hosts.get(name); ok {
		return a, nil
	}
	if p.private(name) {
		return nil, errNotPublic
	}
	var found []netip.Addr
	var causes []error
	ttl := longest
	for _, t := range []uint16{dns.TypeA, dns.TypeAAAA} {
		m, err := p.resolve(ctx, name, t)
		if err != nil {
			causes = append(causes, err)
			continue
		}
		for _, rr := range m.Answer {
			if a := addressOf(rr); a.IsValid() && len(found) < maxAddresses {
				found = append(found, a)
			}
		}
		ttl = min(ttl, lifetime(m.Answer))
	}
	if len(found) > 0 {
		p.known.hosts.put(name, found, ttl)
		return found, nil
	}
	return nil, join(causes)
}

// forget makes the next question find a zone's servers anew.
func (p *Prober) forget(z *cut) {
	p.known.zones.drop(z.apex)
	for _, s := range z.servers {
		p.known.hosts.drop(s.name)
	}
}

// Zones and their servers are remembered for their TTL, within these bounds: a check has many
// questions for one zone, and many customers have the same DNS host.
const (
	shortest, longest = 5 * time.Minute, time.Hour
	maxKnown          = 16384 // zones, and hosts, of each of two generations
)

// lifetime is how long records are remembered.
func lifetime(records []dns.RR) time.Duration {
	ttl := longest
	for _, rr := range records {
		ttl = min(ttl, time.Duration(rr.Header().Ttl)*time.Second)
	}
	return max(ttl, shortest)
}

// known is what was found of zones and servers.
type known struct {
	zones memory[*cut]
	hosts memory[[]netip.Addr]
}

// zone gives a copy that says that it is remembered.
func (k *known) zone(name zone.Name) (*cut, bool) {
	z, ok := k.zones.get(name)
	if !ok {
		return nil, false
	}
	return &cut{z.apex, z.servers, true}, true
}

// memory forgets the older half when it is full.
type memory[T any] struct {
	mu         sync.Mutex // guards what follows
	young, old map[zone.Name]remembered[T]
}

type remembered[T any] struct {
	value T
	until time.Time
}

func (m *memory[T]) get(name zone.Name) (value T, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r, ok := m.young[name]
	if !ok {
		r, ok = m.old[name]
	}
	if !ok || time.Now().After(r.until) {
		return value, false
	}
	return r.value, true
}

func (m *memory[T]) put(name zone.Name, value T, ttl time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.young == nil || len(m.young) >= maxKnown {
		m.young, m.old = map[zone.Name]remembered[T]{}, m.young
	}
	m.young[name] = remembered[T]{value, time.Now().Add(ttl)}
}

func (m *memory[T]) drop(name zone.Name) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.young, name)
	delete(m.old, name)
}
