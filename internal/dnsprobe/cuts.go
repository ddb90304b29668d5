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
const maxLabels = 16

// Cuts gives the zones that begin below a name and point to another: those apexes that are
// above the name, or the name itself, from above. The servers of the zone above each label say
// so, so that no zone can pretend to be a part of the one above. One server that shows a cut is
// enough. It fails where nobody could be asked: then there may be one.
func (p *Prober) ZoneCuts(ctx context.Context, by Requester, name, below zone.Name) ([]zone.Name, error) {
	if below == "" || name == below || !name.In(below) || name.NumLabels()-below.NumLabels() > maxLabels {
		return nil, fmt.Errorf("looking for zone cuts: %s is not 1 to %d labels below %s", name, maxLabels, below)
	}
	if p.private(name) {
		return nil, fmt.Errorf("looking for zone cuts: %w", errPrivate(name))
	}
	ctx, _, end := effortOf(ctx)
	defer end()
	z, err := p.zoneOf(ctx, below)
	if err != nil {
		return nil, fmt.Errorf("looking for zone cuts below %s: %w", below, err)
	}
	var labels []zone.Name // from name up
	for at := name; at != below; at = at.Parent() {
		labels = append(labels, at)
	}
	var cuts []zone.Name
	for referred := 0; len(labels) > 0; {
		at := labels[len(labels)-1]
		lower, err := p.cutAt(ctx, by, z, at)
		if err != nil {
			return nil, fmt.Errorf("looking for a zone cut at %s: %w", at, err)
		}
		if lower == nil || lower.zone == at {
			labels = labels[:len(labels)-1]
		}
		if lower == nil {
			continue
		}
		if lower.zone != below && lower.zone.In(below) {
			cuts = append(cuts, lower.zone)
		}
		if len(labels) == 0 {
			break // who answers there does not matter
		}
		if referred++; referred > maxLabels+maxReferred {
			return nil, fmt.Errorf("looking for a zone cut at %s: too many referrals", at)
		}
		if z, err = p.referred(ctx, lower); err != nil {
			return nil, fmt.Errorf("looking for a zone cut below %s: %w", lower.zone, err)
		}
	}
	return cuts, nil
}

// cutAt asks all servers of a zone whether another one begins at a name, or above it; nil:
// none does.
func (p *Prober) cutAt(ctx context.Context, by Requester, z *cut, at zone.Name) (*hop, error) {
	type reply struct {
		lower *hop
		err   error
	}
	all := ParallelMap(z.servers, func(s server) reply {
		lower, err := p.cutSeenBy(ctx, s, by, z, at)
		return reply{lower, err}
	})
	var causes []error
	answered := false
	for _, s := range all {
		if s.lower != nil {
			return s.lower, nil
		}
		causes, answered = append(causes, s.err), answered || s.err == nil
	}
	if answered {
		return nil, nil
	}
	return nil, join(causes)
}

// cutSeenBy asks one server. Where it has both zones it answers for the lower one, whose NS or
// SOA records show it: a zone may have been made without the one or the other.
func (p *Prober) cutSeenBy(ctx context.Context, s server, by Requester, z *cut, at zone.Name) (*hop, error) {
	for _, t := range []zone.Type{zone.TypeNS, zone.TypeSOA} {
		q := zone.Question{Name: at, Type: t}
		m, err := p.askFor(ctx, s, by, q)
		if errors.Is(err, errNotPublic) {
			return nil, err
		}
		if err == nil && m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
			err = fmt.Errorf("answers %s", rcodeText(m.Rcode))
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s, err)
		}
		q.Type = zone.TypeSOA // for which a referral to the name itself counts
		if lower := (reading{Question: q, apex: z.apex}).lower(m); lower != nil {
			return lower, nil
		}
		if begins(m, at) {
			ns := targets(m.Answer, at)
			if slices.Sort(ns); len(ns) == 0 {
				ns = z.names()
			}
			return &hop{name: at, zone: at, ns: slices.Compact(ns)}, nil
		}
		if !m.Authoritative {
			return nil, fmt.Errorf("%s: is no authority for %s", s, z.apex)
		}
		if begins(m, z.apex) {
			return nil, nil // the SOA record names the zone in which the server looked (RFC 2308 section 3)
		}
	}
	return nil, nil
}

// begins says whether a message has an NS or SOA record of a name.
func begins(m *dns.Msg, at zone.Name) bool {
	return slices.ContainsFunc(slices.Concat(m.Answer, m.Ns), func(rr dns.RR) bool {
		t := rr.Header().Rrtype
		owner, err := zone.ParseName(rr.Header().Name)
		return err == nil && owner == at && (t == dns.TypeNS || t == dns.TypeSOA)
	})
}
