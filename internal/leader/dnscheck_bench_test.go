package leader

import (
	"testing"
	"time"
)

// BenchmarkScanUnchangedDomain measures the leader's own cost for the daily check of an unchanged
// domain. It excludes the DNS queries; see package dnsprobe for those.
func BenchmarkScanUnchangedDomain(b *testing.B) {
	const domains = 10_000
	dns := newFakeCustomerDNS(1)
	tc := newTestCluster(b, dns, nil)
	tc.addDomains("acme", domains, true)
	tm := &term{Config: tc.leader.cfg, leader: tc.leader, ctx: b.Context()}
	checker := newDNSChecker(tm)
	now := time.Now().Truncate(allDomainsScanPeriod)
	b.ReportAllocs()
	for checked := 0; checked < b.N; now = now.Add(dnsCheckRoundInterval) {
		for _, job := range checker.dueChecks(tc.State(), now) {
			checker.runCheck(job)
			checked++
		}
		dns.traceCalls = dns.traceCalls[:0]
	}
	b.ReportMetric(float64(len(checker.entries)), "remembered")
}
