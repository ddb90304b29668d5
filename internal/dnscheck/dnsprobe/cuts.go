package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/miekg/dns"

	"authd/internal/parallel"
	"authd/zone"
	"authd/zone/dnsdata"
)

// maxCutSearchLabels limits the number of labels between the two names passed to [Prober.ZoneCuts].
const maxCutSearchLabels = 16

// ZoneCuts returns the apexes of the zones that begin below ancestor and at or above name, from the
// top down. For each label it queries the servers of the enclosing zone, so a child zone cannot
// pose as part of its parent. A cut counts if any one server shows it.
//
// ZoneCuts returns an error if no server of a zone answers, because a cut may then go unnoticed.
// It still returns the cuts above that zone, whose owner could otherwise hide them.
func (p *Prober) ZoneCuts(
	ctx context.Context, requester Requester, name, ancestor dnsdata.Name,
) ([]dnsdata.Name, error) {
	if ancestor == "" || name == ancestor || !name.In(ancestor) ||
		name.NumLabels()-ancestor.NumLabels() > maxCutSearchLabels {
		return nil, fmt.Errorf("find zone cuts: %s is not 1 to %d labels below %s", name, maxCutSearchLabels, ancestor)
	}
	if isPrivateName(name) {
		return nil, fmt.Errorf("find zone cuts: %w", privateNameError(name))
	}
	ctx, _, release := ensureBudget(ctx)
	defer release()
	z, err := p.enclosingZone(ctx, ancestor)
	if err != nil {
		return nil, fmt.Errorf("find zone cuts below %s: %w", ancestor, err)
	}
	pending := slices.Collect(name.SuffixesBelow(ancestor)) // from name upward
	var cuts []dnsdata.Name
	for referrals := 0; len(pending) > 0; {
		at := pending[len(pending)-1]
		child, err := p.findCutAt(ctx, requester, z, at)
		if err != nil {
			return cuts, fmt.Errorf("find zone cut at %s: %w", at, err)
		}
		if child == nil || child.childZone == at {
			pending = pending[:len(pending)-1]
		}
		if child == nil {
			continue
		}
		if child.childZone != ancestor && child.childZone.In(ancestor) {
			cuts = append(cuts, child.childZone)
		}
		if len(pending) == 0 {
			break // the last zone's servers are not needed
		}
		referrals++
		if referrals > maxCutSearchLabels+maxReferrals {
			return cuts, fmt.Errorf("find zone cut at %s: too many referrals", at)
		}
		if z, err = p.resolveServers(ctx, child); err != nil {
			return cuts, fmt.Errorf("find zone cut below %s: %w", child.childZone, err)
		}
	}
	return cuts, nil
}

// findCutAt queries all servers of z for a child zone that begins at or above the given name. It
// returns nil if there is none.
func (p *Prober) findCutAt(
	ctx context.Context, requester Requester, z *zoneServers, at dnsdata.Name,
) (*nextHop, error) {
	type reply struct {
		child *nextHop
		err   error
	}
	replies := parallel.MapLimit(z.servers, maxParallelQueries, func(s server) reply {
		child, err := p.queryCutAt(ctx, s, requester, z, at)
		return reply{child, err}
	})
	var errs []error
	answered := false
	for _, s := range replies {
		if s.child != nil {
			return s.child, nil
		}
		errs = append(errs, s.err)
		answered = answered || s.err == nil
	}
	if answered {
		return nil, nil
	}
	return nil, joinFirstErrors(errs)
}

// queryCutAt is like [Prober.findCutAt] for a single server. A server that hosts both parent and
// child answers from the child zone, which its NS or SOA records reveal. Both types are tried,
// because a zone may lack either.
func (p *Prober) queryCutAt(
	ctx context.Context, s server, requester Requester, z *zoneServers, at dnsdata.Name,
) (*nextHop, error) {
	for _, t := range []dnsdata.Type{dnsdata.TypeNS, dnsdata.TypeSOA} {
		q := zone.Question{Name: at, Type: t}
		m, err := p.queryServer(ctx, s, requester, q)
		if errors.Is(err, errNotPublic) {
			return nil, err
		}
		if err == nil {
			err = checkRcode(m)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s, err)
		}
		q.Type = dnsdata.TypeSOA // so that a referral to the name itself counts
		if child := (responseParser{Question: q, apex: z.apex}).childReferral(m); child != nil {
			return child, nil
		}
		if isZoneApex(m, at) {
			ns := nsTargets(m.Answer, at)
			if len(ns) == 0 {
				ns = z.serverNames()
			}
			return &nextHop{name: at, childZone: at, childServerNames: sortedSet(ns)}, nil
		}
		if !m.Authoritative {
			return nil, fmt.Errorf("%s: is not authoritative for %s", s, z.apex)
		}
		if isZoneApex(m, z.apex) {
			return nil, nil // the SOA record names the enclosing zone (RFC 2308, section 3)
		}
	}
	return nil, nil
}

// isZoneApex reports whether m contains an NS or SOA record for the given name.
func isZoneApex(m *dns.Msg, at dnsdata.Name) bool {
	return slices.ContainsFunc(slices.Concat(m.Answer, m.Ns), func(rr dns.RR) bool {
		t := rr.Header().Rrtype
		return ownerOf(rr) == at && (t == dns.TypeNS || t == dns.TypeSOA)
	})
}

// ErrTLDUnreachable means that this node cannot find or reach the servers of a top-level domain.
// The cause is almost certainly its own firewall, router or resolvers.
var ErrTLDUnreachable = errors.New("the top-level domain does not answer")

// maxReferralServers limits the servers of one zone that [Prober.StartAtTLD] queries.
const maxReferralServers = 4

type startZoneContextKey struct{}

// errIntercepted is the error for a response that offers recursion and is not authoritative. Some
// routers send all outgoing DNS to a resolver, whose responses look like that. But so does a
// referral from a customer's server that also resolves. The prober therefore returns this error
// only for queries to a top-level domain, and, once one of those was intercepted, for the rest of
// that check. A distrustContextKey in the context marks such queries.
var errIntercepted = errors.New("a resolver answered in place of the server")

type distrustContextKey struct{}

// StartAtTLD follows the referrals from the top-level domain to a registered domain. It returns a
// context in which traces of names in that domain start at the servers that it found, so that a
// resolver's outdated cache or internal view does not affect them.
//
// If there is no such referral, traces in the returned context ask the resolvers for the servers
// instead. The same holds if StartAtTLD returns an error, which wraps [ErrTLDUnreachable], so the
// context is always usable.
func (p *Prober) StartAtTLD(ctx context.Context, requester Requester, domain dnsdata.Name) (context.Context, error) {
	if domain.NumLabels() < 2 || isPrivateName(domain) || p.config.Stub.zoneOf(domain) != "" {
		return ctx, nil
	}
	tld, err := p.enclosingZone(ctx, domain.Suffix(1))
	if err != nil {
		return ctx, fmt.Errorf("%w: %w", ErrTLDUnreachable, err)
	}
	z := tld
	queryCtx := context.WithValue(ctx, distrustContextKey{}, true)
	for range maxReferrals {
		child, err := p.findAnyCutAt(queryCtx, requester, z, domain)
		if errors.Is(err, errIntercepted) {
			ctx = queryCtx
		}
		queryCtx = ctx
		if err != nil && z == tld {
			p.evictZone(ctx, tld)
			return ctx, fmt.Errorf("%w: %w", ErrTLDUnreachable, err)
		}
		if budget, ok := ctx.Value(budgetContextKey{}).(*QueryBudget); ok {
			budget.admittedByRateLimiter.Store(false) // a crowded provider may still refuse the check
		}
		if child == nil {
			break
		}
		if z, err = p.resolveServers(ctx, child); err != nil {
			// Either the zone's servers have no addresses, or the resolvers are down.
			if _, err := p.resolve(ctx, tld.apex, dns.TypeNS); err != nil && ctx.Err() == nil {
				return ctx, fmt.Errorf("%w: %w", ErrTLDUnreachable, err)
			}
			break
		}
		if z.apex == domain {
			return context.WithValue(ctx, startZoneContextKey{}, p.addApexServers(ctx, requester, z, child)), nil
		}
	}
	return ctx, nil
}

// addApexServers returns z with the servers that only the zone's own NS records list, because
// resolvers may use either set (RFC 2181, section 5.4.1).
func (p *Prober) addApexServers(ctx context.Context, req Requester, z *zoneServers, referral *nextHop) *zoneServers {
	own, _ := p.findAnyCutAt(ctx, req, z, z.apex) // the traces report silent servers
	if own == nil {
		return z
	}
	for _, n := range own.childServerNames {
		if !slices.Contains(referral.childServerNames, n) {
			referral.childServerNames = append(referral.childServerNames, n)
		}
	}
	if all, err := p.resolveServers(ctx, referral); err == nil {
		return all
	}
	return z
}

// findAnyCutAt is like [Prober.findCutAt], but queries one server, and a few more if that fails.
func (p *Prober) findAnyCutAt(ctx context.Context, req Requester, z *zoneServers, at dnsdata.Name) (*nextHop, error) {
	servers := p.pickServers(z.servers, maxReferralServers)
	child, err := p.queryCutAt(ctx, servers[0], req, z, at)
	if err == nil || len(servers) == 1 {
		return child, err
	}
	return p.findCutAt(ctx, req, &zoneServers{apex: z.apex, servers: servers[1:]}, at)
}

// startZone returns the servers of the registered domain that [Prober.StartAtTLD] stored in ctx. It
// returns nil if there are none, or if q is not for them: its name is outside their zone, or it
// asks for that zone's own NS or DS records, which the parent has.
func startZone(ctx context.Context, q zone.Question) *zoneServers {
	z, ok := ctx.Value(startZoneContextKey{}).(*zoneServers)
	if !ok || !q.Name.In(z.apex) || (q.Name == z.apex && isParentSideType(q.Type)) {
		return nil
	}
	return z
}
