package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func ready(keys ...uint32) VendorReport { return VendorReport{State: VendorReady, Keys: keys} }

// report has a vendor say something of one domain.
func reported(vendor string, id ID, says VendorReport) RecordVendorStatus {
	return RecordVendorStatus{Name: vendor, Domains: []VendorDomainReport{{id, says}}}
}

// vendors shows how a domain stands at the vendors that are known.
func (w *world) vendors(id ID) string {
	var list []string
	for v, at := range w.m.VendorStatuses(w.domain(id)) {
		list = append(list, fmt.Sprintf("%s %s%v %s%d", v.Name, at.State, at.Keys, at.Reason, at.Since-start))
	}
	return strings.Join(list, ", ")
}

func TestDomainsStandSomehowAtEachVendor(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "other.test", zone.ModeCNAME, "acme"))
	waits := VendorReport{VendorWaiting, "PENDING", []uint32{1}}
	w.must(RecordVendorStatus{Name: "ses", Domains: []VendorDomainReport{{tok(1), waits}, {tok(2), waits}, {tok(3), waits}}, Queue: &VendorQueue{2, start + 500}})
	w.must(reported("mailgun", tok(1), ready(1)))
	w.later(60)
	w.must(reported("ses", tok(1), VendorReport{VendorWaiting, "HOST_NOT_FOUND", []uint32{1}})) // still waits, since the beginning
	w.must(reported("ses", tok(2), ready(1)))
	if got := w.vendors(tok(1)); got != "ses waiting[1] HOST_NOT_FOUND0, mailgun ready[1] 0" {
		t.Error(got)
	}
	if got := w.vendors(tok(2)); got != "ses ready[1] 60" {
		t.Error(got)
	}
	ses, _ := w.m.Vendor("ses")
	if ses.DomainCounts != [...]int{0, 1, 1, 0} || ses.Queue.Domains != 2 || ses.BusySince != start || ses.ReportedAt != w.at {
		t.Errorf("%+v", ses)
	}
	w.checkIndexes()

	w.must(reported("ses", tok(2), VendorReport{})) // it was deleted there
	if ses, _ = w.m.Vendor("ses"); ses.DomainCounts != [...]int{0, 0, 1, 0} {
		t.Errorf("%+v", ses)
	}
	w.must(DeleteDomain{ID: tok(1)})
	w.must(RecordVendorStatus{Name: "ses", Queue: &VendorQueue{}})
	ses, _ = w.m.Vendor("ses")
	if w.vendors(tok(2)) != "" || ses.DomainCounts != [4]int{} || ses.BusySince != 0 {
		t.Errorf("%q %+v", w.vendors(tok(2)), ses)
	}
	w.who.Reason = "test"
	w.must(DeleteDomain{ID: tok(1), Immediate: true})
	if ses, _ = w.m.Vendor("ses"); ses.DomainCounts != [4]int{} {
		t.Errorf("a domain that ended still counts: %+v", ses)
	}
	w.checkIndexes()
}

// What is not new needs no entry in the log.
func TestSameReportOfAVendorIsNoNews(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "other.test", zone.ModeCNAME, "acme"))
	c := RecordVendorStatus{Name: "ses", Domains: []VendorDomainReport{{tok(1), ready(1)}, {tok(2), ready(1)}}, Queue: &VendorQueue{1, start + 500}}
	w.must(c)
	if news, is := w.m.DiffVendorReport(c, w.m.Time()); is || w.must(c).Changed {
		t.Errorf("twice the same: %+v", news)
	}
	c.Domains[1].Keys, c.Queue = []uint32{1, 2}, &VendorQueue{1, start + 510}
	news, is := w.m.DiffVendorReport(c, w.m.Time())
	if !is || len(news.Domains) != 1 || news.Domains[0].Domain != tok(2) || news.Queue != nil {
		t.Errorf("another key of one domain: %+v", news)
	}
	for what, c := range map[string]RecordVendorStatus{
		"a domain that ended":              reported("ses", tok(9), ready(1)),
		"a vendor that never had a domain": reported("mailgun", tok(1), VendorReport{}),
		"no queue where there was none":    {Name: "mailgun", Queue: &VendorQueue{DoneAt: start}},
	} {
		if news, is := w.m.DiffVendorReport(c, w.m.Time()); is {
			t.Errorf("%s: %+v", what, news)
		}
	}
}

func TestReportsOfVendorsThatMakeNoSense(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	long := strings.Repeat("x", MaxVendorReasonLen+1)
	for _, c := range []RecordVendorStatus{
		reported("ses", tok(1), VendorReport{State: VendorFailed + 1}),
		reported("ses", tok(1), VendorReport{State: VendorFailed, Reason: long}),
		reported("ses", tok(1), VendorReport{State: VendorFailed, Reason: "a\nb"}),
		reported("ses", tok(1), ready(2, 1)),
		reported("ses", tok(1), ready(1, 1)),
		reported("ses", tok(1), VendorReport{Keys: []uint32{1}}),
		{Name: "ses", Domains: []VendorDomainReport{{tok(1), ready(1)}, {tok(1), ready(2)}}},
		{Name: "ses", Domains: make([]VendorDomainReport, MaxVendorReportDomains+1)},
	} {
		w.refuse(c, apply.KindInvalid, "items")
	}
	w.refuse(reported("", tok(1), ready(1)), apply.KindInvalid, "name")
	w.refuse(reported("a\nb", tok(1), ready(1)), apply.KindInvalid, "name")
	w.refuse(ForgetVendor{"ses"}, apply.KindNotFound, "name", "ses", "authd signer list")
	for i := range maxVendors {
		w.must(reported(fmt.Sprint("ses-", i), tok(1), ready(1)))
	}
	w.refuse(reported("ses", tok(1), ready(1)), apply.KindInvalid, "name", "authd signer forget")
	w.checkIndexes()
}

// To forget a vendor touches no domain. What domains say of it is not read any more, and goes when they change.
func TestForgottenVendorIsNotShown(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(reported("ses", tok(1), ready(1)))
	w.must(reported("mailgun", tok(1), ready(1)))
	before, _ := w.m.tables().domains.Get(tok(1).key())
	w.must(ForgetVendor{"ses"})
	if after, _ := w.m.tables().domains.Get(tok(1).key()); after != before || w.vendors(tok(1)) != "mailgun ready[1] 0" {
		t.Errorf("%s", w.vendors(tok(1)))
	}
	w.checkIndexes()
	w.must(reported("ses", tok(1), VendorReport{VendorFailed, "no such account", nil})) // it is another one, by another number
	if got := w.vendors(tok(1)); got != "mailgun ready[1] 0, ses failed[] no such account0" || len(w.domain(tok(1)).Vendors) != 2 {
		t.Errorf("%s of %+v", got, w.domain(tok(1)).Vendors)
	}
	w.checkIndexes()
}

// The tenant that has a domain now sees how it stands, because the vendor has it all the same.
func TestDomainTakesItsVendorsToAnotherTenant(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(reported("ses", tok(1), ready(1)))
	w.must(TransferDomain{tok(1), "zeta"})
	w.must(reported("ses", tok(1), VendorReport{VendorFailed, "refused", []uint32{1}}))
	if got := w.vendors(tok(1)); got != "ses failed[1] refused0" {
		t.Error(got)
	}
	var told []string
	for e := range w.m.AuditLog().EventsAfter(0) {
		if e.Type == "domain.vendor_changed" {
			told = append(told, e.Tenant+string(e.Data))
		}
	}
	if want := []string{`acme{"vendor":"ses","state":"ready","ready_at":["ses"]}`, `zeta{"vendor":"ses","state":"failed","reason":"refused"}`}; !slices.Equal(told, want) {
		t.Errorf("told %q", told)
	}
	w.checkIndexes()
}

// A platform may have a million domains that are ready at one vendor. Those that are at none have the record that a
// release before vendors wrote.
func TestDomainReadyAtAVendorTakesFewBytes(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	before, _ := w.m.tables().domains.Get(tok(1).key())
	w.must(reported("ses", tok(1), ready(1)))
	after, _ := w.m.tables().domains.Get(tok(1).key())
	if more := len(after.meta) - len(before.meta); more > 16 {
		t.Errorf("%d bytes", more)
	}
	w.must(reported("ses", tok(1), VendorReport{}))
	if again, _ := w.m.tables().domains.Get(tok(1).key()); again != before || before.meta[len(ID{})] != 1 {
		t.Error("at no vendor, its record is another than before")
	}
}

// What concerns all domains is told once. That a connector goes on reporting is written down now and then, so that everybody knows when
// it stops.
func TestAccountAtAVendorHasAProblem(t *testing.T) {
	w := newWorld(t)
	report := func(problem, says string) RecordVendorStatus {
		return RecordVendorStatus{Name: "ses", Account: &VendorAccount{"ses", problem, says}}
	}
	told := func() (list []string) {
		for e := range w.m.AuditLog().EventsAfter(0) {
			if e.Type == "vendor.changed" {
				list = append(list, string(e.Data))
			}
		}
		return list
	}
	w.must(report("", ""))
	if len(told()) != 0 {
		t.Errorf("an account without a problem: %s", told())
	}
	w.later(60)
	w.must(report("access_key", "expired"))
	since := w.m.Time()
	w.later(60)
	w.must(report("access_key", "expired since today"))
	if news, is := w.m.DiffVendorReport(report("access_key", "expired since today"), w.m.Time()+60); is {
		t.Errorf("the same a minute later is news: %+v", news)
	}
	if _, is := w.m.DiffVendorReport(report("access_key", "expired since today"), w.m.Time()+reportedWithin); !is {
		t.Error("nobody learns that the connector still reports")
	}
	if v, _ := w.m.Vendor("ses"); v.AccountSince != since || v.Account.Message != "expired since today" {
		t.Errorf("%+v", v)
	}
	w.must(report("", ""))
	if want := []string{`{"name":"ses","problem":"access_key","message":"expired"}`, `{"name":"ses"}`}; !slices.Equal(told(), want) {
		t.Errorf("told %s", told())
	}
	for what, a := range map[string]VendorAccount{
		"words without a problem": {"ses", "", "fine"}, "a problem with blanks": {"ses", "access key", ""}, "control characters": {"ses", "x", "a\x1b[0m"}, "a long name": {strings.Repeat("s", 33), "", ""},
	} {
		if r := w.refuse(RecordVendorStatus{Name: "ses", Account: &a}, apply.KindInvalid, "account"); r == nil {
			t.Error(what)
		}
	}
}
