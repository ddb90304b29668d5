package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/miekg/dns"

	"authd/zone"
)

// maxLabels bounds how far below a name Cuts looks.
const maxCutSearchLabels = 16

// Cuts gives the zones that begin below a name and point to another: those apexes that are
// above the name, or the name itself, from above. The servers of the zone above each label say
// so, so that no zone can pretend to be a part of the one above. One server that shows a cut is
// enough. It fails where nobody could be asked: then there may be one.
func (p *Prober) ZoneCuts(ctx context.Context, requester Requester, name, ancestor zone.Name) ([]zone.Name, error) {
	if ancestor == "" || name == ancestor || !name.In(ancestor) || name.NumLabels()-ancestor.NumLabels() > maxCutSearchLabels {
		return nil, fmt.Errorf("looking for zone cuts: %s is not 1 to %d labels below %s", name, maxCutSearchLabels, ancestor)
	}
	if p.isOffLimits(name) {
		return nil, fmt.Errorf("looking for zone cuts: %w", privateNameError(name))
	}
	ctx, _, release := ensureBudget(ctx)
	defer release()
	z, err := p.enclosingZone(ctx, ancestor)
	if err != nil {
		return nil, fmt.Errorf("looking for zone cuts below %s: %w", ancestor, err)
	}
	var pending []zone.Name // from name up
	for at := name; at != ancestor; at = at.Parent() {
		pending = append(pending, at)
	}
	var cuts []zone.Name
	for referrals := 0; len(pending) > 0; {
		at := pending[len(pending)-1]
		child, err := p.findCutAt(ctx, requester, z, at)
		if err != nil {
			return nil, fmt.Errorf("looking for a zone cut at %s: %w", at, err)
		}
		if child == nil || child.zone == at {
			pending = pending[:len(pending)-1]
		}
		if child == nil {
			continue
		}
		if child.zone != ancestor && child.zone.In(ancestor) {
			cuts = append(cuts, child.zone)
		}
		if len(pending) == 0 {
			break // who answers there does not matter
		}
		if referrals++; referrals > maxCutSearchLabels+maxReferrals {
			return nil, fmt.Errorf("looking for a zone cut at %s: too many referrals", at)
		}
		if z, err = p.resolveServers(ctx, child); err != nil {
			return nil, fmt.Errorf("looking for a zone cut below %s: %w", child.zone, err)
		}
	}
	return cuts, nil
}

// cutAt asks all servers of a zone whether another one begins at a name, or above it; nil:
// none does.
func (p *Prober) findCutAt(ctx context.Context, requester Requester, z *zoneServers, at zone.Name) (*nextHop, error) {
	type reply struct {
		child *nextHop
		err   error
	}
	replies := ParallelMap(z.servers, func(s server) reply {
		child, err := p.queryCutAt(ctx, s, requester, z, at)
		return reply{child, err}
	})
	var errs []error
	answered := false
	for _, s := range replies {
		if s.child != nil {
			return s.child, nil
		}
		errs, answered = append(errs, s.err), answered || s.err == nil
	}
	if answered {
		return nil, nil
	}
	return nil, joinFirstErrors(errs)
}

// cutSeenBy asks one server. Where it has both zones it answers for the lower one, whose NS or
// SOA records show it: a zone may have been made without the one or the other.
func (p *Prober) queryCutAt(ctx context.Context, s server, requester Requester, z *zoneServers, at zone.Name) (*nextHop, error) {
	for _, t := range []zone.Type{zone.TypeNS, zone.TypeSOA} {
		q := zone.Question{Name: at, Type: t}
		m, err := p.queryServer(ctx, s, requester, q)
		if errors.Is(err, errNotPublic) {
			return nil, err
		}
		if err == nil && m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
			err = fmt.Errorf("answers %s", rcodeName(m.Rcode))
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s, err)
		}
		q.Type = zone.TypeSOA // for which a referral to the name itself counts
		if child := (responseParser{Question: q, apex: z.apex}).childReferral(m); child != nil {
			return child, nil
		}
		if isZoneApex(m, at) {
			ns := nsTargets(m.Answer, at)
			if slices.Sort(ns); len(ns) == 0 {
				ns = z.serverNames()
			}
			return &nextHop{name: at, zone: at, ns: slices.Compact(ns)}, nil
		}
		if !m.Authoritative {
			return nil, fmt.Errorf("%s: is no authority for %s", s, z.apex)
		}
		if isZoneApex(m, z.apex) {
			return nil, nil // the SOA record names the zone in which the server looked (RFC 2308 section 3)
		}
	}
	return nil, nil
}

// begins says whether a message has an NS or SOA record of a name.
func isZoneApex(m *dns.Msg, at zone.Name) bool {
	return slices.ContainsFunc(slices.Concat(m.Answer, m.Ns), func(rr dns.RR) bool {
		t := rr.Header().Rrtype
		owner, err := zone.ParseName(rr.Header().Name)
		return err == nil && owner == at && (t == dns.TypeNS || t == dns.TypeSOA)
	})
}
