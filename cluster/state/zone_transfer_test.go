package state

import (
	"encoding/binary"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/cluster/state/platform"
	"authd/zone"
)

// A recordSet is the set of records in a zone, each encoded by encodeRecord.
type recordSet map[string]bool

func (rs recordSet) add(s zone.RRset) {
	for _, data := range s.Data {
		rs[encodeRecord(s, data)] = true
	}
}

func encodeRecord(s zone.RRset, data []byte) string {
	b := binary.BigEndian.AppendUint16([]byte(s.Owner), uint16(s.Type))
	return string(append(binary.BigEndian.AppendUint32(b, s.TTL), data...))
}

func platformZoneRecordSet(t fataler, st State, p *platform.Zone) recordSet {
	t.Helper()
	all := make(recordSet)
	seen := make(map[recordKey]bool)
	for s := range st.PlatformZoneRecords(p) {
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
func platformZoneRecordsByApex(t fataler, st State) map[zone.Name]recordSet {
	all := make(map[zone.Name]recordSet)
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
		names := map[zone.Name]bool{}
		wildcard := false
		add := func(s zone.RRset) {
			key := fmt.Sprint(s.Owner, s.Type)
			for _, v := range s.Values() {
				sets[key] = append(sets[key], fmt.Sprint(s.TTL, " ", v))
			}
			wildcard = wildcard || s.Owner.FirstLabel() == "*"
			names[s.Owner] = true
		}
		add(p.SOA())
		for s := range st.PlatformZoneRecords(p) {
			add(s)
		}
		owners := maps.Clone(names)
		for n := range st.candidateNamesIn(p) {
			names[n] = true
		}
		for _, label := range []string{"dkim", "bounce", "click", "dmarc", "spf", "_report._dmarc", "_report._dmarc.in"} {
			names[mustName(label+"."+p.Apex.Host())] = true
		}
		checkNameExistence(t, r, p, names, owners)
		for n := range names {
			if isBelowZoneCut(p, n) {
				continue
			}
			for _, typ := range []zone.Type{zone.TypeSOA, zone.TypeNS, zone.TypeA, zone.TypeAAAA, zone.TypeTXT, zone.TypeMX, zone.TypeCNAME, zone.TypeCAA} {
				want := sets[fmt.Sprint(n, typ)]
				if want == nil && (wildcard || len(sets[fmt.Sprint(n, zone.TypeCNAME)]) > 0) {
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
func checkNameExistence(t fataler, r *zone.Responder, p *platform.Zone, names, owners map[zone.Name]bool) {
	t.Helper()
	exists := map[zone.Name]bool{}
	for n := range owners {
		for ; n.In(p.Apex); n = n.Parent() {
			exists[n] = true
		}
	}
	all := map[zone.Name]bool{}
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
		if got := queryResponder(t, r, n, zone.TypeCNAME).Rcode; got != want {
			t.Fatalf("%s: RCODE = %s, want %s as a secondary would answer", n.Host(), dns.RcodeToString[got], dns.RcodeToString[want])
		}
	}
}

// candidateNamesIn returns the names in p at which domains could have records, and a child of each.
func (st State) candidateNamesIn(p *platform.Zone) map[zone.Name]bool {
	names := make(map[zone.Name]bool)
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
func isBelowZoneCut(p *platform.Zone, n zone.Name) bool {
	return slices.ContainsFunc(p.Records, func(s zone.RRset) bool { return s.Type == zone.TypeNS && n.In(s.Owner) })
}

func queryResponder(t fataler, r *zone.Responder, n zone.Name, typ zone.Type) *dns.Msg {
	t.Helper()
	m := new(dns.Msg)
	if err := m.Unpack(r.Reply(nil, rawQuery(n, typ), true)); err != nil {
		t.Fatal(err)
	}
	return m
}

// queryValues returns the answer records for a name and type, sorted, each formatted as "TTL
// value".
func queryValues(t fataler, r *zone.Responder, n zone.Name, typ zone.Type) (all []string) {
	t.Helper()
	for _, rr := range queryResponder(t, r, n, typ).Answer {
		if h := rr.Header(); h.Rrtype == uint16(typ) && strings.EqualFold(h.Name, n.String()) {
			wire := make([]byte, dns.Len(rr))
			end, err := dns.PackRR(rr, wire, 0, nil, false)
			if err != nil {
				t.Fatalf("%s: %v", rr, err)
			}
			set := zone.RRset{Type: typ, Data: [][]byte{wire[end-int(h.Rdlength) : end]}}
			all = append(all, fmt.Sprint(h.Ttl, " ", set.Values()[0]))
		}
	}
	slices.Sort(all)
	return all
}

// checkPlatformZoneChanges checks the platform zones after one log entry. The diff from
// PlatformZoneChanges must turn the old zone into the new one, and the serial must rise exactly
// when the records change.
func checkPlatformZoneChanges(t fataler, before, after State, oldData, newData map[zone.Name]recordSet, entries []Entry) {
	t.Helper()
	for p := range after.PlatformConfig().AllZones() {
		old, ok := before.PlatformConfig().ZoneByApex(p.Apex)
		if !ok || old.Number != p.Number {
			continue
		}
		if removed, added, ok := after.PlatformZoneChanges(before, p.Apex); ok {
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
			t.Fatalf("serial of %s rose from %d to %d without a change; entries: %+v", p.Apex.Host(), old.Serial, p.Serial, entries)
		}
	}
}

func checkZoneDiff(t fataler, oldData, newData recordSet, removed, added []zone.RRset) {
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
		for d := range st.Domains(ID{}) {
			oldDomain, _ := before.Domain(d.ID)
			newDomain, _ := after.Domain(d.ID)
			if oldDomain != nil && newDomain != nil && (oldDomain.Pool != newDomain.Pool || (oldDomain.DMARC == "") != (newDomain.DMARC == "")) {
				return true
			}
			if (oldDomain == nil || newDomain == nil || oldDomain.Answers != newDomain.Answers) && len(before.DomainsNamed(d.Name))+len(after.DomainsNamed(d.Name)) > 2 {
				return true
			}
		}
	}
	return false
}

func stripSerial(st State, p *platform.Zone, all recordSet) (soa zone.RRset, records recordSet) {
	e, _ := st.tables().platformConfig.ZoneByNumber(p.Number)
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
	mx := func(host string) zone.RRset {
		return zone.RRset{Owner: mustName(host), Type: zone.TypeMX, TTL: 300, Data: [][]byte{append([]byte{0, 5}, mustName("mx.example")...)}}
	}
	f.mustApply(SetRecords{PlatformApex: mustName("p-dns.test"), RRsets: []zone.RRset{mx("own.p-dns.test"), mx("p-dns.test"), mustRRset("_dmarc.cut.p-dns.test", zone.TypeNS, 300, "ns.elsewhere.test."), mx("cut.p-dns.test")}})
	domain := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	domain.DMARC = "v=DMARC1; p=none; rua=mailto:x@own.p-dns.test"
	f.mustApply(domain)
	f.mustApply(newAddDomain(testID(2), "x.send.customer.test", zone.ModeDelegated, "acme"))
	p, _ := f.st.PlatformConfig().ZoneByApex(mustName("p-dns.test"))
	var hosts []string
	for s := range f.st.PlatformZoneRecords(p) {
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
