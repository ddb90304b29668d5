package platform

import (
	"fmt"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/zone/dnsdata"
)

func TestPutAndDropZone(t *testing.T) {
	f := newFixture(t)
	apex := mustName("p-dns.test")
	contact := mustName("hostmaster.p-dns.test")
	if f.MustApply(PutZone{Apex: apex, Contact: contact}) {
		t.Error("repeating PutZone reported a change")
	}
	f.MustApply(PutZone{Apex: apex, Contact: mustName(`dns\.team.p-dns.test`)})
	f.domainIDByName[mustName("send.customer.test")] = "its-id"
	f.cfg.AdjustZoneDomainCount(1, 1)
	f.MustReject(PutZone{Apex: "\x01", Contact: contact}, apply.KindInvalid, "zone")
	f.MustReject(PutZone{Apex: mustName("new.test"), Contact: ""}, apply.KindInvalid, "contact", "hostmaster.new.test")
	f.MustReject(PutZone{Apex: mustName("x.p-dns.test"), Contact: contact}, apply.KindConflict, "zone", "p-dns.test")
	for _, n := range []string{"customer.test", "send.customer.test", "x.send.customer.test"} {
		r := f.MustReject(PutZone{Apex: mustName(n), Contact: contact}, apply.KindConflict, "zone", "its-id")
		if len(r.Conflicts) != 1 {
			t.Errorf("Conflicts = %v, want one domain", r.Conflicts)
		}
	}
	f.MustApply(PutZone{Apex: mustName("omer.test"), Contact: contact}) // shares a suffix with customer.test, but not a label
	long := strings.Repeat("a234567890.", 15) + "test"
	f.MustReject(PutZone{Apex: mustName(long), Contact: contact}, apply.KindInvalid, "zone", "bytes")

	f.MustReject(RemoveZone{Apex: mustName("none.test")}, apply.KindNotFound, "zone", "none.test")
	f.MustReject(RemoveZone{Apex: apex}, apply.KindConflict, "zone", "1 domain point")
	f.MustApply(RemoveZone{Apex: mustName("omer.test")})
	f.cfg.AdjustZoneDomainCount(1, -1)
	f.MustReject(RemoveZone{Apex: apex}, apply.KindConflict, "zone", "1 pool:")
	f.MustApply(RemoveZone{Apex: mustName("p-dns.example")})
	for i := range MaxZones - 1 {
		f.MustApply(PutZone{Apex: mustName(fmt.Sprintf("more%d.test", i)), Contact: contact})
	}
	f.MustReject(PutZone{Apex: mustName("toomany.test"), Contact: contact},
		apply.KindInvalid, "zone", fmt.Sprint(MaxZones))
	if p, _ := f.cfg.ZoneByApex(mustName("more0.test")); p.Number != 4 {
		t.Errorf("new zone has number %d, want 4, because numbers are never reused", p.Number)
	}
}

func TestPutRecordsValidation(t *testing.T) {
	f := newFixture(t)
	apex := mustName("p-dns.test")
	put := func(s dnsdata.RRset) putRecordsCommand { return putRecordsCommand{apex, []dnsdata.RRset{s}} }
	f.MustApply(put(mustRRset("www.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9")))
	f.MustApply(put(mustRRset("p-dns.test", dnsdata.TypeTXT, 300, "x")))
	f.MustApply(put(mustRRset("a.p-dns.test", dnsdata.TypeCNAME, 300, "www.p-dns.test.")))
	if f.MustApply(put(mustRRset("www.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9"))) {
		t.Error("repeating PutRecords reported a change")
	}
	if p, _ := f.cfg.ZoneByApex(apex); len(p.Records) != 3 || p.Records[0].Owner != apex {
		t.Errorf("Records = %v, want 3 RRsets in canonical order", p.Records)
	}
	for _, c := range []struct {
		desc  string
		set   dnsdata.RRset
		field string
	}{
		{"outside the zone", mustRRset("www.p-dns.example", dnsdata.TypeA, 300, "192.0.2.9"), "name"},
		{"name server label", mustRRset("ns1.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9"), "name"},
		{"unused name server label", mustRRset("x.ns9.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9"), "name"},
		{"below dkim", mustRRset("x.y.dkim.p-dns.test", dnsdata.TypeTXT, 300, "x"), "name"},
		{"click", mustRRset("click.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9"), "name"},
		{"report authorization name",
			mustRRset("c.test._report._dmarc.in.p-dns.test", dnsdata.TypeTXT, 300, "v=DMARC1"), "name"},
		{"NS at the apex", mustRRset("p-dns.test", dnsdata.TypeNS, 300, "ns.test."), "values"},
		{"beside a CNAME", mustRRset("a.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9"), "type"},
	} {
		t.Run(c.desc, func(t *testing.T) {
			f.T = t
			f.MustReject(put(c.set), apply.KindInvalid, c.field)
		})
	}
	f.T = t
	f.MustApply(put(mustRRset("ns0.p-dns.test", dnsdata.TypeA, 300, "192.0.2.9"))) // ns0 is not a name server label
	f.MustReject(putRecordsCommand{mustName("none.test"),
		[]dnsdata.RRset{mustRRset("x.none.test", dnsdata.TypeA, 300, "192.0.2.9")}}, apply.KindNotFound, "zone")
	f.MustReject(putRecordsCommand{"\x09", []dnsdata.RRset{mustRRset("x.none.test", dnsdata.TypeA, 300, "192.0.2.9")}},
		apply.KindInvalid, "zone")
}

// DNSSEC is turned on and off according to how long resolvers may cache the parent's earlier
// records.
func TestRecordParentStatusTracksChangeTimes(t *testing.T) {
	f := newFixture(t)
	apex := mustName("p-dns.test")
	start := f.Now
	for i, c := range []struct {
		cmd              RecordParentStatus
		wantDS           bool
		dsDay, signedDay int64 // in days after the start, or -1 for never
	}{
		{RecordParentStatus{Apex: apex}, false, -1, -1},
		{RecordParentStatus{Apex: apex, AllServersSign: true}, false, -1, 1},
		{RecordParentStatus{Apex: apex, AllServersSign: true, HasDS: true}, true, 2, 1},
		{RecordParentStatus{Apex: apex, AllServersSign: true, HasDS: true}, true, 2, 1},
		{RecordParentStatus{Apex: apex, AllServersSign: true}, false, 4, 1},
		{RecordParentStatus{Apex: apex}, false, 4, -1},
	} {
		f.MustApply(c.cmd)
		dayToTime := func(days int64) int64 {
			if days < 0 {
				return 0
			}
			return start + days*24*3600
		}
		p, _ := f.cfg.ZoneByApex(apex)
		if p.HasDS != c.wantDS {
			t.Errorf("day %d: HasDS = %v, want %v", i, p.HasDS, c.wantDS)
		}
		if p.DSChangedAt != dayToTime(c.dsDay) {
			t.Errorf("day %d: DSChangedAt = %v, want %v", i, p.DSChangedAt, dayToTime(c.dsDay))
		}
		if p.AllServersSignSince != dayToTime(c.signedDay) {
			t.Errorf("day %d: AllServersSignSince = %v, want %v", i, p.AllServersSignSince, dayToTime(c.signedDay))
		}
		f.checkSnapshotRoundTrip()
		f.advanceClock(24 * 3600)
	}
	f.MustReject(RecordParentStatus{Apex: mustName("elsewhere.test")}, apply.KindNotFound, "zone")
}
