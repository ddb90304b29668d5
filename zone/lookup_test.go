package zone

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// The query path must not allocate, whatever the outcome of the lookup.
func TestLookupDoesNotAllocate(t *testing.T) {
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	p.Records = []dnsdata.RRset{mustRRset(t, "www.send.customer.test", dnsdata.TypeCNAME, 300, "mx1.p.example."),
		mustRRset(t, "*.w.send.customer.test", dnsdata.TypeTXT, 300, "x"),
		mustRRset(t, "sub.send.customer.test", dnsdata.TypeNS, 300, "ns1.p.example.")}
	idx := newTestIndex(t, p, cnamePlan(t, otherDomainID))
	for _, c := range []struct {
		name    string
		t       dnsdata.Type
		outcome Outcome
	}{
		{"2511-abcdef._domainkey.send.customer.test", dnsdata.TypeTXT, OutcomeFound},
		{"k1." + otherDomainID + ".dkim.p.example", dnsdata.TypeTXT, OutcomeFound},
		{"send.customer.test", dnsdata.TypeNS, OutcomeFound},
		{"send.customer.test", dnsdata.TypeMX, OutcomeFound},
		{"send.customer.test", dnsdata.TypeSOA, OutcomeFound},
		{"www.send.customer.test", dnsdata.TypeA, OutcomeFound},
		{"a.w.send.customer.test", dnsdata.TypeTXT, OutcomeFound},
		{"bounce.old.send.customer.test", dnsdata.TypeMX, OutcomeNXDomain},
		{"x.sub.send.customer.test", dnsdata.TypeA, OutcomeReferral},
		{"_domainkey.send.customer.test", dnsdata.TypeTXT, OutcomeNoData},
		{"nothing.send.customer.test", dnsdata.TypeA, OutcomeNXDomain},
		{"x." + otherDomainID + ".dkim.p.example", dnsdata.TypeTXT, OutcomeNXDomain},
		{"elsewhere.test", dnsdata.TypeA, OutcomeRefused},
	} {
		q := newParsedQuery(t, c.name, c.t)
		res := new(lookupResult)
		buffer := make([]byte, 0, MaxTCPSize)
		allocations := testing.AllocsPerRun(100, func() {
			idx.lookup(q, res)
			appendRecordSections(appendQuestion(buffer, q), 0, res, MaxUDPSize)
		})
		if allocations != 0 || res.outcome != c.outcome {
			t.Errorf("lookup(%s %s): %v allocations, outcome %d; want 0 allocations, outcome %d",
				c.name, c.t, allocations, res.outcome, c.outcome)
		}
	}
}

// newParsedQuery returns a query for the given name and type, as the parser would produce it.
func newParsedQuery(t testing.TB, text string, typ dnsdata.Type) *parsedQuery {
	q := &parsedQuery{qname: []byte(mustParseName(t, text)), qtype: typ, class: classIN}
	q.questionEnd = headerSize + len(q.qname) + 4
	return q
}

// appendQuestion appends the header and question of a reply to q.
func appendQuestion(b []byte, q *parsedQuery) []byte {
	b = append(b, 0, 1, 0x80, 0, 0, 1, 0, 0, 0, 0, 0, 0)
	b = append(b, q.qname...)
	return append(b, byte(q.qtype>>8), byte(q.qtype), 0, classIN)
}

// While answers, pools and serials are replaced, a reader must see either the old or the new
// answers, never a mixture and never none.
func TestConcurrentReadersSeeConsistentAnswers(t *testing.T) {
	before := delegatedPlan(t, "send.customer.test", testDomainID)
	after := delegatedPlan(t, "send.customer.test", testDomainID)
	after.Serial = before.Serial + 1
	after.Keys[0].Payload = "v=DKIM1; p="
	plans := []Plan{before, after}
	idx := newTestIndex(t, before)
	versions := [2]Answers{mustRender(t, before), mustRender(t, after)}
	pool := mustRenderPool(t, testPool(t))
	stop := make(chan struct{})
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			q := newParsedQuery(t, "2511-abcdef._domainkey.send.customer.test", dnsdata.TypeTXT)
			res := new(lookupResult)
			for {
				select {
				case <-stop:
					return
				default:
				}
				idx.lookup(q, res)
				if res.outcome != OutcomeFound || res.numAnswerRefs != 1 {
					t.Errorf("lookup outcome = %d, want OutcomeFound with one RRset", res.outcome)
					return
				}
				text := dnsdata.JoinTXTStrings(res.rrsetRefs[0].wire[recordHeaderSize:])
				if text != plans[0].Keys[0].Payload && text != plans[1].Keys[0].Payload {
					t.Errorf("TXT = %q, want the old or the new payload", text)
					return
				}
			}
		})
	}
	for i := range 2000 {
		e := idx.Edit()
		e.Put(versions[i%2], versions[(i+1)%2])
		other := mustRender(t, delegatedPlan(t, fmt.Sprintf("z%d.test", i), fmt.Sprintf("%026d", i)))
		e.Put("", other)
		e.SetPool(1, pool)
		e.SetSerial(1, uint32(i))
		e.Commit()
	}
	close(stop)
	readers.Wait()
}

// newLargeIndex returns an index of n domains, half in each mode, and a query for a DKIM key of
// each.
func newLargeIndex(b testing.TB, n int) (*Index, []*parsedQuery) {
	idx := newTestIndex(b)
	e := idx.Edit()
	var questions []*parsedQuery
	for i := range n {
		id := digitsToDomainID(fmt.Sprintf("%026d", i))
		if i%2 == 0 {
			zone := fmt.Sprintf("send.customer-%d.test", i)
			e.Put("", mustRender(b, delegatedPlan(b, zone, id)))
			questions = append(questions, newParsedQuery(b, "2511-abcdef._domainkey."+zone, dnsdata.TypeTXT))
			continue
		}
		e.Put("", mustRender(b, cnamePlan(b, id)))
		questions = append(questions, newParsedQuery(b, "k2."+id+".dkim.p.example", dnsdata.TypeTXT))
	}
	e.Commit()
	return idx, questions
}

// digitsToDomainID maps decimal digits to base32 letters, which turns a 26-digit number into a
// domain ID.
func digitsToDomainID(text string) string {
	out := []byte(text)
	for i := range out {
		out[i] += 'a' - '0'
	}
	return string(out)
}

func BenchmarkLookup(b *testing.B) {
	idx, questions := newLargeIndex(b, 100_000)
	res := new(lookupResult)
	buffer := make([]byte, 0, MaxUDPSize)
	b.ReportAllocs()
	i := uint32(1)
	for b.Loop() {
		i = i*1664525 + 1013904223 // pick a random domain, to defeat the CPU caches
		q := questions[int(uint64(i)*uint64(len(questions))>>32)]
		idx.lookup(q, res)
		appendRecordSections(appendQuestion(buffer, q), 0, res, MaxUDPSize)
	}
}

// BenchmarkPrefetchedQueryBatch measures the cost per message when full batches are prefetched and
// then answered. Each message is for a random domain.
func BenchmarkPrefetchedQueryBatch(b *testing.B) {
	for _, n := range []int{10, 100_000, 400_000} {
		b.Run(fmt.Sprint(n, " domains"), func(b *testing.B) {
			idx, questions := newLargeIndex(b, n)
			messages := make([][]byte, len(questions))
			for i, q := range questions {
				messages[i] = packTestQuery(b, dnsdata.Name(q.qname).String(), uint16(q.qtype), withEDNS(1232))
			}
			r := NewResponder(idx, "")
			buffer := make([]byte, 0, MaxUDPSize)
			batch := make([][]byte, maxPrefetchBatch)
			remaining := 0
			i := uint32(1)
			b.ReportAllocs()
			for b.Loop() {
				if remaining == 0 {
					for k := range batch {
						i = i*1664525 + 1013904223
						batch[k] = messages[int(uint64(i)*uint64(len(messages))>>32)]
					}
					r.Prefetch(batch)
					remaining = len(batch)
				}
				remaining--
				r.UsePrefetched(remaining)
				r.Reply(buffer, batch[remaining], false)
			}
		})
	}
}

// BenchmarkRenderAndPublishDomain measures rendering and publishing one change. Apart from the
// shards that are copied, its cost must not grow with the number of domains.
func BenchmarkRenderAndPublishDomain(b *testing.B) {
	for _, n := range []int{1_000, 100_000} {
		b.Run(fmt.Sprint(n, " domains"), func(b *testing.B) {
			idx, _ := newLargeIndex(b, n)
			p := cnamePlan(b, digitsToDomainID(fmt.Sprintf("%026d", 77)))
			current := mustRender(b, p)
			b.ReportAllocs()
			for b.Loop() {
				p.Serial++
				next := mustRender(b, p)
				e := idx.Edit()
				e.Put(current, next)
				e.Commit()
				current = next
			}
		})
	}
}

// RFC 9471, section 3.1: "it MUST include all available glue records for the in-domain name servers
// in the additional section". [Render] rejects a delegation whose glue would exceed the lookup
// limits.
func TestRFC9471ReferralIncludesAllGlue(t *testing.T) {
	for _, c := range []struct {
		servers, labels int // labels is the number of labels in each server's name
		wantRejected    bool
	}{
		{1, 100, false},
		{13, 5, false},
		{maxAdditionalHosts, maxFollowedLabels / maxAdditionalHosts, false},
		{maxAdditionalHosts, maxFollowedLabels/maxAdditionalHosts + 1, true},
		{maxAdditionalHosts + 1, 5, true},
	} {
		p := delegatedPlan(t, "customer.test", testDomainID)
		var names []string
		for i := range c.servers {
			names = append(names, fmt.Sprintf("%sns%d.cut.customer.test", strings.Repeat("x.", c.labels-4), i))
			p.Records = append(p.Records, mustRRset(t, names[i], dnsdata.TypeA, 300, "192.0.2.1"),
				mustRRset(t, names[i], dnsdata.TypeAAAA, 300, "2001:db8::1"))
		}
		p.Records = append(p.Records, mustRRset(t, "cut.customer.test", dnsdata.TypeNS, 300, names...),
			mustRRset(t, "alias.customer.test", dnsdata.TypeCNAME, 300, strings.Repeat("y.", 110)+"cut.customer.test"))
		if _, err := Render(p); err != nil || c.wantRejected {
			if !c.wantRejected || err == nil || !strings.Contains(err.Error(), "at most") {
				t.Errorf("Render with %d name servers of %d labels: error = %v, want a limit error = %t",
					c.servers, c.labels, err, c.wantRejected)
			}
			continue
		}
		idx := newTestIndex(t, p)
		for _, name := range []string{"www.cut.customer.test.", "alias.customer.test."} {
			m := replyFromIndex(t, idx, packTestQuery(t, name, dns.TypeA), true)
			if len(m.Ns) != c.servers || len(m.Extra) != 2*c.servers || m.Truncated {
				t.Errorf("%s: referral to %d name servers of %d labels has %d addresses, TC %t; want two per server and no TC", name, c.servers, c.labels, len(m.Extra), m.Truncated)
			}
		}
	}
}
