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

// A fakeNetwork is a resolver and a set of authoritative servers on loopback addresses, all on the
// same port.
type fakeNetwork struct {
	t          *testing.T
	port       uint16
	resolverIP string // IP address
}

// loopbackNetworks is the allowlist that lets a Prober query the test servers.
var loopbackNetworks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// A handler fills in m, the response to q.
type handler func(m *dns.Msg, q dns.Question, tcp bool)

// startServers serves each address with its handler, on one port over both UDP and TCP.
func startServers(t *testing.T, handlers map[string]handler) *fakeNetwork {
	t.Helper()
	for range 20 {
		if port, ok := tryStartServers(t, handlers); ok {
			return &fakeNetwork{t: t, port: port, resolverIP: "127.0.0.1"}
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

const rcodeNoResponse = 4095 // a handler sets this RCODE to drop the response

func mustRR(text string) dns.RR {
	record, err := dns.NewRR(text)
	if err != nil {
		panic(err)
	}
	return record
}

const soaTextAfterOwner = " 300 IN SOA ns.customer.test. mail.customer.test. 1 2 3 4 5"

func mustName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

func negativeAnswerHandler(rcode int) handler {
	return func(m *dns.Msg, q dns.Question, tcp bool) {
		m.Rcode, m.Authoritative = rcode, true
		m.Ns = append(m.Ns, mustRR("customer.test."+soaTextAfterOwner))
	}
}

// authoritativeHandler returns a handler that serves the given records authoritatively.
func authoritativeHandler(records ...string) handler {
	return zonetest.AuthoritativeHandler(records...)
}

// resolverHandler returns a handler that acts as a resolver with the given NS and address records.
// Other queries get a negative answer with the SOA record of the closest zone.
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
			ns, ok := r.(*dns.NS)
			if ok && dns.IsSubDomain(ns.Hdr.Name, name) &&
				(nearest == nil || len(ns.Hdr.Name) > len(nearest.Header().Name)) {
				nearest = ns
			}
		}
		if len(m.Answer) == 0 {
			if nearest == nil {
				rootZone(m, q, tcp)
				return
			}
			m.Ns = []dns.RR{mustRR(nearest.Header().Name + soaTextAfterOwner)}
		}
	}
}

func (w *fakeNetwork) newProber(options ...func(*Config)) *Prober {
	w.t.Helper()
	c := Config{
		Resolvers:       []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(w.resolverIP), w.port)},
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

// mustQuestion parses text such as "TXT k1._domainkey.customer.test".
func mustQuestion(text string) zone.Question {
	t, name, _ := strings.Cut(text, " ")
	qtype, err := zone.ParseType(t)
	if err != nil {
		panic(err)
	}
	return zone.Question{Name: mustName(name), Type: qtype}
}

// summary formats the view on one line, such as "k1.p-dns.test. → ours".
func (v ServerView) summary() string {
	var b strings.Builder
	for _, a := range v.Aliases {
		b.WriteString(a.String() + " → ")
	}
	b.WriteString(v.Outcome.String())
	for _, r := range v.Records {
		b.WriteString(" " + r.String())
	}
	if v.FromWildcardOrDNAME {
		b.WriteString(" (synthesized)")
	}
	return b.String()
}

// viewSummaries returns the sorted summaries of all views, including duplicates.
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
