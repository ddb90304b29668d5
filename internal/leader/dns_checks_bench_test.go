package leader

import (
	"testing"
	"time"
)

// BenchmarkQuietDay is what the leader's own part costs of a daily check of one domain that is as it
// was. The questions come on top: see internal/dnsprobe.
func BenchmarkScanUnchangedDomain(b *testing.B) {
	const domains = 10_000
	dns := newFakeCustomerDNS(1)
	tc := newTestCluster(b, dns, nil)
	tc.addDomains("acme", domains, true)
	tm := &term{Config: tc.leader.cfg, leader: tc.leader, ctx: b.Context()}
	checker := newDNSChecker(tm)
	now := time.Now().Truncate(fullScanPeriod)
	b.ReportAllocs()
	for checked := 0; checked < b.N; now = now.Add(checkRoundInterval) {
		for _, job := range checker.dueChecks(tc.State(), now) {
			checker.runCheck(job)
			checked++
		}
		dns.queries = dns.queries[:0]
	}
	b.ReportMetric(float64(len(checker.entries)), "remembered")
}
