package zone

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// newTestLimiter returns a limiter with a fixed seed. By default it exempts no address, not even
// loopback.
func newTestLimiter(c RateLimit) *rateLimiter {
	if c.Exempt == nil {
		c.Exempt = []netip.Prefix{}
	}
	l := newRateLimiter(c)
	l.hashSeed = 1
	return l
}

func udpQuerySource(address string) *querySource {
	s := newQuerySource(netip.MustParseAddr(address), false)
	return &s
}

// initialAllowance returns the number of replies that a prefix gets before the limiter starts
// counting them by name.
func (l *rateLimiter) initialAllowance() int {
	return int(l.busyPrefixThreshold.burst / l.busyPrefixThreshold.interval)
}

// simulateFlood counts replies at a constant rate, in batches of a millisecond that share a
// timestamp. It returns the number that were within the limits.
func (l *rateLimiter) simulateFlood(from *querySource, start time.Duration,
	seconds, perSecond int, class rateLimitClass, nameKey func(i int) uint64) (passed int) {
	for i := range seconds * perSecond {
		now := int64(start) + int64(i)*1000/int64(perSecond)*(nanosPerSecond/1000)
		if l.countReply(from, now, class, nameKey(i)) == withinLimit {
			passed++
		}
	}
	return passed
}

func sameNameKey(int) uint64       { return 7 }
func distinctNameKey(i int) uint64 { return mixHash(uint64(i)+1, hashMultiplier) }

func TestFloodForOneNameOnlyGetsBurst(t *testing.T) {
	for _, c := range []struct {
		class rateLimitClass
		limit int
	}{
		{rateClassAnswer, defaultAnswerRate},
		{rateClassNXDomain, defaultNXDomainRate},
		{rateClassError, defaultErrorRate},
	} {
		l := newTestLimiter(RateLimit{})
		want := c.limit + l.initialAllowance()
		// The initial burst passes, and nothing more while the flood lasts.
		if got := l.simulateFlood(udpQuerySource("192.0.2.1"), 0, 3, 100_000, c.class, sameNameKey); got != want {
			t.Errorf("class %d: %d of 300,000 replies passed, want %d", c.class, got, want)
		}
		// Ten seconds later, the counters have expired.
		got := l.simulateFlood(udpQuerySource("192.0.2.200"), 13*time.Second, 1, 100_000, c.class, sameNameKey)
		if got != want {
			t.Errorf("class %d: %d passed after a pause, want %d", c.class, got, want)
		}
	}
}

func TestRateBelowLimitIsNotLimited(t *testing.T) {
	l := newTestLimiter(RateLimit{})
	got := l.simulateFlood(udpQuerySource("192.0.2.1"), 0, 60, defaultAnswerRate-10, rateClassAnswer, sameNameKey)
	if got != 60*(defaultAnswerRate-10) {
		t.Errorf("%d answers passed, want all %d", got, 60*(defaultAnswerRate-10))
	}
	if got := l.simulateFlood(udpQuerySource("2001:db8::1"), 0, 60, 40, rateClassNXDomain, sameNameKey); got != 60*40 {
		t.Errorf("%d NXDOMAIN replies passed, want all %d", got, 60*40)
	}
}

// A large mail receiver queries the keys of thousands of customers from one prefix.
func TestDistinctNamesFromOnePrefixAreNeverLimited(t *testing.T) {
	for _, from := range []string{"192.0.2.1", "2001:db8::1"} {
		l := newTestLimiter(RateLimit{})
		got := l.simulateFlood(udpQuerySource(from), 0, 5, 20_000, rateClassAnswer, distinctNameKey)
		if got != 5*20_000 {
			t.Errorf("from %s: %d replies passed, want all %d", from, got, 5*20_000)
		}
	}
}

func TestTotalLimitAllowsSustainedRate(t *testing.T) {
	l := newTestLimiter(RateLimit{Total: 1000})
	got := l.simulateFlood(udpQuerySource("192.0.2.1"), 0, 10, 5000, rateClassAnswer, distinctNameKey)
	if want := 10*1000 + 1000 + l.initialAllowance(); got < want-10 || got > want {
		t.Errorf("%d passed, want %d in ten seconds with the burst", got, want)
	}
}

func TestLimitsAreKeyedByPrefixNameAndClass(t *testing.T) {
	l := newTestLimiter(RateLimit{})
	l.simulateFlood(udpQuerySource("192.0.2.1"), 0, 1, 10_000, rateClassAnswer, sameNameKey)
	l.simulateFlood(udpQuerySource("2001:db8:0:100::1"), 0, 1, 10_000, rateClassAnswer, sameNameKey)
	for _, c := range []struct {
		name    string
		from    string
		class   rateLimitClass
		nameKey uint64
		want    rateLimitResult
	}{
		{"same address and name", "192.0.2.1", rateClassAnswer, 7, overPerNameRateLimit},
		{"a neighbour in the /24", "192.0.2.254", rateClassAnswer, 7, overPerNameRateLimit},
		{"the next /24", "192.0.3.1", rateClassAnswer, 7, withinLimit},
		{"another name", "192.0.2.1", rateClassAnswer, 8, withinLimit},
		{"another class", "192.0.2.1", rateClassNXDomain, 7, withinLimit},
		{"a neighbour in the /56", "2001:db8:0:1ff::1", rateClassAnswer, 7, overPerNameRateLimit},
		{"the next /56", "2001:db8:0:200::1", rateClassAnswer, 7, withinLimit},
	} {
		if got := l.countReply(udpQuerySource(c.from), nanosPerSecond, c.class, c.nameKey); got != c.want {
			t.Errorf("%s: countReply = %d, want %d", c.name, got, c.want)
		}
	}
}

func TestExemptPrefixesAreNotLimited(t *testing.T) {
	exempt := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/25"), netip.MustParsePrefix("2001:db8::/32")}
	for _, c := range []struct {
		name   string
		exempt []netip.Prefix
		from   string
		want   bool
	}{
		{"listed", exempt, "192.0.2.1", true},
		{"listed IPv6", exempt, "2001:db8::1", true},
		{"not listed", exempt, "192.0.2.129", false},
		{"loopback by default", nil, "127.0.0.1", true},
		{"IPv6 loopback by default", nil, "::1", true},
		{"any other by default", nil, "192.0.2.1", false},
		{"loopback with an empty list", []netip.Prefix{}, "127.0.0.1", false},
	} {
		l := newRateLimiter(RateLimit{Exempt: c.exempt})
		passed := l.simulateFlood(udpQuerySource(c.from), 0, 1, 10_000, rateClassAnswer, sameNameKey)
		if (passed == 10_000) != c.want {
			t.Errorf("%s: %d of 10,000 replies passed, want exempt = %t", c.name, passed, c.want)
		}
	}
}

func TestRateLimitKeyGroupsEquivalentNames(t *testing.T) {
	plan := delegatedPlan(t, "send.customer.test", testDomainID)
	plan.Records = []dnsdata.RRset{
		mustRRset(t, "*.wild.send.customer.test", dnsdata.TypeTXT, 300, `"x"`),
		mustRRset(t, "below.send.customer.test", dnsdata.TypeNS, 300, "ns.elsewhere.test."),
		mustRRset(t, "www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.1"),
	}
	idx := newTestIndex(t, plan, cnamePlan(t, otherDomainID))
	responder := NewResponder(idx, "")
	keyOf := func(qname string, qtype uint16) uint64 {
		responder.Reply(nil, packTestQuery(t, qname, qtype), true)
		return responder.result.rateLimitKey
	}
	for _, c := range []struct {
		name, first, second string
		qtype               uint16
		wantSame            bool
	}{
		{"two names", "www.send.customer.test.", "send.customer.test.", dns.TypeA, false},
		{"one name in two cases", "www.send.customer.test.", "WWW.send.customer.test.", dns.TypeA, true},
		{"a wildcard's names", "a.wild.send.customer.test.", "b.wild.send.customer.test.", dns.TypeTXT, true},
		{"a wildcard's names without data", "a.wild.send.customer.test.",
			"b.wild.send.customer.test.", dns.TypeMX, true},
		{"names that do not exist", "a.send.customer.test.", "c.b.send.customer.test.", dns.TypeTXT, true},
		{"names that do not exist of two zones", "a.send.customer.test.", "a.p.example.", dns.TypeTXT, false},
		{"names below one delegation", "a.below.send.customer.test.", "b.below.send.customer.test.", dns.TypeA, true},
		{"two customers' targets", "k1." + otherDomainID + ".dkim.p.example.",
			otherDomainID + ".bounce.p.example.", dns.TypeTXT, false},
		{"two customers' targets without data", "k1." + otherDomainID + ".dkim.p.example.",
			otherDomainID + ".bounce.p.example.", dns.TypeAAAA, false},
	} {
		if got := keyOf(c.first, c.qtype) == keyOf(c.second, c.qtype); got != c.wantSame {
			t.Errorf("%s: same rate limit key = %t, want %t", c.name, got, c.wantSame)
		}
	}
}

func TestRateLimitCheckRejectsInvalidValues(t *testing.T) {
	prefixes := func(n int) (list []netip.Prefix) {
		for range n {
			list = append(list, netip.MustParsePrefix("192.0.2.0/24"))
		}
		return list
	}
	for field, c := range map[string]RateLimit{
		"responses_per_second: -1":        {Answers: -1},
		"nxdomains_per_second: 100000001": {NXDomains: maxConfigurableRate + 1},
		"errors_per_second: -5":           {Errors: -5},
		"total_per_second: 100000001":     {Total: maxConfigurableRate + 1},
		"exempt: 257":                     {Exempt: prefixes(maxExemptPrefixes + 1)},
		"exempt[1]: 192.0.2.1/24":         {Exempt: append(prefixes(1), netip.MustParsePrefix("192.0.2.1/24"))},
		"exempt[0]: ":                     {Exempt: []netip.Prefix{{}}},
		"exempt[0]: ::ffff:": {
			Exempt: []netip.Prefix{netip.PrefixFrom(netip.MustParseAddr("::ffff:192.0.2.0"), 120)},
		},
	} {
		if err := c.Check(); err == nil || !strings.HasPrefix(err.Error(), field) {
			t.Errorf("Check() = %v, want an error that begins with %q", err, field)
		}
	}
	largest := RateLimit{
		Answers:   maxConfigurableRate,
		NXDomains: maxConfigurableRate,
		Errors:    maxConfigurableRate,
		Total:     maxConfigurableRate,
		Exempt:    prefixes(maxExemptPrefixes),
	}
	if err := largest.Check(); err != nil {
		t.Errorf("Check() with the largest valid values = %v, want nil", err)
	}
}
