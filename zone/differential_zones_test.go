package zone

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// A randomZoneSet is a randomly generated [Index] together with the same data as plain zones, which
// other name servers can load.
type randomZoneSet struct {
	*testing.T
	random     *rand.Rand
	index      *Index
	zones      []generatedZone
	ownerNames []dnsdata.Name // all owner names and empty non-terminals
	zoneCuts   []dnsdata.Name // names with NS records, other than zone apexes
}

// A generatedZone holds the records of one zone in a randomZoneSet.
type generatedZone struct {
	apex   dnsdata.Name
	tenant uint32 // 0 for a platform zone
	rrsets []dnsdata.RRset
}

// These set the size of a randomZoneSet. More zones would not find more bugs, which depend on how
// names relate within a zone and across neighboring zones.
const (
	zonesPerSet   = 16
	rrsetsPerZone = 40
)

// newRandomZoneSet generates delegated zones for three tenants, domains in CNAME mode, and a
// platform zone, with user-supplied records of many types.
func newRandomZoneSet(t *testing.T, seed uint64) *randomZoneSet {
	zs := &randomZoneSet{T: t, random: rand.New(rand.NewPCG(seed, 1)), index: NewIndex()}
	e := zs.index.Edit()
	pool := mustRenderPool(t, testPool(t))
	e.SetPool(1, pool)
	platform := zs.randomPlatform()
	rendered := mustRenderPlatform(t, platform)
	e.SetPlatform(1, rendered)
	platformZone := generatedZone{apex: platform.Apex, rrsets: rendered.RRsets(platform.Serial)}
	for i := range zonesPerSet {
		apex := fmt.Sprintf("z%d.customer.test", i)
		if i >= zonesPerSet-2 { // nested in another zone of the same tenant
			apex = fmt.Sprintf("b.z%d.customer.test", i-zonesPerSet+2)
		}
		p := delegatedPlan(t, apex, zs.domainID(i))
		p.Tenant = uint32(i%(zonesPerSet-2)%3) + 1
		switch i {
		case 0: // has a DS record for a child zone that is also served
			p.Records = []dnsdata.RRset{uncheckedRRset(t, "b."+apex, dnsdata.TypeNS, 300, "ns1.p.example."),
				uncheckedRRset(t, "b."+apex, dnsdata.TypeDS, 300, "1 13 2 "+strings.Repeat("ab", 32))}
		case zonesPerSet - 2: // that child zone, with CNAMEs to its own apex
			for _, alias := range []string{"d", "e", "f", "g"} {
				p.Records = append(p.Records, uncheckedRRset(t, alias+"."+apex, dnsdata.TypeCNAME, 300, apex+"."))
			}
		}
		p.Records = zs.randomRecords(p.Zone, p.Records, func(sets []dnsdata.RRset) bool {
			candidate := p
			candidate.Records = sets
			_, err := Render(candidate)
			return err == nil
		})
		b := mustRender(t, p)
		e.Put("", b)
		zone := generatedZone{apex: p.Zone, tenant: p.Tenant}
		for _, s := range ServedRRsets(b, pool, []*Platform{rendered}) {
			if s.Owner.In(p.Zone) {
				zone.rrsets = append(zone.rrsets, s)
			} else {
				platformZone.rrsets = append(platformZone.rrsets, s)
			}
		}
		zs.zones = append(zs.zones, zone)
	}
	for i := range 4 {
		p := cnamePlan(t, zs.domainID(zonesPerSet+i))
		p.Tenant = uint32(i%3) + 1
		if i%2 == 0 {
			p.DMARC = "v=DMARC1; p=none"
		}
		b := mustRender(t, p)
		e.Put("", b)
		platformZone.rrsets = append(platformZone.rrsets, ServedRRsets(b, pool, []*Platform{rendered})...)
	}
	e.Commit()
	zs.zones = append(zs.zones, platformZone)
	zs.collectNames()
	return zs
}

// domainID returns the i-th domain ID.
func (zs *randomZoneSet) domainID(i int) string { return fmt.Sprintf("%c%s", 'a'+i, testDomainID[:25]) }

func (zs *randomZoneSet) pick(from ...string) string { return from[zs.random.IntN(len(from))] }

// randomPlatform returns a platform zone with random operator records.
func (zs *randomZoneSet) randomPlatform() PlatformPlan {
	p := testPlatform(zs.T)
	p.Records = append(p.Records, zs.randomRecords(p.Apex, nil, func(sets []dnsdata.RRset) bool {
		candidate := p
		candidate.Records = append(slices.Clone(p.Records), sets...)
		_, err := RenderPlatform(candidate)
		return err == nil
	})...)
	return p
}

// randomRecords extends sets with random RRsets up to rrsetsPerZone, keeping only combinations that
// isValid accepts.
func (zs *randomZoneSet) randomRecords(apex dnsdata.Name, sets []dnsdata.RRset, isValid func([]dnsdata.RRset) bool) []dnsdata.RRset {
	for len(sets) < rrsetsPerZone {
		more := zs.randomRRsets(apex)
		if next := append(slices.Clone(sets), more...); isValid(next) {
			sets = next
		}
	}
	return sets
}

var ownerLabels = []string{"a", "b", "c", "a.b", "*", "*.a", "www",
	"_sip._tcp", "ent.deep", `o\.dd`, `n\000l.b`, `h\255h`, "xyz", "mail"}

func (zs *randomZoneSet) randomOwner(apex dnsdata.Name) dnsdata.Name {
	text := zs.pick(ownerLabels...)
	for zs.random.IntN(3) == 0 {
		text = zs.pick("a", "b", "c", "x", "xyz") + "." + text
	}
	if zs.random.IntN(12) == 0 {
		return apex
	}
	return mustParseName(zs.T, text+"."+apex.String())
}

// randomTarget returns a random name in the same zone, in another zone, or outside all zones.
func (zs *randomZoneSet) randomTarget(apex dnsdata.Name) string {
	switch zs.random.IntN(8) {
	case 0:
		return "host.elsewhere.example."
	case 1:
		return zs.pick("www", "mx1", "nothing", "a", "b.a") + ".p.example."
	case 2:
		return zs.randomOwner(mustParseName(zs.T,
			fmt.Sprintf("z%d.customer.test", zs.random.IntN(zonesPerSet-2)))).String()
	case 3:
		return zs.pick("nothing", "_domainkey", "click", "bounce") + "." + apex.String()
	case 4:
		if zs.random.IntN(2) == 0 {
			return zs.pick("b.z0", "b.z1") + ".customer.test."
		}
	}
	return zs.randomOwner(apex).String()
}

// uncheckedRRset is like mustRRset but skips [dnsdata.CheckRecord], because lookups must also be
// correct for stored records that the API now rejects. Rendering still rejects records that no zone
// may hold.
func uncheckedRRset(t testing.TB, owner string, typ dnsdata.Type, ttl uint32, values ...string) dnsdata.RRset {
	t.Helper()
	s := dnsdata.RRset{Owner: mustParseName(t, owner), Type: typ, TTL: ttl}
	for _, v := range values {
		data, err := dnsdata.ParseRDATA(typ, v)
		if err != nil {
			t.Fatal(err)
		}
		s.Data = append(s.Data, data)
	}
	s.Data = dnsdata.SortRDATA(s.Data)
	return s
}

// randomRRsets returns a random RRset, a CNAME loop, or a delegation with its glue.
func (zs *randomZoneSet) randomRRsets(apex dnsdata.Name) []dnsdata.RRset {
	owner := zs.randomOwner(apex)
	text := owner.String()
	ttl := []uint32{60, 300, 3600, 86400}[zs.random.IntN(4)]
	single := func(typ dnsdata.Type, values ...string) []dnsdata.RRset {
		return []dnsdata.RRset{uncheckedRRset(zs.T, text, typ, ttl, values...)}
	}
	address := fmt.Sprintf("192.0.2.%d", zs.random.IntN(250)+1)
	switch zs.random.IntN(16) {
	case 0, 1:
		return single(dnsdata.TypeA, address, "192.0.2.251")
	case 2:
		return single(dnsdata.TypeAAAA, "2001:db8::1:"+fmt.Sprint(zs.random.IntN(99)))
	case 3:
		ttl = TTLMail
		return single(dnsdata.TypeTXT, fmt.Sprintf(`"text %d" "and more"`, zs.random.IntN(1000)))
	case 4:
		return single(dnsdata.TypeMX, "10 "+zs.randomTarget(apex), "20 "+zs.randomTarget(apex))
	case 5:
		return single(dnsdata.TypeSRV, "1 2 5060 "+zs.randomTarget(apex))
	case 6, 7:
		return single(dnsdata.TypeCNAME, zs.randomTarget(apex))
	case 8: // a CNAME loop
		other := zs.randomOwner(apex).String()
		return append(single(dnsdata.TypeCNAME, other), uncheckedRRset(zs.T, other, dnsdata.TypeCNAME, ttl, text))
	case 9, 10:
		return zs.randomDelegation(text, ttl)
	case 11:
		return single(dnsdata.Type(dns.TypeCAA), `0 issue "ca.example"`)
	case 12:
		return single(dnsdata.TypeTLSA, "3 1 1 "+strings.Repeat("ab", 32))
	case 13:
		return single(dnsdata.Type(dns.TypeHTTPS), "1 . alpn=h2")
	case 14:
		return single(dnsdata.TypePTR, zs.randomTarget(apex))
	}
	long := make([]string, 30) // too large for one datagram
	for i := range long {
		long[i] = fmt.Sprintf(`"%d %s"`, i, strings.Repeat("x", 50))
	}
	ttl = TTLMail
	return single(dnsdata.TypeTXT, long...)
}

// randomDelegation returns the records of a zone cut, whose name servers are below it or elsewhere.
func (zs *randomZoneSet) randomDelegation(owner string, ttl uint32) []dnsdata.RRset {
	below := []string{"ns." + owner, "ns2." + owner}
	switch zs.random.IntN(4) {
	case 0:
		return []dnsdata.RRset{uncheckedRRset(zs.T, owner, dnsdata.TypeNS, ttl, "ns.elsewhere.example.", "ns1.p.example.")}
	case 1:
		return []dnsdata.RRset{uncheckedRRset(zs.T, owner, dnsdata.TypeNS, ttl, below[0], "ns.elsewhere.example."),
			uncheckedRRset(zs.T, below[0], dnsdata.TypeA, ttl, "192.0.2.53")}
	case 2:
		return []dnsdata.RRset{uncheckedRRset(zs.T, owner, dnsdata.TypeNS, ttl, below...),
			uncheckedRRset(zs.T, below[0], dnsdata.TypeA, ttl, "192.0.2.53"),
			uncheckedRRset(zs.T, below[0], dnsdata.TypeAAAA, ttl, "2001:db8::53"),
			uncheckedRRset(zs.T, below[1], dnsdata.TypeA, ttl, "192.0.2.54")}
	}
	return []dnsdata.RRset{uncheckedRRset(zs.T, owner, dnsdata.TypeNS, ttl, below[0]),
		uncheckedRRset(zs.T, below[0], dnsdata.TypeA, ttl, "192.0.2.53"),
		uncheckedRRset(zs.T, owner, dnsdata.TypeDS, ttl, "1 13 2 "+strings.Repeat("ab", 32))}
}

// collectNames fills in zs.owners and zs.cuts.
func (zs *randomZoneSet) collectNames() {
	seen := map[dnsdata.Name]bool{}
	for _, z := range zs.zones {
		for _, s := range z.rrsets {
			for n := s.Owner; n.In(z.apex) && !seen[n]; n = n.Parent() {
				seen[n] = true
				zs.ownerNames = append(zs.ownerNames, n)
			}
			if s.Type == dnsdata.TypeNS && s.Owner != z.apex {
				zs.zoneCuts = append(zs.zoneCuts, s.Owner)
			}
		}
	}
}

// zoneFile returns z in master file format (RFC 1035, section 5).
func (z generatedZone) zoneFile() string {
	var b strings.Builder
	for _, s := range z.rrsets {
		for _, v := range s.Values() {
			fmt.Fprintf(&b, "%s %d IN %s %s\n", s.Owner, s.TTL, s.Type, v)
		}
	}
	return b.String()
}

// A differentialQuery is a query that is sent to all servers under comparison.
type differentialQuery struct {
	name   dnsdata.Name
	qtype  dnsdata.Type
	tcp    bool
	packet []byte
}

func (q differentialQuery) String() string {
	transport := "UDP"
	if q.tcp {
		transport = "TCP"
	}
	return fmt.Sprintf("%s %s over %s %x", q.name, q.qtype, transport, q.packet)
}

// randomQuery returns a query with a random name, type, flags, letter case and EDNS record.
func (zs *randomZoneSet) randomQuery() differentialQuery {
	q := differentialQuery{name: zs.randomQueryName(), tcp: zs.random.IntN(10) == 0}
	q.qtype = zs.randomQueryType(q.name)
	header := []byte{byte(zs.random.IntN(256)), byte(zs.random.IntN(256)), 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}
	if zs.random.IntN(2) == 0 {
		header[2] |= 0x01 // RD
	}
	if zs.random.IntN(4) == 0 {
		header[3] |= 0x10 // CD
	}
	if zs.random.IntN(4) == 0 {
		header[3] |= 0x20 // AD
	}
	q.packet = header
	mixed := zs.random.IntN(2) == 0
	for _, c := range []byte(q.name) {
		if mixed && c >= 'a' && c <= 'z' && zs.random.IntN(2) == 0 { // length bytes are never letters
			c -= 'a' - 'A'
		}
		q.packet = append(q.packet, c)
	}
	q.packet = append(q.packet, byte(q.qtype>>8), byte(q.qtype), 0, classIN)
	return zs.addRandomOPT(q)
}

// addRandomOPT usually adds an OPT record to q, with a random size, version, flags or option.
func (zs *randomZoneSet) addRandomOPT(q differentialQuery) differentialQuery {
	if zs.random.IntN(3) == 0 {
		return q
	}
	size := []uint16{512, 1232, 1232, 4096, 100, 65535}[zs.random.IntN(6)]
	var version, flags byte
	var options []byte
	switch zs.random.IntN(12) {
	case 0:
		version = byte(zs.random.IntN(255)) + 1
	case 1:
		flags = 0x40 // an unassigned flag
	case 2, 3:
		flags = 0x80 // DO
	case 4:
		options = []byte{0xfd, 0xe9, 0, 2, 1, 2} // the unassigned option 65001
	}
	q.packet[11] = 1
	q.packet = append(q.packet, 0, 0, 41, byte(size>>8), byte(size), 0, version, flags, 0, 0, byte(len(options)))
	q.packet = append(q.packet, options...)
	return q
}

// randomQueryName returns an existing name, a descendant or sibling of one, or occasionally a name
// outside all zones.
func (zs *randomZoneSet) randomQueryName() dnsdata.Name {
	n := zs.ownerNames[zs.random.IntN(len(zs.ownerNames))]
	label := func() string { return zs.pick("nothing", "a", "b", "*", "ns", "xyz", `q\.q`, "0") }
	below := func(n dnsdata.Name, labels ...string) dnsdata.Name {
		for _, l := range labels {
			if out, err := n.Child(mustParseName(zs.T, l).FirstLabel()); err == nil {
				n = out
			}
		}
		return n
	}
	switch zs.random.IntN(10) {
	case 0:
		return below(n, label())
	case 1:
		return below(n, label(), label())
	case 2:
		return below(n.Parent(), label())
	case 3:
		return below(zs.zoneCuts[zs.random.IntN(len(zs.zoneCuts))], label())
	case 4:
		return zs.zoneCuts[zs.random.IntN(len(zs.zoneCuts))]
	case 5:
		if n.FirstLabel() == "*" {
			return below(n.Parent(), label())
		}
	case 6:
		if zs.random.IntN(20) == 0 {
			return mustParseName(zs.T,
				zs.pick("elsewhere.example.", "customer.test.", "test.", "example.", "a.b.c.", "."))
		}
	}
	return n
}

func (zs *randomZoneSet) randomQueryType(n dnsdata.Name) dnsdata.Type {
	if zs.random.IntN(2) == 0 {
		var existing []dnsdata.Type
		for _, z := range zs.zones {
			for _, s := range z.rrsets {
				if s.Owner == n {
					existing = append(existing, s.Type)
				}
			}
		}
		if len(existing) > 0 {
			return existing[zs.random.IntN(len(existing))]
		}
	}
	types := []dnsdata.Type{dnsdata.TypeA, dnsdata.TypeA, dnsdata.TypeAAAA, dnsdata.TypeNS, dnsdata.TypeSOA, dnsdata.TypeCNAME,
		dnsdata.TypeDS, dnsdata.TypeDS, dnsdata.TypeTXT, dnsdata.TypeMX, dnsdata.TypeSRV, dnsdata.TypePTR, dnsdata.TypeANY,
		65280, dnsdata.TypeTLSA, dnsdata.Type(dns.TypeHTTPS), dnsdata.Type(dns.TypeCAA), dnsdata.Type(dns.TypeDNSKEY),
		dnsdata.Type(dns.TypeNSEC), dnsdata.Type(dns.TypeRRSIG), dnsdata.Type(dns.TypeNULL)}
	return types[zs.random.IntN(len(types))]
}
