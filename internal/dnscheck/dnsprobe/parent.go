package dnsprobe

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"authd/internal/parallel"
	"authd/zone"
	"authd/zone/dnsdata"
)

// maxGlueAddresses limits the glue addresses that are accepted from a parent zone and then queried.
const maxGlueAddresses = 32

// CheckDelegation queries each server of the parent zone for the NS records, glue and DS records of
// apex, and then queries each glue address for the zone itself. It returns an error only if the
// parent zone or its servers cannot be found.
func (p *Prober) CheckDelegation(ctx context.Context, apex dnsdata.Name) (zone.ParentView, error) {
	ctx, _, release := ensureBudget(ctx)
	defer release()
	view, err := p.lookupDelegation(ctx, apex)
	if err != nil {
		return view, err
	}
	var addresses []netip.Addr
	for _, s := range view.Servers {
		for _, g := range s.Glue {
			if !slices.Contains(addresses, g.Address) && len(addresses) < maxGlueAddresses {
				addresses = append(addresses, g.Address)
			}
		}
	}
	view.Hosts = parallel.MapLimit(addresses, maxParallelQueries, func(a netip.Addr) zone.ParentHost {
		return p.QueryZoneHost(ctx, a, apex)
	})
	return view, nil
}

// ResolversCannotReach reports whether the resolvers get answers from the parent zone of apex, but
// none from apex itself. It asks for random names, which no cache has. Call it only once the zone
// is delegated, or the resolvers would remember that it does not exist.
//
// False proves nothing, because a resolver may be inside the firewall, or have its own view.
func (p *Prober) ResolversCannotReach(ctx context.Context, apex dnsdata.Name) bool {
	inParent, err := randomSibling(apex)
	if err != nil {
		return false
	}
	inZone, err := apex.Child(inParent.FirstLabel())
	if err != nil {
		return false
	}
	fails := func(name dnsdata.Name) bool {
		_, err := p.resolve(ctx, name, dns.TypeTXT)
		return err != nil
	}
	// The second try is for a resolver that was restarting, or waiting for one dead server.
	return fails(inZone) && !fails(inParent) && fails(inZone) && ctx.Err() == nil
}

// lookupDelegation is like [Prober.CheckDelegation], but does not query the glue addresses and
// leaves the result's Hosts empty.
func (p *Prober) lookupDelegation(ctx context.Context, apex dnsdata.Name) (zone.ParentView, error) {
	q := zone.Question{Name: apex, Type: dnsdata.TypeNS}
	if err := validateQuestion(q); err != nil {
		return zone.ParentView{}, fmt.Errorf("query parent zone: %w", err)
	}
	var view zone.ParentView
	for range 2 {
		parent, err := p.zoneToQuery(ctx, q)
		if err != nil {
			return zone.ParentView{}, fmt.Errorf("find parent zone of %s: %w", apex, err)
		}
		view.Parent = parent.apex
		view.Servers = parallel.MapLimit(parent.servers, maxParallelQueries, func(s server) zone.ParentServer {
			return p.queryDelegation(ctx, s, parent.apex, apex)
		})
		hasAnswered := func(s zone.ParentServer) bool { return s.QueryProblem == "" }
		if !parent.fromCache || slices.ContainsFunc(view.Servers, hasAnswered) {
			break
		}
		p.evictZone(ctx, parent) // its servers may have changed
	}
	return view, nil
}

// queryDelegation returns the delegation of apex according to s, a server of the parent zone.
func (p *Prober) queryDelegation(ctx context.Context, s server, parent, apex dnsdata.Name) zone.ParentServer {
	result := zone.ParentServer{Server: s.String()}
	lookup := func(t dnsdata.Type) (*dns.Msg, answer) {
		q := zone.Question{Name: apex, Type: t}
		m, err := p.queryServer(ctx, s, Requester{}, q)
		if err != nil {
			return nil, answer{err: err}
		}
		a := responseParser{Question: q, apex: parent, prober: p}.parse(m)
		if a.nextHop != nil {
			a.err = fmt.Errorf("refers to %s instead of answering for %s", a.nextHop.childZone, parent)
		}
		return m, a
	}
	m, a := lookup(dnsdata.TypeNS)
	if !a.isUsable() {
		result.QueryProblem = a.err.Error()
		return result
	}
	ns := nsTargets(slices.Concat(m.Answer, m.Ns), apex)
	if m.Authoritative && len(ns) > 0 {
		result.ServesChildZone = true
		return result
	}
	// The DS record lives on the parent side of the zone cut (RFC 4035, section 3.1.4.1).
	dsResponse, ds := lookup(dnsdata.TypeDS)
	if !ds.isUsable() {
		result.QueryProblem = "DS query: " + ds.err.Error()
		return result
	}
	ns = sortedSet(ns)
	result.NS, result.Glue = ns, extractGlue(m.Extra, ns)
	for _, rr := range dsResponse.Answer {
		if record, ok := rr.(*dns.DS); ok && ds.view.Outcome == OutcomeRecords {
			result.DS = append(result.DS, formatDS(record))
		}
	}
	slices.Sort(result.DS)
	return result
}

// formatDS returns the RDATA of ds in presentation format, as it is entered at a registrar.
func formatDS(ds *dns.DS) string {
	return fmt.Sprintf("%d %d %d %s", ds.KeyTag, ds.Algorithm, ds.DigestType, strings.ToUpper(ds.Digest))
}

// ValidDSRecords queries the signing server at addr for the zone's DNSKEY and CDS records. It
// returns the RDATA of every DS record that matches a key-signing key, with SHA-256 digests first
// because registrars expect those. The preferred result is the one that the server publishes as
// CDS, or "" if there is none.
func (p *Prober) ValidDSRecords(
	ctx context.Context, addr netip.Addr, apex dnsdata.Name,
) (valid []string, preferred string, err error) {
	s := server{name: apex, address: addr}
	m, err := p.queryServer(ctx, s, Requester{}, zone.Question{Name: apex, Type: dnsdata.Type(dns.TypeDNSKEY)})
	if err != nil {
		return nil, "", err
	}
	cdsResponse, err := p.queryServer(ctx, s, Requester{}, zone.Question{Name: apex, Type: dnsdata.Type(dns.TypeCDS)})
	if err != nil {
		return nil, "", err
	}
	for _, digest := range []uint8{dns.SHA256, dns.SHA384, dns.SHA1} {
		for _, rr := range m.Answer {
			if key, ok := rr.(*dns.DNSKEY); ok && key.Flags&dns.SEP != 0 {
				if ds := key.ToDS(digest); ds != nil {
					valid = append(valid, formatDS(ds))
				}
			}
		}
	}
	if len(valid) == 0 {
		return nil, "", fmt.Errorf("%s does not sign %s: it has no DNSKEY record", addr, apex.Host())
	}
	for _, rr := range cdsResponse.Answer {
		if cds, ok := rr.(*dns.CDS); ok && slices.Contains(valid, formatDS(&cds.DS)) {
			preferred = formatDS(&cds.DS)
		}
	}
	return valid, preferred, nil
}

// extractGlue returns the addresses of the given name servers in records, sorted and without
// duplicates.
func extractGlue(records []dns.RR, servers []dnsdata.Name) []zone.Glue {
	var all []zone.Glue
	for _, rr := range records {
		name := ownerOf(rr)
		if !slices.Contains(servers, name) || len(all) == maxGlueAddresses {
			continue
		}
		if a := addressOf(rr); a.IsValid() {
			all = append(all, zone.Glue{Name: name, Address: a})
		}
	}
	slices.SortFunc(all, func(a, b zone.Glue) int {
		return cmp.Or(strings.Compare(string(a.Name), string(b.Name)), a.Address.Compare(b.Address))
	})
	return slices.Compact(all)
}

// addressOf returns the address in an A or AAAA record, or the zero address for other types.
func addressOf(rr dns.RR) (address netip.Addr) {
	switch rr := rr.(type) {
	case *dns.A:
		address, _ = netip.AddrFromSlice(rr.A.To4())
	case *dns.AAAA:
		address, _ = netip.AddrFromSlice(rr.AAAA.To16())
	}
	return address
}

// QueryZoneHost queries addr for the SOA record of apex and reports its primary server, its serial,
// and when its signature expires.
func (p *Prober) QueryZoneHost(ctx context.Context, addr netip.Addr, apex dnsdata.Name) zone.ParentHost {
	host := zone.ParentHost{Address: addr}
	if p.isForbiddenAddr(addr) {
		host.QueryProblem = errNotPublic.Error()
		return host
	}
	m, lostUDP, err := p.exchange(ctx, query{
		serverAddr: netip.AddrPortFrom(addr, p.config.ServerPort),
		name:       apex,
		qtype:      dns.TypeSOA,
		dnssecOK:   true,
	})
	host.LostUDP = lostUDP
	switch {
	case err != nil:
		host.QueryProblem = err.Error()
	case m.Rcode == dns.RcodeServerFailure:
		host.QueryProblem = "answers SERVFAIL"
	default:
		host.Primary, host.Answer = parseSOA(m)
		for _, rr := range m.Answer {
			if soa, ok := rr.(*dns.SOA); ok {
				host.Serial = soa.Serial
			}
			if s, ok := rr.(*dns.RRSIG); ok && s.TypeCovered == dns.TypeSOA {
				host.SignedUntil = max(host.SignedUntil, int64(s.Expiration))
			}
		}
	}
	return host
}

// parseSOA returns the primary server of the SOA record in m. If m is not an authoritative answer
// with an SOA record, unexpected describes it.
func parseSOA(m *dns.Msg) (primary dnsdata.Name, unexpected string) {
	switch {
	case m.Rcode != dns.RcodeSuccess:
		return "", rcodeName(m.Rcode)
	case !m.Authoritative:
		return "", "not authoritative"
	}
	for _, rr := range m.Answer {
		if soa, ok := rr.(*dns.SOA); ok {
			if name, err := dnsdata.ParseName(soa.Ns); err == nil {
				return name, ""
			}
		}
	}
	return "", "no SOA record"
}
