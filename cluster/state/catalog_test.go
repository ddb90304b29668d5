package state

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"time"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

func addSecondaryForDelegatedZones(f *fixture) {
	f.t.Helper()
	c := newPutSecondary("copier", "203.0.113.77")
	c.ServesDelegatedZones = true
	f.mustApply(c)
}

func catalogRecordSet(st State) recordSet {
	all := make(recordSet)
	for s := range st.CatalogRecords() {
		all.add(s)
	}
	return all
}

// delegatedZoneRecordsByApex returns the records of all delegated zones, by apex.
func delegatedZoneRecordsByApex(st State) map[zone.Name]recordSet {
	all := make(map[zone.Name]recordSet)
	for d := range st.Domains(ID{}) {
		apex := d.Answers.Zone()
		if apex == "" {
			continue
		}
		_, records, _ := st.DelegatedZone(apex)
		all[apex] = make(recordSet)
		for _, s := range records {
			all[apex].add(s)
		}
	}
	return all
}

// checkDelegatedZoneChanges checks the catalog and the delegated zones after one log entry. Every
// zone that changed must have a higher serial and be among the zones of which secondaries are
// notified.
func checkDelegatedZoneChanges(t fataler, before, after State) {
	t.Helper()
	oldCatalog := catalogRecordSet(before)
	newCatalog := catalogRecordSet(after)
	if removed, added, ok := after.CatalogChanges(before); ok {
		checkZoneDiff(t, oldCatalog, newCatalog, removed, added)
	}
	if increase := int32(after.PlatformConfig().CatalogSerial() - before.PlatformConfig().CatalogSerial()); before.PlatformConfig().CatalogSerial() != 0 && (increase < 0 || (increase > 0) != !maps.Equal(oldCatalog, newCatalog)) {
		t.Fatalf("catalog serial rose by %d, records changed = %t; want an increase exactly when they change", increase, !maps.Equal(oldCatalog, newCatalog))
	}
	if before.PlatformConfig().CatalogSerial() == 0 {
		// No secondary served these zones before, and a new one transfers all of them.
		return
	}
	notified := make(map[zone.Name]uint32)
	for _, z := range after.DelegatedZonesChangedSince(before) {
		notified[z.Apex] = z.Serial
	}
	old := delegatedZoneRecordsByApex(before)
	for apex, records := range delegatedZoneRecordsByApex(after) {
		soa, _, _ := after.DelegatedZone(apex)
		oldSOA, _, existed := before.DelegatedZone(apex)
		if existed && maps.Equal(old[apex], records) {
			continue
		}
		if serial, ok := notified[apex]; !ok || serial != soaSerial(soa) {
			t.Fatalf("%s changed and has serial %d, but secondaries are notified of %d", apex.Host(), soaSerial(soa), serial)
		}
		if existed && int32(soaSerial(soa)-soaSerial(oldSOA)) <= 0 {
			t.Fatalf("%s changed and its serial went from %d to %d, want an increase", apex.Host(), soaSerial(oldSOA), soaSerial(soa))
		}
	}
}

func TestSecondaryServesDelegatedZonesViaCatalog(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.a.test", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(testID(2), "send.b.test", zone.ModeCNAME, "acme"))
	if f.st.PlatformConfig().CatalogSerial() != 0 {
		t.Error("catalog exists although no secondary serves delegated zones")
	}
	addSecondaryForDelegatedZones(f)
	member := catalogMemberRecord(mustName("send.a.test"))
	if all := catalogRecordSet(f.st); len(all) != 3 || !all[encodeRecord(member, member.Data[0])] {
		t.Errorf("catalog has %d records, want the version, NS, and one member zone", len(all))
	}
	server := f.domain(testID(1)).Servers[0].Name
	addresses := func() []string {
		return queryValues(t, zone.NewResponder(f.st.BuildDNSIndex(), ""), server, zone.TypeA)
	}
	if got := addresses(); slices.Contains(got, "3600 203.0.113.77") {
		t.Errorf("addresses before the secondary is listed = %q, want only the node's", got)
	}
	f.mustApply(platform.RecordSecondaryStatus{Name: "copier", ListedInNS: new(true)})
	if got := addresses(); len(got) != 2 || !slices.Contains(got, "3600 203.0.113.77") {
		t.Errorf("addresses after the secondary is listed = %q, want the node's and the secondary's", got)
	}
	if got := platformRRsetText(t, f.st, "p-dns.test", "ns1.p-dns.test", zone.TypeA); got != "192.0.2.53" {
		t.Errorf("ns1 has the addresses %s, want only the node's, as in the registrar's glue", got)
	}
	checkZoneTransferMatchesAnswers(t, f.st, f.st.BuildDNSIndex())
	f.mustReject(platform.PutSecondary{Name: "copier", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.77")}}, apply.KindConflict, "serves_delegated_zones", "add another secondary")
	f.mustApply(platform.RemoveSecondary{Name: "copier"})
	if got := addresses(); len(got) != 1 {
		t.Errorf("addresses after dropping the secondary = %q, want only the node's", got)
	}
}

// A secondary that has not transferred a zone yet may answer NXDOMAIN for the key, because it
// serves the parent zone or a former tenant's version of the zone.
func TestFirstDelegatedKeyWaitsForSecondaries(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	addSecondaryForDelegatedZones(f)
	numActive := func(id ID) int { return len(f.domain(id).SigningKeys()) }
	checkStartsSigning := func(id ID, when string) {
		t.Helper()
		f.mustHaveState(id, DomainVerified)
		if numActive(id) != 0 {
			t.Errorf("%s: a key is active before the secondaries were checked", when)
		}
		f.settle()
		if numActive(id) != 1 {
			t.Errorf("%s: %d keys are active after confirmation, want 1", when, numActive(id))
		}
	}
	first := testID(1)
	below := testID(2)
	other := testID(3)
	f.mustApply(newAddDomain(first, "send.customer.test", zone.ModeDelegated, "acme"))
	f.recordWatermarks()
	f.mustApply(f.newDNSCheck(first))
	checkStartsSigning(first, "customer delegated the zone")
	f.mustApply(newAddDomain(below, "x.send.customer.test", zone.ModeDelegated, "acme"))
	checkStartsSigning(below, "authd serves the parent zone")
	f.entryTemplate.Reason = "test"
	f.mustApply(DeleteDomain{ID: below, Immediate: true})
	f.mustApply(newAddDomain(other, "send.customer.test", zone.ModeDelegated, "zeta"))
	f.recordWatermarks()
	f.mustApply(f.newDNSCheck(other))
	checkStartsSigning(other, "another tenant had the zone")
	f.mustHaveState(first, DomainLost)
	f.verifyDomain(first)
	if f.domain(first).SignaturesVerifiable() {
		t.Error("the first domain sends as soon as its delegation returns, although caches may deny its key")
	}
}

func TestRestoreAdvancesDelegatedZoneSerials(t *testing.T) {
	f := newFixture(t)
	addSecondaryForDelegatedZones(f)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	backup := f.st
	for range 3 {
		pool := testPoolSpec()
		pool.SPF = []string{"ip4:198.51.100." + strconv.Itoa(int(f.st.Index()))}
		f.mustApply(platform.PutPool{ID: "default", Spec: pool})
	}
	f.mustApply(newAddDomain(testID(2), "send.other.test", zone.ModeDelegated, "acme"))
	lost, _, _ := f.st.DelegatedZone(mustName("send.customer.test"))
	empty := State{t: new(tables)}
	next := mustRestore(t, backup, empty, empty)
	restored, _, _ := next.DelegatedZone(mustName("send.customer.test"))
	if int32(soaSerial(restored)-soaSerial(lost)) <= 0 || int32(next.PlatformConfig().CatalogSerial()-f.st.PlatformConfig().CatalogSerial()) <= 0 {
		t.Errorf("zone serial went from %d to %d, catalog serial from %d to %d; want both to increase", soaSerial(lost), soaSerial(restored), f.st.PlatformConfig().CatalogSerial(), next.PlatformConfig().CatalogSerial())
	}
}

func soaSerial(soa zone.RRset) uint32 {
	const fixedFieldsLen = 20 // bytes after MNAME and RNAME
	return binary.BigEndian.Uint32(soa.Data[0][len(soa.Data[0])-fixedFieldsLen:])
}

// A secondary transfers every zone whose serial rises, so a pool change may raise serials only if
// it changes DNS answers.
func TestPoolChangeAdvancesSerialsOnlyIfVisible(t *testing.T) {
	f := newFixture(t)
	s := testPoolSpec()
	f.mustApply(platform.PutPool{ID: "default", Spec: s})
	other := testPoolSpec()
	f.mustApply(platform.PutPool{ID: "other", Spec: other})
	for n := range uint64(3) {
		f.mustApply(newAddDomain(testID(n+1), fmt.Sprintf("send.customer%d.test", n), zone.ModeDelegated, "acme"))
	}
	slower := s
	slower.RotationPolicy.Period += 24 * time.Hour
	moved := slower
	moved.SPF = []string{"ip4:198.51.100.0/24"}
	other.SPF = moved.SPF
	for _, c := range []struct {
		name        string
		command     Command
		wantChanged int
	}{
		{"keys retire later", platform.PutPool{ID: "default", Spec: slower}, 0},
		{"another pool has other addresses", platform.PutPool{ID: "other", Spec: other}, 0},
		{"the pool has other addresses", platform.PutPool{ID: "default", Spec: moved}, 3},
	} {
		before := f.st
		f.advanceClock(60)
		f.mustApply(c.command)
		if list := f.st.DelegatedZonesChangedSince(before); len(list) != c.wantChanged {
			t.Errorf("%s: %d of 3 zones changed, want %d", c.name, len(list), c.wantChanged)
		}
	}
}
