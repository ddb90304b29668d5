package state

import (
	"fmt"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A recordLocation is an owner name in a platform zone (platformApex is set) or in a delegated
// domain (domainID is set). SetRecords follows the same rules in both.
type recordLocation struct {
	platformApex dnsdata.Name
	domainID     ID
	owner        string
}

func forEachRecordLocation(t *testing.T, run func(t *testing.T, f *fixture, site recordLocation)) {
	for name, site := range map[string]recordLocation{
		"platform zone": {platformApex: mustName("p-dns.test"), owner: "www.p-dns.test"},
		"domain":        {domainID: testID(1), owner: "www.send.customer.test"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
			run(t, f, site)
		})
	}
}

// withoutTTL returns s with a zero TTL, which tells SetRecords to keep the existing TTL.
func withoutTTL(s dnsdata.RRset) dnsdata.RRset {
	s.TTL = 0
	return s
}

func (f *fixture) checkRecords(site recordLocation, want ...dnsdata.RRset) {
	f.t.Helper()
	var got []dnsdata.RRset
	for _, s := range f.st.extraRecords(site.platformApex, site.domainID) {
		if s.Owner == mustName(site.owner) {
			got = append(got, s)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.t.Errorf("records at %s = %v, want %v", site.owner, got, want)
	}
}

// Two ACME clients that validate the same name concurrently need both TXT values to be present (RFC
// 8555, section 8.4).
func TestAddAndRemoveIndividualRRsetValues(t *testing.T) {
	forEachRecordLocation(t, func(t *testing.T, f *fixture, site recordLocation) {
		txt := func(ttl uint32, values ...string) dnsdata.RRset {
			return mustRRset(site.owner, dnsdata.TypeTXT, ttl, values...)
		}
		txtNoTTL := func(values ...string) dnsdata.RRset { return withoutTTL(txt(300, values...)) }
		add := func(s dnsdata.RRset) SetRecords {
			return SetRecords{
				PlatformApex: site.platformApex,
				Domain:       site.domainID,
				Replace:      EditListedValues,
				RRsets:       []dnsdata.RRset{s},
			}
		}
		drop := func(values ...string) SetRecords {
			s := txtNoTTL(values...)
			return SetRecords{
				PlatformApex: site.platformApex,
				Domain:       site.domainID,
				Replace:      EditListedValues,
				RRsets:       []dnsdata.RRset{{Owner: s.Owner, Type: s.Type}},
				RemoveValues: s.Data,
			}
		}
		f.mustApply(add(txtNoTTL("name")))
		f.checkRecords(site, txt(defaultNewRRsetTTL, "name"))
		f.mustApply(add(txt(60, "name", "wildcard")))
		f.checkRecords(site, txt(60, "name", "wildcard"))
		f.mustApply(add(txtNoTTL("third")))
		f.checkRecords(site, txt(60, "name", "third", "wildcard"))
		if r := f.mustApply(add(txtNoTTL("third"))); r.Changed {
			t.Error("adding an existing value: Changed = true, want false")
		}
		if r := f.mustApply(drop("fourth")); r.Changed {
			t.Error("removing an absent value: Changed = true, want false")
		}
		f.mustApply(drop("name"))
		f.checkRecords(site, txt(60, "third", "wildcard"))
		swap := drop("third")
		swap.RRsets = []dnsdata.RRset{txtNoTTL("fifth")}
		f.mustApply(swap)
		f.checkRecords(site, txt(60, "fifth", "wildcard"))
		if r := f.mustApply(drop("fifth", "wildcard")); r.ETag != 0 {
			t.Errorf("ETag after removing the last value = %s, want zero", r.ETag)
		}
		f.checkRecords(site)
		if r := f.mustApply(drop("wildcard")); r.Changed {
			t.Error("removing from an absent RRset: Changed = true, want false")
		}
	})
}

func TestAddedValuesAreValidatedWithTheirRRset(t *testing.T) {
	forEachRecordLocation(t, func(t *testing.T, f *fixture, site recordLocation) {
		change := func(s dnsdata.RRset) SetRecords {
			return SetRecords{
				PlatformApex: site.platformApex,
				Domain:       site.domainID,
				Replace:      EditListedValues,
				RRsets:       []dnsdata.RRset{s},
			}
		}
		full := dnsdata.RRset{Owner: mustName(site.owner), Type: dnsdata.TypeA, TTL: 300}
		for i := range apply.MaxRecordsPerRRset {
			full.Data = append(full.Data, []byte{192, 0, 2, byte(i)})
		}
		f.mustApply(change(full))
		f.mustReject(change(mustRRset(site.owner, dnsdata.TypeA, 300, "198.51.100.1")),
			apply.KindInvalid, "values", "at most")
		f.mustReject(change(mustRRset(site.owner, dnsdata.TypeCNAME, 300, "cdn.example.")),
			apply.KindInvalid, "type", "CNAME cannot coexist", "--replace-all-types")
		short := mustRRset(site.owner, dnsdata.TypeA, 300, "192.0.2.1")
		short.TTL = 59
		f.mustReject(change(short), apply.KindInvalid, "ttl", "59")
		f.mustReject(change(mustRRset("www.elsewhere.test", dnsdata.TypeA, 300, "192.0.2.1")),
			apply.KindInvalid, "name", "not in")
	})
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(SetRecords{
		Domain:  testID(1),
		Replace: EditListedValues,
		RRsets:  []dnsdata.RRset{withoutTTL(mustRRset("send.customer.test", dnsdata.TypeTXT, 300, "site-proof"))},
	})
	f.checkRecords(recordLocation{domainID: testID(1), owner: "send.customer.test"},
		mustRRset("send.customer.test", dnsdata.TypeTXT, zone.TTLMail, "site-proof"))
	f.mustReject(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		Replace:      EditListedValues,
		RRsets:       []dnsdata.RRset{withoutTTL(mustRRset("spf.p-dns.test", dnsdata.TypeTXT, 300, "x"))},
	}, apply.KindInvalid, "name", "managed")
	f.mustReject(SetRecords{
		PlatformApex: mustName("none.test"),
		Replace:      EditListedValues,
		RRsets:       []dnsdata.RRset{withoutTTL(mustRRset("a.none.test", dnsdata.TypeTXT, 300, "x"))},
	}, apply.KindNotFound, "zone")
	f.mustReject(SetRecords{
		Domain:  testID(9),
		Replace: EditListedValues,
		RRsets:  []dnsdata.RRset{withoutTTL(mustRRset("a.none.test", dnsdata.TypeTXT, 300, "x"))},
	}, apply.KindNotFound, "domain")
}

// A host that switches between address records and a CNAME to a CDN is never without records.
func TestReplaceAllTypesIsAtomic(t *testing.T) {
	forEachRecordLocation(t, func(t *testing.T, f *fixture, site recordLocation) {
		a := mustRRset(site.owner, dnsdata.TypeA, 300, "192.0.2.1")
		cname := mustRRset(site.owner, dnsdata.TypeCNAME, 300, "cdn.example.")
		set := func(sets ...dnsdata.RRset) SetRecords {
			return SetRecords{
				PlatformApex: site.platformApex,
				Domain:       site.domainID,
				Replace:      ReplaceAllTypes,
				RRsets:       sets,
			}
		}
		f.mustApply(SetRecords{PlatformApex: site.platformApex, Domain: site.domainID, RRsets: []dnsdata.RRset{a}})
		f.mustApply(SetRecords{
			PlatformApex: site.platformApex,
			Domain:       site.domainID,
			RRsets:       []dnsdata.RRset{mustRRset(site.owner, dnsdata.TypeAAAA, 300, "2001:db8::1")},
		})
		f.mustApply(set(cname))
		f.checkRecords(site, cname)
		if r := f.mustApply(set(cname)); r.Changed {
			t.Error("repeated SetRecords: Changed = true, want false")
		}
		f.mustApply(set(a))
		f.checkRecords(site, a)
		f.mustReject(set(), apply.KindInvalid, "values")
		f.mustReject(set(a, cname), apply.KindInvalid, "values")
		f.mustReject(set(dnsdata.RRset{Owner: a.Owner, Type: a.Type}), apply.KindInvalid, "values")
	})
}

// The application cannot replace NS records that an admin has set.
func TestReplaceAllTypesAuthorizesEachChange(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	site := recordLocation{domainID: testID(1), owner: "sub.send.customer.test"}
	ns := mustRRset(site.owner, dnsdata.TypeNS, 300, "ns.other.test.")
	a := mustRRset(site.owner, dnsdata.TypeA, 300, "192.0.2.1")
	set := func(set dnsdata.RRset) SetRecords {
		return SetRecords{Domain: testID(1), Replace: ReplaceAllTypes, RRsets: []dnsdata.RRset{set}}
	}
	app := f.addToken("own", accounts.AccessToken{Role: accounts.RoleApp})
	f.withActor(app, func() { f.mustReject(set(ns), apply.KindForbidden, "name", "admin") })
	f.mustApply(set(ns))
	f.withActor(app, func() { f.mustReject(set(a), apply.KindForbidden, "name", "admin") })
	f.checkRecords(site, ns)
	f.mustApply(set(a))
	f.checkRecords(site, a)
}
