package e2e

import (
	"encoding/xml"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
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

// cloudZone is a hosted zone at Amazon Route 53. The tests of the agent have one that keeps more of Amazon's rules.
type cloudZone struct {
	apex string
	room int

	mu   sync.Mutex // guards sets
	sets map[string]cloudSet
}

type cloudSet struct {
	Name, Type string
	TTL        int64
	Values     []struct{ Value string } `xml:"ResourceRecords>ResourceRecord"`
}

func newCloudZone(apex string, room int) *cloudZone {
	z := &cloudZone{apex: apex, room: room, sets: map[string]cloudSet{}}
	for _, kind := range []string{"NS", "SOA"} {
		z.sets[apex+" "+kind] = cloudSet{Name: apex, Type: kind, TTL: 900, Values: []struct{ Value string }{{"ns-1.awsdns-01.test. h.test. 1 7200 900 1209600 86400"}}}
	}
	return z
}

// has says whether Route 53 answers for names that contain a text.
func (z *cloudZone) has(text string) bool {
	z.mu.Lock()
	defer z.mu.Unlock()
	for name := range z.sets {
		if strings.Contains(name, text) {
			return true
		}
	}
	return false
}

func (z *cloudZone) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	z.mu.Lock()
	defer z.mu.Unlock()
	const change = "<ChangeInfo><Id>/change/C1</Id><Status>INSYNC</Status><SubmittedAt>2026-01-02T15:04:05Z</SubmittedAt></ChangeInfo>"
	w.Header().Set("Content-Type", "text/xml")
	switch {
	case strings.Contains(r.URL.Path, "/hostedzonelimit/"):
		fmt.Fprintf(w, "<GetHostedZoneLimitResponse><Limit><Type>MAX_RRSETS_BY_ZONE</Type><Value>%d</Value></Limit><Count>%d</Count></GetHostedZoneLimitResponse>", z.room, len(z.sets))
	case strings.Contains(r.URL.Path, "/change/"):
		fmt.Fprintf(w, "<GetChangeResponse>%s</GetChangeResponse>", change)
	case r.Method == http.MethodGet:
		out := struct {
			XMLName     xml.Name   `xml:"ListResourceRecordSetsResponse"`
			Sets        []cloudSet `xml:"ResourceRecordSets>ResourceRecordSet"`
			IsTruncated bool
			MaxItems    int
		}{Sets: slices.Collect(maps.Values(z.sets)), MaxItems: 300}
		_ = xml.NewEncoder(w).Encode(out) // an error: the agent ended
	default:
		z.accept(w, r, change)
	}
}

// accept makes all changes of a request, or none.
func (z *cloudZone) accept(w http.ResponseWriter, r *http.Request, done string) {
	var in struct {
		Changes []struct {
			Action string
			Set    cloudSet `xml:"ResourceRecordSet"`
		} `xml:"ChangeBatch>Changes>Change"`
	}
	err := xml.NewDecoder(r.Body).Decode(&in)
	next := maps.Clone(z.sets)
	for _, c := range in.Changes {
		if next[c.Set.Name+" "+c.Set.Type] = c.Set; c.Action == "DELETE" {
			delete(next, c.Set.Name+" "+c.Set.Type)
		}
	}
	if err != nil || len(next) > z.room && len(next) > len(z.sets) {
		w.WriteHeader(http.StatusBadRequest)
		fmt.Fprintf(w, "<InvalidChangeBatch><Messages><Message>room for %d records: %v</Message></Messages></InvalidChangeBatch>", z.room, err)
		return
	}
	z.sets = next
	fmt.Fprintf(w, "<ChangeResourceRecordSetsResponse>%s</ChangeResourceRecordSetsResponse>", done)
}
