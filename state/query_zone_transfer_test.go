package state

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A recordSet is the set of records in a zone, each encoded by encodeRecord.
type recordSet map[string]bool

func (rs recordSet) add(s dnsdata.RRset) {
	for _, data := range s.Data {
		rs[encodeRecord(s, data)] = true
	}
}

func encodeRecord(s dnsdata.RRset, data []byte) string {
	b := binary.BigEndian.AppendUint16([]byte(s.Owner), uint16(s.Type))
	return string(append(binary.BigEndian.AppendUint32(b, s.TTL), data...))
}

func platformZoneRecordSet(t fataler, st State, p *platform.Zone) recordSet {
	t.Helper()
	all := make(recordSet)
	seen := make(map[recordKey]bool)
	for s := range st.Transfers().PlatformZoneRecords(p) {
		if seen[recordKey{s.Owner, s.Type}] {
			t.Fatalf("PlatformZoneRecords yielded %s %s twice", s.Owner, s.Type)
		}
		if len(seen) == 0 && s.Owner != p.Apex {
			t.Fatalf("PlatformZoneRecords yielded %s %s first, want the apex", s.Owner, s.Type)
		}
		seen[recordKey{s.Owner, s.Type}] = true
		all.add(s)
	}
	return all
}

// platformZoneRecordsByApex returns the records of all platform zones, by apex.
func platformZoneRecordsByApex(t fataler, st State) map[dnsdata.Name]recordSet {
	all := make(map[dnsdata.Name]recordSet)
	for p := range st.PlatformConfig().AllZones() {
		all[p.Apex] = platformZoneRecordSet(t, st, p)
	}
	return all
}

// checkZoneTransferMatchesAnswers checks that a zone transfer contains the records that the DNS
// server answers, for all names in each platform zone and for nearby names.
func checkZoneTransferMatchesAnswers(t fataler, st State, index *zone.Index) {
	t.Helper()
	r := zone.NewResponder(index, "")
	for p := range st.PlatformConfig().AllZones() {
		sets := make(map[string][]string) // by name and type
		names := map[dnsdata.Name]bool{}
		wildcard := false
		add := func(s dnsdata.RRset) {
			key := fmt.Sprint(s.Owner, s.Type)
			for _, v := range s.Values() {
				sets[key] = append(sets[key], fmt.Sprint(s.TTL, " ", v))
			}
			wildcard = wildcard || s.Owner.FirstLabel() == "*"
			names[s.Owner] = true
		}
		add(p.SOA())
		for s := range st.Transfers().PlatformZoneRecords(p) {
			add(s)
		}
		owners := maps.Clone(names)
		for n := range st.candidateNamesIn(p) {
			names[n] = true
		}
		for _, label := range []string{"dkim", "bounce", "click",
			"dmarc", "spf", "_report._dmarc", "_report._dmarc.in"} {
			names[mustName(label+"."+p.Apex.Host())] = true
		}
		checkNameExistence(t, r, p, names, owners)
		for n := range names {
			if isBelowZoneCut(p, n) {
				continue
			}
			for _, typ := range []dnsdata.Type{dnsdata.TypeSOA, dnsdata.TypeNS, dnsdata.TypeA,
				dnsdata.TypeAAAA, dnsdata.TypeTXT, dnsdata.TypeMX, dnsdata.TypeCNAME, dnsdata.TypeCAA} {
				want := sets[fmt.Sprint(n, typ)]
				if want == nil && (wildcard || len(sets[fmt.Sprint(n, dnsdata.TypeCNAME)]) > 0) {
					continue
				}
				got := queryValues(t, r, n, typ)
				slices.Sort(want)
				if !slices.Equal(got, want) {
					t.Fatalf("%s %s: server answers %q, but the zone transfer has %q", n.Host(), typ, got, want)
				}
			}
		}
	}
}

// checkNameExistence queries the given names, their ancestors, and an invented child of each. A
// name must exist if and only if it or a descendant has a record (RFC 8020), or a wildcard covers
// it (RFC 4592).
func checkNameExistence(t fataler, r *zone.Responder, p *platform.Zone, names, owners map[dnsdata.Name]bool) {
	t.Helper()
	exists := map[dnsdata.Name]bool{}
	for n := range owners {
		for ; n.In(p.Apex); n = n.Parent() {
			exists[n] = true
		}
	}
	all := map[dnsdata.Name]bool{}
	for n := range names {
		for ; n.In(p.Apex) && !all[n]; n = n.Parent() {
			all[n], all["\x03not"+n] = true, true
		}
	}
	for n := range all {
		encloser := n
		for !exists[encloser] {
			encloser = encloser.Parent()
		}
		want := dns.RcodeSuccess
		if encloser != n && !exists["\x01*"+encloser] {
			want = dns.RcodeNameError
		}
		if isBelowZoneCut(p, n) || len(n) > 255 {
			continue
		}
		if got := queryResponder(t, r, n, dnsdata.TypeCNAME).Rcode; got != want {
			t.Fatalf("%s: RCODE = %s, want %s as a secondary would answer",
				n.Host(), dns.RcodeToString[got], dns.RcodeToString[want])
		}
	}
}

// candidateNamesIn returns the names in p at which domains could have records, and a child of each.
func (st State) candidateNamesIn(p *platform.Zone) map[dnsdata.Name]bool {
	names := make(map[dnsdata.Name]bool)
	for d := range st.Domains(ID{}) {
		for _, n := range d.Answers.Anchors() {
			if n.In(p.Apex) {
				names[n], names["\x01x"+n] = true, true
			}
		}
	}
	return names
}

// isBelowZoneCut reports whether n is at or below a name that the operator has delegated to other
// servers.
func isBelowZoneCut(p *platform.Zone, n dnsdata.Name) bool {
	return slices.ContainsFunc(p.Records, func(s dnsdata.RRset) bool { return s.Type == dnsdata.TypeNS && n.In(s.Owner) })
}

func queryResponder(t fataler, r *zone.Responder, n dnsdata.Name, typ dnsdata.Type) *dns.Msg {
	t.Helper()
	m := new(dns.Msg)
	if err := m.Unpack(r.Reply(nil, rawQuery(n, typ), true)); err != nil {
		t.Fatal(err)
	}
	return m
}

// queryValues returns the answer records for a name and type, sorted, each formatted as "TTL
// value".
func queryValues(t fataler, r *zone.Responder, n dnsdata.Name, typ dnsdata.Type) (all []string) {
	t.Helper()
	for _, rr := range queryResponder(t, r, n, typ).Answer {
		if h := rr.Header(); h.Rrtype == uint16(typ) && strings.EqualFold(h.Name, n.String()) {
			wire := make([]byte, dns.Len(rr))
			end, err := dns.PackRR(rr, wire, 0, nil, false)
			if err != nil {
				t.Fatalf("%s: %v", rr, err)
			}
			set := dnsdata.RRset{Type: typ, Data: [][]byte{wire[end-int(h.Rdlength) : end]}}
			all = append(all, fmt.Sprint(h.Ttl, " ", set.Values()[0]))
		}
	}
	slices.Sort(all)
	return all
}

// checkPlatformZoneChanges checks the platform zones after one log entry. The diff from
// PlatformZoneChanges must turn the old zone into the new one, and the serial must rise exactly
// when the records change.
func checkPlatformZoneChanges(t fataler, before, after State,
	oldData, newData map[dnsdata.Name]recordSet, entries []Entry) {
	t.Helper()
	for p := range after.PlatformConfig().AllZones() {
		old, ok := before.PlatformConfig().ZoneByApex(p.Apex)
		if !ok || old.Number != p.Number {
			continue
		}
		if removed, added, ok := after.Transfers().PlatformZoneChanges(before, p.Apex); ok {
			checkZoneDiff(t, oldData[p.Apex], newData[p.Apex], removed, added)
		}
		oldSOA, oldRecords := stripSerial(before, old, oldData[p.Apex])
		soa, records := stripSerial(after, p, newData[p.Apex])
		changed := !maps.Equal(oldRecords, records) || !reflect.DeepEqual(oldSOA, soa)
		switch increase := int32(p.Serial - old.Serial); {
		case increase < 0:
			t.Fatalf("%s: serial decreased from %d to %d", p.Apex.Host(), old.Serial, p.Serial)
		case changed && increase == 0:
			t.Fatalf("%s changed without a new serial; entries: %+v", p.Apex.Host(), entries)
		case !changed && increase > 0 && !serialMayRiseWithoutChange(before, after, entries):
			t.Fatalf("serial of %s rose from %d to %d without a change; entries: %+v",
				p.Apex.Host(), old.Serial, p.Serial, entries)
		}
	}
}

func checkZoneDiff(t fataler, oldData, newData recordSet, removed, added []dnsdata.RRset) {
	t.Helper()
	next := maps.Clone(oldData)
	for _, s := range removed {
		for _, data := range s.Data {
			if !next[encodeRecord(s, data)] {
				t.Fatalf("diff removes a record that does not exist: %s %s %x", s.Owner, s.Type, data)
			}
			delete(next, encodeRecord(s, data))
		}
	}
	for _, s := range added {
		for _, data := range s.Data {
			if next[encodeRecord(s, data)] {
				t.Fatalf("diff adds a record that already exists: %s %s %x", s.Owner, s.Type, data)
			}
			next[encodeRecord(s, data)] = true
		}
	}
	if !maps.Equal(next, newData) {
		t.Fatalf("removing %v and adding %v does not produce the new zone", removed, added)
	}
}

// serialMayRiseWithoutChange reports whether the entries may raise a serial without changing the
// zone's records. That happens when:
//   - RaiseSerial requests it;
//   - a pool changes, because the state does not track the zones in which its domains have names;
//   - a node is withdrawn, which the zone need not show if it has no delegated domain;
//   - a domain moves to a pool with the same answers;
//   - one of several domains that need the same report authorization changes;
//   - a domain's report authorization moves between its own DMARC policy and its pool's.
func serialMayRiseWithoutChange(before, after State, entries []Entry) bool {
	for _, e := range entries {
		switch e.Command.(type) {
		case RaiseSerial, platform.PutPool, SetStorageVersion:
			// SetStorageVersion renders all pools again.
			return true
		}
	}
	for _, st := range []State{before, after} {
		isWithdrawn := func(n platform.PublishedNode) bool { return n.Withdrawn }
		if slices.ContainsFunc(st.PlatformConfig().PublishedNodes(), isWithdrawn) {
			return true
		}
		for d := range st.Domains(ID{}) {
			oldDomain, _ := before.Domain(d.ID)
			newDomain, _ := after.Domain(d.ID)
			if oldDomain != nil && newDomain != nil &&
				(oldDomain.Pool != newDomain.Pool || (oldDomain.DMARC == "") != (newDomain.DMARC == "")) {
				return true
			}
			if (oldDomain == nil || newDomain == nil || oldDomain.Answers != newDomain.Answers) &&
				len(before.DomainsNamed(d.Name))+len(after.DomainsNamed(d.Name)) > 2 {
				return true
			}
		}
	}
	return false
}

func stripSerial(st State, p *platform.Zone, all recordSet) (soa dnsdata.RRset, records recordSet) {
	e, _ := st.platformConfig.ZoneByNumber(p.Number)
	records = maps.Clone(all)
	text := e.Answers().SerialRRset(p.Serial)
	delete(records, encodeRecord(text, text.Data[0]))
	return e.Answers().SOA(0), records
}

// DMARC report authorizations use wildcards, because names that contain customers' domains would
// reveal who the customers are.
func TestDMARCReportAuthorizationHidesCustomerDomains(t *testing.T) {
	f := newFixture(t)
	pool := testPoolSpec()
	pool.DMARC = "v=DMARC1; p=none; rua=mailto:x@in.p-dns.test,mailto:x@elsewhere.test"
	f.mustApply(platform.PutPool{ID: "default", Spec: pool})
	mx := func(host string) dnsdata.RRset {
		return dnsdata.RRset{
			Owner: mustName(host),
			Type:  dnsdata.TypeMX,
			TTL:   300,
			Data:  [][]byte{append([]byte{0, 5}, mustName("mx.example")...)},
		}
	}
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets: []dnsdata.RRset{mx("own.p-dns.test"), mx("p-dns.test"),
			mustRRset("_dmarc.cut.p-dns.test", dnsdata.TypeNS, 300, "ns.elsewhere.test."), mx("cut.p-dns.test")},
	})
	domain := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	domain.DMARC = "v=DMARC1; p=none; rua=mailto:x@own.p-dns.test"
	f.mustApply(domain)
	f.mustApply(newAddDomain(testID(2), "x.send.customer.test", zone.ModeDelegated, "acme"))
	p, _ := f.st.PlatformConfig().ZoneByApex(mustName("p-dns.test"))
	var hosts []string
	for s := range f.st.Transfers().PlatformZoneRecords(p) {
		if host, ok := strings.CutPrefix(s.Owner.Host(), "*._report._dmarc."); ok {
			hosts = append(hosts, host)
		} else if strings.Contains(s.Owner.Host(), "customer") {
			t.Errorf("owner name %s reveals a customer", s.Owner.Host())
		}
	}
	slices.Sort(hosts)
	if want := []string{"in.p-dns.test", "own.p-dns.test", "p-dns.test"}; !slices.Equal(hosts, want) {
		t.Errorf("authorized report hosts = %q, want %q", hosts, want)
	}
	if host, found := f.st.PlatformConfig().UnauthorizedReportHost("v=DMARC1; p=none; rua=mailto:x@own.p-dns.test,mailto:x@no.p-dns.test"); !found || host != mustName("no.p-dns.test") {
		t.Errorf("UnauthorizedReportHost = %s, %t; want no.p-dns.test, true", host, found)
	}
	checkZoneTransferMatchesAnswers(t, f.st, f.st.BuildDNSIndex())
}

func addSecondaryForDelegatedZones(f *fixture) {
	f.t.Helper()
	c := newPutSecondary("copier", "203.0.113.77")
	c.ServesDelegatedZones = true
	f.mustApply(c)
}

func catalogRecordSet(st State) recordSet {
	all := make(recordSet)
	for s := range st.Transfers().CatalogRecords() {
		all.add(s)
	}
	return all
}

// delegatedZoneRecordsByApex returns the records of all delegated zones, by apex.
func delegatedZoneRecordsByApex(st State) map[dnsdata.Name]recordSet {
	all := make(map[dnsdata.Name]recordSet)
	for d := range st.Domains(ID{}) {
		apex := d.Answers.Zone()
		if apex == "" {
			continue
		}
		_, records, _ := st.Transfers().DelegatedZone(apex)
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
	if removed, added, ok := after.Transfers().CatalogChanges(before); ok {
		checkZoneDiff(t, oldCatalog, newCatalog, removed, added)
	}
	increase := int32(after.PlatformConfig().CatalogSerial() - before.PlatformConfig().CatalogSerial())
	if before.PlatformConfig().CatalogSerial() != 0 &&
		(increase < 0 || (increase > 0) != !maps.Equal(oldCatalog, newCatalog)) {
		t.Fatalf("catalog serial rose by %d, records changed = %t; want an increase exactly when they change",
			increase, !maps.Equal(oldCatalog, newCatalog))
	}
	if before.PlatformConfig().CatalogSerial() == 0 {
		// No secondary served these zones before, and a new one transfers all of them.
		return
	}
	notified := make(map[dnsdata.Name]uint32)
	for _, z := range after.Transfers().DelegatedZonesChangedSince(before) {
		notified[z.Apex] = z.Serial
	}
	old := delegatedZoneRecordsByApex(before)
	for apex, records := range delegatedZoneRecordsByApex(after) {
		soa, _, _ := after.Transfers().DelegatedZone(apex)
		oldSOA, _, existed := before.Transfers().DelegatedZone(apex)
		if existed && maps.Equal(old[apex], records) {
			continue
		}
		if serial, ok := notified[apex]; !ok || serial != soaSerial(soa) {
			t.Fatalf("%s changed and has serial %d, but secondaries are notified of %d",
				apex.Host(), soaSerial(soa), serial)
		}
		if existed && int32(soaSerial(soa)-soaSerial(oldSOA)) <= 0 {
			t.Fatalf("%s changed and its serial went from %d to %d, want an increase",
				apex.Host(), soaSerial(oldSOA), soaSerial(soa))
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
		return queryValues(t, zone.NewResponder(f.st.BuildDNSIndex(), ""), server, dnsdata.TypeA)
	}
	if got := addresses(); slices.Contains(got, "3600 203.0.113.77") {
		t.Errorf("addresses before the secondary is listed = %q, want only the node's", got)
	}
	f.mustApply(platform.RecordSecondaryStatus{Name: "copier", ListedInNS: new(true)})
	if got := addresses(); len(got) != 2 || !slices.Contains(got, "3600 203.0.113.77") {
		t.Errorf("addresses after the secondary is listed = %q, want the node's and the secondary's", got)
	}
	if got := platformRRsetText(t, f.st, "p-dns.test", "ns1.p-dns.test", dnsdata.TypeA); got != "192.0.2.53" {
		t.Errorf("ns1 has the addresses %s, want only the node's, as in the registrar's glue", got)
	}
	checkZoneTransferMatchesAnswers(t, f.st, f.st.BuildDNSIndex())
	f.mustReject(platform.PutSecondary{Name: "copier", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.77")}},
		apply.KindConflict, "serves_delegated_zones", "add another secondary")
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
	if !f.domain(first).warnsOfCaches() {
		t.Error("the first domain has no warning when its delegation returns, although caches may deny its key")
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
	lost, _, _ := f.st.Transfers().DelegatedZone(mustName("send.customer.test"))
	next := mustRestore(t, backup, f.now)
	restored, _, _ := next.Transfers().DelegatedZone(mustName("send.customer.test"))
	if int32(soaSerial(restored)-soaSerial(lost)) <= 0 ||
		int32(next.PlatformConfig().CatalogSerial()-f.st.PlatformConfig().CatalogSerial()) <= 0 {
		t.Errorf("zone serial went from %d to %d, catalog serial from %d to %d; want both to increase", soaSerial(lost),
			soaSerial(restored), f.st.PlatformConfig().CatalogSerial(), next.PlatformConfig().CatalogSerial())
	}
}

func soaSerial(soa dnsdata.RRset) uint32 {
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
		if list := f.st.Transfers().DelegatedZonesChangedSince(before); len(list) != c.wantChanged {
			t.Errorf("%s: %d of 3 zones changed, want %d", c.name, len(list), c.wantChanged)
		}
	}
}

// TestZoneTransferCostWithManyDomains measures the cost of scanning a platform zone.
// 100,000 CNAME domains make 600,000 RRsets in two zones.
func TestZoneTransferCostWithManyDomains(t *testing.T) {
	domains := testenv.Size(1000, 100_000)
	f := newFixture(t)
	st := f.st
	payload := make([]byte, 392) // the length of a 2048-bit RSA key in base64
	for i := range payload {
		payload[i] = 'A'
	}
	for n := 0; n < domains; {
		var entries []Entry
		for ; len(entries) < MaxBatchCommands && n < domains; n++ {
			c := newAddDomain(testID(uint64(n)+1), fmt.Sprintf("send.customer%d.example", n), zone.ModeCNAME, "acme")
			standby := newStandby(c.ID)
			for i, list := range [][]keys.Key{c.Keys, standby.Keys} {
				list[0].Payload = fmt.Sprintf("v=DKIM1; k=rsa; p=%s%08d%d", payload[:383], n, i)
			}
			entries = append(entries, Entry{At: startTime, Command: c}, Entry{At: startTime, Command: standby})
		}
		next, results, _ := st.Apply(st.Index()+1, entries)
		for _, r := range results {
			if r.Rejection != nil {
				t.Fatal(r.Rejection)
			}
		}
		st = next
	}
	total := 0
	for p := range st.PlatformConfig().AllZones() {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		start := time.Now()
		sets := 0
		peakHeap := uint64(0)
		for range st.Transfers().PlatformZoneRecords(p) {
			sets++
			if sets%50_000 == 0 {
				runtime.ReadMemStats(&after)
				peakHeap = max(peakHeap, after.HeapAlloc)
			}
		}
		runtime.ReadMemStats(&after)
		total += sets
		t.Logf("%s: %d RRsets in %s, %d MiB allocated, peak heap growth %d MiB", p.Apex.Host(), sets, time.Since(start),
			(after.TotalAlloc-before.TotalAlloc)>>20, (max(peakHeap, before.HeapAlloc)-before.HeapAlloc)>>20)
	}
	if total < 5*domains {
		t.Errorf("got %d RRsets for %d domains, want at least five each", total, domains)
	}

	pool := testPoolSpec()
	pool.SPF = []string{"ip4:198.51.100.0/24"}
	changed, _, _ := st.Apply(st.Index()+1,
		[]Entry{{At: startTime, Actor: "admin", Command: platform.PutPool{ID: "default", Spec: pool}}})
	start := time.Now()
	if _, _, ok := changed.Transfers().PlatformZoneChanges(st, mustName("p-dns.test")); ok {
		t.Error("PlatformZoneChanges returned a diff for a pool change, want a full transfer")
	}
	t.Logf("ZoneChanges for a pool change took %s", time.Since(start))
	policy := "v=DMARC1; p=none"
	changed, _, _ = st.Apply(st.Index()+1,
		[]Entry{{At: startTime, Actor: "admin", Command: PatchDomain{ID: testID(1), DMARC: &policy}}})
	start = time.Now()
	removed, added, ok := changed.Transfers().PlatformZoneChanges(st, mustName("p-dns.test"))
	if !ok || len(removed) != 1 || len(added) != 2 {
		// One RRset in each list is the TXT record with the zone's serial.
		t.Errorf("PlatformZoneChanges for a new DMARC policy = %v, %v, %t; want 1 removed, 2 added, true",
			removed, added, ok)
	}
	t.Logf("ZoneChanges for a domain change took %s", time.Since(start))
}

func fakeTSIGSecret(label string, fill byte) *nodes.Secret {
	return &nodes.Secret{
		Name:   platform.SecondarySecretName(label),
		Sealed: bytes.Repeat([]byte{fill}, keys.SealedOverhead+32),
	}
}

func newPutSecondary(label, address string) platform.PutSecondary {
	return platform.PutSecondary{
		Name:                 label,
		Addresses:            []netip.Addr{netip.MustParseAddr(address)},
		Secret:               fakeTSIGSecret(label, 1),
		ServesDelegatedZones: false,
		SignsZones:           false,
		NotifyTargets:        nil,
	}
}

// platformRRsetText returns the values of an RRset in a platform zone, separated by spaces.
func platformRRsetText(t *testing.T, st State, apex, owner string, typ dnsdata.Type) string {
	t.Helper()
	p, ok := st.PlatformConfig().ZoneByApex(mustName(apex))
	if !ok {
		t.Fatalf("platform zone %s not found", apex)
	}
	for _, s := range p.ServedRRsets() {
		if s.Owner == mustName(owner) && s.Type == typ {
			return strings.Join(s.Values(), " ")
		}
	}
	return ""
}

// Secondaries change nothing after a restore.
func TestRestoreKeepsSecondaries(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newPutSecondary("backup1", "203.0.113.53"))
	f.mustApply(platform.RecordSecondaryStatus{Name: "backup1", ListedInNS: new(true)})
	f.mustApply(platform.RecordParentStatus{Apex: mustName("p-dns.test"), HasDS: true, AllServersSign: true})
	next := mustRestore(t, f.st, f.now)
	want, _ := f.st.Nodes().Secret(platform.SecondarySecretName("backup1"))
	if got, ok := next.Nodes().Secret(want.Name); !ok || !slices.Equal(got.Sealed, want.Sealed) {
		t.Errorf("TSIG secret after the restore = %v, want %v", got, want)
	}
	got := platformRRsetText(t, next, "p-dns.test", "p-dns.test", dnsdata.TypeNS)
	if !strings.HasSuffix(got, " backup1.p-dns.test.") {
		t.Errorf("NS records = %s, want backup1.p-dns.test. last", got)
	}
	if p, _ := next.PlatformConfig().ZoneByApex(mustName("p-dns.test")); !p.HasDS || p.AllServersSignSince == 0 {
		t.Errorf("zone after the restore = %+v, want its DNSSEC status kept", p)
	}
}

func TestBoundTargetCannotOverlapSecondary(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newPutSecondary("backup", "203.0.113.53"))
	for _, owner := range []string{"backup.p-dns.test", "x.y.backup.p-dns.test"} {
		c := newAddDomain(testID(1), "first.test", zone.ModeCNAME, "acme")
		c.BoundTargets.Bounce = mustName(owner)
		f.mustReject(c, apply.KindConflict, "cname_targets.bounce", "secondary backup")
	}
	bound := newAddDomain(testID(1), "first.test", zone.ModeCNAME, "acme")
	bound.BoundTargets.Bounce = mustName("rp.mail.p-dns.test")
	f.mustApply(bound)
	f.mustReject(newPutSecondary("mail", "203.0.113.54"), apply.KindConflict, "name", testID(1).String())
	f.mustReject(newPutSecondary(testID(7).String(), "203.0.113.54"), apply.KindInvalid, "name", "ID")
}

func TestRaiseSerial(t *testing.T) {
	f := newFixture(t)
	serial := func() uint32 { p, _ := f.st.PlatformConfig().ZoneByApex(mustName("p-dns.test")); return p.Serial }
	initial := serial()
	if f.mustApply(RaiseSerial{mustName("p-dns.test"), initial - 1}).Changed || serial() != initial {
		t.Error("RaiseSerial with an older serial changed the zone")
	}
	f.mustApply(RaiseSerial{mustName("p-dns.test"), initial})
	if serial() != initial+1 {
		t.Errorf("serial = %d, want %d", serial(), initial+1)
	}
	far := serial() + 1<<31 - 1
	f.mustApply(RaiseSerial{mustName("p-dns.test"), far})
	f.mustApply(RaiseSerial{mustName("p-dns.test"), far})
	if serial() != far+1 {
		t.Errorf("serial = %d, want %d", serial(), far+1)
	}
	f.mustReject(RaiseSerial{mustName("nowhere.test"), 1}, apply.KindNotFound, "zone")
}
