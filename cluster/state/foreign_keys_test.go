package state

import (
	"testing"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// The customer's own newsletter tool publishes its DKIM keys in the delegated zone, beside
// ours: at every selector but those that are ours.

const newsletter = "news._domainkey.send.customer.test"

func atSelector(owner string, t zone.Type, ttl uint32, value string) SetRecords {
	return SetRecords{Domain: tok(1), Sets: []zone.RRset{rrset(owner, t, ttl, value)}}
}

func delegatedWorld(t *testing.T) *world {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.prove(tok(1))
	return w
}

func TestOtherSendersKeysStandBesideOurs(t *testing.T) {
	w := delegatedWorld(t)
	w.must(atSelector(newsletter, zone.TypeCNAME, 300, "news.esp.test."))
	w.must(atSelector("feb2009.esp._domainkey.send.customer.test", zone.TypeTXT, 300, "v=DKIM1; p="))
	before := w.domain(tok(1)).Ring()
	w.runDue() // a change of the keys, and then one of the records
	w.must(atSelector("www.send.customer.test", zone.TypeA, 300, "192.0.2.1"))
	for owner, want := range map[string]zone.Type{
		newsletter: zone.TypeCNAME, "feb2009.esp._domainkey.send.customer.test": zone.TypeTXT,
		before.Keys[0].Selector + "._domainkey.send.customer.test": zone.TypeTXT,
	} {
		if _, ok := w.served(tok(1), owner, want); !ok {
			t.Errorf("%s %s is not answered", owner, want)
		}
	}
	// What is removed is gone, and is not taken for a key of ours.
	w.must(SetRecords{Domain: tok(1), Sets: []zone.RRset{{Owner: name("feb2009.esp._domainkey.send.customer.test"), Type: zone.TypeTXT}}})
	if _, ok := w.served(tok(1), "feb2009.esp._domainkey.send.customer.test", zone.TypeTXT); ok {
		t.Error("a removed record is answered")
	}
	own := atSelector(before.Keys[0].Selector+"._domainkey.send.customer.test", zone.TypeCNAME, 300, "news.esp.test.")
	w.refuse(own, apply.KindInvalid, "values", "a DKIM key of this domain's own is there")
}

func TestKeyIsNotBroughtWhereAnotherSendersRecordStands(t *testing.T) {
	w := delegatedWorld(t)
	w.must(atSelector(newsletter, zone.TypeCNAME, 7200, "news.esp.test."))
	bring := func(selector string) ImportKey {
		return brought(w, tok(1), "mine", func(m *keys.Material) { m.Selector = selector })
	}
	w.refuse(bring("news"), apply.KindConflict, "selector", "another sender's record stands at")
	w.must(SetRecords{Domain: tok(1), Sets: []zone.RRset{{Owner: name(newsletter), Type: zone.TypeCNAME}}})
	w.must(bring("news"))
	// Caches may hold the CNAME for two hours yet, so the key does not sign before.
	ring := w.domain(tok(1)).Ring()
	key, _ := ring.KeyBySelector("news")
	w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: key.ID}})
	ring = w.domain(tok(1)).Ring()
	key, _ = ring.KeyBySelector("news")
	if ready := ring.ReadyAt(key); ready < w.at+7200 {
		t.Errorf("it is ready %d s after the record was removed", ready-w.at)
	}
}

func TestSelectorsWithDotsArePublished(t *testing.T) {
	w := delegatedWorld(t)
	w.must(brought(w, tok(1), "mine", func(m *keys.Material) { m.Selector = "feb2009.myesp" }))
	w.must(atSelector("myesp._domainkey.send.customer.test", zone.TypeCNAME, 300, "x.test.")) // above it
	if s, ok := w.served(tok(1), "feb2009.myesp._domainkey.send.customer.test", zone.TypeTXT); !ok {
		t.Errorf("its record is %v", s.Values())
	}
	if k, ok := w.domain(tok(1)).Ring().KeyBySelector("feb2009.myesp"); !ok || k.Payload != "v=DKIM1; k=rsa; p=mine" {
		t.Errorf("the ring has %+v", k)
	}
}
