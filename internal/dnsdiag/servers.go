package dnsdiag

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// maxResponseTime is how long a name server may take to answer before many resolvers try another.
const maxResponseTime = time.Second

// servesZone reports whether a server answers for its zone over UDP or TCP.
func servesZone(h dnsprobe.ServerHealth) bool { return h.UDP.OK() || h.TCP.OK() }

// isUnresponsive reports whether a public server answered over neither protocol, although UDP works
// from this host.
func (z *zoneChecker) isUnresponsive(h dnsprobe.ServerHealth) bool {
	return z.isTransportBlocked(h, false) && (z.isTransportBlocked(h, true) || h.TCP.Failure != "") && !h.AddressIsPrivate
}

// isTransportBlocked reports whether a server did not answer over TCP (or UDP, if tcp is false),
// although that transport works from this host.
func (z *zoneChecker) isTransportBlocked(h dnsprobe.ServerHealth, tcp bool) bool {
	reply := h.UDP
	if tcp {
		reply = h.TCP
	}
	return reply.Failure != "" && !reply.NotSent && z.workingTransports[dnsprobe.Transport{IPv6: h.Address.Is6(), TCP: tcp}]
}

// A serverFault is a kind of problem that a name server can have, with the test that detects it.
type serverFault struct {
	code, text, remedy string
	affectsServer      func(h dnsprobe.ServerHealth) bool
}

// checkServers queries each address of each name server and reports any faults.
func (z *zoneChecker) checkServers(ctx context.Context) {
	z.serverHealth = dnsprobe.ParallelMap(z.serverAddrs, func(h serverAddr) dnsprobe.ServerHealth { return z.prober.CheckServer(ctx, h.name, h.address, z.apex) })
	answering := 0
	for _, h := range z.serverHealth { // any response proves that its transport works
		for tcp, r := range map[bool]dnsprobe.SOAReply{false: h.UDP, true: h.TCP} {
			if r.Failure == "" && !h.AddressIsPrivate {
				z.workingTransports[dnsprobe.Transport{IPv6: h.Address.Is6(), TCP: tcp}] = true
			}
		}
		if servesZone(h) {
			answering++
		}
	}
	before := len(z.findings)
	for _, f := range z.serverFaults() {
		z.reportFault(f)
	}
	z.checkSerials(ctx)
	z.compareNSRecords()
	if len(z.findings) == before {
		z.addSuccessfulStep(z.apex, "The name servers of %s answer, at %d addresses.", z.apex.Host(), answering)
	}
}

// serverFaults returns the faults to test for, most severe first.
func (z *zoneChecker) serverFaults() []serverFault {
	const startRemedy = "Start the server, or allow UDP and TCP traffic to port 53."
	return []serverFault{
		{"nameserver_private_address", "has an address that is not reachable from the Internet", "Give it a public address.", func(h dnsprobe.ServerHealth) bool { return h.AddressIsPrivate }},
		{"lame_delegation", "is not authoritative for the zone (%s)", "Configure the zone on this server, or delete it from the NS records.",
			func(h dnsprobe.ServerHealth) bool {
				return unexpectedResponse(h) != "" && unexpectedResponse(h) != "SERVFAIL"
			}},
		{"nameserver_servfail", "answers %s", "Check this server's log. A common cause is that zone transfers failed and its copy of the zone expired.",
			func(h dnsprobe.ServerHealth) bool { return unexpectedResponse(h) == "SERVFAIL" }},
		{"ipv6_unreachable", "answers over IPv4 but not over IPv6", "Enable IPv6 on the server, or delete its AAAA record, including the glue record.",
			func(h dnsprobe.ServerHealth) bool {
				return h.Address.Is6() && z.isUnresponsive(h) && slices.ContainsFunc(z.serverHealth, func(o dnsprobe.ServerHealth) bool { return o.Server == h.Server && o.Address.Is4() && servesZone(o) })
			}},
		{"nameserver_unreachable", "does not answer", startRemedy, z.isUnresponsive},
		{"truncated_without_tcp", "truncates its UDP responses and does not answer over TCP", "Allow TCP traffic to port 53.",
			func(h dnsprobe.ServerHealth) bool { return h.UDP.Truncated && z.isTransportBlocked(h, true) }},
		{"edns_dropped", "does not answer EDNS queries, which all resolvers send", "Allow EDNS queries (RFC 6891) through the firewall, or update the name server.",
			func(h dnsprobe.ServerHealth) bool { return h.DropsEDNS }},
		{"udp_blocked", "answers over TCP but not over UDP", "Allow UDP traffic to port 53.", func(h dnsprobe.ServerHealth) bool { return z.isTransportBlocked(h, false) && h.TCP.Failure == "" }},
		{"tcp_blocked", "answers over UDP but not over TCP", "Allow TCP traffic to port 53. Resolvers need it for large responses.",
			func(h dnsprobe.ServerHealth) bool { return h.UDP.Failure == "" && z.isTransportBlocked(h, true) }},
		{"nameserver_slow", "takes more than a second to answer", "Check why this server is slow. Resolvers may time out before it answers.",
			func(h dnsprobe.ServerHealth) bool { return servesZone(h) && h.UDP.RTT > maxResponseTime }},
	}
}

// unexpectedResponse describes what a server returned instead of the zone's SOA record, or returns
// "" if it returned the record or nothing.
func unexpectedResponse(h dnsprobe.ServerHealth) string {
	if h.UDP.Failure == "" && !h.UDP.Truncated {
		return h.UDP.UnexpectedResponse
	}
	return h.TCP.UnexpectedResponse
}

// reportFault adds a finding if any of the zone's servers has the fault f.
func (z *zoneChecker) reportFault(f serverFault) {
	var affected []dnsprobe.ServerHealth
	for _, h := range z.serverHealth {
		if f.affectsServer(h) {
			affected = append(affected, h)
		}
	}
	if len(affected) == 0 {
		return
	}
	level := impactSomeReceivers
	switch {
	case !slices.ContainsFunc(z.serverHealth, servesZone):
		level = impactAllReceivers
	case f.code == "nameserver_slow" || f.code == "tcp_blocked":
		level = impactLatent
	}
	text := strings.Replace(f.text, "%s", unexpectedResponse(affected[0]), 1)
	addr := affected[0].Address.String()
	remedy := f.remedy
	if more := len(affected) - 1; more > 0 {
		addr += fmt.Sprintf(", and %d more", more)
	}
	if f.code == "lame_delegation" && isAuthdServerName(affected[0].Server) {
		remedy += " If the domain is new, authd starts serving it once its DNS records are verified."
	}
	z.addFinding(level, f.code, ResponsibleServerOperator, z.apex, remedy, "The name server %s (%s) of %s %s.", affected[0].Server.Host(), addr, z.apex.Host(), text)
}

// checkSerials reports a server whose SOA serial is still older than the others' after
// propagationGracePeriod. Serials are compared only among servers with the same primary.
func (z *zoneChecker) checkSerials(ctx context.Context) {
	var newest dnsprobe.ServerHealth
	for _, h := range z.serverHealth {
		if h.UDP.OK() && (newest.Server == "" || h.UDP.Primary == newest.UDP.Primary && int32(h.UDP.Serial-newest.UDP.Serial) > 0) {
			newest = h
		}
	}
	older := func(h dnsprobe.ServerHealth) bool {
		return h.UDP.OK() && h.UDP.Primary == newest.UDP.Primary && int32(newest.UDP.Serial-h.UDP.Serial) > 0
	}
	if !slices.ContainsFunc(z.serverHealth, older) || !waitForPropagation(ctx) {
		return
	}
	for _, h := range z.serverHealth {
		if !older(h) {
			continue
		}
		if retry := z.prober.CheckServer(ctx, h.Server, h.Address, z.apex); older(retry) {
			level := impactLatent // other software may refresh a zone only hourly
			if isAuthdServerName(h.Server) {
				level = impactSomeReceivers
			}
			z.addFinding(level, "nameserver_serial_behind", ResponsibleServerOperator, z.apex, "Check why this server does not receive updates. If it is an authd node, run: authd status",
				"The name server %s has an outdated copy of %s: its serial is %d, but other servers have %d.", formatServer(h.Server, h.Address), z.apex.Host(), retry.UDP.Serial, newest.UDP.Serial)
			return
		}
	}
}

// waitForPropagation waits for propagationGracePeriod, so that a change can reach all servers. It
// returns false if ctx is done first.
func waitForPropagation(ctx context.Context) bool {
	select {
	case <-time.After(propagationGracePeriod):
		return true
	case <-ctx.Done():
		return false
	}
}

// compareNSRecords compares the zone's own NS records with the parent's. A difference is common and
// does not break resolution, so it is only a note.
func (z *zoneChecker) compareNSRecords() {
	i := slices.IndexFunc(z.serverHealth, func(h dnsprobe.ServerHealth) bool { return len(h.NS) > 0 })
	if len(z.delegatedNS) == 0 || i < 0 {
		return
	}
	own := z.serverHealth[i].NS
	difference := func(a, b []zone.Name) []zone.Name {
		return slices.DeleteFunc(slices.Clone(a), func(n zone.Name) bool { return slices.Contains(b, n) })
	}
	note := "The zone %s lists name servers for %s that the zone itself does not: %s. Its owner should delete the obsolete NS records."
	names := difference(z.delegatedNS, own)
	if more := difference(own, z.delegatedNS); len(more) > 0 {
		note = "The zone %s does not list these name servers of %s: %s. Its owner should add the NS records."
		names = more
	}
	if len(names) > 0 {
		z.notes = append(z.notes, fmt.Sprintf(note, z.parent.Host(), z.apex.Host(), formatNames(names)))
	}
}
