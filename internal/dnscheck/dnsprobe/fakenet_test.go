package dnsprobe

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"authd/test/testnet"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A fakeNetwork is a resolver at 127.0.0.1 and a set of authoritative servers. It uses no sockets
// and no timers, so a query times out if and only if its handler drops the response.
type fakeNetwork struct {
	t        *testing.T
	handlers map[string]handler // by IP address
}

// loopbackNetworks is the allowlist that lets a Prober query the test servers.
var loopbackNetworks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// A handler fills in m, the response to q.
type handler func(m *dns.Msg, q dns.Question, tcp bool)

// startServers returns a network that serves each address with its handler, over UDP and TCP.
func startServers(t *testing.T, handlers map[string]handler) *fakeNetwork {
	return &fakeNetwork{t: t, handlers: handlers}
}

// exchange implements [Config.Exchange].
func (w *fakeNetwork) exchange(_ context.Context, proto string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	h, ok := w.handlers[to.Addr().String()]
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	m := new(dns.Msg).SetReply(q)
	h(m, q.Question[0], proto == "tcp")
	if m.Rcode == rcodeNoResponse {
		return nil, os.ErrDeadlineExceeded
	}
	wire, err := m.Copy().Pack() // Pack may write to records that handlers share
	if err != nil {
		return nil, err
	}
	response := new(dns.Msg)
	return response, response.Unpack(wire)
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

func mustName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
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
	return testnet.AuthoritativeHandler(records...)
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
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
		Exchange:        w.exchange,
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
	qtype, err := dnsdata.ParseType(t)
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
