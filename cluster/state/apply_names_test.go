package state

import (
	"fmt"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/zone"
)

// placed is a command's apex or domain, and an owner there, for a platform zone and for a
// delegated domain: both have the same rules.
type placed struct {
	apex  zone.Name
	id    ID
	owner string
}

func inBothPlaces(t *testing.T, run func(t *testing.T, w *world, p placed)) {
	for what, p := range map[string]placed{
		"platform zone": {apex: name("p-dns.test"), owner: "www.p-dns.test"},
		"domain":        {id: tok(1), owner: "www.send.customer.test"},
	} {
		t.Run(what, func(t *testing.T) {
			w := newWorld(t)
			w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
			run(t, w, p)
		})
	}
}

// sameTTL makes an RRset that leaves the TTL as it is.
func sameTTL(s zone.RRset) zone.RRset {
	s.TTL = 0
	return s
}

func (w *world) held(p placed, want ...zone.RRset) {
	w.t.Helper()
	var got []zone.RRset
	for _, s := range w.m.tables().recordsOf(p.apex, p.id) {
		if s.Owner == name(p.owner) {
			got = append(got, s)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		w.t.Errorf("%s has %v, want %v", p.owner, got, want)
	}
}

// Two clients that each prove a name at the same moment need both values there (RFC 8555
// section 8.4).
func TestValuesComeAndGoAlone(t *testing.T) {
	inBothPlaces(t, func(t *testing.T, w *world, p placed) {
		txt := func(ttl uint32, values ...string) zone.RRset { return rrset(p.owner, zone.TypeTXT, ttl, values...) }
		some := func(values ...string) zone.RRset { return sameTTL(txt(300, values...)) }
		add := func(s zone.RRset) SetRecords {
			return SetRecords{Apex: p.apex, Domain: p.id, Replace: ReplaceListedValues, Sets: []zone.RRset{s}}
		}
		drop := func(values ...string) SetRecords {
			s := some(values...)
			return SetRecords{Apex: p.apex, Domain: p.id, Replace: ReplaceListedValues, Sets: []zone.RRset{{Owner: s.Owner, Type: s.Type}}, Remove: s.Data}
		}
		w.must(add(some("name")))
		w.held(p, txt(newTTL, "name"))
		w.must(add(txt(60, "name", "wildcard")))
		w.held(p, txt(60, "name", "wildcard"))
		w.must(add(some("third")))
		w.held(p, txt(60, "name", "third", "wildcard"))
		if r := w.must(add(some("third"))); r.Changed {
			t.Error("a value that was there was added")
		}
		if r := w.must(drop("fourth")); r.Changed {
			t.Error("a value that was not there was removed")
		}
		w.must(drop("name"))
		w.held(p, txt(60, "third", "wildcard"))
		swap := drop("third")
		swap.Sets = []zone.RRset{some("fifth")}
		w.must(swap)
		w.held(p, txt(60, "fifth", "wildcard"))
		if r := w.must(drop("fifth", "wildcard")); r.ETag != 0 {
			t.Errorf("nothing has the tag %s", r.ETag)
		}
		w.held(p)
		if r := w.must(drop("wildcard")); r.Changed {
			t.Error("a value was removed where there was none")
		}
	})
}

func TestAddedValuesHaveTheRulesOfTheRecordsTheyJoin(t *testing.T) {
	inBothPlaces(t, func(t *testing.T, w *world, p placed) {
		change := func(s zone.RRset) SetRecords {
			return SetRecords{Apex: p.apex, Domain: p.id, Replace: ReplaceListedValues, Sets: []zone.RRset{s}}
		}
		full := zone.RRset{Owner: name(p.owner), Type: zone.TypeA, TTL: 300}
		for i := range apply.MaxRecordsPerRRset {
			full.Data = append(full.Data, []byte{192, 0, 2, byte(i)})
		}
		w.must(change(full))
		w.refuse(change(rrset(p.owner, zone.TypeA, 300, "198.51.100.1")), apply.KindInvalid, "values", "at most")
		w.refuse(change(rrset(p.owner, zone.TypeCNAME, 300, "cdn.example.")), apply.KindInvalid, "type", "CNAME stands alone", "in one request")
		short := rrset(p.owner, zone.TypeA, 300, "192.0.2.1")
		short.TTL = 59
		w.refuse(change(short), apply.KindInvalid, "ttl", "59")
		w.refuse(change(rrset("www.elsewhere.test", zone.TypeA, 300, "192.0.2.1")), apply.KindInvalid, "name", "not in")
	})
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(SetRecords{Domain: tok(1), Replace: ReplaceListedValues, Sets: []zone.RRset{sameTTL(rrset("send.customer.test", zone.TypeTXT, 300, "site-proof"))}})
	w.held(placed{id: tok(1), owner: "send.customer.test"}, rrset("send.customer.test", zone.TypeTXT, zone.TTLMail, "site-proof"))
	w.refuse(SetRecords{Apex: name("p-dns.test"), Replace: ReplaceListedValues, Sets: []zone.RRset{sameTTL(rrset("spf.p-dns.test", zone.TypeTXT, 300, "x"))}}, apply.KindInvalid, "name", "managed")
	w.refuse(SetRecords{Apex: name("none.test"), Replace: ReplaceListedValues, Sets: []zone.RRset{sameTTL(rrset("a.none.test", zone.TypeTXT, 300, "x"))}}, apply.KindNotFound, "zone")
	w.refuse(SetRecords{Domain: tok(9), Replace: ReplaceListedValues, Sets: []zone.RRset{sameTTL(rrset("a.none.test", zone.TypeTXT, 300, "x"))}}, apply.KindNotFound, "domain")
}

// A host that moves from addresses to a CDN and back is never without records.
func TestANameChangesItsTypeAtOnce(t *testing.T) {
	inBothPlaces(t, func(t *testing.T, w *world, p placed) {
		a, cname := rrset(p.owner, zone.TypeA, 300, "192.0.2.1"), rrset(p.owner, zone.TypeCNAME, 300, "cdn.example.")
		set := func(sets ...zone.RRset) SetRecords {
			return SetRecords{Apex: p.apex, Domain: p.id, Replace: ReplaceAllTypes, Sets: sets}
		}
		w.must(SetRecords{Apex: p.apex, Domain: p.id, Sets: []zone.RRset{a}})
		w.must(SetRecords{Apex: p.apex, Domain: p.id, Sets: []zone.RRset{rrset(p.owner, zone.TypeAAAA, 300, "2001:db8::1")}})
		w.must(set(cname))
		w.held(p, cname)
		if r := w.must(set(cname)); r.Changed {
			t.Error("the same again changed something")
		}
		w.must(set(a))
		w.held(p, a)
		w.refuse(set(), apply.KindInvalid, "values")
		w.refuse(set(a, cname), apply.KindInvalid, "values")
		w.refuse(set(zone.RRset{Owner: a.Owner, Type: a.Type}), apply.KindInvalid, "values")
	})
}

// NS records that an admin set stay if a tenant wants to replace them.
func TestWhoReplacesANameNeedsTheScopeOfEachChange(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	p := placed{id: tok(1), owner: "sub.send.customer.test"}
	ns, a := rrset(p.owner, zone.TypeNS, 300, "ns.other.test."), rrset(p.owner, zone.TypeA, 300, "192.0.2.1")
	set := func(set zone.RRset) SetRecords {
		return SetRecords{Domain: tok(1), Replace: ReplaceAllTypes, Sets: []zone.RRset{set}}
	}
	tenant := w.addToken("own", accounts.AccessToken{Scope: "tenant:acme"})
	w.as(tenant, func() { w.refuse(set(ns), apply.KindForbidden, "type", "admin") })
	w.must(set(ns))
	w.as(tenant, func() { w.refuse(set(a), apply.KindForbidden, "type", "admin") })
	w.held(p, ns)
	w.must(set(a))
	w.held(p, a)
}
