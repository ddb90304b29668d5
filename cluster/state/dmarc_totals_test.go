package state

import (
	"fmt"
	"math"
	"net/netip"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

// dmarcKeyID returns the ID of the key in slot 1, 2 or 3 of a domain.
func (f *fixture) dmarcKeyID(id ID, slot uint32) uint32 {
	return DMARCKeyID(f.domain(id).Rings[0].Slots[slot-1])
}

// newDMARCReport returns a report on the last day's mail of one domain, signed with key 1.
func (f *fixture) newDMARCReport(hash uint32, id ID, passed, failed uint32) RecordDMARCReport {
	key := DMARCReportKey{KeyID: f.dmarcKeyID(id, 1), Passed: passed, Failed: failed}
	return RecordDMARCReport{
		ReportHash: hash, Begin: f.now - day, End: f.now,
		Domains: []DMARCReportDomain{{Domain: id, Keys: []DMARCReportKey{key}}},
		Sender:  "dmarc@receiver.test",
	}
}

func TestDMARCReportsAccumulate(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before := f.domain(testID(1))
	first := f.newDMARCReport(1, testID(1), 1000, 2)
	first.Domains[0].Keys = append(first.Domains[0].Keys, DMARCReportKey{KeyID: 99, Passed: 5, Failed: 5}) // an unknown key
	first.Domains = append(first.Domains, DMARCReportDomain{Domain: testID(9)})                            // an unknown domain
	f.mustApply(first)
	f.advanceClock(day)
	f.mustApply(f.newDMARCReport(2, testID(1), 500, 0))
	d := f.domain(testID(1))
	if want := []DMARCKeyTotals{{f.dmarcKeyID(d.ID, 1), startOfDay(startTime), 1500, 2}}; fmt.Sprint(d.DMARCTotals.Keys) != fmt.Sprint(want) || d.DMARCTotals.LastReportDay != startOfDay(f.now) {
		t.Errorf("DMARCTotals = %+v, want Keys %+v and today as LastReportDay", d.DMARCTotals, want)
	}
	if d.Answers != before.Answers || d.ETag() != before.ETag() {
		t.Error("a report changed the domain's DNS answers or its ETag")
	}
	f.checkInvariants()
}

func TestDMARCTotalsSaturate(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for n := range uint32(2) {
		c := f.newDMARCReport(n, testID(1), math.MaxUint32, math.MaxUint32)
		c.Domains[0].Failed = math.MaxUint32
		c.Domains[0].Sources = []DMARCFailureSource{{netip.MustParseAddr("203.0.113.9"), math.MaxUint32}}
		c.Domains[0].Keys[0].FailedFromOtherServers = math.MaxUint32
		f.mustApply(c)
	}
	totals := f.domain(testID(1)).DMARCTotals
	if totals.Keys[0].Passed != math.MaxUint32 || totals.Keys[0].Failed != math.MaxUint32 || totals.Failed != math.MaxUint32 || totals.TopFailureSources[0].Failed != math.MaxUint32 {
		t.Errorf("DMARCTotals = %+v, want all counters saturated at MaxUint32", totals)
	}
	f.checkInvariants()
}

func TestDuplicateDMARCReportCountsOnce(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	c := f.newDMARCReport(1, testID(1), 10, 0)
	c.End += secondsPerDay // the receiver's clock may be ahead
	for range MaxDMARCReportAge/secondsPerDay + 3 {
		f.mustApply(c)
		f.mustApply(f.newDMARCReport(2, testID(1), 1, 0)) // a new report each day
		f.advanceClock(day)
	}
	totals := f.domain(testID(1)).DMARCTotals
	if got := totals.Keys[0].Passed; got != 10+MaxDMARCReportAge/secondsPerDay+3 {
		t.Errorf("Passed = %d, want each distinct report counted exactly once", got)
	}
	if n := len(totals.countedReportHashes) / reportHashEntrySize; n > MaxDMARCReportAge/secondsPerDay+2 {
		t.Errorf("domain remembers %d reports, want at most %d", n, MaxDMARCReportAge/secondsPerDay+2)
	}
	f.mustApply(f.newDMARCReport(2, testID(1), 1, 0))
	if f.mustApply(f.newDMARCReport(2, testID(1), 1, 0)).Changed {
		t.Error("repeated report: Changed = true, want false")
	}
	f.advanceClock(9 * day)
	c = f.newDMARCReport(1, testID(1), 1, 0)
	f.mustApply(c)
	if len(f.domain(testID(1)).DMARCTotals.countedReportHashes) != reportHashEntrySize || f.mustApply(c).Changed {
		t.Error("after nine days without reports, want the domain to remember only the latest one")
	}
	for n := range uint32(maxRememberedDMARCReports + 5) {
		f.mustApply(f.newDMARCReport(n+10, testID(1), 0, 0))
	}
	if n := len(f.domain(testID(1)).DMARCTotals.countedReportHashes) / reportHashEntrySize; n != maxRememberedDMARCReports {
		t.Errorf("domain remembers %d reports, want %d", n, maxRememberedDMARCReports)
	}
	f.checkInvariants()
}

func TestTopFailureSourcesAreKept(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	server := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, n}) }
	reportFailures := func(n uint32, servers ...DMARCFailureSource) {
		c := f.newDMARCReport(n, testID(1), 0, 0)
		for _, s := range servers {
			c.Domains[0].Failed += s.Failed
		}
		c.Domains[0].Sources = servers
		f.mustApply(c)
	}
	reportFailures(1, DMARCFailureSource{server(1), 5}, DMARCFailureSource{server(2), 7}, DMARCFailureSource{server(3), 1})
	reportFailures(2, DMARCFailureSource{server(1), 5}, DMARCFailureSource{server(4), 2}, DMARCFailureSource{server(5), 3})
	totals := f.domain(testID(1)).DMARCTotals
	got := fmt.Sprint(totals.Failed, totals.TopFailureSources)
	want := "23 [{203.0.113.1 10} {203.0.113.2 7} {203.0.113.5 3} {203.0.113.4 2}]"
	if got != want {
		t.Errorf("Failed and Sources = %s, want %s", got, want)
	}
	f.advanceClock(dmarcFailureCountPeriod + secondsPerDay)
	reportFailures(3, DMARCFailureSource{server(9), 1})
	totals = f.domain(testID(1)).DMARCTotals
	if totals.Failed != 1 || totals.FailedCountSince != startOfDay(f.now-day) || len(totals.TopFailureSources) != 1 {
		t.Errorf("DMARCTotals a month later = %+v, want only the new failure", totals)
	}
	f.checkInvariants()
}

func TestRecordDMARCReportValidation(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	c := f.newDMARCReport(1, testID(1), 1, 0)
	c.End += 2 * day
	f.mustReject(c, apply.KindInvalid, "end", "in the future")
	c.End = c.Begin - 1
	f.mustReject(c, apply.KindInvalid, "end")
	c = f.newDMARCReport(1, testID(1), 1, 0)
	c.Domains[0].Sources = []DMARCFailureSource{{netip.MustParseAddr("fe80::1%eth0"), 1}}
	f.mustReject(c, apply.KindInvalid, "domains")
	c.Domains = make([]DMARCReportDomain, MaxDomainsPerDMARCReport+1)
	f.mustReject(c, apply.KindInvalid, "domains")
}

// The totals of a million domains must fit in 100 MiB, given two reports a day, two keys and some
// forged mail per domain.
func TestDMARCTotalsSize(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before, _ := f.st.tables().domains.Get(testID(1).tableKey())
	for n := range uint32(40) {
		c := f.newDMARCReport(n*7919, testID(1), 5000, 20)
		second := f.dmarcKeyID(testID(1), 2)
		c.Domains[0].Keys = append(c.Domains[0].Keys, DMARCReportKey{KeyID: second, Passed: 5000, Failed: 20})
		if n%10 == 0 {
			c.Domains[0].Failed = 7
			c.Domains[0].Sources = []DMARCFailureSource{{netip.AddrFrom4([4]byte{203, 0, 113, byte(n)}), 7}}
		}
		f.mustApply(c)
		f.advanceClock(day / 2)
	}
	after, _ := f.st.tables().domains.Get(testID(1).tableKey())
	growth := len(after.encodedFields) - len(before.encodedFields)
	t.Logf("%d bytes", growth)
	if growth > 90 {
		t.Errorf("totals take %d bytes per domain, want at most 90", growth)
	}
}
