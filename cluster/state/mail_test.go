package state

import (
	"fmt"
	"math"
	"net/netip"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

// mailReport is a report of the last day about one domain.
func (w *world) mailReport(n uint32, id ID, passed, failed uint32) RecordDMARCReport {
	return RecordDMARCReport{
		ReportHash: n, Begin: w.at - day, End: w.at, Domains: []ReportedDomain{{Domain: id, Keys: []ReportedKey{{Key: 1, Passed: passed, Failed: failed}}}},
		Sender: "dmarc@receiver.test",
	}
}

func TestReportsAddUp(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before := w.domain(tok(1))
	first := w.mailReport(1, tok(1), 1000, 2)
	first.Domains[0].Keys = append(first.Domains[0].Keys, ReportedKey{Key: 99, Passed: 5, Failed: 5}) // a key that is gone
	first.Domains = append(first.Domains, ReportedDomain{Domain: tok(9)})                             // a domain that is gone
	w.must(first)
	w.later(day)
	w.must(w.mailReport(2, tok(1), 500, 0))
	d := w.domain(tok(1))
	if want := []KeyTotals{{1, dayOf(start), 1500, 2}}; fmt.Sprint(d.DMARCTotals.Keys) != fmt.Sprint(want) || d.DMARCTotals.LastReportDay != dayOf(w.at) {
		t.Errorf("%+v, want %+v", d.DMARCTotals, want)
	}
	if d.Answers != before.Answers || d.ETag() != before.ETag() {
		t.Error("a report changed what DNS answers, or what clients may change")
	}
	w.checkIndexes()
}

func TestSumsEndAtTheirLargestNumber(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for n := range uint32(2) {
		c := w.mailReport(n, tok(1), math.MaxUint32, math.MaxUint32)
		c.Domains[0].Failed, c.Domains[0].Sources = math.MaxUint32, []FailureSource{{netip.MustParseAddr("203.0.113.9"), math.MaxUint32}}
		c.Domains[0].Keys[0].FailedElsewhere = math.MaxUint32
		w.must(c)
	}
	m := w.domain(tok(1)).DMARCTotals
	if m.Keys[0].Passed != math.MaxUint32 || m.Keys[0].Failed != math.MaxUint32 || m.Failed != math.MaxUint32 || m.Sources[0].Failed != math.MaxUint32 {
		t.Errorf("a sum overflowed: %+v", m)
	}
	w.checkIndexes()
}

func TestReportCountsOnce(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	c := w.mailReport(1, tok(1), 10, 0)
	c.End += oneDay // the receiver's clock may be ahead
	for range MaxReportAge/oneDay + 3 {
		w.must(c)
		w.must(w.mailReport(2, tok(1), 1, 0)) // another one each day
		w.later(day)
	}
	m := w.domain(tok(1)).DMARCTotals
	if got := m.Keys[0].Passed; got != 10+MaxReportAge/oneDay+3 {
		t.Errorf("%d messages: a report counted twice, or not at all", got)
	}
	if n := len(m.counted) / countedSize; n > MaxReportAge/oneDay+2 {
		t.Errorf("the domain remembers %d reports", n)
	}
	if w.must(w.mailReport(2, tok(1), 1, 0)); w.must(w.mailReport(2, tok(1), 1, 0)).Changed {
		t.Error("the same report changed something again")
	}
	w.later(9 * day)
	c = w.mailReport(1, tok(1), 1, 0)
	if w.must(c); len(w.domain(tok(1)).DMARCTotals.counted) != countedSize || w.must(c).Changed {
		t.Error("after a week without reports, the domain remembers others than the last one")
	}
	for n := range uint32(maxCounted + 5) {
		w.must(w.mailReport(n+10, tok(1), 0, 0))
	}
	if n := len(w.domain(tok(1)).DMARCTotals.counted) / countedSize; n != maxCounted {
		t.Errorf("the domain remembers %d reports, at most %d", n, maxCounted)
	}
	w.checkIndexes()
}

func TestLargestServersWhoseMailFailsAreKept(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	server := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, n}) }
	fails := func(n uint32, servers ...FailureSource) {
		c := w.mailReport(n, tok(1), 0, 0)
		for _, s := range servers {
			c.Domains[0].Failed += s.Failed
		}
		c.Domains[0].Sources = servers
		w.must(c)
	}
	fails(1, FailureSource{server(1), 5}, FailureSource{server(2), 7}, FailureSource{server(3), 1})
	fails(2, FailureSource{server(1), 5}, FailureSource{server(4), 2}, FailureSource{server(5), 3})
	m := w.domain(tok(1)).DMARCTotals
	if got, want := fmt.Sprint(m.Failed, m.Sources), "23 [{203.0.113.1 10} {203.0.113.2 7} {203.0.113.5 3} {203.0.113.4 2}]"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	w.later(failedFor + oneDay)
	fails(3, FailureSource{server(9), 1})
	if m = w.domain(tok(1)).DMARCTotals; m.Failed != 1 || m.FailedSince != dayOf(w.at-day) || len(m.Sources) != 1 {
		t.Errorf("a month later: %+v", m)
	}
	w.checkIndexes()
}

func TestReportsThatMakeNoSense(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	c := w.mailReport(1, tok(1), 1, 0)
	c.End += 2 * day
	w.refuse(c, apply.KindInvalid, "end", "time to come")
	c.End = c.Begin - 1
	w.refuse(c, apply.KindInvalid, "end")
	c = w.mailReport(1, tok(1), 1, 0)
	c.Domains[0].Sources = []FailureSource{{netip.MustParseAddr("fe80::1%eth0"), 1}}
	w.refuse(c, apply.KindInvalid, "domains")
	c.Domains = make([]ReportedDomain, MaxReportDomains+1)
	w.refuse(c, apply.KindInvalid, "domains")
}

// A platform may have a million domains with two reports a day, two keys, and some forged mail. All sums must fit into 100 MiB.
func TestSumsTakeFewBytes(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before, _ := w.m.tables().domains.Get(tok(1).key())
	for n := range uint32(40) {
		c := w.mailReport(n*7919, tok(1), 5000, 20)
		c.Domains[0].Keys = append(c.Domains[0].Keys, ReportedKey{Key: 2, Passed: 5000, Failed: 20})
		if n%10 == 0 {
			c.Domains[0].Failed, c.Domains[0].Sources = 7, []FailureSource{{netip.AddrFrom4([4]byte{203, 0, 113, byte(n)}), 7}}
		}
		w.must(c)
		w.later(day / 2)
	}
	after, _ := w.m.tables().domains.Get(tok(1).key())
	more := len(after.meta) - len(before.meta)
	if t.Logf("%d bytes", more); more > 90 {
		t.Errorf("%d bytes, and a million domains may have 90 each", more)
	}
}
