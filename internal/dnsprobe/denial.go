package dnsprobe

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
)

// denialServers is how many servers of a zone are asked at most until one answers.
const maxNSECProbeServers = 3

// Denial says for how long resolvers may deny a name that is new in a zone, although nobody asked them for it before; 0: they
// ask the zone's servers. A resolver that validates keeps the NSEC records of a signed zone. Each of them says that there is
// no name between two others, so the resolver doesn't ask for such a name (RFC 8198).
//
// beside is any name in the zone. Denial asks for a made-up name next to it. Some servers make an NSEC record for each answer,
// which denies only that very name (RFC 4470): those records do no harm. Resolvers seldom use NSEC3 records in this way, so
// these don't count.
//
// If no server answers a question for signatures, no resolver has signatures of the zone. If the zone above has no DS record for
// it, no resolver trusts them. So that is 0, too. An error says that the question was not asked.
func (p *Prober) NSECDenialTTL(ctx context.Context, requester Requester, apex, name zone.Name) (time.Duration, error) {
	randomName, err := randomSibling(name)
	if err != nil || apex == "" || !randomName.In(apex) || p.isOffLimits(apex) {
		return 0, nil // there is no room for another name
	}
	ctx, _, release := ensureBudget(ctx)
	defer release()
	z, err := p.enclosingZone(ctx, apex)
	if err != nil {
		return 0, err
	}
	for _, s := range p.pickServers(z.servers, maxNSECProbeServers) {
		if s.port == 0 && p.isForbiddenAddr(s.address) {
			continue
		}
		to := netip.AddrPortFrom(s.address, cmp.Or(s.port, p.config.ServerPort))
		// No wildcard has NS records, so the answer says that there are none.
		m, err := p.exchange(ctx, query{to: to, name: randomName, qtype: dns.TypeNS, requester: requester, dnssecOK: true})
		if err == nil {
			ttl := nsecRangeTTL(m, randomName)
			if ttl > 0 && !p.mayHaveDS(ctx, apex) {
				ttl = 0
			}
			return ttl, nil
		}
		if isNotSent(err) {
			return 0, err
		}
	}
	return 0, nil
}

// trusted says whether the zone above one has a DS record for it. If nobody says, it may have.
func (p *Prober) mayHaveDS(ctx context.Context, apex zone.Name) bool {
	if p.config.Stub.zoneOf(apex) != "" {
		return true
	}
	m, err := p.resolve(ctx, apex, dns.TypeDS)
	return err != nil || slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeDS })
}

// madeUpStart is how much of a made-up label an NSEC record has that was made for it. Servers change the label's end.
const randomLabelPrefixLen = 12

// denies is for how long the NSEC records in an answer deny other names than the made-up one: the least of their TTL, the SOA
// record's TTL and its last number (RFC 2308 section 5).
func nsecRangeTTL(m *dns.Msg, randomName zone.Name) time.Duration {
	prefix := randomName.String()[:randomLabelPrefixLen]
	ttl, found := ^uint32(0), false
	for _, rr := range m.Ns {
		switch rr := rr.(type) {
		case *dns.SOA:
			ttl = min(ttl, rr.Hdr.Ttl, rr.Minttl)
		case *dns.NSEC:
			if strings.Contains(strings.ToLower(rr.Hdr.Name+" "+rr.NextDomain), prefix) {
				return 0
			}
			ttl, found = min(ttl, rr.Hdr.Ttl), true
		}
	}
	if !found {
		return 0
	}
	return time.Duration(ttl) * time.Second
}
