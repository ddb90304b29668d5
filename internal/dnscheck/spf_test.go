package dnscheck

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"blitiri.com.ar/go/spf"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/i18n"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A txtProber is a Prober that serves TXT records by name. All other names do not exist.
type txtProber map[string][]string

// Trace implements Prober.
func (p txtProber) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, err error) {
	for _, q := range r.Questions {
		v := dnsprobe.ServerView{Outcome: dnsprobe.OutcomeNXDomain}
		for _, text := range p[q.Name.Host()] {
			if text == "silent" {
				return nil, errors.New("no response")
			}
			if text == "unknown" { // an alias to unresponsive servers
				v.Outcome = dnsprobe.OutcomeUnknown
				continue
			}
			if target, ok := strings.CutPrefix(text, "CNAME "); ok {
				v.Aliases = append(v.Aliases, parseNameOrEmpty(target))
				continue
			}
			v.Outcome = dnsprobe.OutcomeRecords
			v.Records = append(v.Records, dnsprobe.RR{Type: q.Type, TXTStrings: []string{text[:1], text[1:]}})
		}
		traces = append(traces, dnsprobe.Trace{Question: q, Views: []dnsprobe.ServerView{v}})
	}
	return traces, nil
}

func (txtProber) StartAtTLD(ctx context.Context, _ dnsprobe.Requester, _ dnsdata.Name) (context.Context, error) {
	return ctx, nil
}

func (txtProber) ZoneCuts(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) ([]dnsdata.Name, error) {
	return nil, nil
}

func (txtProber) IsBogus(context.Context, zone.Question) (bool, error) { return false, nil }

// ResolveTXT finds nothing.
func (txtProber) ResolveTXT(context.Context, dnsdata.Name) []dnsprobe.RR { return nil }

func (txtProber) NSECDenialTTL(context.Context, dnsprobe.Requester, dnsdata.Name, dnsdata.Name) (time.Duration, error) {
	return 0, nil
}

// RFC 7208, section 4.6.4 counts include, a, mx, ptr, exists and redirect, including those in
// included records.
func TestCountSPFLookups(t *testing.T) {
	dns := txtProber{
		"flat.test":    {"verification=1", "v=spf1 ip4:192.0.2.0/24 ip6:2001:db8::/32 -all"},
		"deep.test":    {"v=spf1 include:one.test include:flat.test ~all"},
		"one.test":     {"V=SPF1 redirect=two.test"},
		"two.test":     {"v=spf1 a mx:there.test/24 exists:%{i}.x.test ~all"},
		"there.test":   {"the fake returns this record for every type"},
		"void.test":    {"v=spf1 a:gone.test ?mx:gone2.test/28 a:there.test -all"},
		"endless.test": {"v=spf1 include:endless.test -all"},
		"wide.test":    {"v=spf1 include:deep.test include:deep2.test include:flat.test a a a a a a a -all"},
		"deep2.test":   {"v=spf1 include:gone.test -all"},
		"none.test":    {"something else"},
		"double.test":  {"v=spf1 -all", "v=spf1 ~all"},
		"bad.test":     {"v=spf1 include:worse.test -all"},
		"worse.test":   {"v=spf1 192.0.2.1 -all"},
		"half.test":    {"v=spf1 include:quiet.test a -all"},
		"quiet.test":   {"silent"},
	}
	for name, want := range map[string]struct {
		lookups, void        int
		permError, tempError string
	}{
		"flat.test":    {lookups: 1},
		"deep.test":    {lookups: 7, void: 1},
		"void.test":    {lookups: 4, void: 2},
		"endless.test": {lookups: 12},
		"wide.test":    {lookups: 10, void: 1, permError: "gone.test has no SPF record"},
		"none.test":    {lookups: 1, permError: "none.test has no SPF record"},
		"double.test":  {lookups: 1, permError: "double.test has 2 SPF records"},
		"bad.test":     {lookups: 2, permError: "use ip4:192.0.2.1"},
		"half.test":    {lookups: 2, tempError: "no response"},
	} {
		c := CountSPFLookups(t.Context(), dns, dnsprobe.Requester{}, parseNameOrEmpty(name))
		if c.Include != parseNameOrEmpty(name) {
			t.Errorf("%s: Include = %s, want that name", name, c.Include)
		}
		if c.Lookups != want.lookups || c.VoidLookups != want.void {
			t.Errorf("%s: Lookups = %d, VoidLookups = %d, want %d, %d",
				name, c.Lookups, c.VoidLookups, want.lookups, want.void)
		}
		if !strings.Contains(c.PermError, want.permError) || (c.PermError == "") != (want.permError == "") {
			t.Errorf("%s: PermError = %q, want %q", name, c.PermError, want.permError)
		}
		if !strings.Contains(c.TempError, want.tempError) || (c.TempError == "") != (want.tempError == "") {
			t.Errorf("%s: TempError = %q, want %q", name, c.TempError, want.tempError)
		}
	}
}

// joinNoteTexts returns the texts of notes, separated by spaces.
func joinNoteTexts(notes []health.Advice) string {
	var all []string
	for _, n := range notes {
		all = append(all, i18n.English().Format(i18n.Message{Code: n.Code, Values: n.Args.Values()}))
	}
	return strings.Join(all, " ")
}

func TestLookupsWithinIncludeCount(t *testing.T) {
	st, d := newTestDomain(t)
	for numTerms, want := range map[int]spf.Result{0: spf.Pass, 5: spf.Pass, 6: spf.PermError, 9: spf.PermError} {
		c := newChecker(txtProber{
			"customer.test": {"v=spf1 " + strings.Repeat("a ", numTerms) + "include:relay.test -all"},
			"relay.test":    {"v=spf1 a a a a -all"},
		}, st, d)
		got := c.evaluateSPFIncludeWithCost(t.Context(), "include:relay.test", d.Name)
		if got != want {
			t.Errorf("%d terms before the include: result = %s, want %s", numTerms, got, want)
		}
	}
}

func TestSPFEvaluationIsBounded(t *testing.T) {
	dns := txtProber{"long.test": {"v=spf1 include:%{d" + strings.Repeat(".", 8100) + "} -all"}}
	n := parseNameOrEmpty("long.test")
	ctx, cancel := context.WithCancel(t.Context())
	if got := CountSPFLookups(ctx, dns, dnsprobe.Requester{}, n); !strings.Contains(got.PermError, "more than 300") {
		t.Errorf("CountSPFLookups() = %+v, want the term rejected", got)
	}
	cancel()
	if got := CountSPFLookups(ctx, dns, dnsprobe.Requester{}, n); got.TempError == "" {
		t.Errorf("CountSPFLookups() after cancellation = %+v, want a temporary error", got)
	}
}

func TestFlattenedSPFInclude(t *testing.T) {
	st, d := newTestDomain(t)
	const valid = "v=spf1 -ip4:203.0.113.1 ip4:192.0.2.0/24 include:more.test -all"
	for _, tt := range []struct {
		included, terms string
		want            spf.Result
	}{
		{valid, "ip4:192.0.2.0/24 ip6:2001:db8::/32", spf.Pass},
		{valid, "include:more.test ip4:192.0.2.0/25 ip4:192.0.2.128/25", spf.Pass},
		{valid, "ip4:192.0.2.0/24", spf.Fail},
		{valid, "include:more.test ip4:192.0.2.0/25", spf.Fail},
		{"no SPF record", "ip4:192.0.2.0/24", spf.Fail},
		{"silent", "ip4:192.0.2.0/24", spf.TempError},
		{"silent", "", spf.Fail},
		{"silent", "include:relay.test", spf.Pass},
	} {
		c := newChecker(txtProber{
			"customer.test": {"v=spf1 " + tt.terms + " -all"},
			"relay.test":    {tt.included},
			"more.test":     {"v=spf1 ip6:2001:db8::/32"},
		}, st, d)
		got := c.evaluateIncludeOrFlattened(t.Context(), "include:relay.test", d.Name)
		if got != tt.want {
			t.Errorf("included %q, customer %q: result = %s, want %s", tt.included, tt.terms, got, tt.want)
		}
	}
}

// A txtResolver is a resolver for an SPF evaluator. It knows only TXT records, by name.
type txtResolver struct {
	spf.DNSResolver
	records map[string]string
}

func (r txtResolver) LookupTXT(_ context.Context, name string) ([]string, error) {
	if text, ok := r.records[name]; ok {
		return []string{text}, nil
	}
	return nil, &net.DNSError{IsNotFound: true}
}

// No vendor's record exists here. The long lists are split into several records.
func TestPoolAddressesPassWithoutVendorsRecords(t *testing.T) {
	for _, size := range []int{1, 3, 30, 70} {
		for position := range size + 1 {
			plan := zone.PoolPlan{ID: "p", SPFAll: "-all", IncludeBase: parseNameOrEmpty("p.spf.p-dns.test")}
			for i := range size {
				plan.SPF = append(plan.SPF, fmt.Sprint("ip4:192.0.2.", i))
			}
			plan.SPF = slices.Insert(plan.SPF, position, "include:vendor.example")
			pool, err := zone.RenderPool(plan)
			if err != nil {
				t.Fatal(err)
			}
			resolver := txtResolver{records: map[string]string{}}
			for _, set := range pool.Includes() {
				resolver.records[set.Owner.Host()] = strings.NewReplacer(`" "`, "", `"`, "").Replace(set.Values()[0])
			}
			for i := range size + 1 {
				want := spf.Pass
				if i == size {
					want = spf.PermError
				}
				ip := net.IPv4(192, 0, 2, byte(i))
				if got, _ := spf.CheckHostWithSender(ip, "", "a@p.spf.p-dns.test", spf.WithResolver(resolver)); got != want {
					t.Fatalf("SPF for %s = %s, want %s; records: %q", ip, got, want, resolver.records)
				}
			}
		}
	}
}
