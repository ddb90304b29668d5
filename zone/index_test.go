package zone

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/zone/dnsdata"
)

// A planGenerator generates random plans from a small set of labels, zones and tenants, so that
// they often overlap.
type planGenerator struct {
	t              *rapid.T
	platforms      []*PlatformPlan
	pools          []*PoolPlan
	candidateNames []dnsdata.Name // candidates for record targets and query names
}

func nameOrPanic(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

var (
	candidateZoneNames  = []string{"a.test", "b.a.test", "c.b.a.test", "e.d.a.test", "g.test", "send.g.test"}
	candidateOwnerNames = []string{"@", "www", "w", "*.w", "x.w", "sub",
		"ns.sub", "y.z", "*", "bounce", "old", "d", "click", "_dmarc"}
	candidateCNAMETargets = []string{"shop.p.example", "k.shop.p.example",
		"a.b.shop.p.example", "z.q.example", "x.www.p.example"}
)

func newPlanGenerator(t *rapid.T) *planGenerator {
	g := &planGenerator{t: t}
	servers := []NameServer{
		{"ns1", []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}},
		{"ns2", []netip.Addr{netip.MustParseAddr("192.0.2.2")}},
	}
	for _, zone := range candidateZoneNames {
		for _, label := range []string{"", "nothing.", "www.", "x.w.", "w.", "q.w.",
			"sub.", "ns.sub.", "bounce.", "click.", "_dmarc.", "_domainkey.",
			"s1._domainkey.", "d.", "y.z.", "z.", "host.old.", "x.www.", "*.w."} {
			g.candidateNames = append(g.candidateNames, nameOrPanic(label+zone))
		}
	}
	for i, apex := range []string{"p.example", "q.example"} {
		p := &PlatformPlan{
			Number:  uint32(i + 1),
			Apex:    nameOrPanic(apex),
			Contact: nameOrPanic("hostmaster." + apex),
			Serial:  rapid.Uint32().Draw(t, "serial"),
			Servers: servers,
			NS:      []dnsdata.Name{nameOrPanic("ns1." + apex), nameOrPanic("ns2." + apex)},
		}
		g.platforms = append(g.platforms, p)
		for _, label := range []string{"", "ns1.", "www.", "mx.", "any.", "dkim.", "shop.", "b.shop.",
			"x.shop.", "w.", "lab.", "x.lab.", "l.leg.", "x.dkim.", "a.b.shop.", "k.shop."} {
			g.candidateNames = append(g.candidateNames, nameOrPanic(label+apex))
		}
	}
	for i := range 8 {
		id := generatedDomainID(i)
		for _, n := range []string{".ns1.p.example", ".ns2.q.example", ".bounce.p.example",
			".click.q.example", ".dkim.p.example", ".dmarc.p.example"} {
			g.candidateNames = append(g.candidateNames, nameOrPanic(id+n))
		}
		g.candidateNames = append(g.candidateNames, nameOrPanic("k1."+id+".dkim.p.example"),
			nameOrPanic("x."+id+".dkim.p.example"), nameOrPanic("x."+id+".click.q.example"))
	}
	for _, n := range candidateCNAMETargets {
		g.candidateNames = append(g.candidateNames, nameOrPanic(n))
	}
	for _, p := range g.platforms {
		p.Records = g.drawRecords(p.Apex, []string{"@", "www", "mx", "*", "x.shop",
			"w.shop", "lab", "ns.lab", "leg", "x.www"}, func(s []dnsdata.RRset) bool {
			p.Records = s
			_, err := RenderPlatform(*p)
			return err == nil
		})
	}
	for i := range 2 {
		g.pools = append(g.pools, g.drawPool(uint32(i+1)))
	}
	return g
}

func generatedDomainID(i int) string { return strings.Repeat(string(rune('a'+i)), domainIDLength) }

func (g *planGenerator) drawPool(number uint32) *PoolPlan {
	p := &PoolPlan{Number: number, ID: fmt.Sprint("pool", number), Serial: rapid.Uint32().Draw(g.t, "serial")}
	if rapid.Bool().Draw(g.t, "spf") {
		p.SPF = []string{"ip4:192.0.2.0/24"}
		p.SPFAll = "~all"
	}
	if rapid.Bool().Draw(g.t, "mx") {
		p.MX = []MX{{10, rapid.SampledFrom(g.candidateNames).Draw(g.t, "host")}, {20, nameOrPanic("mx.p.example")}}
	}
	if rapid.Bool().Draw(g.t, "replies") {
		p.ReplyMX = []MX{{10, nameOrPanic("replies.p.example")}}
	}
	switch rapid.IntRange(0, 2).Draw(g.t, "click") {
	case 1:
		p.TrackingAddresses = []netip.Addr{netip.MustParseAddr("192.0.2.80"), netip.MustParseAddr("2001:db8::80")}
	case 2:
		p.TrackingCNAME = rapid.SampledFrom(g.candidateNames).Draw(g.t, "edge")
	}
	if p.TrackingCNAME == "" && rapid.Bool().Draw(g.t, "caa") {
		p.CAA = []string{"ca.example", "ca.example; accounturi=https://ca.example/1"}
	}
	if rapid.Bool().Draw(g.t, "policy") {
		p.DMARC = "v=DMARC1; p=none"
	}
	return p
}

// generateRRsets returns random RRsets whose combination is accepted.
func (g *planGenerator) drawRecords(apex dnsdata.Name, owners []string, accepted func([]dnsdata.RRset) bool) []dnsdata.RRset {
	var sets []dnsdata.RRset
	for range rapid.IntRange(0, 8).Draw(g.t, "records") {
		owner := apex
		if label := rapid.SampledFrom(owners).Draw(g.t, "owner"); label != "@" {
			owner = nameOrPanic(label + "." + apex.String())
		}
		target := rapid.SampledFrom(g.candidateNames).Draw(g.t, "target").String()
		kind := rapid.SampledFrom([]struct {
			t dnsdata.Type
			v string
		}{
			{dnsdata.TypeA, "192.0.2.9"},
			{dnsdata.TypeAAAA, "2001:db8::9"},
			{dnsdata.TypeTXT, `"text"`},
			{dnsdata.TypeCNAME, target},
			{dnsdata.TypeCNAME, target},
			{dnsdata.TypeMX, "10 " + target},
			{dnsdata.TypeNS, target},
			{dnsdata.TypeNS, "ns." + owner.String()},
			{dnsdata.TypeSRV, "0 0 25 " + target},
			{dnsdata.TypeHTTPS, "1 " + target},
			{dnsdata.TypeHTTPS, "1 ."},
			{dnsdata.TypeHTTPS, "0 ."},
			{dnsdata.TypeDS, "1 13 1 00112233445566778899AABBCCDDEEFF00112233"},
		}).Draw(g.t, "type")
		s, err := dnsdata.ParseRRset(owner, kind.t, TTLMail, []string{kind.v})
		if err != nil {
			continue // such as a CNAME to itself, or plain text at _dmarc
		}
		if next := append(slices.Clone(sets), s); accepted(next) {
			sets = next
		}
	}
	accepted(sets)
	return sets
}

// drawPlan returns a random plan for the i-th domain. It consults and updates used, so that no two
// domains share a target or are both verified for the same zone.
func (g *planGenerator) drawPlan(i int, used map[dnsdata.Name]bool) *Plan {
	p := &Plan{
		Mode:   ModeDelegated,
		Tenant: rapid.Uint32Range(1, 2).Draw(g.t, "tenant"),
		Serial: rapid.Uint32().Draw(g.t, "serial"),
		Pool:   rapid.Uint32Range(1, 3).Draw(g.t, "pool"),
	}
	if rapid.Bool().Draw(g.t, "policy") {
		p.DMARC = "v=DMARC1; p=reject"
	}
	id := generatedDomainID(i)
	if rapid.IntRange(0, 2).Draw(g.t, "mode") == 0 {
		p.Mode = ModeCNAME
		g.drawTargets(p, id, used)
		return p
	}
	p.Zone = nameOrPanic(rapid.SampledFrom(candidateZoneNames).Draw(g.t, "zone"))
	p.Proven = !used[p.Zone] && rapid.IntRange(0, 3).Draw(g.t, "proven") > 0
	if p.Proven {
		used[p.Zone] = true
	}
	p.Servers = []ServerName{
		{nameOrPanic(id + ".ns1.p.example"), 1, "ns1"},
		{nameOrPanic(id + ".ns2.q.example"), 2, "ns2"},
	}
	for _, selector := range []string{"s1", "s2"} {
		if rapid.Bool().Draw(g.t, "key") {
			p.Keys = append(p.Keys, KeyRecord{
				Owner:   mustChild(p.Zone, selector, "_domainkey"),
				TTL:     3600,
				Payload: "v=DKIM1; p=" + selector,
			})
		}
	}
	p.Records = g.drawRecords(p.Zone, candidateOwnerNames, func(s []dnsdata.RRset) bool {
		p.Records = s
		_, err := Render(*p)
		return err == nil
	})
	return p
}

func (g *planGenerator) drawTargets(p *Plan, id string, used map[dnsdata.Name]bool) {
	pickTarget := func(generated string, platform uint32) Target {
		n := nameOrPanic(rapid.SampledFrom(candidateCNAMETargets).Draw(g.t, "bound"))
		if !used[n] && rapid.Bool().Draw(g.t, "bind") {
			used[n] = true
			number := uint32(1)
			if n.In(g.platforms[1].Apex) {
				number = 2
			}
			return Target{n, number}
		}
		return Target{nameOrPanic(generated), platform}
	}
	for _, slot := range []string{"k1", "k2", "k3"} {
		t := pickTarget(slot+"."+id+".dkim.p.example", 1)
		p.Targets.Keys = append(p.Targets.Keys, t)
		p.Keys = append(p.Keys, KeyRecord{Owner: t.Name, TTL: 3600, Payload: "v=DKIM1; p=" + slot})
	}
	p.Targets.Bounce = pickTarget(id+".bounce.p.example", 1)
	p.Targets.Tracking = pickTarget(id+".click.q.example", 2)
	p.Targets.DMARC = pickTarget(id+".dmarc.p.example", 1)
}

func (g *planGenerator) newIndex() *Index {
	idx := NewIndex()
	e := idx.Edit()
	for _, p := range g.platforms {
		e.SetPlatform(p.Number, must(RenderPlatform(*p)))
	}
	for _, p := range g.pools {
		e.SetPool(p.Number, must(RenderPool(*p)))
	}
	e.Commit()
	return idx
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// plansByDomainNumber holds the current plan of each generated domain, by its number.
type plansByDomainNumber map[int]*Plan

func (c plansByDomainNumber) usedNames(except int) map[dnsdata.Name]bool {
	used := map[dnsdata.Name]bool{}
	for i, p := range c {
		if i == except {
			continue
		}
		if p.Proven {
			used[p.Zone] = true
		}
		for _, t := range append(slices.Clone(p.Targets.Keys), p.Targets.Bounce, p.Targets.Tracking, p.Targets.DMARC) {
			used[t.Name] = true
		}
	}
	return used
}

func (c plansByDomainNumber) list() (plans []*Plan) {
	for _, p := range c {
		plans = append(plans, p)
	}
	return plans
}

// After any sequence of edits, an index must equal one that is built from the final plans, whether
// by Put or by bulk loading.
func TestEditedIndexEqualsRebuiltIndex(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := newPlanGenerator(t)
		idx := g.newIndex()
		current := plansByDomainNumber{}
		g.applyRandomChanges(idx, current, 12)
		rebuilt := g.newIndex()
		e := rebuilt.Edit()
		for _, p := range current {
			e.Put("", must(Render(*p)))
		}
		e.Commit()
		if d := idx.Diff(rebuilt); d != nil {
			t.Fatalf("edited index differs from the rebuilt one:\n%s", strings.Join(d, "\n"))
		}
		if len(idx.entCounts) != len(rebuilt.entCounts) {
			t.Fatalf("entCounts = %v, want %v as in the rebuilt index", idx.entCounts, rebuilt.entCounts)
		}
		bulkLoaded := g.newIndex()
		e = bulkLoaded.Edit()
		var list []Answers
		for _, p := range current {
			list = append(list, must(Render(*p)))
		}
		e.bulkLoadParallel(rapid.IntRange(1, 3).Draw(t, "cores"), list)
		e.Commit()
		if d := bulkLoaded.Diff(rebuilt); d != nil || !maps.Equal(bulkLoaded.entCounts, rebuilt.entCounts) {
			t.Fatalf("bulk-loaded index differs from the rebuilt one:\n%s", strings.Join(d, "\n"))
		}
		if bulkLoaded.shared.Load().hashedDepths != rebuilt.shared.Load().hashedDepths {
			t.Fatalf("bulk-loaded hashedDepths = %x, want %x",
				bulkLoaded.shared.Load().hashedDepths, rebuilt.shared.Load().hashedDepths)
		}
		e = idx.Edit()
		for _, p := range current {
			e.Put(must(Render(*p)), "")
		}
		e.Commit()
		if d := idx.Diff(g.newIndex()); d != nil {
			t.Fatalf("index is not empty after removing all domains:\n%s", strings.Join(d, "\n"))
		}
	})
}

// applyRandomChanges makes n random changes to idx, spread over several commits, and updates
// current to match.
func (g *planGenerator) applyRandomChanges(idx *Index, current plansByDomainNumber, n int) {
	e := idx.Edit()
	for range n {
		i := rapid.IntRange(0, 7).Draw(g.t, "domain")
		var old, next Answers
		if p := current[i]; p != nil {
			old = must(Render(*p))
		}
		delete(current, i)
		if rapid.IntRange(0, 3).Draw(g.t, "remove") > 0 {
			current[i] = g.drawPlan(i, current.usedNames(i))
			next = must(Render(*current[i]))
		}
		e.Put(old, next)
		if rapid.IntRange(0, 2).Draw(g.t, "commit") == 0 {
			e.Commit()
			e = idx.Edit()
		}
		if rapid.IntRange(0, 5).Draw(g.t, "pool") == 0 {
			p := g.drawPool(rapid.Uint32Range(1, 2).Draw(g.t, "number"))
			g.pools[p.Number-1] = p
			e.SetPool(p.Number, must(RenderPool(*p)))
		}
		if rapid.IntRange(0, 5).Draw(g.t, "serials") == 0 {
			p := g.platforms[rapid.IntRange(0, 1).Draw(g.t, "number")]
			p.Serial++
			if rapid.Bool().Draw(g.t, "cheap") {
				e.SetSerial(p.Number, p.Serial)
				e.SetPlatform(p.Number, must(RenderPlatform(*p)))
			} else {
				e.SetPlatform(p.Number, must(RenderPlatform(*p)))
			}
		}
	}
	e.Commit()
}

// For random plans and queries, the index must give the same replies as the reference model.
func TestLookupMatchesReferenceModel(t *testing.T) {
	types := []dnsdata.Type{dnsdata.TypeA, dnsdata.TypeAAAA, dnsdata.TypeTXT, dnsdata.TypeMX, dnsdata.TypeNS, dnsdata.TypeSOA,
		dnsdata.TypeCNAME, dnsdata.TypeDS, dnsdata.TypeANY, dnsdata.TypeSRV, dnsdata.TypeHTTPS, dnsdata.TypeHTTPS}
	rapid.Check(t, func(t *rapid.T) {
		g := newPlanGenerator(t)
		idx := g.newIndex()
		current := plansByDomainNumber{}
		g.applyRandomChanges(idx, current, 8)
		m := newModel(g.platforms, g.pools, current.list())
		r := NewResponder(idx, "")
		for range 40 {
			n := rapid.SampledFrom(g.candidateNames).Draw(t, "name")
			if rapid.IntRange(0, 5).Draw(t, "deeper") == 0 && len(n) < 200 {
				n = mustChild(n, rapid.SampledFrom([]string{"x", "*", "w", "q"}).Draw(t, "label"))
			}
			typ := rapid.SampledFrom(types).Draw(t, "type")
			got := sortedReplyLines(t, r, n, typ)
			want := m.resolve(n, typ).lines()
			if !slices.Equal(got, want) {
				t.Fatalf("%s %s:\n  got\n    %s\n  want\n    %s\n%s",
					n, typ, strings.Join(got, "\n    "), strings.Join(want, "\n    "), g.describe(current))
			}
		}
	})
}

// describe formats the current plans for a failure message.
func (g *planGenerator) describe(current plansByDomainNumber) string {
	var b strings.Builder
	for i, p := range current {
		fmt.Fprintf(&b, "domain %d: mode %d tenant %d pool %d zone %s proven %v targets %v\n",
			i, p.Mode, p.Tenant, p.Pool, p.Zone, p.Proven, p.Targets)
		for _, s := range p.Records {
			fmt.Fprintln(&b, "  ", s.Owner, s.Type, s.Values())
		}
	}
	for _, p := range g.platforms {
		for _, s := range p.Records {
			fmt.Fprintln(&b, p.Apex, s.Owner, s.Type, s.Values())
		}
	}
	for _, p := range g.pools {
		fmt.Fprintf(&b, "%+v\n", *p)
	}
	return b.String()
}

// TestIsDomainIDLabel compares the word-at-a-time check with a simple check of each byte.
func TestIsDomainIDLabel(t *testing.T) {
	id := []byte("abcdefghijklmnopqrstuvwxyz")
	for i := range id {
		for c := range 256 {
			label := slices.Clone(id)
			label[i] = byte(c)
			want := 'a' <= c && c <= 'z' || '2' <= c && c <= '7'
			if got := isDomainIDLabel(label); got != want {
				t.Fatalf("isDomainIDLabel(%q) = %t, want %t", label, got, want)
			}
		}
	}
	for _, other := range []string{"", "abcdefghijklmnopqrstuvwxy", "abcdefghijklmnopqrstuvwxyza"} {
		if isDomainIDLabel([]byte(other)) {
			t.Errorf("isDomainIDLabel(%q) = true, want false", other)
		}
	}
}

// hashLabel reads past the end of a label if the slice has spare capacity. Those bytes must not
// affect the hash.
func TestHashLabelIgnoresSpareCapacity(t *testing.T) {
	for length := range 64 {
		label := bytes.Repeat([]byte("x"), length)
		clipped := slices.Clip(slices.Clone(label))
		withCapacity := append(slices.Clone(label), "behind it"...)[:length]
		if hashLabel(rootNameHash, clipped) != hashLabel(rootNameHash, withCapacity) {
			t.Errorf("hash of a %d-byte label depends on the bytes after it", length)
		}
	}
}

func TestDepthSetIteratesInDescendingOrder(t *testing.T) {
	for _, want := range [][]int{{}, {1}, {2, 3, 5}, {63}, {64}, {63, 64}, {1, 63, 64, 127}, {127}} {
		var s depthSet
		for _, d := range want {
			s.add(d)
		}
		var got []int
		for d := s.largestAtMost(dnsdata.MaxLabels); d > 0; d = s.largestAtMost(d - 1) {
			got = append(got, d)
		}
		slices.Reverse(got)
		if !slices.Equal(got, want) {
			t.Errorf("iterating with largestAtMost = %v, want %v", got, want)
		}
		for d := range dnsdata.MaxLabels + 1 {
			if s.has(d) != slices.Contains(want, d) {
				t.Errorf("set %v: has(%d) = %v, want %v", want, d, s.has(d), slices.Contains(want, d))
			}
		}
	}
}

// The names have up to 110 labels, with a zone cut and a wildcard along the way.
func TestLookupOfDeepNames(t *testing.T) {
	chain := func(n int) string { return strings.Repeat("x.", n) }
	p := delegatedPlan(t, "deep.test", testDomainID)
	p.Records = []dnsdata.RRset{
		mustRRset(t, chain(90)+"a.deep.test", dnsdata.TypeTXT, 300, `"end"`),
		mustRRset(t, "*."+chain(70)+"a.deep.test", dnsdata.TypeTXT, 300, `"wild"`),
		mustRRset(t, "cut."+chain(80)+"a.deep.test", dnsdata.TypeNS, 300, "ns."+chain(20)+"cut."+chain(80)+"a.deep.test"),
		mustRRset(t, "ns."+chain(20)+"cut."+chain(80)+"a.deep.test", dnsdata.TypeA, 300, "192.0.2.9"),
	}
	idx := newTestIndex(t, p)
	for _, c := range []struct {
		name string
		want Outcome
	}{
		{chain(90) + "a.deep.test", OutcomeFound},
		{chain(91) + "a.deep.test", OutcomeNXDomain},
		{chain(45) + "a.deep.test", OutcomeNoData},
		{"y." + chain(70) + "a.deep.test", OutcomeFound},
		{"y.y.y." + chain(70) + "a.deep.test", OutcomeFound},
		{"y." + chain(71) + "a.deep.test", OutcomeNXDomain},
		{"cut." + chain(80) + "a.deep.test", OutcomeReferral},
		{chain(10) + "cut." + chain(80) + "a.deep.test", OutcomeReferral},
		{"ns." + chain(20) + "cut." + chain(80) + "a.deep.test", OutcomeReferral},
		{"below.ns." + chain(20) + "cut." + chain(80) + "a.deep.test", OutcomeReferral},
	} {
		var q parsedQuery
		if v := q.parse(packTestQuery(t, c.name+".", uint16(dnsdata.TypeTXT))); v != verdictStandardQuery {
			t.Fatalf("%s: verdict = %d, want verdictStandardQuery", c.name, v)
		}
		var res lookupResult
		idx.lookup(&q, &res)
		if res.outcome != c.want {
			t.Errorf("%s: outcome %d, want %d", c.name, res.outcome, c.want)
		}
	}
}

// After any sequence of inserts and removals of colliding keys, a shard must hold exactly the
// remaining entries.
func TestShardRandomInsertAndRemove(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		s := new(indexShard)
		held := make(map[uint64]Answers)
		for step := range 100 {
			key := uint64(random.IntN(12)) << 28 // few distinct keys, so that home slots collide
			if b, ok := held[key]; ok {
				s.remove(key, b)
				delete(held, key)
			} else {
				held[key] = Answers(fmt.Sprint(key, step))
				s.insert(key, held[key])
			}
			if s.numUsedSlots != len(held) {
				t.Fatalf("shard.used = %d, want %d", s.numUsedSlots, len(held))
			}
			for key, b := range held {
				if _, ok := s.findSlot(key, b); !ok {
					t.Fatalf("after %d steps, key %x is missing", step, key)
				}
			}
		}
	}
}

// mustParseName parses text as a name, and fails the test if it is invalid.
func mustParseName(t testing.TB, text string) dnsdata.Name {
	t.Helper()
	n, err := dnsdata.ParseName(text)
	if err != nil {
		t.Fatal(err)
	}
	return n
}
