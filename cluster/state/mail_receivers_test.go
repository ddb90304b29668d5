package state

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"authd/keys"
	"authd/zone"
)

// reportOf is what a receiver says of the mail of the last day with one key.
func (w *world) reportOf(id ID, receiver string, key, passed, failed uint32) RecordDMARCReport {
	before, _ := w.m.AuditLog().Head()
	c := w.mailReport(crc32.ChecksumIEEE(fmt.Append(nil, receiver, key, passed, w.at, before)), id, 0, 0)
	c.Sender, c.Receiver = "dmarc@"+receiver, map[string]uint8{"large.test": 1, "other.test": 32}[receiver]
	c.Domains[0].Keys = []ReportedKey{{Key: key, Passed: passed, Failed: failed, Verdict: verdict(passed, failed)}}
	return c
}

// verdict is that of a node, roughly.
func verdict(passed, failed uint32) Verdict {
	switch {
	case passed > 9*failed:
		return VerdictPassing
	case failed > passed:
		return VerdictFailing
	}
	return VerdictMostlyPassing
}

// heard lists what events say of a domain's mail.
func (w *world) heard(id ID) string {
	var list []string
	for e := range w.m.AuditLog().EventsOfDomain(id.String()) {
		if e.Type == "domain.mail_fails" {
			list = append(list, e.Type+" "+string(e.Data))
		}
	}
	slices.Reverse(list)
	return strings.Join(list, "\n")
}

func (w *world) failing() (list []string) {
	for d := range w.m.DomainsWithFailingMail(ID{}) {
		if _, _, ok := w.m.FailingKey(d); ok {
			list = append(list, d.Name.Host())
		}
	}
	if n := w.m.CountFailingMail(true, 99) + w.m.CountFailingMail(false, 99); n != len(list) {
		w.t.Errorf("the mail of %d domains fails, and of %v", n, list)
	}
	return list
}

func TestNewKeyThatFailsWhereTheOldOnePassedIsTold(t *testing.T) {
	w := newWorld(t)
	id := tok(1)
	w.must(domainOf(id, "send.customer.test", zone.ModeDelegated, "acme"))
	w.confirm(id)
	w.must(w.reportOf(id, "large.test", 1, 90, 1))
	w.later(day)
	w.must(w.reportOf(id, "new.test", 1, 90, 1))
	w.must(RotateKeys{Domain: id, To: RotateToNext})
	if k, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048); k.ID != 2 {
		t.Fatalf("key %d signs", k.ID)
	}
	w.later(day)
	w.must(w.reportOf(id, "new.test", 2, 0, 500))  // this receiver could be anybody
	w.must(w.reportOf(id, "large.test", 1, 0, 50)) // the old key signs no more
	if got := w.heard(id); got != "" || w.failing() != nil {
		t.Errorf("told without a reason: %s, %v", got, w.failing())
	}
	w.later(day)
	w.must(w.reportOf(id, "large.test", 2, 3, 40))
	w.later(day)
	w.must(w.reportOf(id, "large.test", 2, 0, 40))
	const want = `domain.mail_fails {"selector":"2601-bbbbbb","new_key":true,"receiver":"dmarc@large.test","passed":3,"failed":40}`
	if got := w.heard(id); got != want {
		t.Errorf("told\n%s\nwant\n%s", got, want)
	}
	if got := w.failing(); len(got) != 1 {
		t.Errorf("mail fails of %v", got)
	}
	w.checkIndexes()
	w.runDue()
	w.later(day)
	w.runDue()
	w.must(RotateKeys{Domain: id, To: RotateToNext})
	if got := w.failing(); got != nil {
		t.Errorf("with the next key, mail fails of %v", got)
	}
	w.checkIndexes()
}

func TestMailThatPassesAgainFailsNoMore(t *testing.T) {
	w := newWorld(t)
	id := tok(1)
	w.must(domainOf(id, "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(w.reportOf(id, "large.test", 1, 90, 0))
	w.later(newKeyFor + day)
	for range 3 { // one event for each key
		w.must(w.reportOf(id, "large.test", 1, 0, 90))
		if got := w.failing(); len(got) != 1 {
			t.Errorf("mail fails of %v", got)
		}
		w.later(day)
		w.must(w.reportOf(id, "large.test", 1, 90, 0))
		if got := w.failing(); got != nil {
			t.Errorf("mail fails of %v", got)
		}
		w.later(day)
	}
	const want = `domain.mail_fails {"selector":"2601-aaaaaa","receiver":"dmarc@large.test","failed":90}`
	if got := w.heard(id); got != want {
		t.Errorf("told\n%s\nwant\n%s", got, want)
	}
	w.must(w.reportOf(id, "large.test", 1, 0, 90))
	w.who.Reason = "a test"
	w.must(DeleteDomain{ID: id, Immediate: true})
	if got := w.failing(); got != nil {
		t.Errorf("mail fails of a domain that is gone: %v", got)
	}
	w.checkIndexes()
}

// customer is a domain whose mail has passed at a large receiver.
func (w *world) customer(receiver string) ID {
	id := tok(1)
	w.must(domainOf(id, "send.customer.test", zone.ModeDelegated, "acme"))
	w.confirm(id)
	w.must(w.reportOf(id, receiver, 1, 90, 0))
	w.later(newKeyFor + day)
	return id
}

func TestMailThatAlsoFailedWithTheKeyBeforeIsNotTheNewKeysFault(t *testing.T) {
	w := newWorld(t)
	id := w.customer("large.test")
	w.must(w.reportOf(id, "large.test", 1, 0, 90))
	w.later(day)
	w.must(RotateKeys{Domain: id, To: RotateToNext})
	w.must(w.reportOf(id, "large.test", 1, 0, 90)) // of the last hours of the old key
	if got := w.failing(); got != nil {
		t.Errorf("with a key that no longer signs, mail fails of %v", got)
	}
	w.later(day)
	w.must(w.reportOf(id, "large.test", 2, 0, 90))
	if got := w.heard(id); strings.Count(got, "domain.mail_fails") != 2 || strings.Contains(got, "new_key") || w.m.CountFailingMail(true, 99) != 0 {
		t.Errorf("told\n%s", got)
	}
	w.checkIndexes()
}

func TestFailuresEnd(t *testing.T) {
	w := newWorld(t)
	id := w.customer("large.test")
	fails := func() {
		w.must(w.reportOf(id, "large.test", 1, 0, 90))
		if w.failing() == nil {
			t.Error("no mail fails")
		}
		w.later(day)
	}
	fails()
	w.must(w.reportOf(id, "large.test", 1, 1, 0)) // there is hardly any mail
	if got := w.failing(); got != nil {
		t.Errorf("mail fails of %v", got)
	}
	fails()
	w.must(w.reportOf(id, "large.test", 1, 90, 10)) // neither good nor bad
	if got := w.failing(); got != nil {
		t.Errorf("mail fails of %v", got)
	}
	fails()
	w.later(failsFor - day)
	w.must(CheckConsistency{})
	if w.failing() == nil {
		t.Error("it ended too soon")
	}
	w.later(day)
	w.must(CheckConsistency{})
	if got := w.failing(); got != nil {
		t.Errorf("two weeks after the last report, mail fails of %v", got)
	}
	w.checkIndexes()
}

// A receiver sends a report for each DMARC record, so a customer's domains may have several reports a day.
func TestAnotherReportOfTheDayEndsNoFailure(t *testing.T) {
	w := newWorld(t)
	id := w.customer("large.test")
	w.must(w.reportOf(id, "large.test", 1, 0, 90))
	w.must(w.reportOf(id, "large.test", 1, 90, 0))
	if w.failing() == nil {
		t.Error("a second report of the same day ended it")
	}
	w.later(day)
	w.must(w.reportOf(id, "large.test", 1, 90, 0))
	if got := w.failing(); got != nil {
		t.Errorf("a day later, mail fails of %v", got)
	}
	w.checkIndexes()
}

// Mail failed at one receiver for long. Now it fails with the new key at another one, whichever of them says so first.
func TestFailureElsewhereDoesNotHideThatANewKeyFails(t *testing.T) {
	for _, order := range [][]string{{"large.test", "other.test"}, {"other.test", "large.test"}} {
		w := newWorld(t)
		id := w.customer("large.test")
		w.must(w.reportOf(id, "other.test", 1, 90, 0))
		w.later(day)
		w.must(w.reportOf(id, "large.test", 1, 0, 90))
		w.later(day)
		w.must(RotateKeys{Domain: id, To: RotateToNext})
		w.later(day)
		for _, receiver := range order {
			w.must(w.reportOf(id, receiver, 2, 0, 90))
		}
		if w.m.CountFailingMail(true, 9) != 1 {
			t.Errorf("%v: nothing says that the new key fails", order)
		}
		w.checkIndexes()
	}
}

func TestOldFailuresDoNotHideNewOnes(t *testing.T) {
	w := newWorld(t)
	old := []ID{w.customer("large.test"), tok(2)}
	w.must(domainOf(old[1], "send.second.test", zone.ModeDelegated, "acme"))
	w.later(newKeyFor + day)
	fresh := tok(3)
	w.must(domainOf(fresh, "send.third.test", zone.ModeDelegated, "acme"))
	w.later(day)
	for _, id := range append(old, fresh) {
		w.must(w.reportOf(id, "large.test", 1, 90, 0))
		w.must(w.reportOf(id, "large.test", 1, 0, 90))
	}
	if isOld, isNew, most := w.m.CountFailingMail(false, 9), w.m.CountFailingMail(true, 1), w.m.CountFailingMail(false, 1); isOld != 2 || isNew != 1 || most != 1 {
		t.Errorf("%d old ones (%d of one at most) and %d new", isOld, most, isNew)
	}
	w.checkIndexes()
}

// Some receivers cannot verify Ed25519. Each message has a signature of both keys.
func TestReportsOfOneGoodSignatureOfTwoTellNothing(t *testing.T) {
	ring := keys.Ring{Keys: []keys.Key{{ID: 1, Stage: keys.Active}, {ID: 2, Stage: keys.Active}}}
	for _, c := range []struct{ failed, tells uint32 }{{0, 0}, {15, 0}, {60, 2}} {
		m := DMARCTotals{PassedReceivers: 1}
		says := opinion{bit: 1, report: &RecordDMARCReport{End: start}, domain: &ReportedDomain{
			Keys: []ReportedKey{{Key: 1, Verdict: verdict(100-c.failed, c.failed)}, {Key: 2, Verdict: VerdictFailing}},
		}}
		if got := m.addReport(&says, ring).ID; got != c.tells {
			t.Errorf("%d of 100 fail with the other key: told of key %d, want %d", c.failed, got, c.tells)
		}
	}
}

func TestFailuresFromServersOfOthersTellNothing(t *testing.T) {
	w := newWorld(t)
	id := w.customer("large.test")
	c := w.reportOf(id, "large.test", 1, 2, 0)
	c.Domains[0].Keys[0].FailedElsewhere = 500
	w.must(c)
	if got := w.heard(id); got != "" || w.failing() != nil {
		t.Errorf("told\n%s", got)
	}
	if got := w.domain(id).DMARCTotals.Keys[0].Failed; got != 500 {
		t.Errorf("the sum has %d of 500", got)
	}
}
