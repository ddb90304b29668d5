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

// slowest is how long a name server may take. Many resolvers then ask another one.
const slowest = time.Second

// working says whether a server answers for its zone over any protocol.
func working(h dnsprobe.ServerHealth) bool { return h.UDP.OK() || h.TCP.OK() }

// silent says whether no question got an answer that this machine could send.
func (z *judged) silent(h dnsprobe.ServerHealth) bool {
	return z.blocked(h, false) && (z.blocked(h, true) || h.TCP.Failure != "") && !h.Private
}

// blocked says whether a server does not answer over a protocol, although this machine gets answers from others.
func (z *judged) blocked(h dnsprobe.ServerHealth, tcp bool) bool {
	reply := h.UDP
	if tcp {
		reply = h.TCP
	}
	return reply.Failure != "" && !reply.NotSent && z.open[dnsprobe.Transport{IPv6: h.Address.Is6(), TCP: tcp}]
}

// fault is something that may be wrong with a name server.
type fault struct {
	code, text, do string
	is             func(h dnsprobe.ServerHealth) bool
}

// servers asks every name server at each address, and judges them.
func (z *judged) servers(ctx context.Context) {
	z.health = dnsprobe.ParallelMap(z.hosts, func(h host) dnsprobe.ServerHealth { return z.ask.CheckServer(ctx, h.name, h.address, z.apex) })
	answering := 0
	for _, h := range z.health { // what answers shows that the way is open
		for tcp, r := range map[bool]dnsprobe.SOAReply{false: h.UDP, true: h.TCP} {
			if r.Failure == "" && !h.Private {
				z.open[dnsprobe.Transport{IPv6: h.Address.Is6(), TCP: tcp}] = true
			}
		}
		if working(h) {
			answering++
		}
	}
	before := len(z.found)
	for _, f := range z.faults() {
		z.judge(f)
	}
	z.behind(ctx)
	z.differentNS()
	if len(z.found) == before {
		z.ok(z.apex, "The name servers of %s answer, at %d addresses.", z.apex.Host(), answering)
	}
}

// faults are what can be wrong with a server, the worst first.
func (z *judged) faults() []fault {
	const start = "Start it, or let queries to port 53 through, over UDP and TCP."
	return []fault{
		{"nameserver_private", "has an address that the Internet does not reach", "Give it a public address.", func(h dnsprobe.ServerHealth) bool { return h.Private }},
		{"server_lame", "is not responsible for the zone (%s)", "Let this server answer for the zone, or take it out of the NS records.",
			func(h dnsprobe.ServerHealth) bool { return instead(h) != "" && instead(h) != "SERVFAIL" }},
		{"server_fails", "answers %s", "Look into the log of this server. Often it could not copy the zone from another one, and its copy has expired.",
			func(h dnsprobe.ServerHealth) bool { return instead(h) == "SERVFAIL" }},
		{"ipv6_dead", "does not answer over IPv6, and answers over IPv4", "Let it answer over IPv6, or remove its AAAA record, also from the glue.",
			func(h dnsprobe.ServerHealth) bool {
				return h.Address.Is6() && z.silent(h) && slices.ContainsFunc(z.health, func(o dnsprobe.ServerHealth) bool { return o.Server == h.Server && o.Address.Is4() && working(o) })
			}},
		{"server_silent", "does not answer", start, z.silent},
		{"truncated_without_tcp", "cuts its answers off over UDP, and does not answer over TCP", "Let TCP queries to port 53 through.",
			func(h dnsprobe.ServerHealth) bool { return h.UDP.Truncated && z.blocked(h, true) }},
		{"edns_dropped", "does not answer questions with EDNS, which all resolvers ask", "Let the firewall pass queries with EDNS (RFC 6891), or update the name server.",
			func(h dnsprobe.ServerHealth) bool { return h.DropsEDNS }},
		{"udp_blocked", "answers over TCP, and not over UDP", "Let UDP queries to port 53 through.", func(h dnsprobe.ServerHealth) bool { return z.blocked(h, false) && h.TCP.Failure == "" }},
		{"tcp_blocked", "answers over UDP, and not over TCP", "Let TCP queries to port 53 through. Receivers need it for long answers.",
			func(h dnsprobe.ServerHealth) bool { return h.UDP.Failure == "" && z.blocked(h, true) }},
		{"server_slow", "takes more than a second to answer", "Find out why this server is slow. Receivers may give up before it answers.",
			func(h dnsprobe.ServerHealth) bool { return working(h) && h.UDP.RTT > slowest }},
	}
}

// instead is what a server answers in place of the zone's SOA record.
func instead(h dnsprobe.ServerHealth) string {
	if h.UDP.Failure == "" && !h.UDP.Truncated {
		return h.UDP.Unexpected
	}
	return h.TCP.Unexpected
}

// judge looks which servers have a fault.
func (z *judged) judge(f fault) {
	var have []dnsprobe.ServerHealth
	for _, h := range z.health {
		if f.is(h) {
			have = append(have, h)
		}
	}
	if len(have) == 0 {
		return
	}
	how := some
	switch {
	case !slices.ContainsFunc(z.health, working):
		how = everybody
	case f.code == "server_slow" || f.code == "tcp_blocked":
		how = later
	}
	text := strings.Replace(f.text, "%s", instead(have[0]), 1)
	at, do := have[0].Address.String(), f.do
	if more := len(have) - 1; more > 0 {
		at += fmt.Sprintf(", and %d more", more)
	}
	if f.code == "server_lame" && customers(have[0].Server) {
		do += " If the domain is new: authd answers for it once its records were found."
	}
	z.add(how, f.code, ResponsibleOperator, z.apex, do, "The name server %s (%s) of %s %s.", have[0].Server.Host(), at, z.apex.Host(), text)
}

// behind finds servers that have older data than others, and still have them after a while. Their serials compare only
// if they have the zone from the same primary.
func (z *judged) behind(ctx context.Context) {
	var newest dnsprobe.ServerHealth
	for _, h := range z.health {
		if h.UDP.OK() && (newest.Server == "" || h.UDP.Primary == newest.UDP.Primary && int32(h.UDP.Serial-newest.UDP.Serial) > 0) {
			newest = h
		}
	}
	older := func(h dnsprobe.ServerHealth) bool {
		return h.UDP.OK() && h.UDP.Primary == newest.UDP.Primary && int32(newest.UDP.Serial-h.UDP.Serial) > 0
	}
	if !slices.ContainsFunc(z.health, older) || !wait(ctx) {
		return
	}
	for _, h := range z.health {
		if !older(h) {
			continue
		}
		if again := z.ask.CheckServer(ctx, h.Server, h.Address, z.apex); older(again) {
			how := later // other software may copy a zone once an hour
			if customers(h.Server) {
				how = some
			}
			z.add(how, "server_behind", ResponsibleOperator, z.apex, "Find out why this server does not get changes. If it is a node of authd: authd status",
				"The name server %s has old data of %s: serial %d, and others have %d.", place(h.Server, h.Address), z.apex.Host(), again.UDP.Serial, newest.UDP.Serial)
			return
		}
	}
}

// wait gives changes time to reach all servers.
func wait(ctx context.Context) bool {
	select {
	case <-time.After(settle):
		return true
	case <-ctx.Done():
		return false
	}
}

// differentNS compares the zone's own NS records with those of the parent. Many zones differ there, and every receiver
// finds them, so this is only worth a note.
func (z *judged) differentNS() {
	at := slices.IndexFunc(z.health, func(h dnsprobe.ServerHealth) bool { return len(h.NS) > 0 })
	if len(z.ns) == 0 || at < 0 {
		return
	}
	own := z.health[at].NS
	only := func(a, b []zone.Name) []zone.Name {
		return slices.DeleteFunc(slices.Clone(a), func(n zone.Name) bool { return slices.Contains(b, n) })
	}
	note := "The zone %s lists name servers for %s that the zone itself does not: %s. Its owner should remove those that are old."
	names := only(z.ns, own)
	if more := only(own, z.ns); len(more) > 0 {
		note, names = "The zone %s does not list all name servers of %s: %s is missing. Its owner should add the NS records.", more
	}
	if len(names) > 0 {
		z.notes = append(z.notes, fmt.Sprintf(note, z.parent.Host(), z.apex.Host(), list(names)))
	}
}
