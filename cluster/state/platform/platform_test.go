package platform

import (
	"fmt"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func TestPlatformZones(t *testing.T) {
	w := newWorld(t)
	apex, contact := name("p-dns.test"), name("hostmaster.p-dns.test")
	if w.MustApply(PutZone{Apex: apex, Contact: contact}) {
		t.Error("the same again changed something")
	}
	w.MustApply(PutZone{Apex: apex, Contact: name(`dns\.team.p-dns.test`)})
	w.domains[name("send.customer.test")] = "its-id"
	w.z.AdjustZoneUsage(1, 1)
	w.MustReject(PutZone{Apex: "\x01", Contact: contact}, apply.KindInvalid, "zone")
	w.MustReject(PutZone{Apex: name("new.test"), Contact: ""}, apply.KindInvalid, "contact", "hostmaster.new.test")
	w.MustReject(PutZone{Apex: name("x.p-dns.test"), Contact: contact}, apply.KindConflict, "zone", "p-dns.test")
	for _, n := range []string{"customer.test", "send.customer.test", "x.send.customer.test"} {
		r := w.MustReject(PutZone{Apex: name(n), Contact: contact}, apply.KindConflict, "zone", "its-id")
		if len(r.Conflicts) != 1 {
			t.Errorf("conflicts are %v", r.Conflicts)
		}
	}
	w.MustApply(PutZone{Apex: name("omer.test"), Contact: contact}) // looks alike only
	long := strings.Repeat("a234567890.", 15) + "test"
	w.MustReject(PutZone{Apex: name(long), Contact: contact}, apply.KindInvalid, "zone", "bytes")

	w.MustReject(RemoveZone{Apex: name("none.test")}, apply.KindNotFound, "zone", "none.test")
	w.MustReject(RemoveZone{Apex: apex}, apply.KindConflict, "zone", "1 domains")
	w.MustApply(RemoveZone{Apex: name("omer.test")})
	w.z.AdjustZoneUsage(1, -1)
	w.MustReject(RemoveZone{Apex: apex}, apply.KindConflict, "zone", "1 pools")
	w.MustApply(RemoveZone{Apex: name("p-dns.example")})
	for i := range MaxZones - 1 {
		w.MustApply(PutZone{Apex: name(fmt.Sprintf("more%d.test", i)), Contact: contact})
	}
	w.MustReject(PutZone{Apex: name("toomany.test"), Contact: contact}, apply.KindInvalid, "zone", fmt.Sprint(MaxZones))
	if p, _ := w.z.ZoneByApex(name("more0.test")); p.Number != 4 {
		t.Errorf("number %d: numbers of removed zones are used again", p.Number)
	}
}

func TestOperatorsRecords(t *testing.T) {
	w := newWorld(t)
	apex := name("p-dns.test")
	put := func(s zone.RRset) records { return records{apex, []zone.RRset{s}} }
	w.MustApply(put(rrset("www.p-dns.test", zone.TypeA, 300, "192.0.2.9")))
	w.MustApply(put(rrset("p-dns.test", zone.TypeTXT, 300, "x")))
	w.MustApply(put(rrset("a.p-dns.test", zone.TypeCNAME, 300, "www.p-dns.test.")))
	if w.MustApply(put(rrset("www.p-dns.test", zone.TypeA, 300, "192.0.2.9"))) {
		t.Error("the same again changed something")
	}
	if p, _ := w.z.ZoneByApex(apex); len(p.Records) != 3 || p.Records[0].Owner != apex {
		t.Errorf("records are %v: want canonical order", p.Records)
	}
	for _, c := range []struct {
		what  string
		set   zone.RRset
		field string
	}{
		{"outside", rrset("www.p-dns.example", zone.TypeA, 300, "192.0.2.9"), "name"},
		{"a name server's", rrset("ns1.p-dns.test", zone.TypeA, 300, "192.0.2.9"), "name"},
		{"a future name server's", rrset("x.ns9.p-dns.test", zone.TypeA, 300, "192.0.2.9"), "name"},
		{"below dkim", rrset("x.y.dkim.p-dns.test", zone.TypeTXT, 300, "x"), "name"},
		{"click", rrset("click.p-dns.test", zone.TypeA, 300, "192.0.2.9"), "name"},
		{"a report name", rrset("c.test._report._dmarc.in.p-dns.test", zone.TypeTXT, 300, "v=DMARC1"), "name"},
		{"NS at the apex", rrset("p-dns.test", zone.TypeNS, 300, "ns.test."), "values"},
		{"beside a CNAME", rrset("a.p-dns.test", zone.TypeA, 300, "192.0.2.9"), "type"},
	} {
		t.Run(c.what, func(t *testing.T) {
			w.T = t
			w.MustReject(put(c.set), apply.KindInvalid, c.field)
		})
	}
	w.T = t
	w.MustApply(put(rrset("ns0.p-dns.test", zone.TypeA, 300, "192.0.2.9"))) // no server's label
	w.MustReject(records{name("none.test"), []zone.RRset{rrset("x.none.test", zone.TypeA, 300, "192.0.2.9")}}, apply.KindNotFound, "zone")
	w.MustReject(records{"\x09", []zone.RRset{rrset("x.none.test", zone.TypeA, 300, "192.0.2.9")}}, apply.KindInvalid, "zone")
}

// DNSSEC begins and ends by how long resolvers remember what the parent zone had.
func TestPlatformZoneRemembersWhatItsParentHad(t *testing.T) {
	w := newWorld(t)
	apex := name("p-dns.test")
	began := w.Now
	for i, c := range []struct {
		note      RecordParentStatus
		ds        bool
		at, alone int64 // in days after the beginning; -1: never
	}{
		{RecordParentStatus{Apex: apex}, false, -1, -1},
		{RecordParentStatus{Apex: apex, FullySigned: true}, false, -1, 1},
		{RecordParentStatus{Apex: apex, FullySigned: true, HasDS: true}, true, 2, 1},
		{RecordParentStatus{Apex: apex, FullySigned: true, HasDS: true}, true, 2, 1},
		{RecordParentStatus{Apex: apex, FullySigned: true}, false, 4, 1},
		{RecordParentStatus{Apex: apex}, false, 4, -1},
	} {
		w.MustApply(c.note)
		when := func(days int64) int64 { return either(days < 0, 0, began+days*24*3600) }
		if p, _ := w.z.ZoneByApex(apex); p.HasDS != c.ds || p.DSChangedAt != when(c.at) || p.FullySignedSince != when(c.alone) {
			t.Errorf("day %d: DS %t since %d, covered since %d", i, p.HasDS, p.DSChangedAt, p.FullySignedSince)
		}
		w.check()
		w.later(24 * 3600)
	}
	w.MustReject(RecordParentStatus{Apex: name("elsewhere.test")}, apply.KindNotFound, "zone")
}
