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

// Health is how one server answers for a zone, over UDP and over TCP.
type ServerHealth struct {
	Server  zone.Name
	Address netip.Addr
	// Private: it is not asked, because the Internet does not reach its address.
	Private  bool
	UDP, TCP SOAReply
	// Plain: over UDP, it answers only questions without EDNS (RFC 6891).
	DropsEDNS bool
	// NS are the zone's name servers, as this server has them.
	NS []zone.Name
}

// Reply is what a server answers for the SOA record of a zone.
type SOAReply struct {
	// Silent is why there is no answer; empty: there is one.
	Failure string
	// Unsent: this machine could not send the question. It has no route, or the check has cost too much already.
	NotSent bool
	// Instead is what the server answers in place of the record; empty: the record is there.
	Unexpected string
	// Cut: the answer is cut off, so the client has to ask over TCP.
	Truncated bool
	Primary   zone.Name // of the SOA record
	Serial    uint32
	RTT       time.Duration // the quickest answer of some
}

// Good says whether the record came.
func (r SOAReply) OK() bool { return r.Failure == "" && r.Unexpected == "" && !r.Truncated }

const (
	// tries is how often a server is asked that does not answer: packets get lost.
	maxAttempts = 2
	// slow is when an answer took so long that the server is asked once more.
	slowResponseThreshold = 500 * time.Millisecond
)

// Health asks a server for a zone, over both protocols.
func (p *Prober) CheckServer(ctx context.Context, name zone.Name, addr netip.Addr, apex zone.Name) ServerHealth {
	h := ServerHealth{Server: name, Address: addr}
	if p.isForbiddenAddr(addr) {
		h.Private = true
		return h
	}
	c := query{to: netip.AddrPortFrom(addr, p.config.ServerPort), name: apex, qtype: dns.TypeSOA}
	ParallelMap([]string{"udp", "tcp"}, func(proto string) bool {
		if proto == "tcp" {
			h.TCP = p.querySOA(ctx, proto, c, maxAttempts)
			return true
		}
		h.UDP = p.querySOA(ctx, proto, c, maxAttempts)
		noEDNS := c
		noEDNS.noEDNS = true
		switch {
		case h.UDP.NotSent:
		case h.UDP.Unexpected == rcodeName(dns.RcodeFormatError): // it is older than EDNS, and resolvers know what to do
			h.UDP = p.querySOA(ctx, proto, noEDNS, maxAttempts)
		case h.UDP.Failure != "":
			// One lost packet more or less must not decide.
			if plain := p.querySOA(ctx, proto, noEDNS, 1); plain.Failure == "" {
				retry := p.querySOA(ctx, proto, c, maxAttempts)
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

// reply asks over one protocol, again if nothing comes.
func (p *Prober) querySOA(ctx context.Context, proto string, c query, attempts int) (r SOAReply) {
	for range attempts {
		m, rtt, err := p.sendOnce(ctx, proto, c)
		if err != nil {
			if r.RTT == 0 { // otherwise an earlier answer counts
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
			r.Primary, r.Serial, r.Unexpected = parseSOA(m)
		}
		if rtt < slowResponseThreshold && r.Unexpected != rcodeName(dns.RcodeServerFailure) { // which may be of the moment
			return r
		}
	}
	return r
}

// Path is a way on which questions leave this machine.
type Transport struct{ IPv6, TCP bool }

// Paths are those on which this machine gets answers at all: the root servers are asked. Instead is what somebody
// answers in their place; empty: nobody does. Later calls leave out a family of addresses that leads nowhere.
func (p *Prober) ProbeTransports(ctx context.Context) (working map[Transport]bool, intercepted string) {
	transports := []Transport{{false, false}, {false, true}, {true, false}, {true, true}}
	replies := ParallelMap(transports, func(transport Transport) (best SOAReply) {
		var servers []netip.Addr
		for _, a := range p.config.Roots {
			if a.Is6() == transport.IPv6 && len(servers) < maxRootsPerTransport {
				servers = append(servers, a)
			}
		}
		best.Failure = "there is no such server"
		for _, r := range ParallelMap(servers, func(a netip.Addr) SOAReply {
			c := query{to: netip.AddrPortFrom(a, p.config.ServerPort), name: zone.Root, qtype: dns.TypeSOA}
			return p.querySOA(ctx, choose(transport.TCP, "tcp", "udp"), c, maxAttempts)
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
		intercepted = cmp.Or(intercepted, r.Unexpected)
	}
	p.noIPv4.Store(!working[Transport{}] && !working[Transport{TCP: true}])
	p.noIPv6.Store(!working[Transport{IPv6: true}] && !working[Transport{IPv6: true, TCP: true}])
	return working, intercepted
}

// closed says whether this machine gets no answers from addresses of this family.
func (p *Prober) isFamilyUnreachable(a netip.Addr) bool {
	if a.Is6() {
		return p.noIPv6.Load()
	}
	return p.noIPv4.Load()
}

// maxPathServers is how many root servers are asked on each way.
const maxRootsPerTransport = 3

// Keyed says whether a DS record of a zone fits one of its keys. Where none does, resolvers that validate refuse all
// answers (RFC 4035 section 5.2). It fails where nobody has the records.
func (p *Prober) DSMatchesDNSKEY(ctx context.Context, apex zone.Name) (bool, error) {
	var found [2][]dns.RR
	for i, t := range []uint16{dns.TypeDS, dns.TypeDNSKEY} {
		_, a := p.resolveIteratively(ctx, zone.Question{Name: apex, Type: zone.Type(t)})
		if a.err != nil {
			return false, a.err
		}
		found[i] = a.message.Answer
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
			if computed := key.ToDS(ds.DigestType); computed == nil || strings.EqualFold(computed.Digest, ds.Digest) { // nil: nobody here knows this digest
				return true, nil
			}
		}
	}
	return false, nil
}
