package state

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// vendorKey returns the nth key of a vendor, whose text ends in VENDORn.
func vendorKey(n int) ExternalKeySpec {
	return ExternalKeySpec{Selector: fmt.Sprintf("202601010000%02dpm", n), Payload: fmt.Sprint("k=rsa;p=VENDOR", n)}
}

func newPutVendorKeys(id ID, list ...ExternalKeySpec) PutExternalKeys {
	return PutExternalKeys{Domain: id, Transport: "postmark", Keys: list}
}

func newImportExternalKey(id ID, selector, p string) PutExternalKeys {
	return PutExternalKeys{Domain: id, Keys: []ExternalKeySpec{{Selector: selector, Payload: "v=DKIM1; k=rsa; p=" + p}}}
}

func newEmergencyFor(id ID, selector string) RotateKeys {
	return RotateKeys{Domain: id, To: RotateEmergency, FromSelector: selector, OldKeyAction: keys.ActionRevokeAfterSignersSwitch}
}

// withVendorKey runs test in both modes, with a domain that has vendorKey(1).
func withVendorKey(t *testing.T, test func(*testing.T, *fixture, ID)) {
	for name, mode := range map[string]zone.Mode{"delegated": zone.ModeDelegated, "cname": zone.ModeCNAME} {
		t.Run(name, func(t *testing.T) {
			f, id := newFixture(t), testID(1)
			f.mustApply(newAddDomain(id, "send.customer.test", mode, "acme"))
			f.mustApply(newPutVendorKeys(id, vendorKey(1)))
			test(t, f, id)
			f.checkInvariants()
		})
	}
}

func (f *fixture) wantServed(id ID, text string, want bool) {
	f.t.Helper()
	if got := f.servesText(id, text); got != want {
		f.t.Errorf("%s is served = %t, want %t", text, got, want)
	}
}

func TestExternalKeyDoesNotStopRotation(t *testing.T) {
	withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
		f.runForHours(400 * 24)
		if k, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048); k.ID < 4 {
			t.Errorf("active key after 400 days = %d, want at least 4", k.ID)
		}
		f.wantServed(id, "VENDOR1", true)
	})
}

func TestExternalKeySurvivesDeletionAndRestoration(t *testing.T) {
	withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
		before := f.domain(id).External[0]
		for i, c := range []Command{DeleteDomain{ID: id}, RestoreDomain{ID: id}} {
			f.mustApply(c)
			f.reloadFromSnapshot()
			d, want := f.domain(id), []keys.Stage{keys.Retired, keys.Active}[i]
			if got := d.ExternalStage(d.External[0]); got != want || d.External[0] != before {
				t.Errorf("after %T: key %+v is %s, want %+v and %s", c, d.External[0], got, before, want)
			}
			f.wantServed(id, "VENDOR1", true)
		}
	})
}

func TestEmergencyRevokesNamedExternalKey(t *testing.T) {
	withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
		stolen := vendorKey(1)
		f.mustReject(newEmergencyFor(id, ""), apply.KindInvalid, "expected_selector", stolen.Selector+" (mail vendor postmark)")
		ring := f.domain(id).Answers.Attachment()
		f.mustApply(newEmergencyFor(id, stolen.Selector))
		f.wantServed(id, "VENDOR1", false)
		if f.domain(id).Answers.Attachment() != ring {
			t.Error("the emergency changed authd's own keys")
		}
		f.mustApply(newPutVendorKeys(id, ExternalKeySpec{Selector: stolen.Selector}))
		f.mustReject(newPutVendorKeys(id, stolen), apply.KindConflict, "items", "create a new DKIM key")
		f.mustApply(newPutVendorKeys(id, stolen, vendorKey(2)))
		f.wantServed(id, "VENDOR1", false)
		f.wantServed(id, "VENDOR2", true)
		for delay, want := range map[int64]bool{keys.TTLShort: true, keys.TTLLong + 1: false} {
			if got := f.st.SummarizeExposures(f.now+delay, 10).Exposed(); got != want {
				t.Errorf("after %d s: Exposed() = %t, want %t", delay, got, want)
			}
		}
	})
}

func TestTransferRemovesExternalKeys(t *testing.T) {
	withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
		if r := f.apply(TransferDomain{id, "zeta"}); len(r.DeletedRecords) != 1 {
			t.Errorf("deleted records = %v, want the key's", r.DeletedRecords)
		}
		f.wantServed(id, "VENDOR1", false)
		f.mustApply(newPutVendorKeys(id, vendorKey(1)))
		f.wantServed(id, "VENDOR1", true)
	})
}

func TestBackupDoesNotReviveRevokedExternalKey(t *testing.T) {
	withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
		backup := bytes.NewReader(mustSnapshot(t, f.st))
		f.mustApply(newEmergencyFor(id, vendorKey(1).Selector))
		pending, err := PrepareRestore(backup, f.st, f.now, false)
		if err != nil {
			t.Fatal(err)
		}
		restored := *f
		restored.st, _ = pending.Finish(f.st)
		restored.wantServed(id, "VENDOR1", false)
	})
}

func TestReplacedVendorKeyIsRemoved(t *testing.T) {
	withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
		f.mustApply(newPutVendorKeys(id, vendorKey(2)))
		f.wantServed(id, "VENDOR1", f.domain(id).Mode == zone.ModeDelegated)
		f.now += int64(keys.DefaultPolicy().RetireInterval.Seconds())
		f.mustApply(newPutVendorKeys(id, vendorKey(2)))
		f.wantServed(id, "VENDOR1", false)
		f.wantServed(id, "VENDOR2", true)
	})
}

func TestExternalKeyLimits(t *testing.T) {
	withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
		d := f.domain(id)
		f.mustReject(newImportExternalKey(id, d.Selector(d.Ring().Keys[0]), "X"), apply.KindInvalid, "selector")
		if d.Mode == zone.ModeCNAME {
			f.mustReject(newImportExternalKey(id, "s", "X"), apply.KindConflict, "key", "only one")
		}
		f.mustApply(RevokeKey{Domain: id, Selector: vendorKey(1).Selector})
		for i := range maxExternalKeys - 1 {
			f.mustApply(newImportExternalKey(id, "s", fmt.Sprint("KEY", i)))
			f.mustApply(RevokeKey{Domain: id, Selector: "s"})
		}
		f.mustReject(newImportExternalKey(id, "s", "LAST"), apply.KindConflict, "key", "limit")
		f.now += externalKeyCacheTime
		f.mustApply(newImportExternalKey(id, "s", "LAST"))
		f.wantServed(id, "LAST", true)
		f.mustReject(newPutVendorKeys(id, vendorKey(1)), apply.KindConflict, "items", "was revoked")
	})
}

func TestVendorKeyReplacesIdenticalCustomRecord(t *testing.T) {
	f, id, k := newFixture(t), testID(1), vendorKey(1)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	k.Payload = keystest.Pair(1).Payload()
	record := newSetRecord(id, k.Selector+"._domainkey.send.customer.test", zone.TypeTXT, k.Payload)
	f.mustApply(record)
	f.mustApply(newPutVendorKeys(id, k))
	f.mustApply(newEmergencyFor(id, k.Selector))
	f.apply(record)
	f.wantServed(id, k.Payload[100:140], false)
}

func TestDomainWithoutExternalKeysStoresNothingForThem(t *testing.T) {
	f, id := newFixture(t), testID(1)
	f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
	d := f.domain(id)
	var c domainCodec
	d.codeExternalKeys(&c)
	target, _ := d.wildcardTarget()
	if isServed := slices.ContainsFunc(f.st.ServedRRsets(d), func(s zone.RRset) bool { return s.Owner == target }); isServed || len(c.out) > 0 {
		t.Errorf("wildcard target is served = %t, with %d encoded bytes; want false and 0", isServed, len(c.out))
	}
}

// No spelling, selector or sequence of requests may bring back a key that an operator revoked.
func TestRevokedExternalKeyStaysRevoked(t *testing.T) {
	_, p, _ := strings.Cut(keystest.Pair(7).Payload(), "p=")
	spellings := []string{"k=rsa;p=" + p, "k=rsa; p=" + p, "v=DKIM1; p=" + p[:200] + " " + p[200:] + "; n=note", "t=s; h=sha256; p=" + p}
	key := ExternalKeySpec{Selector: vendorKey(2).Selector, Payload: spellings[0]}
	for _, revoke := range []Command{newEmergencyFor(testID(1), key.Selector), RevokeKey{Domain: testID(1), Selector: key.Selector}} {
		withVendorKey(t, func(t *testing.T, f *fixture, id ID) {
			f.mustApply(newPutVendorKeys(id, key))
			f.wantServed(id, p[60:100], true)
			f.mustApply(revoke)
			f.apply(newPutVendorKeys(id, ExternalKeySpec{Selector: key.Selector}))
			for _, payload := range spellings {
				for _, selector := range []string{key.Selector, vendorKey(3).Selector} {
					again := []ExternalKeySpec{{Selector: selector, Payload: payload}}
					f.apply(newPutVendorKeys(id, again...))
					f.apply(PutExternalKeys{Domain: id, Keys: again})
					f.wantServed(id, p[60:100], false)
				}
			}
		})
	}
}

func TestEmergencyRevokesExternalKeyAtEverySelector(t *testing.T) {
	f, id := newFixture(t), testID(1)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newImportExternalKey(id, "a", "STOLEN"))
	f.mustApply(newImportExternalKey(id, "b", "STOLEN"))
	f.mustApply(newEmergencyFor(id, "a"))
	f.wantServed(id, "STOLEN", false)
}

func TestPastedExternalKeyIsReportedUntilDeleted(t *testing.T) {
	id := testID(1)
	for _, end := range []Command{newEmergencyFor(id, "s"), TransferDomain{id, "zeta"}} {
		f := newFixture(t)
		f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
		f.mustApply(newImportExternalKey(id, "s", "STOLEN"))
		observe := func(r ObservedRecord) {
			f.mustApply(RecordDNSCheck{ID: id, Records: append(make([]ObservedRecord, f.domain(id).numRecordsWithoutWildcard()), r)})
		}
		observe(ObservedRecord{Status: StatusFound, TXTKeyChecksum: 1})
		f.mustApply(end)
		f.mustReject(newImportExternalKey(id, "next", "NEXT"), apply.KindConflict, "key", "s._domainkey.customer.test")
		if got := f.domain(id).externalExposures(f.now + 30*day); len(got) != 1 {
			t.Errorf("a month after %T: exposures = %+v, want the pasted key", end, got)
		}
		observe(ObservedRecord{Status: StatusMissing})
		f.mustApply(newImportExternalKey(id, "next", "NEXT"))
	}
}

func TestStolenExternalKeyEndsInRelatedDomains(t *testing.T) {
	f, stolen := newFixture(t), vendorKey(1)
	add := func(id ID, name, tenant string) {
		c := newAddDomain(id, name, zone.ModeCNAME, tenant)
		c.RegisteredDomain = mustName("customer.test")
		c.CustomerNames = CustomerNames{}
		f.mustApply(c)
	}
	for id, name := range map[ID]string{testID(1): "a.customer.test", testID(2): "b.customer.test"} {
		add(id, name, "acme")
		f.mustApply(newPutVendorKeys(id, stolen))
	}
	f.mustApply(newEmergencyFor(testID(1), stolen.Selector))
	f.wantServed(testID(2), "VENDOR1", false)

	f.mustApply(DeleteDomain{ID: testID(1)})
	add(testID(3), "a.customer.test", "zeta")
	f.mustReject(newPutVendorKeys(testID(3), stolen), apply.KindConflict, "key", "was revoked")
}

// An emergency ends a key either in the ring or beside it, so no key may be in both places.
func TestRingKeyCannotAlsoBeExternal(t *testing.T) {
	f := newFixture(t)
	id := f.addDelegatedDomain(1, "a.customer.test", "acme")
	sibling := f.addDelegatedDomain(2, "b.customer.test", "acme")
	stranger := f.addDelegatedDomain(3, "send.other.test", "zeta")
	for _, k := range f.domain(id).Ring().Keys {
		_, p, _ := strings.Cut(k.Payload, "p=")
		for _, target := range []ID{id, sibling, stranger} {
			f.mustReject(newImportExternalKey(target, "copy", p), apply.KindConflict, "key", "already used")
		}
	}
}

func TestExternalKeyCannotJoinRing(t *testing.T) {
	f := newFixture(t)
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	for _, c := range []Command{newImportExternalKey(id, "s", "STOLEN"), newEmergencyFor(id, "s")} {
		f.mustApply(c)
		f.mustReject(newImportKey(f, id, "STOLEN", nil), apply.KindConflict, "key", "external key")
	}
}
