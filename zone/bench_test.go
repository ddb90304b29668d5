package zone

import (
	"net"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// BenchmarkParse measures parsing a typical query.
func BenchmarkParse(b *testing.B) {
	message := packTestQuery(b, "k1.aaaaaaaaaaaaaaaaaaaaaaaaaa.dkim.p-dns.test.", dns.TypeTXT, withEDNS(1232))
	var q parsedQuery
	b.ReportAllocs()
	for b.Loop() {
		q.parse(message)
	}
}

// BenchmarkReply measures answering a query in wire format, without sockets.
func BenchmarkReply(b *testing.B) {
	idx := newPacketTestIndex(b)
	for _, c := range []struct{ name, qname string }{
		{"answer", "key.p-dns.test."}, {"NXDOMAIN", "none.p-dns.test."}, {"refused", "elsewhere.test."},
	} {
		b.Run(c.name, func(b *testing.B) {
			message := packTestQuery(b, c.qname, dns.TypeTXT, withEDNS(1232))
			responder := NewResponder(idx, "")
			buffer := make([]byte, 0, MaxUDPSize)
			b.ReportAllocs()
			for b.Loop() {
				responder.Reply(buffer, message, false)
			}
		})
	}
}

// BenchmarkReplyWithCookiesAndLimits measures the overhead of cookies and rate limits compared with
// BenchmarkReply. It covers a quiet prefix, a flood for one name, the three kinds of cookie, and a
// busy prefix that queries many names.
func BenchmarkReplyWithCookiesAndLimits(b *testing.B) {
	plain := packTestQuery(b, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232))
	withCookie := func(cookie string) []byte {
		return packTestQuery(b, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232, cookieOption(cookie)))
	}
	r := newRateLimitedResponder(b, RateLimit{Total: maxConfigurableRate})
	buffer := make([]byte, 0, MaxUDPSize)
	validCookie := replyCookie(mustUnpack(b, r.reply(nil, withCookie(clientCookie), udpQuerySource("192.0.2.1"))))
	for _, c := range []struct {
		name    string
		message []byte
		step    time.Duration // time between messages
	}{
		{"quiet", plain, time.Second},
		{"flood", plain, time.Microsecond},
		{"client cookie", withCookie(clientCookie), time.Second},
		{"good cookie", withCookie(validCookie), 0},
		{"bad cookie", withCookie(validCookie[:46] + "00"), time.Second},
	} {
		b.Run(c.name, func(b *testing.B) {
			from := udpQuerySource("192.0.2.1")
			b.ReportAllocs()
			for b.Loop() {
				r.uptime += int64(c.step)
				r.reply(buffer, c.message, from)
			}
		})
	}
	b.Run("limiter alone, distinct names of a busy prefix", func(b *testing.B) {
		l := r.shared.limiter
		from := udpQuerySource("198.51.100.1")
		i := 0
		for b.Loop() {
			i++
			l.countReply(from, int64(i)*2000, rateClassAnswer, distinctNameKey(i))
		}
	})
}

// BenchmarkServerUDP measures throughput over loopback sockets. The clients share the CPUs with the
// server, so the result is only useful for comparing changes. To compare servers, use the tools in
// the bench directory.
func BenchmarkServerUDP(b *testing.B) {
	const clients, window = 4, 64 // window is the number of outstanding queries per client
	s := startTestServer(b, defaultLimits(), "127.0.0.1")
	message := packTestQuery(b, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232))
	perClient := max(1, b.N/clients)
	done := make(chan error, clients)
	b.ResetTimer()
	for range clients {
		conn := mustDial(b, "udp", s.Addresses()[0])
		go func() { done <- sendQueries(conn, message, perClient, window) }()
	}
	for range clients {
		if err := <-done; err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(clients*perClient)/b.Elapsed().Seconds(), "answers/s")
}

func sendQueries(conn net.Conn, message []byte, n, window int) error {
	conn.SetDeadline(time.Now().Add(time.Minute))
	buffer := make([]byte, MaxUDPSize)
	for sent, got := 0, 0; got < n; got++ {
		for ; sent < n && sent-got < window; sent++ {
			if _, err := conn.Write(message); err != nil {
				return err
			}
		}
		if _, err := conn.Read(buffer); err != nil {
			return err
		}
	}
	return nil
}
