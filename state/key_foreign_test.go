package state

import (
	"testing"

	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These tests cover other senders, such as a customer's newsletter tool, that publish DKIM keys in
// the delegated zone. They may use any selector that authd does not use.

const thirdPartyDKIMName = "news._domainkey.send.customer.test"

func setDomainRecord(owner string, t dnsdata.Type, ttl uint32, value string) SetRecords {
	return SetRecords{Domain: testID(1), RRsets: []dnsdata.RRset{mustRRset(owner, t, ttl, value)}}
}

func newFixtureWithDelegatedDomain(t *testing.T) *fixture {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.verifyDomain(testID(1))
	return f
}

func TestThirdPartyDKIMRecordsCoexistWithOwnKeys(t *testing.T) {
	f := newFixtureWithDelegatedDomain(t)
	f.mustApply(setDomainRecord(thirdPartyDKIMName, dnsdata.TypeCNAME, 300, "news.esp.test."))
	f.mustApply(setDomainRecord("feb2009.esp._domainkey.send.customer.test", dnsdata.TypeTXT, 300, "v=DKIM1; p="))
	own := f.signingKey(testID(1))
	f.settle() // change the keys, and then the records
	f.mustApply(setDomainRecord("www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.1"))
	for owner, want := range map[string]dnsdata.Type{
		thirdPartyDKIMName: dnsdata.TypeCNAME, "feb2009.esp._domainkey.send.customer.test": dnsdata.TypeTXT,
		own.Selector + "._domainkey.send.customer.test": dnsdata.TypeTXT,
	} {
		if _, ok := f.servedRRset(testID(1), owner, want); !ok {
			t.Errorf("%s %s is not served", owner, want)
		}
	}
	// A removed record disappears, and is not mistaken for one of authd's keys.
	f.mustApply(SetRecords{
		Domain: testID(1),
		RRsets: []dnsdata.RRset{{Owner: mustName("feb2009.esp._domainkey.send.customer.test"), Type: dnsdata.TypeTXT}},
	})
	if _, ok := f.servedRRset(testID(1), "feb2009.esp._domainkey.send.customer.test", dnsdata.TypeTXT); ok {
		t.Error("removed record is still served")
	}
	overwrite := setDomainRecord(own.Selector+"._domainkey.send.customer.test", dnsdata.TypeCNAME, 300, "news.esp.test.")
	f.mustReject(overwrite, apply.KindInvalid, "values", "conflicts with a DKIM key managed by authd")
	// The pool may add this algorithm later.
	overwrite.RRsets[0].Owner = mustName("ke" + own.Selector[1:] + "._domainkey.send.customer.test")
	f.mustReject(overwrite, apply.KindInvalid, "values", "conflicts with a DKIM key managed by authd")
}

func TestSelectorsWithDotsArePublished(t *testing.T) {
	f := newFixture(t)
	c := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	f.mustApply(asImport(c, "feb2009.myesp"))
	f.mustApply(setDomainRecord("myesp._domainkey.send.customer.test", dnsdata.TypeCNAME, 300, "x.test.")) // the parent of the key's name
	if s, ok := f.servedRRset(testID(1), "feb2009.myesp._domainkey.send.customer.test", dnsdata.TypeTXT); !ok {
		t.Errorf("TXT at the dotted selector = %v, want the key", s.Values())
	}
	if k := f.signingKey(testID(1)); k.Key.Payload != c.Keys[0].Payload {
		t.Errorf("active key = %+v, want the imported key", k)
	}
}
