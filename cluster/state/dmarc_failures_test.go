package state

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/keys"
	"authd/zone"
)

// newReceiverReport returns a receiver's report on the last day's mail that was signed with one
// key.
func (f *fixture) newReceiverReport(id ID, receiver string, key, passed, failed uint32) RecordDMARCReport {
	before, _ := f.st.AuditLog().Head()
	c := f.newDMARCReport(crc32.ChecksumIEEE(fmt.Append(nil, receiver, key, passed, f.now, before)), id, 0, 0)
	c.Sender = "dmarc@" + receiver
	c.LargeReceiverNumber = map[string]uint8{"large.test": 1, "other.test": 32}[receiver]
	c.Domains[0].Keys = []DMARCReportKey{{KeyID: f.dmarcKeyID(id, key), Passed: passed, Failed: failed, Verdict: approximateVerdict(passed, failed)}}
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
	want := "dkim failure added; failed_messages: 40; key_is_new: true; passed_messages: 3; " +
		"receiver: dmarc@large.test; selector: " + f.signingKey(id).Selector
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
	want := "dkim failure added; failed_messages: 90; passed_messages: 0; " +
		"receiver: dmarc@large.test; selector: " + f.signingKey(id).Selector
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
	if got := f.mailFailureEvents(id); strings.Count(got, "dkim failure") != 2 || strings.Contains(got, "key_is_new") || f.st.CountDomainsWithFailingMail(true, 99) != 0 {
		t.Errorf("want two failure events, neither blaming a new key; events:\n%s", got)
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
		t.Errorf("CountDomainsWithFailingMail = %d old keys (%d with a limit of 1) and %d new keys, want 2 (1) and 1", numOld, capped, numNew)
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
		if got := totals.applyVerdicts(&report, d, new(tables)).FirstSigned; uint32(got) != c.wantKey {
			t.Errorf("%d of 100 messages fail with the other key: applyVerdicts returned key %d, want %d", c.failed, got, c.wantKey)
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
