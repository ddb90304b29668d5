package dnsprobe

import (
	"fmt"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"authd/zone/dnsdata"
)

// BenchmarkDNSCheck traces the seven names of a customer's domain with a cold cache. A separate
// process acts as the resolver and the authoritative servers, so the CPU time is the prober's
// alone.
func BenchmarkDNSCheck(b *testing.B) {
	const customers = 2000
	names := []string{"TXT a1._domainkey", "TXT a2._domainkey",
		"TXT a3._domainkey", "MX a-bounce", "TXT a-bounce", "A links", "TXT _dmarc"}
	l := newLab(b, "0.0.0.0")
	zones := map[string]string{}
	for i := range customers {
		zones[fmt.Sprintf("c%d.test.",
			i)] = fmt.Sprintf("@ NS ns\nns A 127.1.%d.%d\n_dmarc TXT \"v=DMARC1; p=none\"\n", i/250, i%250+1) +
			"a1._domainkey CNAME a1.p-dns.test.\na2._domainkey CNAME a2.p-dns.test.\na3._domainkey CNAME a3.p-dns.test.\na-bounce CNAME b.p-dns.test.\nlinks CNAME c.p-dns.test.\n"
	}
	l.startKnot([]string{"0.0.0.0"}, "", zones)
	var p *Prober
	checks := 0
	before := cpuTime(b)
	for b.Loop() {
		if checks%customers == 0 { // start again with an empty cache
			var err error
			p, err = New(Config{
				Resolvers:       []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), uint16(l.port))},
				ServerPort:      uint16(l.port),
				AllowedNetworks: loopbackNetworks,
			})
			if err != nil {
				b.Fatal(err)
			}
		}
		r := TraceRequest{UnqueriedZones: []dnsdata.Name{mustName("p-dns.test")}}
		for _, n := range names {
			r.Questions = append(r.Questions, mustQuestion(fmt.Sprintf("%s.c%d.test", n, checks%customers)))
		}
		checks++
		for _, t := range mustTrace(b, p, r) {
			if len(t.Views) != 1 || t.Views[0].Outcome != OutcomeUnqueriedZone && t.Views[0].Outcome != OutcomeRecords {
				b.Fatalf("Trace() = %+v, want one view that ends in records or an own zone", t)
			}
		}
	}
	used := cpuTime(b) - before
	b.ReportMetric(float64(used.Microseconds())/float64(checks), "cpu-µs/check")
	b.ReportMetric(float64(used.Microseconds())/float64(checks*len(names)), "cpu-µs/question")
}

// cpuTime returns the user and system CPU time that this process has used.
func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
