package mailsim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"blitiri.com.ar/go/spf"
	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck/dnsprobe"
	"authd/test/fakedns"
	"authd/zone/dnsdata"
)

// This file has the DNS and the mail receivers of the simulation in sending_test.go.

const (
	simPlatformZone = "p-dns.test"
	simLinkAddress  = "192.0.2.80"
	simMailAddress  = "192.0.2.25"
	simBounceMX     = "mx1.p-dns.test."

	// These apply to the records of customers, in seconds.
	simTTL, simNegativeTTL = 3600, 300
)

// A simDNS holds all zones that authd does not serve.
type simDNS struct {
	servertest.FakeCustomerDNS

	// These affect only authd's checks.
	isBlocked  atomic.Bool  // the node's firewall drops all queries
	silentZone atomic.Value // the apex of a zone whose servers do not answer
	staleZone  atomic.Value // the apex of a zone whose second server has no CNAME or NS records
	platform   atomic.Value // the nameServer for the platform zone; without it, that zone seems empty

	mu      sync.Mutex
	records map[simQuestion][]string
}

type simQuestion struct{ name, rrType string }

type simAnswer struct {
	alias  string // the target of a CNAME record, if the name has one
	values []string
	ttl    uint32
	serial uint32 // of a SOA record
}

func (z *simDNS) add(records ...api.Record) {
	z.mu.Lock()
	defer z.mu.Unlock()
	for _, r := range records {
		q := simQuestion{r.Name, r.Type}
		z.records[q] = append(z.records[q], strings.TrimSuffix(r.Value, "."))
	}
}

func (z *simDNS) remove(records ...api.Record) {
	z.mu.Lock()
	defer z.mu.Unlock()
	for _, r := range records {
		delete(z.records, simQuestion{r.Name, r.Type})
	}
}

// replace makes the given CNAME or TXT record the only one at its name.
func (z *simDNS) replace(name, rrType, value string) {
	z.remove(api.Record{Name: name, Type: "CNAME"}, api.Record{Name: name, Type: "TXT"})
	z.add(api.Record{Name: name, Type: rrType, Value: value})
}

func (z *simDNS) get(name, rrType string) []string {
	z.mu.Lock()
	defer z.mu.Unlock()
	return z.records[simQuestion{name, rrType}]
}

func (z *simDNS) query(q simQuestion) simAnswer {
	if targets := z.get(q.name, "CNAME"); targets != nil {
		return simAnswer{alias: targets[0], ttl: simTTL}
	}
	if values := z.get(q.name, q.rrType); values != nil {
		return simAnswer{values: values, ttl: simTTL}
	}
	return simAnswer{ttl: simNegativeTTL}
}

// isServedByAuthd reports whether name is in the platform zone or in a delegated one.
func (z *simDNS) isServedByAuthd(name string) bool {
	for ; name != ""; _, name, _ = strings.Cut(name, ".") {
		if name == simPlatformZone || z.get(name, "NS") != nil {
			return true
		}
	}
	return false
}

func (z *simDNS) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	if z.isBlocked.Load() {
		return ctx, dnsprobe.ErrTLDUnreachable
	}
	return ctx, nil
}

// Trace answers the queries of authd's DNS checks.
func (z *simDNS) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, err error) {
	for _, q := range r.Questions {
		name := q.Name.Host()
		question := simQuestion{name, dns.TypeToString[uint16(q.Type)]}
		answer := z.query(question)
		authd, ok := z.platform.Load().(nameServer)
		if ok && strings.HasSuffix(name, "."+simPlatformZone) {
			answer = authd.query(question)
		}
		view := dnsprobe.ServerView{
			Server:  "ns.provider.example/192.0.2.1",
			Outcome: dnsprobe.OutcomeNXDomain,
			TTL:     answer.ttl,
		}
		if answer.alias != "" {
			view.Outcome = dnsprobe.OutcomeUnqueriedZone
			view.Aliases = []dnsdata.Name{servertest.MustName(answer.alias)}
		} else if z.isServedByAuthd(name) || name == organizationalDomain(name) {
			view.Outcome = dnsprobe.OutcomeNoData
		}
		for _, value := range answer.values {
			rr := dnsprobe.RR{Type: q.Type, Value: value, TXTStrings: []string{value}}
			rr.Address, _ = netip.ParseAddr(value)
			if q.Type == dnsdata.TypeNS || q.Type == dnsdata.TypeMX {
				rr = dnsprobe.RR{Type: q.Type, Value: value + ".", TargetName: servertest.MustName(value)}
			}
			view.Outcome = dnsprobe.OutcomeRecords
			view.Records = append(view.Records, rr)
		}
		apex := servertest.MustName(organizationalDomain(name))
		trace := dnsprobe.Trace{Question: q, Zone: apex, Views: []dnsprobe.ServerView{view}}
		isAboutDelegation := q.Type == dnsdata.TypeNS || q.Type == dnsdata.TypeDS
		for n := range q.Name.Parent().Suffixes() {
			if ok && isAboutDelegation && z.get(n.Host(), "NS") != nil { // a name below a delegated one
				trace = fakedns.TraceAtAuthd(authd, n, q)
			}
		}
		switch {
		case z.isBlocked.Load(), z.silentZone.Load() == apex.Host():
			trace.Views, trace.ServerFailures = nil, []string{"timeout"}
		case z.staleZone.Load() == apex.Host() && (answer.alias != "" || q.Type == dnsdata.TypeNS):
			trace.Views = append(trace.Views, dnsprobe.ServerView{
				Server:  "ns2.provider.example/192.0.2.2",
				Outcome: dnsprobe.OutcomeNXDomain,
				TTL:     simNegativeTTL,
			})
		}
		traces = append(traces, trace)
	}
	return traces, nil
}

// organizationalDomain returns the last two labels of name.
func organizationalDomain(name string) string {
	labels := strings.Split(name, ".")
	return strings.Join(labels[max(0, len(labels)-2):], ".")
}

// A nameServer returns the reply to a query in wire format.
type nameServer func(query []byte) []byte

func (serve nameServer) querySOA(_ context.Context, _ string, apex dnsdata.Name) (uint32, error) {
	return serve.query(simQuestion{apex.Host(), "SOA"}).serial, nil
}

func (serve nameServer) query(q simQuestion) (answer simAnswer) {
	query, err := new(dns.Msg).SetQuestion(q.name+".", dns.StringToType[q.rrType]).Pack()
	var reply dns.Msg
	if err := cmp.Or(err, reply.Unpack(serve(query))); err != nil {
		panic(err)
	}
	if len(reply.Answer) == 0 {
		reply.Answer = reply.Ns
	}
	for _, rr := range reply.Answer {
		answer.ttl = rr.Header().Ttl
		switch rr := rr.(type) {
		case *dns.CNAME:
			answer.alias = strings.TrimSuffix(rr.Target, ".")
			return answer
		case *dns.TXT:
			answer.values = append(answer.values, strings.Join(rr.Txt, ""))
		case *dns.A:
			answer.values = append(answer.values, rr.A.String())
		case *dns.MX:
			answer.values = append(answer.values, rr.Mx)
		case *dns.NS:
			answer.values = append(answer.values, rr.Ns)
		case *dns.CAA:
			answer.values = append(answer.values, rr.Value)
		case *dns.SOA:
			answer.ttl = min(answer.ttl, rr.Minttl)
			answer.serial = rr.Serial
		}
	}
	return answer
}

// A simReceiver is a mail receiver with its resolver. Its lookups may run concurrently, because
// package dkim verifies each signature of a message in its own goroutine.
type simReceiver struct {
	spf.DNSResolver // nil, because the SPF records need only LookupTXT

	name  string
	authd nameServer
	zones *simDNS

	mu    sync.Mutex                    // guards the entries of cache
	cache map[simQuestion]simCacheEntry // if not nil, it keeps each answer for its whole TTL

	verified sync.Map // the last simVerification of each message that verified
}

// A simVerification is the key record with which a message verified.
type simVerification struct {
	name   string
	values []string
}

type simCacheEntry struct {
	simAnswer
	expiry time.Time
}

func (r *simReceiver) query(q simQuestion) simAnswer {
	r.mu.Lock()
	entry := r.cache[q]
	r.mu.Unlock()
	if time.Now().Before(entry.expiry) {
		return entry.simAnswer
	}
	answer := r.zones.query(q)
	if r.zones.isServedByAuthd(q.name) {
		answer = r.authd.query(q)
	}
	if r.cache != nil {
		r.mu.Lock()
		r.cache[q] = simCacheEntry{answer, time.Now().Add(time.Duration(answer.ttl) * time.Second)}
		r.mu.Unlock()
	}
	return answer
}

// resolve returns the records of a name, following aliases.
func (r *simReceiver) resolve(name, rrType string) []string {
	const maxAliases = 8
	answer := r.query(simQuestion{strings.TrimSuffix(name, "."), rrType})
	for i := 0; answer.alias != "" && i < maxAliases; i++ {
		answer = r.query(simQuestion{answer.alias, rrType})
	}
	return answer.values
}

// LookupTXT implements [spf.DNSResolver].
func (r *simReceiver) LookupTXT(_ context.Context, name string) ([]string, error) {
	return r.resolve(name, "TXT"), nil
}

// checkDKIM requires a valid signature that has relaxed alignment with the From domain.
func (r *simReceiver) checkDKIM(message []byte, from string) error {
	if v, ok := r.verified.Load(string(message)); ok {
		// The same message and record give the same result, so save the CPU time.
		if last := v.(simVerification); slices.Equal(r.resolve(last.name, "TXT"), last.values) {
			return nil
		}
	}
	var record simVerification
	lookup := func(name string) ([]string, error) {
		record = simVerification{name, r.resolve(name, "TXT")}
		return record.values, nil
	}
	results, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{LookupTXT: lookup})
	switch {
	case err != nil:
		return err
	case len(results) == 0:
		return errors.New("the message is unsigned")
	case organizationalDomain(results[0].Domain) != organizationalDomain(from):
		return fmt.Errorf("the signature of %s does not align with %s", results[0].Domain, from)
	case results[0].Err == nil:
		r.verified.Store(string(message), record)
	}
	return results[0].Err
}

// checkReturnPath requires that SPF passes at host, and that bounces reach the platform.
func (r *simReceiver) checkReturnPath(host string) error {
	result, err := spf.CheckHostWithSender(net.ParseIP(simMailAddress),
		"mta.example", "bounce@"+host, spf.WithResolver(r))
	if result != spf.Pass {
		return fmt.Errorf("SPF result for %s = %s (%v), want pass", host, result, err)
	}
	if got := r.resolve(host, "MX"); !slices.Equal(got, []string{simBounceMX}) {
		return fmt.Errorf("MX of %s = %q, want %q", host, got, simBounceMX)
	}
	return nil
}

func (r *simReceiver) checkLinkHost(host string) error {
	if got := r.resolve(host, "A"); !slices.Equal(got, []string{simLinkAddress}) {
		return fmt.Errorf("address of link host %s = %q, want %s", host, got, simLinkAddress)
	}
	return nil
}
