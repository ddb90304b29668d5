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

// ServerHealth describes how one name server answers for a zone over UDP and TCP.
type ServerHealth struct {
	Server  zone.Name
	Address netip.Addr
	// AddressIsPrivate is set if the server was not queried because its address is not public.
	AddressIsPrivate bool
	UDP, TCP         SOAReply
	// DropsEDNS is set if the server answers UDP queries only when they do not use EDNS (RFC 6891).
	DropsEDNS bool
	// NS lists the zone's name servers according to this server.
	NS []zone.Name
}

// An SOAReply is the result of querying one server for a zone's SOA record.
type SOAReply struct {
	// Failure describes why no response arrived. It is empty if one did.
	Failure string
	// NotSent is set if this host could not send the query, because it has no route or the check's
	// budget is exhausted.
	NotSent bool
	// UnexpectedResponse describes a response without the SOA record, such as "REFUSED". It is
	// empty if the record was returned.
	UnexpectedResponse string
	// Truncated is set if the response had the TC bit, so that a client must retry over TCP.
	Truncated bool
	Primary   zone.Name // MNAME field of the SOA record
	Serial    uint32
	RTT       time.Duration // lowest round-trip time of all attempts
}

// OK reports whether the server returned the SOA record.
func (r SOAReply) OK() bool { return r.Failure == "" && r.UnexpectedResponse == "" && !r.Truncated }

const (
	// maxSOAQueryAttempts limits the queries to an unresponsive server. A retry covers packet loss.
	maxSOAQueryAttempts = 2
	// slowResponseThreshold is the round-trip time from which a query is repeated, in case the
	// delay was transient.
	slowResponseThreshold = 500 * time.Millisecond
)

// CheckServer queries the server with the given name and address for the zone at apex, over both
// UDP and TCP.
func (p *Prober) CheckServer(ctx context.Context, name zone.Name, addr netip.Addr, apex zone.Name) ServerHealth {
	h := ServerHealth{Server: name, Address: addr}
	if p.isForbiddenAddr(addr) {
		h.AddressIsPrivate = true
		return h
	}
	c := query{serverAddr: netip.AddrPortFrom(addr, p.config.ServerPort), name: apex, qtype: dns.TypeSOA}
	ParallelMap([]string{"udp", "tcp"}, func(proto string) bool {
		if proto == "tcp" {
			h.TCP = p.querySOA(ctx, proto, c, maxSOAQueryAttempts)
			return true
		}
		h.UDP = p.querySOA(ctx, proto, c, maxSOAQueryAttempts)
		noEDNS := c
		noEDNS.noEDNS = true
		switch {
		case h.UDP.NotSent:
		case h.UDP.UnexpectedResponse == rcodeName(dns.RcodeFormatError): // the server predates EDNS; resolvers fall back
			h.UDP = p.querySOA(ctx, proto, noEDNS, maxSOAQueryAttempts)
		case h.UDP.Failure != "":
			// Retry with EDNS afterwards, so that packet loss is not mistaken for an EDNS problem.
			if plain := p.querySOA(ctx, proto, noEDNS, 1); plain.Failure == "" {
				retry := p.querySOA(ctx, proto, c, maxSOAQueryAttempts)
				h.DropsEDNS = retry.Failure != ""
				h.UDP = choose(h.DropsEDNS, plain, retry)
			}
		}
		return true
	})
	if h.UDP.OK() || h.TCP.OK() {
		c.qtype = dns.TypeNS
		if m, err := p.exchange(ctx, c); err == nil && m.Authoritative {
			h.NS = nsTargets(m.Answer, apex)
			slices.Sort(h.NS)
		}
	}
	return h
}

func choose[T any](cond bool, a, b T) T {
	if cond {
		return a
	}
	return b
}

// querySOA sends c over one protocol. It retries after a failure, a slow response or SERVFAIL, up
// to the given number of attempts.
func (p *Prober) querySOA(ctx context.Context, proto string, c query, attempts int) (r SOAReply) {
	for range attempts {
		m, rtt, err := p.sendOnce(ctx, proto, c)
		if err != nil {
			if r.RTT == 0 { // otherwise keep the earlier response
				r = SOAReply{Failure: err.Error(), NotSent: ctx.Err() != nil || isNotSent(err)}
			}
			if r.NotSent {
				return r
			}
			continue
		}
		rtt = min(rtt, cmp.Or(r.RTT, rtt))
		r = SOAReply{Truncated: m.Truncated, RTT: rtt}
		if !m.Truncated {
			r.Primary, r.Serial, r.UnexpectedResponse = parseSOA(m)
		}
		if rtt < slowResponseThreshold && r.UnexpectedResponse != rcodeName(dns.RcodeServerFailure) { // SERVFAIL may be transient
			return r
		}
	}
	return r
}

// A Transport is a combination of IP version and transport protocol. The zero value is UDP over
// IPv4.
type Transport struct{ IPv6, TCP bool }

// ProbeTransports queries the root servers to find out which transports work from this host. If a
// middlebox answers in place of the root servers, intercepted describes its response. Later calls
// skip an address family for which no transport works.
func (p *Prober) ProbeTransports(ctx context.Context) (working map[Transport]bool, intercepted string) {
	transports := []Transport{{false, false}, {false, true}, {true, false}, {true, true}}
	replies := ParallelMap(transports, func(transport Transport) (best SOAReply) {
		var servers []netip.Addr
		for _, a := range p.config.Roots {
			if a.Is6() == transport.IPv6 && len(servers) < maxRootsPerTransport {
				servers = append(servers, a)
			}
		}
		best.Failure = "no root server has an address in this address family"
		for _, r := range ParallelMap(servers, func(a netip.Addr) SOAReply {
			c := query{serverAddr: netip.AddrPortFrom(a, p.config.ServerPort), name: zone.Root, qtype: dns.TypeSOA}
			return p.querySOA(ctx, choose(transport.TCP, "tcp", "udp"), c, maxSOAQueryAttempts)
		}) {
			if r.OK() || best.Failure != "" {
				best = r
			}
		}
		return best
	})
	working = map[Transport]bool{}
	for i, r := range replies {
		working[transports[i]] = r.OK()
		intercepted = cmp.Or(intercepted, r.UnexpectedResponse)
	}
	p.ipv4Unreachable.Store(!working[Transport{}] && !working[Transport{TCP: true}])
	p.ipv6Unreachable.Store(!working[Transport{IPv6: true}] && !working[Transport{IPv6: true, TCP: true}])
	return working, intercepted
}

// isFamilyUnreachable reports whether [Prober.ProbeTransports] found that this host gets no
// responses from the address family of a.
func (p *Prober) isFamilyUnreachable(a netip.Addr) bool {
	if a.Is6() {
		return p.ipv6Unreachable.Load()
	}
	return p.ipv4Unreachable.Load()
}

// maxRootsPerTransport limits the root servers that are queried to test one transport.
const maxRootsPerTransport = 3

// DSMatchesDNSKEY reports whether a DS record of the zone matches one of its DNSKEY records. If
// none does, validating resolvers reject all of the zone's answers (RFC 4035, section 5.2). It
// returns an error if either RRset cannot be queried.
func (p *Prober) DSMatchesDNSKEY(ctx context.Context, apex zone.Name) (bool, error) {
	var found [2][]dns.RR
	for i, t := range []uint16{dns.TypeDS, dns.TypeDNSKEY} {
		_, a := p.resolveIteratively(ctx, zone.Question{Name: apex, Type: zone.Type(t)})
		if a.err != nil {
			return false, a.err
		}
		found[i] = a.rawResponse.Answer
	}
	for _, dsRecord := range found[0] {
		ds, ok := dsRecord.(*dns.DS)
		if !ok {
			continue
		}
		for _, keyRecord := range found[1] {
			key, ok := keyRecord.(*dns.DNSKEY)
			if !ok || key.KeyTag() != ds.KeyTag {
				continue
			}
			if computed := key.ToDS(ds.DigestType); computed == nil || strings.EqualFold(computed.Digest, ds.Digest) { // nil means an unsupported digest type
				return true, nil
			}
		}
	}
	return false, nil
}
