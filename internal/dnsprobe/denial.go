package dnsprobe

import (
	"cmp"
	"context"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
)

// maxNSECProbeServers limits the servers that [Prober.NSECDenialTTL] tries until one answers.
const maxNSECProbeServers = 3

// NSECDenialTTL returns how long resolvers may deny the existence of a name that was just added to
// the zone at apex, even if they were never queried for it. Validating resolvers cache the NSEC
// records of a signed zone and synthesize negative answers for all names in their ranges
// (aggressive negative caching, RFC 8198).
//
// NSECDenialTTL queries a random sibling of name, which may be any name below apex. It ignores
// minimally covering NSEC records (RFC 4470), which deny only the queried name, and NSEC3 records,
// which resolvers seldom use in this way.
//
// It also returns 0 if no server answers a query with the DO bit, because then no resolver has the
// zone's signatures, and if the parent has no DS record, because then no resolver trusts them. An
// error means that the query could not be sent.
func (p *Prober) NSECDenialTTL(ctx context.Context, requester Requester, apex, name zone.Name) (time.Duration, error) {
	randomName, err := randomSibling(name)
	if err != nil || apex == "" || !randomName.In(apex) || isPrivateName(apex) {
		return 0, nil // name has no valid sibling that may be queried
	}
	ctx, budget, release := ensureBudget(ctx)
	defer release()
	z, err := p.enclosingZone(ctx, apex)
	if err != nil {
		return 0, err
	}
	for _, s := range p.pickServers(z.servers, maxNSECProbeServers) {
		isForbidden := s.port == 0 && p.isForbiddenAddr(s.address)
		if isForbidden || budget.isSilent(s.address) {
			continue
		}
		to := netip.AddrPortFrom(s.address, cmp.Or(s.port, p.config.ServerPort))
		// Wildcards have no NS records, so this query always gets a negative answer.
		m, err := p.exchange(ctx, query{
			serverAddr: to,
			name:       randomName,
			qtype:      dns.TypeNS,
			requester:  requester,
			dnssecOK:   true,
		})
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

// mayHaveDS reports whether the parent zone has a DS record for apex. It also returns true if the
// lookup fails.
func (p *Prober) mayHaveDS(ctx context.Context, apex zone.Name) bool {
	if p.config.Stub.zoneOf(apex) != "" {
		return true
	}
	m, err := p.resolve(ctx, apex, dns.TypeDS)
	return err != nil || hasDS(m)
}

// randomLabelPrefixLen is the number of leading characters of a random label that identify an NSEC
// record generated for that label. Online signers alter the end of the label.
const randomLabelPrefixLen = 12

// nsecRangeTTL returns how long the NSEC records in m deny names other than randomName: the lowest
// of their TTLs, the SOA record's TTL and its MINIMUM field (RFC 2308, section 5). It returns 0 if
// they deny no other names.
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
