package state

import (
	"fmt"
	"hash/crc32"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/keys"
	"authd/state/apply"
	"authd/zone"
)

// platformRecordsUnder formats the records of p-dns.test at and below host, one per line.
func (f *fixture) platformRecordsUnder(host string) string {
	f.t.Helper()
	p, _ := f.st.PlatformConfig().ZoneByApex(mustName("p-dns.test"))
	var list []string
	for _, s := range p.ServedRRsets() {
		if s.Owner.In(mustName(host)) {
			for _, data := range s.Data {
				list = append(list, fmt.Sprintf("%s %s %q", s.Owner.Host(), s.Type, data))
			}
		}
	}
	slices.Sort(list)
	return strings.Join(list, "\n")
}

// Each customer points to a DMARC target that is specific to its domain. The target serves the
// shared policy unless the domain has its own, and keeps working if the report host is removed.
func TestEachDomainHasOwnDMARCTarget(t *testing.T) {
	for _, c := range []struct {
		domain string
		mode   zone.Mode
	}{{"customer.test", zone.ModeCNAME}, {"send.customer.test", zone.ModeDelegated}} {
		f := newFixture(t)
		f.mustApply(newAddDomain(testID(1), c.domain, c.mode, "acme"))
		if offered := f.st.OfferedDMARCTarget(f.domain(testID(1))); offered != "" {
			t.Errorf("OfferedDMARCTarget without a report host = %s, want none", offered)
		}
		settings := f.st.Settings()
		settings.DMARCReportHost = mustName("reports.p-dns.test")
		f.mustApply(SetSettings{Settings: settings})
		const shared = `*.dmarc.p-dns.test CNAME "\x06_dmarc\areports\x05p-dns\x04test\x00"`
		target := f.st.OfferedDMARCTarget(f.domain(testID(1)))
		if target != mustName(testID(1).String()+".dmarc.p-dns.test") ||
			f.platformRecordsUnder("dmarc.p-dns.test") != shared {
			t.Errorf("%s: OfferedDMARCTarget = %s, want its own name under the shared wildcard; records:\n%s",
				c.domain, target, f.platformRecordsUnder("dmarc.p-dns.test"))
		}
		policy := "v=DMARC1; p=reject"
		f.mustApply(PatchDomain{ID: testID(1), DMARC: &policy})
		if got := f.st.OfferedDMARCTarget(f.domain(testID(1))); got != target {
			t.Errorf("%s: OfferedDMARCTarget with its own policy = %s, want %s", c.domain, got, target)
		}
		if text, ok := f.domain(testID(1)).Answers.LookupTXT(target); text != policy {
			t.Errorf("%s: LookupTXT(target) = %q, %t; want %q", c.domain, text, ok, policy)
		}
		empty := ""
		f.mustApply(PatchDomain{ID: testID(1), DMARC: &empty})
		if text, ok := f.domain(testID(1)).Answers.LookupTXT(target); ok {
			t.Errorf("%s: LookupTXT(target) after clearing the policy = %q, want none", c.domain, text)
		}
		settings.DMARCReportHost = ""
		f.mustApply(SetSettings{Settings: settings})
		if got := f.platformRecordsUnder("dmarc.p-dns.test"); got != shared {
			t.Errorf("want the shared wildcard to remain without a report host; records:\n%s", got)
		}
	}
}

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
	want := []DMARCKeyTotals{{f.dmarcKeyID(d.ID, 1), startOfDay(startTime), 1500, 2}}
	if fmt.Sprint(d.DMARCTotals.Keys) != fmt.Sprint(want) || d.DMARCTotals.LastReportDay != startOfDay(f.now) {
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
	for name, got := range map[string]uint32{
		"Keys[0].Passed":              totals.Keys[0].Passed,
		"Keys[0].Failed":              totals.Keys[0].Failed,
		"Failed":                      totals.Failed,
		"TopFailureSources[0].Failed": totals.TopFailureSources[0].Failed,
	} {
		if got != math.MaxUint32 {
			t.Errorf("%s = %d, want MaxUint32", name, got)
		}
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
	reportFailures(1, DMARCFailureSource{server(1), 5},
		DMARCFailureSource{server(2), 7}, DMARCFailureSource{server(3), 1})
	reportFailures(2, DMARCFailureSource{server(1), 5},
		DMARCFailureSource{server(4), 2}, DMARCFailureSource{server(5), 3})
	totals := f.domain(testID(1)).DMARCTotals
	got := fmt.Sprint(totals.Failed, totals.TopFailureSources)
	want := "23 [{203.0.113.1 10} {203.0.113.2 7} {203.0.113.5 3} {203.0.113.4 2}]"
	if got != want {
		t.Errorf("Failed and Sources = %s, want %s", got, want)
	}
	f.advanceClock(dmarcFailureCountPeriod + secondsPerDay)
	reportFailures(3, DMARCFailureSource{server(9), 1})
	totals = f.domain(testID(1)).DMARCTotals
	if totals.Failed != 1 {
		t.Errorf("a month later: Failed = %v, want 1", totals.Failed)
	}
	if totals.FailedCountSince != startOfDay(f.now-day) {
		t.Errorf("a month later: FailedCountSince = %v, want %v", totals.FailedCountSince, startOfDay(f.now-day))
	}
	if len(totals.TopFailureSources) != 1 {
		t.Fatalf("a month later: len(TopFailureSources) = %v, want 1", len(totals.TopFailureSources))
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
	before, _ := f.st.domains.Get(testID(1).tableKey())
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
	after, _ := f.st.domains.Get(testID(1).tableKey())
	growth := len(after.encodedFields) - len(before.encodedFields)
	t.Logf("%d bytes", growth)
	if growth > 90 {
		t.Errorf("totals take %d bytes per domain, want at most 90", growth)
	}
}

// newReceiverReport returns a receiver's report on the last day's mail that was signed with one
// key.
func (f *fixture) newReceiverReport(id ID, receiver string, key, passed, failed uint32) RecordDMARCReport {
	before, _ := f.st.AuditLog().Head()
	c := f.newDMARCReport(crc32.ChecksumIEEE(fmt.Append(nil, receiver, key, passed, f.now, before)), id, 0, 0)
	c.Sender = "dmarc@" + receiver
	c.LargeReceiverNumber = map[string]uint8{"large.test": 1, "other.test": 32}[receiver]
	c.Domains[0].Keys = []DMARCReportKey{
		{KeyID: f.dmarcKeyID(id, key), Passed: passed, Failed: failed, Verdict: approximateVerdict(passed, failed)},
	}
	return c
}

// approximateVerdict approximates the verdict that a node derives from these counts.
func approximateVerdict(passed, failed uint32) DKIMPassVerdict {
	switch {
	case passed > 9*failed:
		return VerdictPassing
	case failed > passed:
		return VerdictFailing
	}
	return VerdictMostlyPassing
}

// mailFailureEvents returns the domain's dkim_failure events, one per line, in the reverse
// order of EventsOfDomain.
func (f *fixture) mailFailureEvents(id ID) string {
	var list []string
	for e := range f.st.AuditLog().EventsOfDomain(id.String()) {
		if e.Type == "dkim_failure" {
			list = append(list, api.Event(*e).Summary())
		}
	}
	slices.Reverse(list)
	return strings.Join(list, "\n")
}

func (f *fixture) domainsWithFailingMail() (list []string) {
	for d := range f.st.DomainsWithFailingMail(ID{}) {
		if _, _, ok := f.st.KeyWithFailingMail(d); ok {
			list = append(list, d.Name.Host())
		}
	}
	if n := f.st.CountDomainsWithFailingMail(true, 99) + f.st.CountDomainsWithFailingMail(false, 99); n != len(list) {
		f.t.Errorf("CountDomainsWithFailingMail totals %d, want the length of %v", n, list)
	}
	return list
}

func TestMailFailingWithNewKeyEmitsEvent(t *testing.T) {
	f := newFixture(t)
	id := testID(1)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	f.settle()
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 90, 1))
	f.advanceClock(day)
	f.mustApply(f.newReceiverReport(id, "new.test", 1, 90, 1))
	f.mustApplyAll(RequestRotation{id}, AdvanceDomain{ID: id, Rotate: true})
	f.advanceClock(day)
	f.mustApply(f.newReceiverReport(id, "new.test", 2, 0, 500))  // an unknown receiver is not trusted
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 50)) // the old key is no longer active
	if got := f.mailFailureEvents(id); got != "" || f.domainsWithFailingMail() != nil {
		t.Errorf("events = %q, failing domains = %v; want none", got, f.domainsWithFailingMail())
	}
	f.advanceClock(day)
	f.mustApply(f.newReceiverReport(id, "large.test", 2, 3, 40))
	f.advanceClock(day)
	f.mustApply(f.newReceiverReport(id, "large.test", 2, 0, 40))
	want := "The receiver dmarc@large.test reported DKIM results for the new key " + f.signingKey(id).Selector +
		": 40 failed, and 3 passed."
	if got := f.mailFailureEvents(id); got != want {
		t.Errorf("events:\n%s\nwant:\n%s", got, want)
	}
	if got := f.domainsWithFailingMail(); len(got) != 1 {
		t.Errorf("failing domains = %v, want one", got)
	}
	f.checkInvariants()
	f.settle()
	f.advanceClock(day)
	f.settle()
	f.mustApplyAll(RequestRotation{id}, AdvanceDomain{ID: id, Rotate: true})
	if got := f.domainsWithFailingMail(); got != nil {
		t.Errorf("failing domains after another rotation = %v, want none", got)
	}
	f.checkInvariants()
}

func TestPassingDMARCReportClearsMailFailure(t *testing.T) {
	f := newFixture(t)
	id := testID(1)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 90, 0))
	f.advanceClock(keyCountsAsNewFor + day)
	for range 3 {
		// Only the key's first failure emits an event.
		f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90))
		if got := f.domainsWithFailingMail(); len(got) != 1 {
			t.Errorf("failing domains after a failing report = %v, want one", got)
		}
		f.advanceClock(day)
		f.mustApply(f.newReceiverReport(id, "large.test", 1, 90, 0))
		if got := f.domainsWithFailingMail(); got != nil {
			t.Errorf("failing domains after a passing report = %v, want none", got)
		}
		f.advanceClock(day)
	}
	want := "The receiver dmarc@large.test reported DKIM results for the key " + f.signingKey(id).Selector +
		": 90 failed, and 0 passed."
	if got := f.mailFailureEvents(id); got != want {
		t.Errorf("events:\n%s\nwant:\n%s", got, want)
	}
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90))
	f.entryTemplate.Reason = "a test"
	f.mustApply(DeleteDomain{ID: id, Immediate: true})
	if got := f.domainsWithFailingMail(); got != nil {
		t.Errorf("failing domains after the removal = %v, want none", got)
	}
	f.checkInvariants()
}

// addDomainWithPassingMail adds a domain whose mail has passed at receiver, and advances the clock
// until its key is no longer new.
func (f *fixture) addDomainWithPassingMail(receiver string) ID {
	id := testID(1)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	f.settle()
	f.mustApply(f.newReceiverReport(id, receiver, 1, 90, 0))
	f.advanceClock(keyCountsAsNewFor + day)
	return id
}

func TestExistingFailureNotBlamedOnNewKey(t *testing.T) {
	f := newFixture(t)
	id := f.addDomainWithPassingMail("large.test")
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90))
	f.advanceClock(day)
	f.mustApplyAll(RequestRotation{id}, AdvanceDomain{ID: id, Rotate: true})
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90)) // covers the old key's last hours
	if got := f.domainsWithFailingMail(); got != nil {
		t.Errorf("failing domains after a report on the retired key = %v, want none", got)
	}
	f.advanceClock(day)
	f.mustApply(f.newReceiverReport(id, "large.test", 2, 0, 90))
	got := f.mailFailureEvents(id)
	if strings.Count(got, "reported DKIM results") != 2 {
		t.Errorf("want two failure events, got:\n%s", got)
	}
	if strings.Contains(got, "the new key") {
		t.Errorf("an event blames a new key:\n%s", got)
	}
	if f.st.CountDomainsWithFailingMail(true, 99) != 0 {
		t.Error("the domain counts as failing with a new key")
	}
	f.checkInvariants()
}

func TestMailFailureClearsOrExpires(t *testing.T) {
	f := newFixture(t)
	id := f.addDomainWithPassingMail("large.test")
	reportFailure := func() {
		f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90))
		if f.domainsWithFailingMail() == nil {
			t.Error("no domain is failing after a failing report")
		}
		f.advanceClock(day)
	}
	reportFailure()
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 1, 0)) // very low volume
	if got := f.domainsWithFailingMail(); got != nil {
		t.Errorf("failing domains after one passing message = %v, want none", got)
	}
	reportFailure()
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 90, 10)) // mostly passing
	if got := f.domainsWithFailingMail(); got != nil {
		t.Errorf("failing domains after a mostly passing report = %v, want none", got)
	}
	reportFailure()
	f.advanceClock(mailFailureTTL - day)
	f.mustApply(CheckConsistency{})
	if f.domainsWithFailingMail() == nil {
		t.Error("failure expired before mailFailureTTL")
	}
	f.advanceClock(day)
	f.mustApply(CheckConsistency{})
	if got := f.domainsWithFailingMail(); got != nil {
		t.Errorf("failing domains two weeks after the last report = %v, want none", got)
	}
	f.checkInvariants()
}

// A receiver sends one report per DMARC record, so a domain may appear in several reports on the
// same day.
func TestSameDayReportDoesNotClearFailure(t *testing.T) {
	f := newFixture(t)
	id := f.addDomainWithPassingMail("large.test")
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90))
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 90, 0))
	if f.domainsWithFailingMail() == nil {
		t.Error("a second report on the same day cleared the failure")
	}
	f.advanceClock(day)
	f.mustApply(f.newReceiverReport(id, "large.test", 1, 90, 0))
	if got := f.domainsWithFailingMail(); got != nil {
		t.Errorf("failing domains a day later = %v, want none", got)
	}
	f.checkInvariants()
}

// Mail has long been failing at one receiver, and starts to fail at another with the new key. The
// new key is blamed regardless of which receiver reports first.
func TestOtherReceiversFailureDoesNotMaskNewKey(t *testing.T) {
	for _, order := range [][]string{{"large.test", "other.test"}, {"other.test", "large.test"}} {
		f := newFixture(t)
		id := f.addDomainWithPassingMail("large.test")
		f.mustApply(f.newReceiverReport(id, "other.test", 1, 90, 0))
		f.advanceClock(day)
		f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90))
		f.advanceClock(day)
		f.mustApplyAll(RequestRotation{id}, AdvanceDomain{ID: id, Rotate: true})
		f.advanceClock(day)
		for _, receiver := range order {
			f.mustApply(f.newReceiverReport(id, receiver, 2, 0, 90))
		}
		if f.st.CountDomainsWithFailingMail(true, 9) != 1 {
			t.Errorf("report order %v: CountDomainsWithFailingMail does not count the new key, want 1", order)
		}
		f.checkInvariants()
	}
}

func TestCountFailingMailSeparatesNewKeys(t *testing.T) {
	f := newFixture(t)
	old := []ID{f.addDomainWithPassingMail("large.test"), testID(2)}
	f.mustApply(newAddDomain(old[1], "send.second.test", zone.ModeDelegated, "acme"))
	f.advanceClock(keyCountsAsNewFor + day)
	fresh := testID(3)
	f.mustApply(newAddDomain(fresh, "send.third.test", zone.ModeDelegated, "acme"))
	f.advanceClock(day)
	for _, id := range append(old, fresh) {
		f.mustApply(f.newReceiverReport(id, "large.test", 1, 90, 0))
		f.mustApply(f.newReceiverReport(id, "large.test", 1, 0, 90))
	}
	numOld := f.st.CountDomainsWithFailingMail(false, 9)
	numNew := f.st.CountDomainsWithFailingMail(true, 1)
	capped := f.st.CountDomainsWithFailingMail(false, 1)
	if numOld != 2 || numNew != 1 || capped != 1 {
		t.Errorf("CountDomainsWithFailingMail = %d old keys (%d with a limit of 1) and %d new keys, want 2 (1) and 1",
			numOld, capped, numNew)
	}
	f.checkInvariants()
}

// Some receivers cannot verify Ed25519. That is harmless as long as each message's other signature
// passes.
func TestKeyNotFlaggedWhileOtherSignaturePasses(t *testing.T) {
	slots := []keys.Slot{{FirstSigned: 1, Stage: keys.Active}, {FirstSigned: 2, Stage: keys.Active}}
	d := &Domain{Rings: []Ring{{Ring: keys.Ring{Slots: slots[:1]}}, {Ring: keys.Ring{Slots: slots[1:]}}}}
	for _, c := range []struct{ failed, wantKey uint32 }{{0, 0}, {15, 0}, {60, 2}} {
		totals := DMARCTotals{PassedReceiverBits: 1}
		report := receiverReport{receiverBit: 1, report: &RecordDMARCReport{End: startTime}, domain: &DMARCReportDomain{
			Keys: []DMARCReportKey{
				{KeyID: DMARCKeyID(slots[0]), Verdict: approximateVerdict(100-c.failed, c.failed)},
				{KeyID: DMARCKeyID(slots[1]), Verdict: VerdictFailing},
			},
		}}
		if got := totals.applyVerdicts(&report, d, Empty()).FirstSigned; uint32(got) != c.wantKey {
			t.Errorf("%d of 100 messages fail with the other key: applyVerdicts returned key %d, want %d",
				c.failed, got, c.wantKey)
		}
	}
}

func TestMailFailingFromNonPlatformServersEmitsNoEvent(t *testing.T) {
	f := newFixture(t)
	id := f.addDomainWithPassingMail("large.test")
	c := f.newReceiverReport(id, "large.test", 1, 2, 0)
	c.Domains[0].Keys[0].FailedFromOtherServers = 500
	f.mustApply(c)
	if got := f.mailFailureEvents(id); got != "" || f.domainsWithFailingMail() != nil {
		t.Errorf("want no failure; events:\n%s", got)
	}
	if got := f.domain(id).DMARCTotals.Keys[0].Failed; got != 500 {
		t.Errorf("total Failed = %d, want 500", got)
	}
}
