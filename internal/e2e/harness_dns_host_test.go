package e2e

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
)

// freeDNS is a DNS host that gives names away. All customers here are at it. Another of its addresses answers for the zones above them, and as a
// resolver.
type freeDNS struct {
	port int

	mu      sync.Mutex // guards records
	records map[string][]dns.RR
}

const (
	freeHost    = "ns1.free.example."
	freeAddress = "127.0.0.2"
	aboveHost   = "ns1.above.example."
)

func startFreeDNS(t *testing.T, port int) *freeDNS {
	t.Helper()
	f := &freeDNS{port: port, records: map[string][]dns.RR{}}
	f.add(t, freeHost, "A", freeAddress)
	f.add(t, aboveHost, "A", "127.0.0.1")
	handler := dns.HandlerFunc(f.answer)
	for _, at := range []string{loopback(port), net.JoinHostPort(freeAddress, strconv.Itoa(port))} {
		socket, err := net.ListenPacket("udp", at)
		if err != nil {
			t.Fatal(err)
		}
		listener, err := net.Listen("tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range []*dns.Server{{PacketConn: socket, Handler: handler}, {Listener: listener, Handler: handler}} {
			go s.ActivateAndServe()
			t.Cleanup(func() { s.Shutdown() })
		}
	}
	return f
}

func (f *freeDNS) add(t *testing.T, name, kind, value string) {
	t.Helper()
	r, err := dns.NewRR(fmt.Sprintf("%s 60 IN %s %s", dns.Fqdn(name), kind, value))
	if err != nil {
		t.Fatal(err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.records[r.Header().Name] = append(f.records[r.Header().Name], r)
}

// addAll adds what authd asks the customer of a domain to add.
func (f *freeDNS) addAll(t *testing.T, d *api.Domain) {
	t.Helper()
	for _, r := range d.Records {
		value := r.Value
		if r.Type == "CNAME" || r.Type == "NS" {
			value = dns.Fqdn(value)
		}
		f.add(t, r.Name, r.Type, value)
	}
}

func (f *freeDNS) answer(w dns.ResponseWriter, q *dns.Msg) {
	m := new(dns.Msg).SetReply(q)
	m.Authoritative, m.RecursionAvailable = !q.RecursionDesired, q.RecursionDesired
	name, kind := strings.ToLower(q.Question[0].Name), q.Question[0].Qtype
	labels := dns.SplitDomainName(name)
	apex := dns.Fqdn(strings.Join(labels[max(0, len(labels)-2):], "."))
	f.mu.Lock()
	all := f.records[name]
	f.mu.Unlock()
	for _, r := range all {
		if r.Header().Rrtype == kind || r.Header().Rrtype == dns.TypeCNAME {
			m.Answer = append(m.Answer, r)
		}
	}
	host := freeHost
	if len(labels) < 2 {
		host = aboveHost
	}
	record := func(kind string) dns.RR {
		r, _ := dns.NewRR(apex + " 60 IN " + kind) // both are right
		return r
	}
	switch {
	case len(m.Answer) > 0:
	case kind == dns.TypeNS && len(labels) <= 2:
		m.Answer = append(m.Answer, record("NS "+host))
	case kind == dns.TypeSOA && name == apex:
		m.Answer = append(m.Answer, record("SOA "+host+" h.free.example. 1 60 60 60 60"))
	default:
		m.Ns = append(m.Ns, record("SOA "+host+" h.free.example. 1 60 60 60 60"))
	}
	if o := q.IsEdns0(); o != nil {
		m.SetEdns0(1232, false)
	}
	w.WriteMsg(m)
}
