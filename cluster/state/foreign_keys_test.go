package state

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// These tests cover other senders, such as a customer's newsletter tool, that publish DKIM keys in
// the delegated zone. They may use any selector that authd does not use.

const thirdPartyDKIMName = "news._domainkey.send.customer.test"

func setDomainRecord(owner string, t zone.Type, ttl uint32, value string) SetRecords {
	return SetRecords{Domain: testID(1), RRsets: []zone.RRset{mustRRset(owner, t, ttl, value)}}
}

func newFixtureWithDelegatedDomain(t *testing.T) *fixture {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.verifyDomain(testID(1))
	return f
}

func TestThirdPartyDKIMRecordsCoexistWithOwnKeys(t *testing.T) {
	f := newFixtureWithDelegatedDomain(t)
	f.mustApply(setDomainRecord(thirdPartyDKIMName, zone.TypeCNAME, 300, "news.esp.test."))
	f.mustApply(setDomainRecord("feb2009.esp._domainkey.send.customer.test", zone.TypeTXT, 300, "v=DKIM1; p="))
	before := f.domain(testID(1)).Ring()
	f.runDueTasks() // change the keys, and then the records
	f.mustApply(setDomainRecord("www.send.customer.test", zone.TypeA, 300, "192.0.2.1"))
	for owner, want := range map[string]zone.Type{
		thirdPartyDKIMName: zone.TypeCNAME, "feb2009.esp._domainkey.send.customer.test": zone.TypeTXT,
		before.Keys[0].Selector + "._domainkey.send.customer.test": zone.TypeTXT,
	} {
		if _, ok := f.servedRRset(testID(1), owner, want); !ok {
			t.Errorf("%s %s is not served", owner, want)
		}
	}
	// A removed record disappears, and is not mistaken for one of authd's keys.
	f.mustApply(SetRecords{Domain: testID(1), RRsets: []zone.RRset{{Owner: mustName("feb2009.esp._domainkey.send.customer.test"), Type: zone.TypeTXT}}})
	if _, ok := f.servedRRset(testID(1), "feb2009.esp._domainkey.send.customer.test", zone.TypeTXT); ok {
		t.Error("removed record is still served")
	}
	overwrite := setDomainRecord(before.Keys[0].Selector+"._domainkey.send.customer.test", zone.TypeCNAME, 300, "news.esp.test.")
	f.mustReject(overwrite, apply.KindInvalid, "values", "conflicts with a DKIM key managed by authd")
}

func TestImportKeyRejectsOccupiedSelector(t *testing.T) {
	f := newFixtureWithDelegatedDomain(t)
	f.mustApply(setDomainRecord(thirdPartyDKIMName, zone.TypeCNAME, 7200, "news.esp.test."))
	importAt := func(selector string) ImportKey {
		return newImportKey(f, testID(1), "mine", func(m *keys.Material) { m.Selector = selector })
	}
	f.mustReject(importAt("news"), apply.KindConflict, "selector", "a custom record already exists at")
	f.mustApply(SetRecords{Domain: testID(1), RRsets: []zone.RRset{{Owner: mustName(thirdPartyDKIMName), Type: zone.TypeCNAME}}})
	f.mustApply(importAt("news"))
	// Resolvers may cache the CNAME for two more hours, and the key must not sign before then.
	ring := f.domain(testID(1)).Ring()
	key, _ := ring.KeyBySelector("news")
	f.mustApply(StepKey{Domain: testID(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: key.ID}})
	ring = f.domain(testID(1)).Ring()
	key, _ = ring.KeyBySelector("news")
	if ready := ring.ActivatableAt(key); ready < f.now+7200 {
		t.Errorf("key is ready %d s after the record's removal, want at least 7200", ready-f.now)
	}
}

func TestSelectorsWithDotsArePublished(t *testing.T) {
	f := newFixtureWithDelegatedDomain(t)
	f.mustApply(newImportKey(f, testID(1), "mine", func(m *keys.Material) { m.Selector = "feb2009.myesp" }))
	f.mustApply(setDomainRecord("myesp._domainkey.send.customer.test", zone.TypeCNAME, 300, "x.test.")) // the parent of the key's name
	if s, ok := f.servedRRset(testID(1), "feb2009.myesp._domainkey.send.customer.test", zone.TypeTXT); !ok {
		t.Errorf("TXT at the dotted selector = %v, want the key", s.Values())
	}
	if k, ok := f.domain(testID(1)).Ring().KeyBySelector("feb2009.myesp"); !ok || k.Payload != "v=DKIM1; k=rsa; p=mine" {
		t.Errorf("KeyBySelector = %+v, want the imported key", k)
	}
}
