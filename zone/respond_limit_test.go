package zone

import (
	"encoding/hex"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"
)

var testCookieSecrets = CookieSecrets{Current: CookieSecret{1, 2, 3}, Previous: CookieSecret{4, 5, 6}}

// testStartTime is the fake start time of the server in responder tests.
var testStartTime = time.Unix(1_800_000_000, 0)

// newRateLimitedResponder returns a responder with cookies and the rate limits c, whose clock is at
// testStartTime.
func newRateLimitedResponder(t testing.TB, c RateLimit) *Responder {
	t.Helper()
	g := &responderShared{limiter: newRateLimiter(c), startTime: testStartTime, keepaliveTimeout: 100}
	if g.limiter != nil {
		g.limiter.hashSeed = 1
	}
	g.cookieSecrets.Store(&testCookieSecrets)
	r := newResponder(newPacketTestIndex(t), "node-1", g)
	r.BeginBatch(testStartTime)
	return r
}

func cookieOption(text string) dns.EDNS0 {
	return &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: text}
}

const clientCookie = "0011223344556677"

// replyCookie returns the cookie in m in hexadecimal, or "" if there is none.
func replyCookie(m *dns.Msg) string {
	if opt := m.IsEdns0(); opt != nil {
		return firstCookie(opt)
	}
	return ""
}

// extendedErrorCode returns the Extended DNS Error code in m, or -1 if there is none.
func extendedErrorCode(t testing.TB, m *dns.Msg) int {
	t.Helper()
	if opt := m.IsEdns0(); opt != nil {
		for _, o := range opt.Option {
			if e, ok := o.(*dns.EDNS0_EDE); ok {
				if e.ExtraText != "" {
					t.Errorf("extended error text = %q, want none", e.ExtraText)
				}
				return int(e.InfoCode)
			}
		}
	}
	return -1
}

func TestReplyIncludesServerCookie(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{})
	from := udpQuerySource("192.0.2.1")
	reply := func(qname, cookie string) *dns.Msg {
		return mustUnpack(t,
			r.reply(nil, packTestQuery(t, qname, dns.TypeTXT, withEDNS(1232, cookieOption(cookie))), from))
	}
	first := reply("short.p-dns.test.", clientCookie)
	valid := replyCookie(first)
	if len(valid) != 2*fullCookieSize || valid[:16] != clientCookie || len(first.Answer) != 1 {
		t.Fatalf("reply to a client cookie has cookie %q and %d answers, want a full cookie and 1 answer",
			valid, len(first.Answer))
	}
	if got := replyCookie(reply("short.p-dns.test.", valid)); got != valid {
		t.Errorf("reply to a valid cookie has cookie %q, want it echoed", got)
	}
	if got := replyCookie(reply("elsewhere.test.", valid)); got != valid {
		t.Errorf("error reply has cookie %q, want it echoed", got)
	}
	invalid := valid[:len(valid)-2] + "00"
	if invalid == valid {
		invalid = valid[:len(valid)-2] + "01"
	}
	m := reply("short.p-dns.test.", invalid)
	if m.Rcode != dns.RcodeSuccess || len(m.Answer) != 1 || replyCookie(m) != valid {
		t.Errorf("reply to an invalid cookie = %s with cookie %q, want the answer and a new cookie",
			dns.RcodeToString[m.Rcode], replyCookie(m))
	}
	from = udpQuerySource("192.0.2.2")
	if got := replyCookie(reply("short.p-dns.test.", valid)); got == valid {
		t.Error("cookie was echoed to another address, want a new one")
	}
	got := replyCookie(mustUnpack(t,
		r.reply(nil, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232)), from)))
	if got != "" {
		t.Errorf("reply to a query without a cookie has cookie %q, want none", got)
	}
}

// A query may carry a cookie without a question (RFC 7873, section 5.4).
func TestCookieOnlyQuery(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{})
	from := udpQuerySource("2001:db8::1")
	sendCookieOnly := func(cookie string, change ...func(*dns.Msg)) *dns.Msg {
		m := new(dns.Msg)
		m.SetEdns0(1232, false)
		if cookie != "" {
			m.IsEdns0().Option = []dns.EDNS0{cookieOption(cookie)}
		}
		for _, c := range change {
			c(m)
		}
		b, err := m.Pack()
		if err != nil {
			t.Fatal(err)
		}
		return mustUnpack(t, r.reply(nil, b, from))
	}
	m := sendCookieOnly(clientCookie)
	valid := replyCookie(m)
	if describeReply(m) != "NOERROR qd0 opt" || len(valid) != 2*fullCookieSize {
		t.Errorf("client cookie: reply = %s with cookie %q, want NOERROR with a full cookie", describeReply(m), valid)
	}
	if m := sendCookieOnly(valid); describeReply(m) != "NOERROR qd0 opt" || replyCookie(m) != valid {
		t.Errorf("valid cookie: reply = %s with cookie %q, want NOERROR with the same cookie",
			describeReply(m), replyCookie(m))
	}
	if m := sendCookieOnly(clientCookie +
		"0100000000000000aabbccddeeff0011"); describeReply(m) != "BADCOOKIE qd0 opt" || replyCookie(m) != valid {
		t.Errorf("invalid cookie: reply = %s with cookie %q, want BADCOOKIE with a valid cookie",
			describeReply(m), replyCookie(m))
	}
	if m := sendCookieOnly(""); describeReply(m) != "FORMERR qd0 opt" {
		t.Errorf("no cookie: reply = %s, want FORMERR", describeReply(m))
	}
	if m := sendCookieOnly(clientCookie,
		func(m *dns.Msg) { m.IsEdns0().SetVersion(1) }); describeReply(m) != "BADVERS qd0 opt" {
		t.Errorf("EDNS version 1: reply = %s, want BADVERS", describeReply(m))
	}
	r.cookieSecrets = nil
	if m := sendCookieOnly(clientCookie); describeReply(m) != "FORMERR qd0 opt" || replyCookie(m) != "" {
		t.Errorf("cookies disabled: reply = %s, want FORMERR without a cookie", describeReply(m))
	}
}

func TestInvalidCookieLengthGetsFormErr(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{})
	// Leave another client's cookie in the responder, to check that it does not leak into later
	// replies.
	r.reply(nil, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232, cookieOption(clientCookie))),
		udpQuerySource("198.51.100.1"))
	for length := range 50 {
		message := packTestQuery(t, "short.p-dns.test.", dns.TypeTXT,
			withEDNS(1232, &dns.EDNS0_LOCAL{Code: dns.EDNS0COOKIE, Data: make([]byte, length)}))
		want := "FORMERR qd1 opt"
		if isValidCookieLength(length) {
			want = "NOERROR qd1 opt"
		}
		m := mustUnpack(t, r.reply(nil, message, udpQuerySource("192.0.2.1")))
		if got := describeReply(m); got != want {
			t.Errorf("cookie of %d bytes: reply = %s, want %s", length, got, want)
		}
		if got := replyCookie(m); (got != "") != isValidCookieLength(length) {
			t.Errorf("cookie of %d bytes: reply cookie = %q, want one only for a valid length", length, got)
		}
	}
}

func TestExtendedErrorCodes(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{})
	class := func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }
	for _, c := range []struct {
		name    string
		message []byte
		want    int
	}{
		{"not authoritative", packTestQuery(t, "elsewhere.test.", dns.TypeTXT, withEDNS(1232)),
			int(dns.ExtendedErrorCodeNotAuthoritative)},
		{"without EDNS", packTestQuery(t, "elsewhere.test.", dns.TypeTXT), -1},
		{"transfer", packTestQuery(t, "p-dns.test.", dns.TypeAXFR, withEDNS(1232)),
			int(dns.ExtendedErrorCodeNotSupported)},
		{"class", packTestQuery(t, "version.bind.", dns.TypeTXT, withEDNS(1232), class),
			int(dns.ExtendedErrorCodeNotSupported)},
		{"TKEY", packTestQuery(t, "p-dns.test.", dns.TypeTKEY, withEDNS(1232)), int(dns.ExtendedErrorCodeNotSupported)},
		{"answer", packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232)), -1},
		{"NXDOMAIN", packTestQuery(t, "none.p-dns.test.", dns.TypeTXT, withEDNS(1232)), -1},
	} {
		got := extendedErrorCode(t, mustUnpack(t, r.reply(nil, c.message, udpQuerySource("192.0.2.1"))))
		if got != c.want {
			t.Errorf("%s: extended error = %d, want %d", c.name, got, c.want)
		}
	}
}

func TestKeepaliveIsAnsweredOverTCP(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{})
	withKeepalive := withEDNS(1232, &dns.EDNS0_TCP_KEEPALIVE{Code: dns.EDNS0TCPKEEPALIVE})
	for _, c := range []struct {
		tcp    bool
		change func(*dns.Msg)
		want   string
	}{{true, withKeepalive, "100"}, {true, withEDNS(1232), ""}, {false, withKeepalive, ""}} {
		from := newQuerySource(netip.MustParseAddr("192.0.2.1"), c.tcp)
		got := ""
		for _, o := range mustUnpack(t,
			r.reply(nil, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, c.change), &from)).IsEdns0().Option {
			got += fmt.Sprint(o.(*dns.EDNS0_TCP_KEEPALIVE).Timeout)
		}
		if got != c.want {
			t.Errorf("TCP %t: keepalive timeout = %q, want %q", c.tcp, got, c.want)
		}
	}
}

// exhaustRateLimit repeats message until the client is over its rate limit.
func exhaustRateLimit(t testing.TB, r *Responder, message []byte, from *querySource) {
	t.Helper()
	for range 1000 {
		r.reply(nil, message, from)
	}
}

func TestRateLimitedRepliesAreTruncated(t *testing.T) {
	const invalidCookie = clientCookie + "0100000000000000aabbccddeeff0011"
	tcp := newQuerySource(netip.MustParseAddr("192.0.2.9"), true)
	for _, c := range []struct {
		name, qname string
		change      func(*dns.Msg)
		from        *querySource
		want        string
	}{
		{"answer", "key.p-dns.test.", withEDNS(1232), udpQuerySource("192.0.2.9"), "NOERROR tc qd1 opt"},
		{"answer without EDNS", "key.p-dns.test.", func(*dns.Msg) {}, udpQuerySource("192.0.2.9"), "NOERROR tc qd1"},
		{"NXDOMAIN", "none.p-dns.test.", withEDNS(1232), udpQuerySource("192.0.2.9"), "NOERROR tc qd1 opt"},
		{"with NSID", "key.p-dns.test.", withEDNS(1232, &dns.EDNS0_NSID{Code: dns.EDNS0NSID}),
			udpQuerySource("192.0.2.9"), "NOERROR tc qd1 opt"},
		{"client cookie", "key.p-dns.test.", withEDNS(1232, cookieOption(clientCookie)),
			udpQuerySource("192.0.2.9"), "NOERROR tc qd1 opt"},
		{"invalid cookie", "key.p-dns.test.", withEDNS(1232, cookieOption(invalidCookie)),
			udpQuerySource("192.0.2.9"), "BADCOOKIE qd1 opt"},
		{"short invalid cookie", "key.p-dns.test.", withEDNS(1232, cookieOption(clientCookie+"0123456789abcdef")),
			udpQuerySource("192.0.2.9"), "NOERROR tc qd1 opt"},
		{"refused", "elsewhere.test.", withEDNS(1232), udpQuerySource("192.0.2.9"), "REFUSED qd1 opt"},
		{"TCP", "key.p-dns.test.", withEDNS(1232), &tcp, "NOERROR qd1 opt"},
		{"another prefix", "key.p-dns.test.", withEDNS(1232), udpQuerySource("192.0.3.9"), "NOERROR qd1 opt"},
		{"another name", "short.p-dns.test.", withEDNS(1232), udpQuerySource("192.0.2.9"), "NOERROR qd1 opt"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRateLimitedResponder(t, RateLimit{})
			for _, qname := range []string{"key.p-dns.test.", "none.p-dns.test.", "elsewhere.test."} {
				exhaustRateLimit(t, r, packTestQuery(t, qname, dns.TypeTXT, withEDNS(1232)),
					udpQuerySource("192.0.2.1"))
			}
			message := packTestQuery(t, c.qname, dns.TypeTXT, c.change)
			reply := r.reply(nil, message, c.from)
			m := mustUnpack(t, reply)
			if got := describeReply(m); got != c.want {
				t.Errorf("reply = %q, want %q", got, c.want)
			}
			limited := m.Truncated || m.Rcode != dns.RcodeSuccess
			if limited && len(reply) > len(message) {
				t.Errorf("limited reply has %d bytes, want at most the query's %d", len(reply), len(message))
			}
			if limited == (len(m.Answer) > 0) {
				t.Errorf("reply has %d answers, want answers only if it is not limited", len(m.Answer))
			}
			if extendedErrorCode(t, m) != -1 {
				t.Error("reply has an extended error, want none")
			}
			if m.Rcode == dns.RcodeBadCookie {
				again := r.reply(nil,
					packTestQuery(t, c.qname, dns.TypeTXT, withEDNS(1232, cookieOption(replyCookie(m)))), c.from)
				if len(mustUnpack(t, again).Answer) != 1 {
					t.Error("retry with the cookie from BADCOOKIE got no answer, want one")
				}
			}
		})
	}
}

func TestValidCookieIsNotLimitedAndNotCounted(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{})
	from := udpQuerySource("192.0.2.1")
	valid := replyCookie(mustUnpack(t, r.reply(nil,
		packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232, cookieOption(clientCookie))), from)))
	message := packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232, cookieOption(valid)))
	for i := range 5000 {
		if m := mustUnpack(t, r.reply(nil, message, from)); len(m.Answer) != 1 {
			t.Fatalf("query %d: reply = %s, want an answer", i, describeReply(m))
		}
	}
	if m := mustUnpack(t, r.reply(nil, packTestQuery(t, "key.p-dns.test.", dns.TypeTXT), from)); len(m.Answer) != 1 {
		t.Errorf("query without a cookie from the same prefix: reply = %s, want an answer", describeReply(m))
	}
}

// A flood with forged addresses in one prefix gets an initial burst of complete replies, and after
// that no more bytes than it sends. A real client in that prefix still gets its answers by falling
// back to TCP.
func TestSpoofedFloodIsNotAmplified(t *testing.T) {
	const perSecond, seconds, batch = 100_000, 2, 64
	r := newRateLimitedResponder(t, RateLimit{})
	message := packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232))
	client := packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232), func(m *dns.Msg) { m.Id = 77 })
	tcp := newQuerySource(netip.MustParseAddr("192.0.2.77"), true)
	buffer := make([]byte, 0, MaxTCPSize)
	bytesIn := 0
	bytesOut := 0
	full := 0
	resolved := 0
	attempts := 0
	for i := range seconds * perSecond {
		if i%batch == 0 { // a batch shares one clock reading
			r.BeginBatch(testStartTime.Add(time.Duration(i) * time.Second / perSecond))
		}
		reply := r.reply(buffer, message, udpQuerySource(fmt.Sprintf("192.0.2.%d", i%256)))
		if len(reply) == 0 {
			t.Fatal("query was dropped, want a reply")
		}
		if len(reply) > len(message) {
			full++
		}
		if i >= perSecond { // after the burst
			bytesIn = bytesIn + len(message)
			bytesOut = bytesOut + len(reply)
		}
		if i%2000 == 1000 {
			attempts++
			m := mustUnpack(t, r.reply(buffer, client, udpQuerySource("192.0.2.77")))
			if m.Truncated {
				m = mustUnpack(t, r.reply(buffer, client, &tcp))
			}
			if len(m.Answer) == 1 && m.Id == 77 {
				resolved++
			}
		}
	}
	if want := defaultAnswerRate + r.shared.limiter.initialAllowance(); full > want || full < defaultAnswerRate {
		t.Errorf("got %d complete replies, want %d", full, want)
	}
	if bytesOut > bytesIn {
		t.Errorf("replies total %d bytes, want at most the %d bytes of the queries", bytesOut, bytesIn)
	}
	if resolved != attempts {
		t.Errorf("the client got %d answers, want %d", resolved, attempts)
	}
}

// Replies must not allocate even with rate limits and all EDNS options in use.
func TestCookiesAndLimitsDoNotAllocate(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{Exempt: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}})
	buffer := make([]byte, 0, MaxTCPSize)
	valid := replyCookie(mustUnpack(t, r.reply(nil, packTestQuery(t, "short.p-dns.test.",
		dns.TypeTXT, withEDNS(1232, cookieOption(clientCookie))), udpQuerySource("192.0.2.1"))))
	allOptions := func(cookie string) func(*dns.Msg) {
		return withEDNS(1232, &dns.EDNS0_NSID{Code: dns.EDNS0NSID},
			cookieOption(cookie), &dns.EDNS0_TCP_KEEPALIVE{Code: dns.EDNS0TCPKEEPALIVE})
	}
	tcp := newQuerySource(netip.MustParseAddr("192.0.2.1"), true)
	for name, message := range map[string][]byte{
		"no cookie":     packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232)),
		"client cookie": packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, allOptions(clientCookie)),
		"good cookie":   packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, allOptions(valid)),
		"bad cookie":    packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, allOptions(valid[:46]+"0000")),
		"NXDOMAIN":      packTestQuery(t, "none.p-dns.test.", dns.TypeTXT, allOptions(clientCookie)),
		"refused":       packTestQuery(t, "elsewhere.test.", dns.TypeTXT, allOptions(clientCookie)),
	} {
		for _, from := range []*querySource{udpQuerySource("192.0.2.1"),
			udpQuerySource("198.51.100.1"), udpQuerySource("2001:db8::1"), &tcp} {
			if n := testing.AllocsPerRun(500, func() { r.reply(buffer, message, from) }); n != 0 {
				t.Errorf("%s from %s: %v allocations, want 0", name, from.addr(), n)
			}
		}
	}
}

// FuzzGuardedReply sends arbitrary input to a responder with cookies and rate limits enabled.
func FuzzGuardedReply(f *testing.F) {
	for _, seed := range seedQueries(f) {
		f.Add(seed, false)
		f.Add(seed, true)
	}
	r := newRateLimitedResponder(f, RateLimit{})
	buffer := make([]byte, 0, MaxTCPSize)
	f.Fuzz(func(t *testing.T, message []byte, tcp bool) {
		from := newQuerySource(netip.MustParseAddr("192.0.2.1"), tcp)
		reply := r.reply(buffer, message, &from)
		if len(reply) == 0 {
			if len(message) >= headerSize && message[2]&0x80 == 0 {
				t.Fatal("query was dropped, want a reply")
			}
			return
		}
		m := mustUnpack(t, reply)
		if len(reply) > max(r.query.maxReplySize(tcp), len(message)) {
			t.Errorf("reply of %d bytes exceeds the size limit for\n%s", len(reply), hex.Dump(message))
		}
		if m.Truncated && !tcp && len(m.Answer)+len(m.Ns) > 0 {
			t.Errorf("truncated reply has records, want none, for\n%s", hex.Dump(message))
		}
	})
}

// NXDOMAIN replies have their own, lower limit, which all nonexistent names of a zone share.
func TestNXDomainHasSeparateRateLimit(t *testing.T) {
	r := newRateLimitedResponder(t, RateLimit{Answers: 1000, NXDomains: 10})
	truncated := 0
	for n := range 200 {
		m := mustUnpack(t,
			r.reply(nil, packTestQuery(t, fmt.Sprintf("no%d.p-dns.test.", n), dns.TypeA), udpQuerySource("192.0.2.1")))
		if m.Truncated {
			truncated++
		}
	}
	if truncated < 150 {
		t.Errorf("%d of 200 NXDOMAIN replies were truncated, want at least 150", truncated)
	}
	for range 200 {
		m := mustUnpack(t,
			r.reply(nil, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT), udpQuerySource("192.0.2.1")))
		if m.Truncated {
			t.Fatal("answer for an existing name was truncated by the NXDOMAIN limit")
		}
	}
}
