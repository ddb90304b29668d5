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

// A fakeDNSProvider is a free DNS hosting service that serves the zones of all customers in a test.
// On a second address, it also acts as the name server of the parent zones and as a resolver.
type fakeDNSProvider struct {
	port int

	mu      sync.Mutex // guards records
	records map[string][]dns.RR
}

const (
	dnsProviderNameServer = "ns1.free.example."
	dnsProviderAddress    = "127.0.0.2"
	parentNameServer      = "ns1.above.example."
)

func startFakeDNSProvider(t *testing.T, port int) *fakeDNSProvider {
	t.Helper()
	f := &fakeDNSProvider{port: port, records: map[string][]dns.RR{}}
	f.addRecord(t, dnsProviderNameServer, "A", dnsProviderAddress)
	f.addRecord(t, parentNameServer, "A", "127.0.0.1")
	handler := dns.HandlerFunc(f.serveQuery)
	for _, addr := range []string{loopbackAddr(port), net.JoinHostPort(dnsProviderAddress, strconv.Itoa(port))} {
		socket, err := net.ListenPacket("udp", addr)
		if err != nil {
			t.Fatal(err)
		}
		listener, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range []*dns.Server{
			{PacketConn: socket, Handler: handler},
			{Listener: listener, Handler: handler},
		} {
			go s.ActivateAndServe()
			t.Cleanup(func() { s.Shutdown() })
		}
	}
	return f
}

func (f *fakeDNSProvider) addRecord(t *testing.T, name, rrtype, value string) {
	t.Helper()
	r, err := dns.NewRR(fmt.Sprintf("%s 60 IN %s %s", dns.Fqdn(name), rrtype, value))
	if err != nil {
		t.Fatal(err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.records[r.Header().Name] = append(f.records[r.Header().Name], r)
}

// addRequiredRecords adds the records that authd asks the customer of d to publish.
func (f *fakeDNSProvider) addRequiredRecords(t *testing.T, d *api.Domain) {
	t.Helper()
	for _, r := range d.Records {
		value := r.Value
		if r.Type == "CNAME" || r.Type == "NS" {
			value = dns.Fqdn(value)
		}
		f.addRecord(t, r.Name, r.Type, value)
	}
}

func (f *fakeDNSProvider) serveQuery(w dns.ResponseWriter, q *dns.Msg) {
	m := new(dns.Msg).SetReply(q)
	m.Authoritative = !q.RecursionDesired
	m.RecursionAvailable = q.RecursionDesired
	name := strings.ToLower(q.Question[0].Name)
	qtype := q.Question[0].Qtype
	labels := dns.SplitDomainName(name)
	apex := dns.Fqdn(strings.Join(labels[max(0, len(labels)-2):], "."))
	f.mu.Lock()
	records := f.records[name]
	f.mu.Unlock()
	for _, r := range records {
		if r.Header().Rrtype == qtype || r.Header().Rrtype == dns.TypeCNAME {
			m.Answer = append(m.Answer, r)
		}
	}
	host := dnsProviderNameServer
	if len(labels) < 2 {
		host = parentNameServer
	}
	newApexRecord := func(rdata string) dns.RR {
		r, _ := dns.NewRR(apex + " 60 IN " + rdata) // the NS and SOA texts below always parse
		return r
	}
	switch {
	case len(m.Answer) > 0:
	case qtype == dns.TypeNS && len(labels) <= 2:
		m.Answer = append(m.Answer, newApexRecord("NS "+host))
	case qtype == dns.TypeSOA && name == apex:
		m.Answer = append(m.Answer, newApexRecord("SOA "+host+" h.free.example. 1 60 60 60 60"))
	default:
		m.Ns = append(m.Ns, newApexRecord("SOA "+host+" h.free.example. 1 60 60 60 60"))
	}
	if o := q.IsEdns0(); o != nil {
		m.SetEdns0(1232, false)
	}
	w.WriteMsg(m)
}
