package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/miekg/dns"

	"authd/zone"
)

// ErrTLDUnreachable means that this node cannot find or reach the servers of a top-level domain.
// The cause is almost certainly its own firewall or resolvers.
var ErrTLDUnreachable = errors.New("the top-level domain does not answer")

// maxReferralServers limits the servers of one zone that [Prober.StartAtTLD] queries.
const maxReferralServers = 4

type startZoneContextKey struct{}

// StartAtTLD follows the referrals from the top-level domain to a registered domain. It returns a
// context in which traces of names in that domain start at the servers that it found, so that a
// resolver's stale cache or internal view does not affect them.
//
// If there is no such referral, it returns ctx, with which the resolvers find the servers. It also
// does so with an error, which wraps [ErrTLDUnreachable].
func (p *Prober) StartAtTLD(ctx context.Context, requester Requester, domain zone.Name) (context.Context, error) {
	if domain.NumLabels() < 2 || isPrivateName(domain) || p.config.Stub.zoneOf(domain) != "" {
		return ctx, nil
	}
	tld, err := p.enclosingZone(ctx, domain.Suffix(1))
	if err != nil {
		return ctx, fmt.Errorf("%w: %w", ErrTLDUnreachable, err)
	}
	z := tld
	for range maxReferrals {
		child, err := p.findAnyCutAt(ctx, requester, z, domain)
		if err != nil && z == tld {
			p.evictZone(tld)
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
func (p *Prober) findAnyCutAt(ctx context.Context, req Requester, z *zoneServers, at zone.Name) (*nextHop, error) {
	servers := p.pickServers(z.servers, maxReferralServers)
	child, err := p.queryCutAt(ctx, servers[0], req, z, at)
	if err == nil || len(servers) == 1 {
		return child, err
	}
	return p.findCutAt(ctx, req, &zoneServers{apex: z.apex, servers: servers[1:]}, at)
}

// startZone returns the zone that [Prober.StartAtTLD] stored in ctx, or nil unless its servers
// answer or refer q.
func startZone(ctx context.Context, q zone.Question) *zoneServers {
	z, ok := ctx.Value(startZoneContextKey{}).(*zoneServers)
	if !ok || !q.Name.In(z.apex) || q.Name == z.apex && isParentSideType(q.Type) {
		return nil
	}
	return z
}
