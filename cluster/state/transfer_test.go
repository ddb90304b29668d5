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

// zoneData is a platform zone as records: each as its owner, type, TTL and data.
type zoneData map[string]bool

func (z zoneData) add(s zone.RRset) {
	for _, data := range s.Data {
		z[recordData(s, data)] = true
	}
}

func recordData(s zone.RRset, data []byte) string {
	b := binary.BigEndian.AppendUint16([]byte(s.Owner), uint16(s.Type))
	return string(append(binary.BigEndian.AppendUint32(b, s.TTL), data...))
}

func dataOf(t failer, m State, p *platform.Zone) zoneData {
	t.Helper()
	all, seen := make(zoneData), make(map[recordKey]bool)
	for s := range m.ZoneRecords(p) {
		if seen[recordKey{s.Owner, s.Type}] {
			t.Fatalf("%s %s is there twice", s.Owner, s.Type)
		}
		if len(seen) == 0 && s.Owner != p.Apex {
			t.Fatalf("%s %s comes before the apex", s.Owner, s.Type)
		}
		seen[recordKey{s.Owner, s.Type}] = true
		all.add(s)
	}
	return all
}

// zonesOf are all platform zones of a machine, by apex.
func zonesOf(t failer, m State) map[zone.Name]zoneData {
	all := make(map[zone.Name]zoneData)
	for p := range m.PlatformConfig().AllZones() {
		all[p.Apex] = dataOf(t, m, p)
	}
	return all
}

// checkZones holds what a secondary gets against what the DNS server answers: for the names and types in each
// platform zone, and for names around them.
func checkZones(t failer, m State, tree *zone.Index) {
	t.Helper()
	r := zone.NewResponder(tree, "")
	for p := range m.PlatformConfig().AllZones() {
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
		for s := range m.ZoneRecords(p) {
			add(s)
		}
		owners := maps.Clone(names)
		for n := range m.namesIn(p) {
			names[n] = true
		}
		for _, label := range []string{"dkim", "bounce", "click", "dmarc", "spf", "_report._dmarc", "_report._dmarc.in"} {
			names[name(label+"."+p.Apex.Host())] = true
		}
		checkExistence(t, r, p, names, owners)
		for n := range names {
			if hidden(p, n) {
				continue
			}
			for _, typ := range []zone.Type{zone.TypeSOA, zone.TypeNS, zone.TypeA, zone.TypeAAAA, zone.TypeTXT, zone.TypeMX, zone.TypeCNAME, zone.TypeCAA} {
				want := sets[fmt.Sprint(n, typ)]
				if want == nil && (wildcard || len(sets[fmt.Sprint(n, zone.TypeCNAME)]) > 0) {
					continue
				}
				got := answered(t, r, n, typ)
				slices.Sort(want)
				if !slices.Equal(got, want) {
					t.Fatalf("%s %s: answered %q, and a secondary gets %q", n.Host(), typ, got, want)
				}
			}
		}
	}
}

// checkExistence asks for the names in a zone, for all above them and for made-up ones below. Each must exist
// exactly if it or a name below it has a record (RFC 8020), or a wildcard covers it (RFC 4592).
func checkExistence(t failer, r *zone.Responder, p *platform.Zone, names, owners map[zone.Name]bool) {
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
		if hidden(p, n) || len(n) > 255 {
			continue
		}
		if got := replyTo(t, r, n, zone.TypeCNAME).Rcode; got != want {
			t.Fatalf("%s: %s, and a secondary says %s", n.Host(), dns.RcodeToString[got], dns.RcodeToString[want])
		}
	}
}

// namesIn are names in a zone that domains may have, whether they have records or not.
func (m State) namesIn(p *platform.Zone) map[zone.Name]bool {
	names := make(map[zone.Name]bool)
	for d := range m.Domains(ID{}) {
		for _, n := range d.Answers.Anchors() {
			if n.In(p.Apex) {
				names[n], names["\x01x"+n] = true, true
			}
		}
	}
	return names
}

// hidden says whether an operator delegated a name to servers of others.
func hidden(p *platform.Zone, n zone.Name) bool {
	return slices.ContainsFunc(p.Records, func(s zone.RRset) bool { return s.Type == zone.TypeNS && n.In(s.Owner) })
}

func replyTo(t failer, r *zone.Responder, n zone.Name, typ zone.Type) *dns.Msg {
	t.Helper()
	m := new(dns.Msg)
	if err := m.Unpack(r.Reply(nil, questionFor(n, typ), true)); err != nil {
		t.Fatal(err)
	}
	return m
}

// answered asks a server for the records of one name and type.
func answered(t failer, r *zone.Responder, n zone.Name, typ zone.Type) (all []string) {
	t.Helper()
	for _, rr := range replyTo(t, r, n, typ).Answer {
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

// checkEntry holds the platform zones to the rules after one log entry. ZoneChanges turns the old zone into the new one.
// A zone with other records has a later serial, and a zone with the same ones has the same.
func checkEntry(t failer, before, after State, had, has map[zone.Name]zoneData, entries []Entry) {
	t.Helper()
	for p := range after.PlatformConfig().AllZones() {
		old, ok := before.PlatformConfig().ZoneByApex(p.Apex)
		if !ok || old.Number != p.Number {
			continue
		}
		if removed, added, ok := after.ZoneChanges(before, p.Apex); ok {
			checkChanges(t, had[p.Apex], has[p.Apex], removed, added)
		}
		oldSOA, oldRecords := withoutSerial(before, old, had[p.Apex])
		soa, records := withoutSerial(after, p, has[p.Apex])
		changed := !maps.Equal(oldRecords, records) || !reflect.DeepEqual(oldSOA, soa)
		switch rose := int32(p.Serial - old.Serial); {
		case rose < 0:
			t.Fatalf("%s: the serial went from %d to %d", p.Apex.Host(), old.Serial, p.Serial)
		case changed && rose == 0:
			t.Fatalf("%s changed, and its serial did not: %+v", p.Apex.Host(), entries)
		case !changed && rose > 0 && !mayRise(before, after, entries):
			t.Fatalf("the serial of %s rose from %d to %d, and nothing changed: %+v", p.Apex.Host(), old.Serial, p.Serial, entries)
		}
	}
}

func checkChanges(t failer, had, has zoneData, removed, added []zone.RRset) {
	t.Helper()
	next := maps.Clone(had)
	for _, s := range removed {
		for _, data := range s.Data {
			if !next[recordData(s, data)] {
				t.Fatalf("removed, and was not there: %s %s %x", s.Owner, s.Type, data)
			}
			delete(next, recordData(s, data))
		}
	}
	for _, s := range added {
		for _, data := range s.Data {
			if next[recordData(s, data)] {
				t.Fatalf("added, and is there: %s %s %x", s.Owner, s.Type, data)
			}
			next[recordData(s, data)] = true
		}
	}
	if !maps.Equal(next, has) {
		t.Fatalf("%v removed and %v added do not make the new zone of the old one", removed, added)
	}
}

// mayRise says whether a serial may rise although nothing changed: by command; with a pool, because nobody counts in
// which zones its domains have names; with a domain that moved to a pool of the same answers; with one of several
// domains that want the same report authorisation; with a domain that needs one by its own policy, and before by its pool's.
func mayRise(before, after State, entries []Entry) bool {
	for _, e := range entries {
		switch e.Command.(type) {
		case RaiseSerial, platform.PutPool, SetStorageVersion: // the last one changes all pools
			return true
		}
	}
	for _, m := range []State{before, after} {
		for d := range m.Domains(ID{}) {
			was, _ := before.Domain(d.ID)
			is, _ := after.Domain(d.ID)
			if was != nil && is != nil && (was.Pool != is.Pool || (was.DMARC == "") != (is.DMARC == "")) {
				return true
			}
			if (was == nil || is == nil || was.Answers != is.Answers) && len(before.DomainsNamed(d.Name))+len(after.DomainsNamed(d.Name)) > 2 {
				return true
			}
		}
	}
	return false
}

func withoutSerial(m State, p *platform.Zone, all zoneData) (soa zone.RRset, records zoneData) {
	e, _ := m.tables().zones.ZoneByNumber(p.Number)
	records = maps.Clone(all)
	if text, ok := e.Answers().SerialRRset(p.Serial); ok {
		delete(records, recordData(text, text.Data[0]))
	}
	return e.Answers().SOA(0), records
}

// Names with customers' domains in them would tell strangers who the customers are.
func TestHostsTakeReportsAboutAllDomainsWithoutNamingThem(t *testing.T) {
	w := newWorld(t)
	pool := spec()
	pool.DMARC = "v=DMARC1; p=none; rua=mailto:x@in.p-dns.test,mailto:x@elsewhere.test"
	w.must(platform.PutPool{ID: "default", Spec: pool})
	mx := func(host string) zone.RRset {
		return zone.RRset{Owner: name(host), Type: zone.TypeMX, TTL: 300, Data: [][]byte{append([]byte{0, 5}, name("mx.example")...)}}
	}
	w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{mx("own.p-dns.test"), mx("p-dns.test"), rrset("_dmarc.cut.p-dns.test", zone.TypeNS, 300, "ns.elsewhere.test."), mx("cut.p-dns.test")}})
	domain := domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme")
	domain.DMARC = "v=DMARC1; p=none; rua=mailto:x@own.p-dns.test"
	w.must(domain)
	w.must(domainOf(tok(2), "x.send.customer.test", zone.ModeDelegated, "acme"))
	p, _ := w.m.PlatformConfig().ZoneByApex(name("p-dns.test"))
	var hosts []string
	for s := range w.m.ZoneRecords(p) {
		if host, ok := strings.CutPrefix(s.Owner.Host(), "*._report._dmarc."); ok {
			hosts = append(hosts, host)
		} else if strings.Contains(s.Owner.Host(), "customer") {
			t.Errorf("%s says who is a customer", s.Owner.Host())
		}
	}
	slices.Sort(hosts)
	if want := []string{"in.p-dns.test", "own.p-dns.test", "p-dns.test"}; !slices.Equal(hosts, want) {
		t.Errorf("reports go to %q, want %q", hosts, want)
	}
	if host, strange := w.m.PlatformConfig().UnauthorizedReportHost("v=DMARC1; p=none; rua=mailto:x@own.p-dns.test,mailto:x@no.p-dns.test"); !strange || host != name("no.p-dns.test") {
		t.Errorf("%s takes no reports", host)
	}
	checkZones(t, w.m, w.m.BuildIndex())
}
