package dnsprobe

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/zonetest"
)

// world is a small Internet on loopback: a resolver and the servers of zones,
// all on one port.
type fakeNetwork struct {
	t        *testing.T
	port     uint16
	resolver string // its address
}

// onLoopback is what a prober must be told to ask there.
var loopbackNetworks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// handler answers the one question of a message.
type handler func(m *dns.Msg, q dns.Question, tcp bool)

// start serves each address with its handler, on the same port over UDP and TCP.
func startServers(t *testing.T, handlers map[string]handler) *fakeNetwork {
	t.Helper()
	for range 20 {
		if port, ok := tryStartServers(t, handlers); ok {
			return &fakeNetwork{t: t, port: port, resolver: "127.0.0.1"}
		}
	}
	t.Fatal("no port is free on all addresses")
	return nil
}

func tryStartServers(t *testing.T, handlers map[string]handler) (uint16, bool) {
	var port uint16
	var servers []*dns.Server
	for address, h := range handlers {
		serve := dns.HandlerFunc(func(w dns.ResponseWriter, r *dns.Msg) {
			m := new(dns.Msg)
			m.SetReply(r)
			_, tcp := w.RemoteAddr().(*net.TCPAddr)
			h(m, r.Question[0], tcp)
			if m.Rcode != rcodeNoResponse {
				w.WriteMsg(m)
			}
		})
		packets, err := net.ListenPacket("udp", fmt.Sprintf("%s:%d", address, port))
		if err != nil {
			break
		}
		servers = append(servers, &dns.Server{PacketConn: packets, Handler: serve})
		port = packets.LocalAddr().(*net.UDPAddr).AddrPort().Port()
		stream, err := net.Listen("tcp", fmt.Sprintf("%s:%d", address, port))
		if err != nil {
			break
		}
		servers = append(servers, &dns.Server{Listener: stream, Handler: serve})
	}
	if len(servers) != 2*len(handlers) {
		for _, s := range servers {
			if s.PacketConn != nil {
				s.PacketConn.Close()
			} else {
				s.Listener.Close()
			}
		}
		return 0, false
	}
	for _, s := range servers {
		started := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		go s.ActivateAndServe()
		<-started
		t.Cleanup(func() { s.Shutdown() })
	}
	return port, true
}

const rcodeNoResponse = 4095 // a code that no handler sends: no answer at all

func mustRR(text string) dns.RR {
	record, err := dns.NewRR(text)
	if err != nil {
		panic(err)
	}
	return record
}

const soaSuffix = " 300 IN SOA ns.customer.test. mail.customer.test. 1 2 3 4 5"

func mustName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

func negativeHandler(rcode int) handler {
	return func(m *dns.Msg, q dns.Question, tcp bool) {
		m.Rcode, m.Authoritative = rcode, true
		m.Ns = append(m.Ns, mustRR("customer.test."+soaSuffix))
	}
}

// authority answers from the records of some zones.
func authoritativeHandler(records ...string) handler {
	return zonetest.AuthoritativeHandler(records...)
}

// hosts is what a resolver knows: NS and address records, and of all else what is above it.
func resolverHandler(records ...string) handler {
	rootZone := authoritativeHandler(append(records, ". 60 IN SOA a.root.test. m.root.test. 1 2 3 4 5")...)
	return func(m *dns.Msg, q dns.Question, tcp bool) {
		m.RecursionAvailable = true
		name := strings.ToLower(q.Name)
		var nearest dns.RR
		for _, text := range records {
			r := mustRR(text)
			if r.Header().Rrtype == q.Qtype && strings.EqualFold(r.Header().Name, name) {
				m.Answer = append(m.Answer, r)
			}
			if ns, ok := r.(*dns.NS); ok && dns.IsSubDomain(ns.Hdr.Name, name) && (nearest == nil || len(ns.Hdr.Name) > len(nearest.Header().Name)) {
				nearest = ns
			}
		}
		if len(m.Answer) == 0 {
			if nearest == nil {
				rootZone(m, q, tcp)
				return
			}
			m.Ns = []dns.RR{mustRR(nearest.Header().Name + soaSuffix)}
		}
	}
}

func (w *fakeNetwork) newProber(options ...func(*Config)) *Prober {
	w.t.Helper()
	c := Config{
		Resolvers:       []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(w.resolver), w.port)},
		Timeout:         300 * time.Millisecond,
		ServerPort:      w.port,
		AllowedNetworks: loopbackNetworks,
	}
	for _, f := range options {
		f(&c)
	}
	p, err := New(c)
	if err != nil {
		w.t.Fatal(err)
	}
	return p
}

// question reads "TXT k1._domainkey.customer.test".
func mustQuestion(text string) zone.Question {
	t, name, _ := strings.Cut(text, " ")
	qtype, err := zone.ParseType(t)
	if err != nil {
		panic(err)
	}
	return zone.Question{Name: mustName(name), Type: qtype}
}

// text is a view on one line: "k1.p-dns.test. → ours".
func (v ServerView) summary() string {
	var b strings.Builder
	for _, a := range v.Aliases {
		b.WriteString(a.String() + " → ")
	}
	b.WriteString(v.Outcome.String())
	for _, r := range v.Records {
		b.WriteString(" " + r.String())
	}
	if v.Synthesized {
		b.WriteString(" (synthesized)")
	}
	return b.String()
}

// views are those of a trace, sorted, each as often as it was seen.
func (t Trace) viewSummaries() (all []string) {
	for _, v := range t.Views {
		all = append(all, v.summary())
	}
	slices.Sort(all)
	return all
}

func mustTrace(t testing.TB, p *Prober, r TraceRequest) []Trace {
	t.Helper()
	traces, err := p.Trace(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return traces
}
