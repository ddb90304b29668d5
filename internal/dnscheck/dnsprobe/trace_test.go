package dnsprobe

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

// startCustomerZone serves customer.test on two servers, with the records first and second, and
// other.test on a third. It also starts their parent zone and a resolver.
func startCustomerZone(t *testing.T, first, second []string, other ...string) *fakeNetwork {
	return startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("test. 60 IN NS a.nic.test.", "a.nic.test. 60 IN A 127.0.0.5",
			"customer.test. 60 IN NS a.dns.test.", "customer.test. 60 IN NS b.dns.test.",
			"other.test. 60 IN NS c.dns.test.",
			"a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 127.0.0.3", "c.dns.test. 60 IN A 127.0.0.4"),
		"127.0.0.2": authoritativeHandler(append(first, "customer.test."+soaTextAfterOwner)...),
		"127.0.0.3": authoritativeHandler(append(second, "customer.test."+soaTextAfterOwner)...),
		"127.0.0.4": authoritativeHandler(append(other, "other.test."+soaTextAfterOwner)...),
		"127.0.0.5": authoritativeHandler("test."+soaTextAfterOwner, "customer.test. 60 IN NS a.dns.test.",
			"customer.test. 60 IN NS b.dns.test.", "other.test. 60 IN NS c.dns.test."),
	})
}

func TestTraceFollowsAliasChains(t *testing.T) {
	records := []string{
		"k1._domainkey.customer.test. 300 IN CNAME k1.other.test.",
		"k2._domainkey.customer.test. 300 IN CNAME near.customer.test.",
		"near.customer.test. 60 IN CNAME K2.T.p-dns.test.",
		`k3._domainkey.customer.test. 300 IN TXT "v=DKIM1; p=ab" "\"c\\\200"`,
		"away.customer.test. 300 IN CNAME nothing.other.test.", "empty.customer.test. 300 IN CNAME other.test.",
		"round.customer.test. 300 IN CNAME round.other.test.",
		"in.customer.test. 300 IN CNAME db.corp.internal.", "*.wild.customer.test. 300 IN CNAME w.p-dns.test.",
		"old.customer.test. 300 IN DNAME new.other.test.",
		"secret.customer.test. 300 IN A 10.1.2.3", "customer.test. 300 IN MX 10 MX.customer.test.",
	}
	w := startCustomerZone(t, records, records, "k1.other.test. 60 IN CNAME k1.t.p-dns.test.",
		"round.other.test. 60 IN CNAME round.customer.test.",
		`k1.new.other.test. 60 IN TXT "moved"`)
	want := []struct{ question, view string }{
		{"TXT k1._domainkey.customer.test", "k1.other.test. → k1.t.p-dns.test. → ours"},
		{"TXT k2._domainkey.customer.test", "near.customer.test. → k2.t.p-dns.test. → ours"},
		{"TXT k3._domainkey.customer.test", `records TXT "v=DKIM1; p=ab" "\"c\\\200"`},
		{"TXT k4._domainkey.customer.test", "NXDOMAIN"},
		{"A k3._domainkey.customer.test", "no data"},
		{"TXT away.customer.test", "nothing.other.test. → NXDOMAIN"},
		{"TXT empty.customer.test", "other.test. → no data"},
		{"TXT round.customer.test", "round.other.test. → CNAME loop"},
		{"A in.customer.test", "db.corp.internal. → unknown"},
		{"A secret.customer.test", "records A (not a public address)"},
		{"MX customer.test", "records MX 10 mx.customer.test."},
		{"CNAME k1._domainkey.customer.test", "records CNAME k1.other.test."},
		{"TXT k1.wild.customer.test", "w.p-dns.test. → ours (synthesized)"},
		{"TXT k1.old.customer.test", "k1.new.other.test. → records TXT \"moved\" (synthesized)"},
		{"NS customer.test", "records NS a.dns.test. NS b.dns.test."},
		{"DS customer.test", "no data"},
	}
	r := TraceRequest{UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")}, DetectWildcards: true}
	for _, q := range want {
		r.Questions = append(r.Questions, mustQuestion(q.question))
	}
	for i, got := range mustTrace(t, w.newProber(), r) {
		views := 2
		if q := got.Question.Type; q == dnsdata.TypeNS || q == dnsdata.TypeDS {
			views = 1 // the parent zone has one server
		}
		if !slices.Equal(got.viewSummaries(), slices.Repeat([]string{want[i].view}, views)) {
			t.Errorf("Trace(%s) views = %q (failures %q), want %d times %q",
				want[i].question, got.viewSummaries(), got.ServerFailures, views, want[i].view)
		}
	}
}

func TestTraceShowsWhichServersDisagree(t *testing.T) {
	w := startCustomerZone(t, []string{"k1.customer.test. 300 IN CNAME mine.p-dns.test."},
		[]string{"k1.customer.test. 300 IN CNAME theirs.p-dns.test."})
	got := mustTrace(t, w.newProber(), TraceRequest{
		Questions:      []zone.Question{mustQuestion("TXT k1.customer.test")},
		UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")},
	})[0]
	want := []string{"mine.p-dns.test. → ours", "theirs.p-dns.test. → ours"}
	if !slices.Equal(got.viewSummaries(), want) {
		t.Errorf("Trace() views = %q, want %q", got.viewSummaries(), want)
	}
	if got.Views[0].Equivalent(got.Views[1]) || got.Zone != mustName("customer.test") {
		t.Errorf("Trace() = %+v, want differing views in zone customer.test", got)
	}
}

func TestTraceReportsUnusableAnswers(t *testing.T) {
	alias := "k1.customer.test. 300 IN CNAME k1.p-dns.test."
	good := authoritativeHandler("customer.test."+soaTextAfterOwner, alias)
	for name, bad := range map[string]struct {
		answer handler
		reason string
	}{
		"refused":  {negativeAnswerHandler(dns.RcodeRefused), "answers REFUSED"},
		"servfail": {negativeAnswerHandler(dns.RcodeServerFailure), "answers SERVFAIL"},
		"unresponsive": {func(m *dns.Msg, q dns.Question, tcp bool) { m.Rcode = rcodeNoResponse },
			"UDP: query timed out"},
		"always truncated": {func(m *dns.Msg, q dns.Question, tcp bool) { m.Truncated = true },
			"UDP: response truncated; TCP: response truncated"},
		"not authoritative": {func(m *dns.Msg, q dns.Question, tcp bool) { good(m, q, tcp); m.Authoritative = false },
			"is not authoritative for customer.test."},
		"claims the root zone": {func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Authoritative = true
			m.Ns = []dns.RR{mustRR("." + soaTextAfterOwner)}
		}, "answers for . instead of customer.test."},
		"mismatched": {func(m *dns.Msg, q dns.Question, tcp bool) {
			good(m, q,
				tcp)
			m.Question[0].Name = "x.test."
		}, "UDP: response does not match the query"},
		"refers upward": {func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Ns = append(m.Ns,
				mustRR(". 300 IN NS a.root.test."))
		}, "refers to . instead of answering for customer.test."},
	} {
		t.Run(name, func(t *testing.T) {
			w := startServers(t, map[string]handler{
				"127.0.0.1": resolverHandler("customer.test. 60 IN NS nowhere.dns.test.",
					"customer.test. 60 IN NS a.dns.test.", "customer.test. 60 IN NS b.dns.test.",
					"a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 127.0.0.3"),
				"127.0.0.2": bad.answer, "127.0.0.3": good,
			})
			r := TraceRequest{
				Questions: []zone.Question{mustQuestion("TXT k1.customer.test"),
					mustQuestion("TXT k2.customer.test")},
				UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")},
			}
			for i, got := range mustTrace(t, w.newProber(), r) {
				want := []string{[]string{"k1.p-dns.test. → ours", "NXDOMAIN"}[i]}
				wantFailures := []string{"a.dns.test./127.0.0.2: " + bad.reason}
				if !slices.Equal(got.viewSummaries(), want) || !slices.Equal(got.ServerFailures, wantFailures) {
					t.Errorf("Trace(%s) views = %q, failures = %q, want %q, %q",
						got.Question, got.viewSummaries(), got.ServerFailures, want, wantFailures)
				}
			}
		})
	}
}

func TestTraceHidesPrivateNetworks(t *testing.T) {
	var queries atomic.Int64
	count := func(h handler) handler {
		return func(m *dns.Msg, q dns.Question, tcp bool) { queries.Add(1); h(m, q, tcp) }
	}
	w := startServers(t, map[string]handler{
		// The operator's resolver also knows private names.
		"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2",
			"staff.test. 60 IN NS ns.staff.test.", "ns.staff.test. 60 IN A 127.0.1.3",
			"corp.internal. 60 IN NS a.dns.test.", "db.corp.internal. 60 IN A 10.0.0.1"),
		"127.0.0.2": authoritativeHandler("customer.test."+soaTextAfterOwner,
			"a.customer.test. 60 IN CNAME db.corp.internal.", "b.customer.test. 60 IN CNAME db.staff.test.",
			"c.customer.test. 60 IN CNAME db.", "corp.internal."+soaTextAfterOwner,
			"db.corp.internal. 60 IN A 10.0.0.1"),
		"127.0.1.3": count(authoritativeHandler("staff.test."+soaTextAfterOwner, "db.staff.test. 60 IN A 192.0.2.1")),
	})
	p := w.newProber(func(c *Config) { c.AllowedNetworks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/24")} })
	r := TraceRequest{
		Questions: []zone.Question{mustQuestion("A a.customer.test"),
			mustQuestion("A b.customer.test"), mustQuestion("A c.customer.test"),
			mustQuestion("A db.corp.internal"), mustQuestion("NS db.corp.internal"),
			mustQuestion("A db"), mustQuestion("A db.staff.test")},
	}
	for i := range 4 * maxFailuresPerServer { // enough for the tracer to give up on a silent server
		r.Questions = append(r.Questions, mustQuestion(fmt.Sprintf("A db%d.staff.test", i)))
	}
	for _, got := range mustTrace(t, p, r) {
		for _, v := range got.Views {
			if v.Outcome != OutcomeUnknown || len(v.Records) > 0 {
				t.Errorf("Trace(%s) view = %s, want an unknown outcome without records", got.Question, v.summary())
			}
		}
		for _, reason := range got.ServerFailures {
			if strings.Contains(reason, "ns.staff") || strings.Contains(reason, "127.0.1.3") ||
				strings.Contains(reason, "10.0.0.1") {
				t.Errorf("Trace(%s) failure %q discloses a private name or address", got.Question, reason)
			}
		}
		if len(got.Views)+len(got.ServerFailures) == 0 {
			t.Errorf("Trace(%s) has neither views nor failures, want one of them", got.Question)
		}
	}
	if queries.Load() != 0 {
		t.Errorf("private server received %d queries, want 0", queries.Load())
	}
}

func TestTraceHonorsServersPerZone(t *testing.T) {
	refused := negativeAnswerHandler(dns.RcodeRefused)
	good := authoritativeHandler("customer.test."+soaTextAfterOwner, "k1.customer.test. 60 IN CNAME k1.p-dns.test.")
	w := startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.", "customer.test. 60 IN NS b.dns.test.",
			"customer.test. 60 IN NS c.dns.test.", "customer.test. 60 IN NS d.dns.test.",
			"a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 127.0.0.3",
			"c.dns.test. 60 IN A 127.0.0.4", "d.dns.test. 60 IN A 127.0.0.5"),
		"127.0.0.2": refused, "127.0.0.3": good, "127.0.0.4": good, "127.0.0.5": refused,
	})
	for wanted, want := range []int{2, 1, 2, 2} {
		got := mustTrace(t, w.newProber(),
			TraceRequest{Questions: []zone.Question{mustQuestion("TXT k1.customer.test")}, ServersPerZone: wanted})[0]
		if len(got.Views) != want {
			t.Errorf("ServersPerZone = %d: got %d views, want %d", wanted, len(got.Views), want)
		}
	}
}

func TestTraceRefreshesStaleServers(t *testing.T) {
	var moved atomic.Bool
	before := resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2")
	after := resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.3")
	good := authoritativeHandler("customer.test." + soaTextAfterOwner)
	w := startServers(t, map[string]handler{
		"127.0.0.1": func(m *dns.Msg, q dns.Question, tcp bool) {
			if moved.Load() {
				after(m, q, tcp)
			} else {
				before(m, q, tcp)
			}
		},
		"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) {
			if moved.Load() {
				m.Rcode = dns.RcodeRefused
			} else {
				good(m, q, tcp)
			}
		},
		"127.0.0.3": good,
	})
	p := w.newProber()
	r := TraceRequest{Questions: []zone.Question{mustQuestion("TXT k1.customer.test")}}
	for _, want := range []string{"a.dns.test./127.0.0.2", "a.dns.test./127.0.0.3"} {
		got := mustTrace(t, p, r)[0]
		if len(got.Views) != 1 || got.Views[0].Server != want || got.Views[0].Outcome != OutcomeNXDomain {
			t.Errorf("Trace() = %+v, want NXDOMAIN from %s", got, want)
		}
		moved.Store(true)
	}
}

// A hostile zone can produce an endless alias chain, and direct the queries at any server.
func TestTraceBoundsQueriesToHostileZone(t *testing.T) {
	var queries atomic.Int64
	var records []string
	handlers := map[string]handler{}
	for i := range 10 {
		address := fmt.Sprintf("127.0.0.%d", i+2)
		records = append(records, fmt.Sprintf("customer.test. 60 IN NS s%d.dns.test.", i),
			fmt.Sprintf("s%d.dns.test. 60 IN A %s", i, address))
		handlers[address] = func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Authoritative = true
			m.Answer = append(m.Answer,
				mustRR(fmt.Sprintf("%s 60 IN CNAME x%d.z.customer.test.", q.Name, queries.Add(1))))
		}
	}
	handlers["127.0.0.1"] = resolverHandler(records...)
	w := startServers(t, handlers)
	got := mustTrace(t, w.newProber(),
		TraceRequest{Questions: []zone.Question{mustQuestion("TXT k1.customer.test")}})[0]
	if queries.Load() > maxQueriesPerQuestion || len(got.Views) > 10*maxViewsPerServer {
		t.Errorf("got %d queries and %d views, want at most %d and %d",
			queries.Load(), len(got.Views), maxQueriesPerQuestion, 10*maxViewsPerServer)
	}
	for _, v := range got.Views {
		if v.Outcome != OutcomeUnknown && v.Outcome != OutcomeAliasLoop {
			t.Errorf("view = %s, want an unknown outcome or an alias loop", v.summary())
		}
	}
}

// All tenants share the resolvers, so a zone whose aliases keep pointing to new, deep names must
// not be able to flood them.
func TestTraceBoundsResolverQueries(t *testing.T) {
	var aliases, resolved atomic.Int64
	resolver := resolverHandler("customer.test. 60 IN NS a.dns.test.", "a.dns.test. 60 IN A 127.0.0.2")
	w := startServers(t, map[string]handler{
		"127.0.0.1": func(m *dns.Msg, q dns.Question, tcp bool) {
			if !tcp { // on a loaded host, late queries are retried over TCP
				resolved.Add(1)
			}
			resolver(m, q, tcp)
			if strings.Contains(q.Name, "deep") {
				m.Ns = nil // force a zone lookup at every label
			}
		},
		"127.0.0.2": func(m *dns.Msg, q dns.Question, tcp bool) {
			m.Authoritative = true
			m.Answer = append(m.Answer, mustRR(fmt.Sprintf("%s 60 IN CNAME %sx%d.deep.test.",
				q.Name, strings.Repeat("a.", 100), aliases.Add(1))))
		},
	})
	r := TraceRequest{}
	for n := range MaxQuestionsPerTrace {
		r.Questions = append(r.Questions, mustQuestion(fmt.Sprintf("TXT k%d.customer.test", n)))
	}
	mustTrace(t, w.newProber(), r)
	if n := resolved.Load(); n > maxResolverQueriesPerCheck {
		t.Errorf("resolver received %d queries, want at most %d", n, maxResolverQueriesPerCheck)
	}
}

func TestTraceRejectsInvalidRequests(t *testing.T) {
	w := startServers(t, map[string]handler{"127.0.0.1": resolverHandler()})
	for name, questions := range map[string][]zone.Question{
		"no name":        {{Type: dnsdata.TypeA}},
		"no type":        {{Name: mustName("customer.test")}},
		"above the root": {{Name: dnsdata.Root, Type: dnsdata.TypeNS}},
		"too many":       slices.Repeat([]zone.Question{mustQuestion("A customer.test")}, MaxQuestionsPerTrace+1),
	} {
		if got, err := w.newProber().Trace(t.Context(), TraceRequest{Questions: questions}); err == nil {
			t.Errorf("%s: Trace() = %+v, want an error", name, got)
		}
	}
}

func TestTraceReportsCanceledContextAsFailure(t *testing.T) {
	w := startCustomerZone(t, nil, nil)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	got, err := w.newProber().Trace(ctx, TraceRequest{Questions: []zone.Question{mustQuestion("TXT k1.customer.test")}})
	if err != nil || len(got[0].Views) != 0 || len(got[0].ServerFailures) == 0 {
		t.Errorf("Trace() = %+v, %v, want a failure, no views and no error", got, err)
	}
}

func TestAliasIsNotADelegation(t *testing.T) {
	records := []string{"send.customer.test. 60 IN CNAME ns1.p-dns.test."}
	w := startCustomerZone(t, records, records)
	for _, got := range mustTrace(t, w.newProber(), TraceRequest{
		Questions:      []zone.Question{mustQuestion("NS send.customer.test"), mustQuestion("DS send.customer.test")},
		UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")},
	}) {
		if want := slices.Repeat([]string{"ns1.p-dns.test. → no data"}, 2); !slices.Equal(got.viewSummaries(), want) {
			t.Errorf("Trace(%s) views = %q, want %q", got.Question, got.viewSummaries(), want)
		}
	}
}

func TestDelegationBelowEmptyNonTerminals(t *testing.T) {
	records := []string{"a.b.c.customer.test. 60 IN NS ns1.p-dns.test."}
	w := startCustomerZone(t, records, records)
	got := mustTrace(t, w.newProber(),
		TraceRequest{Questions: []zone.Question{mustQuestion("NS a.b.c.customer.test")}})[0]
	want := slices.Repeat([]string{"records NS ns1.p-dns.test."}, 2)
	if got.Zone != mustName("customer.test") || !slices.Equal(got.viewSummaries(), want) {
		t.Errorf("Trace() zone = %s, views = %q, want customer.test, %q", got.Zone, got.viewSummaries(), want)
	}
}

// One server still has an old delegation to a third party. That must not affect the other server's
// view, in the same trace or a later one.
func TestStaleReferralAffectsOnlyItsServer(t *testing.T) {
	w := startCustomerZone(t, []string{"dept.customer.test. 300 IN NS c.dns.test."},
		[]string{"k1.dept.customer.test. 300 IN CNAME k1.p-dns.test."},
		"dept.customer.test."+soaTextAfterOwner, "k1.dept.customer.test. 300 IN CNAME stranger.p-dns.test.")
	p := w.newProber()
	for range 2 {
		got := mustTrace(t, p, TraceRequest{
			Questions:      []zone.Question{mustQuestion("TXT k1.dept.customer.test")},
			UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")},
		})[0]
		want := []string{"k1.p-dns.test. → ours", "stranger.p-dns.test. → ours"}
		if !slices.Equal(got.viewSummaries(), want) {
			t.Errorf("Trace() views = %q, want %q", got.viewSummaries(), want)
		}
	}
	cuts, err := p.ZoneCuts(t.Context(), Requester{}, mustName("k1.dept.customer.test"), mustName("customer.test"))
	if err != nil || !slices.Equal(cuts, []dnsdata.Name{mustName("dept.customer.test")}) {
		t.Errorf("ZoneCuts() = %q, %v, want [dept.customer.test.] from the stale server", cuts, err)
	}
}

// An attacker controls one of the zone's servers and points it to a zone whose many servers all
// answer differently. The answer of the zone's other server must still be reported.
func TestExcessViewsDoNotHideOtherServers(t *testing.T) {
	records := []string{"customer.test. 60 IN NS a.dns.test.", "customer.test. 60 IN NS b.dns.test.",
		"a.dns.test. 60 IN A 127.0.0.2", "b.dns.test. 60 IN A 127.0.0.3"}
	handlers := map[string]handler{
		"127.0.0.2": authoritativeHandler("customer.test."+soaTextAfterOwner,
			"k1.customer.test. 60 IN CNAME k1.other.test."),
		"127.0.0.3": authoritativeHandler("customer.test." + soaTextAfterOwner),
	}
	for i := range 40 {
		address := fmt.Sprintf("127.0.1.%d", i+1)
		records = append(records, fmt.Sprintf("s%d.other.test. 60 IN A %s", i/4, address))
		if i%4 == 0 {
			records = append(records, fmt.Sprintf("other.test. 60 IN NS s%d.other.test.", i/4))
		}
		alias := fmt.Sprintf("x%d.other.test.", i)
		handlers[address] = authoritativeHandler("other.test."+soaTextAfterOwner,
			"k1.other.test. 60 IN CNAME "+alias, alias+" 60 IN CNAME k1.p-dns.test.")
	}
	handlers["127.0.0.1"] = resolverHandler(records...)
	w := startServers(t, handlers)
	got := mustTrace(t, w.newProber(), TraceRequest{
		Questions:      []zone.Question{mustQuestion("TXT k1.customer.test")},
		UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")},
	})[0]
	if texts := got.viewSummaries(); !slices.Contains(texts, "NXDOMAIN") {
		t.Errorf("got %d views %q, want the second server's NXDOMAIN among them", len(texts), texts)
	}
}

// A node without IPv6 must not blame a server's IPv6 address, however many questions it has.
func TestTraceDoesNotBlameServerWithoutRoute(t *testing.T) {
	w := startServers(t, map[string]handler{
		"127.0.0.1": resolverHandler("customer.test. 60 IN NS a.dns.test.",
			"a.dns.test. 60 IN A 127.0.0.2", "a.dns.test. 60 IN AAAA 2001:db8::53"),
		"127.0.0.2": authoritativeHandler("customer.test." + soaTextAfterOwner),
	})
	p := w.newProber(func(c *Config) {
		c.AllowedNetworks = append(slices.Clone(c.AllowedNetworks), netip.MustParsePrefix("2001:db8::/32"))
	})
	exchange := p.config.Exchange
	p.config.Exchange = func(ctx context.Context, proto string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
		if to.Addr().Is6() {
			return nil, syscall.ENETUNREACH
		}
		return exchange(ctx, proto, q, to)
	}
	var r TraceRequest
	// The last question starts only after maxFailuresPerServer others have finished.
	for i := range maxParallelQueries + maxFailuresPerServer {
		r.Questions = append(r.Questions, mustQuestion(fmt.Sprintf("TXT k%d.customer.test", i)))
	}
	for _, got := range mustTrace(t, p, r) {
		if len(got.Views) != 1 || len(got.ServerFailures) != 0 {
			t.Fatalf("Trace(%s) views = %q, failures = %q, want one view and no failures",
				got.Question, got.viewSummaries(), got.ServerFailures)
		}
	}
}
