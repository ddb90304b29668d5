package dnsprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/internal/parallel"
	"authd/zone"
	"authd/zone/dnsdata"
)

// IsBogus reports whether validating resolvers cannot resolve q even though its servers answer: a
// resolver returns SERVFAIL, but succeeds with checking disabled (RFC 4035, section 3.2.2). For a
// DS question it also reports true if validated DS records exist, because authd does not sign zones.
// And it does so if a signed zone denies a delegation that it has.
// It returns an error if no resolver answers.
func (p *Prober) IsBogus(ctx context.Context, q zone.Question) (bool, error) {
	err := validateQuestion(q)
	if err == nil && isPrivateQuestion(q) {
		err = privateNameError(q.Name)
	}
	if err != nil {
		return false, fmt.Errorf("check DNSSEC status: %w", err)
	}
	if p.config.Stub.zoneOf(q.Name) != "" {
		return false, nil // resolvers do not know stub zones
	}
	resolvers, err := p.responsiveResolvers()
	if err != nil {
		return false, fmt.Errorf("check DNSSEC status of %s: %w", q, err)
	}
	var errs []error
	for _, to := range resolvers {
		bogus, err := p.isBogusAt(ctx, query{serverAddr: to, name: q.Name, qtype: uint16(q.Type), recursionDesired: true})
		if bogus {
			return true, nil
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("resolver: %w", err))
		}
	}
	if len(errs) < len(resolvers) {
		return false, nil
	}
	return false, fmt.Errorf("check DNSSEC status of %s: %w", q, joinFirstErrors(errs))
}

// isBogusAt is like [Prober.IsBogus] for the one resolver that c names.
func (p *Prober) isBogusAt(ctx context.Context, c query) (bool, error) {
	m, _, err := p.exchange(ctx, c)
	switch {
	case err != nil:
		return false, err
	case m.Rcode == dns.RcodeServerFailure:
		return p.failsValidation(ctx, c)
	case m.Rcode == dns.RcodeNameError:
		return p.deniesOwnDelegation(ctx, c.name, m), nil
	}
	return c.qtype == dns.TypeDS && hasDS(m) && m.AuthenticatedData, checkRcode(m)
}

// failsValidation reports whether a resolver has answered c with SERVFAIL because of validation,
// and not because of an error of its own. For that, the resolver must fail again when asked again,
// and must answer in the same zone with checking disabled.
//
// systemd-resolved caches an answer that it got with checking disabled, and gives it to all later
// queries, so the fault would seem repaired. Most faults affect a whole zone, so we disable checking
// for a random sibling instead, if that fails too. Otherwise we do so last.
func (p *Prober) failsValidation(ctx context.Context, c query) (bool, error) {
	var err error // of the first query that got no regular response; later ones are not sent
	fails := func(c query, checkingDisabled bool) bool {
		if err != nil {
			return false
		}
		c.checkingDisabled = checkingDisabled
		var m *dns.Msg
		if m, _, err = p.exchange(ctx, c); err != nil {
			return false
		}
		if m.Rcode == dns.RcodeServerFailure && !checkingDisabled {
			return true
		}
		err = checkRcode(m)
		return false
	}
	answersUnchecked := func(c query) bool { return !fails(c, true) && err == nil }

	sibling := c
	sibling.qtype = dns.TypeCNAME // so that the resolver follows no wildcard's alias
	sibling.name, _ = randomSibling(c.name)
	var isBogus bool
	if sibling.name != "" && fails(sibling, false) {
		isBogus = answersUnchecked(sibling) && fails(c, false)
	} else {
		isBogus = fails(c, false) && answersUnchecked(c)
	}
	if !isBogus || err != nil {
		return false, err
	}
	// A resolver that also fails for the test name is itself broken. One that refuses it is not.
	c.name, c.qtype = p.config.DNSSECTestName, dns.TypeSOA
	m, _, err := p.exchange(ctx, c)
	return err == nil && m.Rcode != dns.RcodeServerFailure, err
}

// deniesOwnDelegation is called after a resolver has denied that name exists. It reports whether
// the cause is a faulty signed zone, which delegates name, but whose NSEC record there omits the
// type NS (RFC 6840, section 4.4). Resolvers that have cached this record deny all names in the
// child zone (RFC 8198), and the others find them bogus. It asks the zone's own servers, because
// the resolver's denial may also just be older than the delegation.
func (p *Prober) deniesOwnDelegation(ctx context.Context, name dnsdata.Name, denial *dns.Msg) bool {
	for apex := range name.Parent().Suffixes() {
		if !isZoneApex(denial, apex) {
			continue
		}
		referral, _ := p.queryWithSignatures(ctx, Requester{}, apex, name)
		return referral != nil && slices.ContainsFunc(referral.Ns, func(rr dns.RR) bool {
			nsec, ok := rr.(*dns.NSEC)
			return ok && len(nsTargets(referral.Ns, ownerOf(rr))) > 0 && !slices.Contains(nsec.TypeBitMap, dns.TypeNS)
		}) && p.mayHaveDS(ctx, apex)
	}
	return false
}

// silentResolverTTL is how long lookups avoid a silent resolver, unless it is probed again.
const silentResolverTTL = 2 * time.Minute

// ProbeResolvers asks every resolver for [Config.DNSSECTestName], and reports whether any sets the AD
// bit. The error names each resolver that has failed, even if another one validates.
//
// Each wait for a silent resolver costs a check several seconds, so later lookups avoid those that
// did not respond. One that responds with an error stays in use, because it may answer for other
// names, and be the only one that validates.
func (p *Prober) ProbeResolvers(ctx context.Context) (validates bool, err error) {
	resolvers, err := p.Resolvers()
	if err != nil {
		return false, err
	}
	var sawAD atomic.Bool
	errs := parallel.MapLimit(resolvers, maxParallelQueries, func(to netip.AddrPort) error {
		c := query{serverAddr: to, name: p.config.DNSSECTestName, qtype: dns.TypeSOA, recursionDesired: true}
		m, _, err := p.exchange(ctx, c)
		p.silentResolvers.put(to, err != nil, silentResolverTTL)
		if err == nil {
			err = checkRcode(m)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", to.Addr(), err)
		}
		if m.AuthenticatedData {
			sawAD.Store(true)
		}
		return nil
	})
	return sawAD.Load(), errors.Join(errs...)
}

func hasDS(m *dns.Msg) bool {
	return slices.ContainsFunc(m.Answer, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeDS })
}

// maxNSECProbeServers limits the servers that [Prober.queryWithSignatures] tries until one answers.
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
func (p *Prober) NSECDenialTTL(
	ctx context.Context, requester Requester, apex, name dnsdata.Name,
) (time.Duration, error) {
	randomName, err := randomSibling(name)
	if err != nil || apex == "" || !randomName.In(apex) || isPrivateName(apex) {
		return 0, nil // name has no valid sibling that may be queried
	}
	ctx, _, release := ensureBudget(ctx)
	defer release()
	// Wildcards have no NS records, so this query always gets a negative answer.
	m, err := p.queryWithSignatures(ctx, requester, apex, randomName)
	if m == nil {
		return 0, err
	}
	if ttl := nsecRangeTTL(m, randomName); ttl > 0 && p.mayHaveDS(ctx, apex) {
		return ttl, nil
	}
	return 0, nil
}

// queryWithSignatures asks the servers of the zone at apex for the NS records of name, with the DO
// bit. It returns nil if none answers. An error means that the query could not be sent.
func (p *Prober) queryWithSignatures(
	ctx context.Context, requester Requester, apex, name dnsdata.Name,
) (*dns.Msg, error) {
	ctx, budget, release := ensureBudget(ctx)
	defer release()
	z, err := p.enclosingZone(ctx, apex)
	if err != nil {
		return nil, err
	}
	for _, s := range p.pickServers(z.servers, maxNSECProbeServers) {
		isForbidden := s.port == 0 && p.isForbiddenAddr(s.address)
		if isForbidden || budget.isSilent(s.address) {
			continue
		}
		m, _, err := p.exchange(ctx, query{
			serverAddr: netip.AddrPortFrom(s.address, cmp.Or(s.port, p.config.ServerPort)),
			name:       name,
			qtype:      dns.TypeNS,
			requester:  requester,
			dnssecOK:   true,
		})
		if err == nil || isNotSent(err) {
			return m, err
		}
	}
	return nil, nil
}

// mayHaveDS reports whether the parent zone has a DS record for apex. It also returns true if the
// lookup fails.
func (p *Prober) mayHaveDS(ctx context.Context, apex dnsdata.Name) bool {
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
func nsecRangeTTL(m *dns.Msg, randomName dnsdata.Name) time.Duration {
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
