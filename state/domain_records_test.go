package state

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestExtraRecords(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme"))
	put := func(s dnsdata.RRset) SetRecords { return SetRecords{Domain: testID(1), RRsets: []dnsdata.RRset{s}} }
	f.mustApply(put(mustRRset("www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.1")))
	if r := f.mustApply(put(mustRRset("www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.1"))); r.Changed {
		t.Error("repeated SetRecords: Changed = true, want false")
	}
	before := f.domain(testID(1)).Serial
	f.mustApply(put(mustRRset("send.customer.test", dnsdata.TypeTXT, 3600, "site-verification=1")))
	if f.domain(testID(1)).Serial == before {
		t.Error("adding a record did not change the serial")
	}
	if s, ok := f.servedRRset(testID(1), "send.customer.test", dnsdata.TypeTXT); !ok || len(s.Data) != 2 {
		t.Errorf("TXT at the apex = %v, want the SPF record and the new value", s.Values())
	}
	ns := mustRRset("sub.send.customer.test", dnsdata.TypeNS, 300, "ns.other.test.")
	for _, c := range []struct {
		name     string
		command  SetRecords
		field    string
		wantText string
	}{
		{"outside", put(mustRRset("customer.test", dnsdata.TypeA, 300, "192.0.2.1")), "name", "not in send.customer.test"},
		{"managed key", put(mustRRset("k1-ty3xto._domainkey.send.customer.test", dnsdata.TypeTXT, 300, "x")),
			"values", "managed"},
		{"managed MX", put(mustRRset("bounce.send.customer.test", dnsdata.TypeMX, 300, "1 mx.test.")),
			"values", "managed"},
		{"beside a CNAME", put(mustRRset("www.send.customer.test", dnsdata.TypeCNAME, 300, "x.test.")), "type", "CNAME"},
		{"TTL too low", put(dnsdata.RRset{
			Owner: mustName("a.send.customer.test"),
			Type:  dnsdata.TypeA,
			TTL:   59,
			Data:  [][]byte{{192, 0, 2, 1}},
		}), "ttl", "60"},
		{"TTL too high", put(dnsdata.RRset{
			Owner: mustName("a.send.customer.test"),
			Type:  dnsdata.TypeA,
			TTL:   86401,
			Data:  [][]byte{{192, 0, 2, 1}},
		}), "ttl", "86400"},
		{"TTL differs from SPF record", put(mustRRset("send.customer.test", dnsdata.TypeTXT, 300, "x")), "ttl", "3600"},
		{"SOA", put(dnsdata.RRset{
			Owner: mustName("send.customer.test"),
			Type:  dnsdata.TypeSOA,
			TTL:   300,
			Data:  [][]byte{{0}},
		}), "type", "SOA"},
		{"invalid RDATA", put(dnsdata.RRset{
			Owner: mustName("a.send.customer.test"),
			Type:  dnsdata.TypeA,
			TTL:   300,
			Data:  [][]byte{{1}},
		}), "values", ""},
		{"duplicate value", put(dnsdata.RRset{
			Owner: mustName("a.send.customer.test"),
			Type:  dnsdata.TypeA,
			TTL:   300,
			Data:  [][]byte{{192, 0, 2, 1}, {192, 0, 2, 1}},
		}), "values[1]", "unique"},
		{"CNAME mode", SetRecords{
			Domain: testID(2),
			RRsets: []dnsdata.RRset{mustRRset("www.customer.test", dnsdata.TypeA, 300, "192.0.2.1")},
		}, "name", "CNAME mode"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f.t = t
			f.mustReject(c.command, apply.KindInvalid, c.field, c.wantText)
		})
	}
	f.t = t
	f.mustApply(SetRecords{Domain: testID(1), RRsets: []dnsdata.RRset{ns}})
	f.mustApply(put(dnsdata.RRset{Owner: mustName("www.send.customer.test"), Type: dnsdata.TypeA}))
	if _, ok := f.servedRRset(testID(1), "www.send.customer.test", dnsdata.TypeA); ok {
		t.Error("removed record is still served")
	}
	if r := f.mustApply(put(dnsdata.RRset{Owner: mustName("www.send.customer.test"), Type: dnsdata.TypeA})); r.Changed {
		t.Error("repeated removal: Changed = true, want false")
	}
}

func TestZoneImportAllocatesInProportion(t *testing.T) {
	allocated := func(n int) uint64 {
		f := newFixture(t)
		z, _ := f.st.PlatformConfig().FirstZone()
		c := SetRecords{PlatformApex: z.Apex}
		for i := range n {
			c.RRsets = append(c.RRsets, mustRRset(fmt.Sprintf("h%d.%s", i, z.Apex), dnsdata.TypeA, 300, "192.0.2.1"))
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, results, _ := f.st.Apply(f.st.Index()+1, []Entry{{At: f.st.Time(), Command: c}})
		runtime.ReadMemStats(&after)
		if !results[0].Changed {
			t.Fatalf("importing %d records: %+v", n, results[0].Rejection)
		}
		return after.TotalAlloc - before.TotalAlloc
	}
	if small, large := allocated(400), allocated(4000); large > 25*small {
		t.Errorf("400 records allocate %d bytes, but 4,000 allocate %d", small, large)
	}
}

func TestDomainRecordSizeLimit(t *testing.T) {
	largeTXT := func(owner string) dnsdata.RRset {
		var values []string
		for i := range 7 {
			values = append(values, fmt.Sprint(i, strings.Repeat("x", 4000)))
		}
		return mustRRset(owner, dnsdata.TypeTXT, 300, values...)
	}
	f := newFixture(t)
	delegated := f.addDelegatedDomain(1, "send.customer1.example", "acme")
	var sets []dnsdata.RRset
	for n := range maxDomainRecordBytes / 28_000 {
		sets = append(sets, largeTXT(fmt.Sprintf("x%02d.send.customer1.example", n)))
	}
	f.mustApply(SetRecords{Domain: delegated, RRsets: sets})
	extra := largeTXT("y.send.customer1.example")
	f.mustReject(SetRecords{Domain: delegated, RRsets: []dnsdata.RRset{extra}},
		apply.KindInvalid, "values", "records would total")
	f.mustApply(SetRecords{
		Domain: delegated,
		RRsets: []dnsdata.RRset{{Owner: mustName("x00.send.customer1.example"), Type: dnsdata.TypeTXT}},
	}) // frees space
	f.mustApply(SetRecords{Domain: delegated, RRsets: []dnsdata.RRset{extra}})
}

// Applying a command blocks every node, so the cost per RRset must stay small even for a command
// that replaces the maximum number.
func BenchmarkReplaceMaxRRsetsOfOneDomain(b *testing.B) {
	f := newFixture(b)
	d := f.addDelegatedDomain(1, "send.customer1.example", "acme")
	var commands [2]SetRecords
	for i := range commands {
		commands[i] = SetRecords{Domain: d}
		for n := range MaxDomainRRsets {
			owner := fmt.Sprintf("s%03d._domainkey.send.customer1.example", n)
			commands[i].RRsets = append(commands[i].RRsets,
				mustRRset(owner, dnsdata.TypeCNAME, uint32(300+i), "key.other.example."))
		}
	}
	f.mustApply(commands[0])
	for b.Loop() {
		_, results, _ := f.st.Apply(f.raftIndex+1, []Entry{{At: f.now, Command: commands[1]}})
		if !results[0].Changed {
			b.Fatalf("Changed = false, want true; rejection: %v", results[0].Rejection)
		}
	}
}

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
