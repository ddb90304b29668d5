package leader

import (
	"testing"
	"time"
)

// BenchmarkQuietDay is what the leader's own part costs of a daily check of one domain that is as it
// was. The questions come on top: see internal/dnsprobe.
func BenchmarkQuietDay(b *testing.B) {
	const domains = 10_000
	dns := newCustomers(1)
	p := newPlatform(b, dns, nil)
	p.add("acme", domains, true)
	of := &term{Config: p.leader.c, leader: p.leader, ctx: b.Context()}
	l := newDNSChecks(of)
	now := time.Now().Truncate(dailyWalk)
	b.ReportAllocs()
	for checked := 0; checked < b.N; now = now.Add(checkTick) {
		for _, v := range l.round(p.State(), now) {
			l.check(v)
			checked++
		}
		dns.checks = dns.checks[:0]
	}
	b.ReportMetric(float64(len(l.known)), "remembered")
}
