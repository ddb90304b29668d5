package state

import (
	"net/netip"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// If two clients read the same version of an object, the second conditional write is rejected. That
// holds for every kind of object.
func TestConditionalWriteRejectsStaleETag(t *testing.T) {
	policyNone := "v=DMARC1; p=none"
	policyReject := "v=DMARC1; p=reject"
	pool := func(dmarc string) Command {
		s := testPoolSpec()
		s.DMARC = dmarc
		return platform.PutPool{ID: "default", Spec: s}
	}
	server := func(address string) Command {
		return platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr(address)}}
	}
	txt := func(owner string, values ...string) dnsdata.RRset {
		return mustRRset(owner, dnsdata.TypeTXT, 300, values...)
	}
	const zoneOwner, domainOwner = "www.p-dns.test", "www.send.customer.test"
	for name, c := range map[string]struct{ first, second, remove Command }{
		"pool": {pool(policyNone), pool(policyReject), nil},
		"zone": {platform.PutZone{
			Apex:     mustName("p-dns.test"),
			Contact:  mustName("a.p-dns.test"),
			Internal: false,
		}, platform.PutZone{Apex: mustName("p-dns.test"), Contact: mustName("b.p-dns.test"), Internal: false}, nil},
		"name server": {server("192.0.2.1"), server("192.0.2.2"), nil},
		"tenant": {accounts.PatchTenant{ID: "acme", Suspended: new(true)},
			accounts.PatchTenant{ID: "acme", Name: new("Renamed")}, nil},
		"domain": {PatchDomain{ID: testID(1), DMARC: &policyNone},
			PatchDomain{ID: testID(1), DMARC: &policyReject}, nil},
		"record of a zone": {SetRecords{
			PlatformApex: mustName("p-dns.test"),
			RRsets:       []dnsdata.RRset{txt(zoneOwner, "a")},
		}, SetRecords{PlatformApex: mustName("p-dns.test"), RRsets: []dnsdata.RRset{txt(zoneOwner, "b")}}, SetRecords{
			PlatformApex: mustName("p-dns.test"),
			RRsets:       []dnsdata.RRset{{Owner: mustName(zoneOwner), Type: dnsdata.TypeTXT}},
		}},
		"record of a domain": {SetRecords{Domain: testID(1), RRsets: []dnsdata.RRset{txt(domainOwner, "a")}},
			SetRecords{Domain: testID(1), RRsets: []dnsdata.RRset{txt(domainOwner, "b")}}, SetRecords{
				Domain: testID(1),
				RRsets: []dnsdata.RRset{{Owner: mustName(domainOwner), Type: dnsdata.TypeTXT}},
			}},
		"values of a record": {SetRecords{
			Domain:  testID(1),
			Replace: EditListedValues,
			RRsets:  []dnsdata.RRset{txt(domainOwner, "a")},
		}, SetRecords{Domain: testID(1), Replace: EditListedValues, RRsets: []dnsdata.RRset{txt(domainOwner, "b")}}, nil},
		"all types of a name": {SetRecords{
			Domain:  testID(1),
			Replace: ReplaceAllTypes,
			RRsets:  []dnsdata.RRset{txt(domainOwner, "a")},
		}, SetRecords{Domain: testID(1), Replace: ReplaceAllTypes, RRsets: []dnsdata.RRset{txt(domainOwner, "b")}}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
			initialTag := f.st.ETag(c.first)
			first := f.mustApply(c.first)
			if first.ETag == 0 || first.ETag == initialTag {
				t.Fatalf("ETag after the first write = %s, want nonzero and different from %s", first.ETag, initialTag)
			}
			f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{7, initialTag}}
			f.mustReject(c.second, apply.KindStale, IfMatchField, "read it again")
			f.entryTemplate.Precondition = Precondition{Absent: true}
			f.mustReject(c.second, apply.KindStale, IfNoneMatchField, "already")
			f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{7, first.ETag}}
			second := f.mustApply(c.second)
			f.entryTemplate.Precondition = Precondition{}
			if repeated := f.mustApply(c.second); repeated.Changed || repeated.ETag != second.ETag {
				t.Errorf("repeated write: ETag = %s, want %s and no change", repeated.ETag, second.ETag)
			}
			if current := f.st.ETag(c.second); current != second.ETag || current == first.ETag {
				t.Errorf("current ETag = %s, want %s from the second write", current, second.ETag)
			}
			if c.remove == nil {
				return
			}
			f.entryTemplate.Precondition = Precondition{Exists: true}
			if r := f.mustApply(c.remove); r.ETag != 0 {
				t.Errorf("ETag after removal = %s, want zero", r.ETag)
			}
			f.mustReject(c.second, apply.KindStale, IfMatchField, "does not exist")
			f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{second.ETag}}
			f.mustReject(c.second, apply.KindStale, IfMatchField, "does not exist")
			f.entryTemplate.Precondition = Precondition{Absent: true}
			f.mustApply(c.second)
		})
	}
}

// Derived data and keys do not affect an ETag. For example, adding domains must not make a
// conditional update of their pool fail.
func TestETagCoversOnlyWritableFields(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	tags := func() (all [4]apply.ETag) {
		return [4]apply.ETag{
			f.st.ETag(platform.RemovePool{ID: "default"}),
			f.st.ETag(accounts.DeleteTenant{ID: "acme"}),
			f.st.ETag(DeleteDomain{ID: testID(1)}),
			f.st.ETag(platform.RemoveZone{Apex: mustName("p-dns.test")}),
		}
	}
	before := tags()
	f.mustApply(newAddDomain(testID(2), "send.other.test", zone.ModeCNAME, "acme"))
	f.mustApply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.9")}})
	f.mustApply(f.newDNSCheck(testID(1), health.Bad))
	f.startRotation(emergencyFor(testID(1), LeakAll))
	if after := tags(); after != before {
		t.Errorf("ETags of pool, tenant, domain and zone changed from %v to %v, want no change", before, after)
	}
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("www.p-dns.test", dnsdata.TypeTXT, 300, "a")},
	})
	if after := tags(); after[3] == before[3] {
		t.Error("adding a record did not change the zone's ETag, so a conditional delete could remove it unnoticed")
	}
}

// A request for a missing object is rejected as not found, not for its condition.
func TestNotFoundTakesPrecedenceOverCondition(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{7}}
	f.mustReject(platform.RemovePool{ID: "none"}, apply.KindNotFound, "pool")
	f.mustReject(accounts.PatchTenant{ID: "none"}, apply.KindNotFound, "tenant")
	f.mustReject(PatchDomain{ID: testID(9)}, apply.KindNotFound, "domain")
	f.mustReject(RecordClusterEvent{Action: NodeDeleted, Node: "node-1"},
		apply.KindInvalid, IfMatchField, "omit the header")
}

func TestETagHasCanonicalText(t *testing.T) {
	for _, tag := range []apply.ETag{1, 0xabc, 1 << 63} {
		if got, ok := apply.ParseETag(tag.String()); !ok || got != tag || len(tag.String()) != 16 {
			t.Errorf("ETag %d formats as %q and parses as %d, want 16 digits that round-trip", tag, tag, got)
		}
	}
	for _, text := range []string{"", "1", "000000000000000G", "000000000000000A",
		"+00000000000000a", "00000000000000001", "000000000000000_"} {
		if tag, ok := apply.ParseETag(text); ok {
			t.Errorf("ParseETag(%q) = %s, want failure", text, tag)
		}
	}
}
