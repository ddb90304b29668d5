package zone

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/zone/dnsdata"
)

// checkErrorContains checks that err is not nil and contains wantErr.
func checkErrorContains(t *testing.T, desc string, err error, wantErr string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("%s: error = %v, want one containing %q", desc, err, wantErr)
	}
}

func TestRenderValidatesUserRecords(t *testing.T) {
	long := strings.Repeat("x", 60)
	for _, c := range []struct {
		owner   string
		typ     dnsdata.Type
		values  []string
		wantErr string
	}{
		{"customer.test", dnsdata.TypeA, []string{"192.0.2.1"}, "outside"},
		{"xsend.customer.test", dnsdata.TypeA, []string{"192.0.2.1"}, "outside"},
		{"send.customer.test", dnsdata.TypeNS, []string{"ns.test."}, "managed"},
		{"send.customer.test", dnsdata.TypeMX, []string{"10 mx.test."}, ""},
		{"send.customer.test", dnsdata.TypeCNAME, []string{"x.test."}, "apex"},
		{"send.customer.test", dnsdata.TypeDS, []string{"1 13 1 00112233445566778899AABBCCDDEEFF00112233"}, "apex"},
		{"send.customer.test", dnsdata.TypeTXT, []string{"v=spf1 -all"}, "SPF"},
		{"send.customer.test", dnsdata.TypeTXT, []string{"V=SPF1"}, "SPF"},
		{"bounce.send.customer.test", dnsdata.TypeMX, []string{"10 mx.test."}, "managed"},
		{"bounce.send.customer.test", dnsdata.TypeTXT, []string{"x"}, "managed"},
		{"bounce.send.customer.test", dnsdata.TypeCNAME, []string{"x.test."}, "managed"},
		{"bounce.send.customer.test", dnsdata.TypeNS, []string{"x.test."}, "managed"},
		{"click.send.customer.test", dnsdata.TypeTXT, []string{"x"}, "managed"},
		{"click.send.customer.test", dnsdata.TypeA, []string{"192.0.2.1"}, "managed"},
		{"_dmarc.send.customer.test", dnsdata.TypeTXT, []string{"v=DMARC1; p=none"}, "managed"},
		{"_domainkey.send.customer.test", dnsdata.TypeNS, []string{"x.test."}, "managed"},
		{"_domainkey.send.customer.test", dnsdata.TypeTXT, []string{"x"}, "managed"},
		{"other._domainkey.send.customer.test", dnsdata.TypeTXT, []string{"x"}, ""},
		{"other._domainkey.send.customer.test", dnsdata.TypeCNAME, []string{"other.esp.test."}, ""},
		{"feb2009.other._domainkey.send.customer.test", dnsdata.TypeCNAME, []string{"other.esp.test."}, ""},
		{"x.2511-abcdef._domainkey.send.customer.test", dnsdata.TypeTXT, []string{"x"}, ""},
		{"2511-abcdef._domainkey.send.customer.test", dnsdata.TypeTXT, []string{"x"}, "DKIM key managed by authd"},
		{"2511-abcdef._domainkey.send.customer.test", dnsdata.TypeCNAME,
			[]string{"other.esp.test."}, "DKIM key managed by authd"},
		{"other._domainkey.send.customer.test", dnsdata.TypeA, []string{"192.0.2.1"}, "only DKIM keys"},
		{"other._domainkey.send.customer.test", dnsdata.TypeNS, []string{"x.test."}, "only DKIM keys"},
		{"*._domainkey.send.customer.test", dnsdata.TypeTXT, []string{"x"}, "use a specific selector"},
		{"*.other._domainkey.send.customer.test", dnsdata.TypeCNAME, []string{"x.test."}, "use a specific selector"},
		{"*._domainkey._domainkey.send.customer.test", dnsdata.TypeTXT, []string{"x"}, ""},
		{"*._aprf._domainkey.send.customer.test", dnsdata.TypeTXT, []string{"x"}, ""},
		{"*.send.customer.test", dnsdata.TypeNS, []string{"ns.test."}, "wildcard"},
		{"x.send.customer.test", dnsdata.TypeDS,
			[]string{"1 13 1 00112233445566778899AABBCCDDEEFF00112233"}, "requires a delegation"},
		{long + "." + long + "." + long + ".send.customer.test", dnsdata.TypeTXT, []string{"fits"}, ""},
	} {
		p := delegatedPlan(t, "send.customer.test", testDomainID)
		p.Records = []dnsdata.RRset{mustRRset(t, c.owner, c.typ, TTLMail, c.values...)}
		_, err := Render(p)
		if c.wantErr == "" {
			if err != nil {
				t.Errorf("Render with %s %s: error = %v, want nil", c.owner, c.typ, err)
			}
			continue
		}
		checkErrorContains(t, c.owner+" "+c.typ.String(), err, c.wantErr)
		if err != nil && !strings.Contains(err.Error(), mustParseName(t, c.owner).String()) {
			t.Errorf("%s %s: the error %q does not name the record", c.owner, c.typ, err)
		}
	}
}

func TestRenderRejectsConflictingRecords(t *testing.T) {
	const zone = ".send.customer.test"
	for desc, c := range map[string]struct {
		sets    []dnsdata.RRset
		wantErr string
	}{
		"A added to a CNAME": {[]dnsdata.RRset{mustRRset(t, "a"+zone, dnsdata.TypeCNAME, 300, "x.test."),
			mustRRset(t, "a"+zone, dnsdata.TypeA, 300, "192.0.2.1")}, "CNAME"},
		"CNAME added to a TXT": {[]dnsdata.RRset{mustRRset(t, "a"+zone, dnsdata.TypeTXT, 300, "x"),
			mustRRset(t, "a"+zone, dnsdata.TypeCNAME, 300, "x.test.")}, "CNAME"},
		"duplicate type": {[]dnsdata.RRset{mustRRset(t, "a"+zone, dnsdata.TypeA, 300, "192.0.2.1"),
			mustRRset(t, "a"+zone, dnsdata.TypeA, 300, "192.0.2.2")}, "twice"},
		"TXT below a cut": {[]dnsdata.RRset{mustRRset(t, "a"+zone, dnsdata.TypeNS, 300, "x.test."),
			mustRRset(t, "b.c.a"+zone, dnsdata.TypeTXT, 300, "x")}, "hidden"},
		"TXT at a cut": {[]dnsdata.RRset{mustRRset(t, "a"+zone, dnsdata.TypeNS, 300, "x.test."),
			mustRRset(t, "a"+zone, dnsdata.TypeTXT, 300, "x")}, "hidden"},
		"cut below a cut": {[]dnsdata.RRset{mustRRset(t, "a"+zone, dnsdata.TypeNS, 300, "x.test."),
			mustRRset(t, "b.a"+zone, dnsdata.TypeNS, 300, "x.test.")}, "hidden"},
		"apex TXT with a different TTL": {[]dnsdata.RRset{mustRRset(t, "send.customer.test", dnsdata.TypeTXT, 300, "x")}, "TTL 300"},
	} {
		p := delegatedPlan(t, "send.customer.test", testDomainID)
		p.Records = c.sets
		_, err := Render(p)
		checkErrorContains(t, desc, err, c.wantErr)
	}
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	p.Records = []dnsdata.RRset{mustRRset(t, "a"+zone, dnsdata.TypeNS, 300, "ns.a"+zone),
		mustRRset(t, "ns.a"+zone, dnsdata.TypeA, 300, "192.0.2.1"),
		mustRRset(t, "ns.a"+zone, dnsdata.TypeAAAA, 300, "2001:db8::1"), mustRRset(t, "a"+zone, dnsdata.TypeDS, 300,
			"1 13 1 00112233445566778899AABBCCDDEEFF00112233"), mustRRset(t, "a"+zone, dnsdata.TypeA, 300, "192.0.2.1")}
	if _, err := Render(p); err != nil {
		t.Errorf("Render with a delegation, glue and DS: error = %v, want nil", err)
	}
}

// A replicated command can carry RRsets that no parser would produce.
func TestRenderRejectsMalformedRRsets(t *testing.T) {
	owner := mustParseName(t, "a.send.customer.test")
	for desc, s := range map[string]dnsdata.RRset{
		"no data":                     {Owner: owner, Type: dnsdata.TypeA, TTL: 300, Data: nil},
		"A of 3 bytes":                {Owner: owner, Type: dnsdata.TypeA, TTL: 300, Data: [][]byte{{1, 2, 3}}},
		"CNAME with a truncated name": {Owner: owner, Type: dnsdata.TypeCNAME, TTL: 300, Data: [][]byte{{3, 'a'}}},
		"CNAME in upper case":         {Owner: owner, Type: dnsdata.TypeCNAME, TTL: 300, Data: [][]byte{{1, 'A', 0}}},
		"CNAME with trailing data":    {Owner: owner, Type: dnsdata.TypeCNAME, TTL: 300, Data: [][]byte{{1, 'a', 0, 0}}},
		"a pointer in a name":         {Owner: owner, Type: dnsdata.TypeNS, TTL: 300, Data: [][]byte{{0xc0, 0x0c}}},
		"a short MX":                  {Owner: owner, Type: dnsdata.TypeMX, TTL: 300, Data: [][]byte{{1}}},
		"TXT with a truncated string": {Owner: owner, Type: dnsdata.TypeTXT, TTL: 300, Data: [][]byte{{5, 'a'}}},
		"TXT without strings":         {Owner: owner, Type: dnsdata.TypeTXT, TTL: 300, Data: [][]byte{{}}},
		"data not sorted":             {Owner: owner, Type: dnsdata.TypeA, TTL: 300, Data: [][]byte{{2, 2, 2, 2}, {1, 1, 1, 1}}},
		"duplicate data":              {Owner: owner, Type: dnsdata.TypeA, TTL: 300, Data: [][]byte{{1, 1, 1, 1}, {1, 1, 1, 1}}},
		"TTL 0":                       {Owner: owner, Type: dnsdata.TypeA, TTL: 0, Data: [][]byte{{1, 1, 1, 1}}},
		"oversized data":              {Owner: owner, Type: 65400, TTL: 300, Data: [][]byte{make([]byte, dnsdata.MaxRRsetSize+1)}},
	} {
		p := delegatedPlan(t, "send.customer.test", testDomainID)
		p.Records = []dnsdata.RRset{s}
		if _, err := Render(p); err == nil {
			t.Errorf("%s: Render succeeded, want an error", desc)
		}
	}
}

func TestRenderRejectsInvalidPlans(t *testing.T) {
	for desc, c := range map[string]struct {
		change  func(p *Plan)
		wantErr string
	}{
		"an unknown mode":  {func(p *Plan) { p.Mode = 7 }, "mode 7"},
		"no zone":          {func(p *Plan) { p.Zone = "" }, "two labels"},
		"a top-level zone": {func(p *Plan) { p.Zone = mustParseName(t, "test") }, "two labels"},
		"no servers":       {func(p *Plan) { p.Servers = nil }, "name servers"},
		"five servers": {func(p *Plan) {
			p.Servers = append(p.Servers,
				p.Servers[0], p.Servers[0], p.Servers[0])
		}, "1 to 4"},
		"a server twice": {func(p *Plan) { p.Servers[1] = p.Servers[0] }, "twice"},
		"a server in the zone": {func(p *Plan) { p.Servers[0].Name = mustParseName(t, "ns1.send.customer.test") },
			"platform zone"},
		"a server without label": {func(p *Plan) { p.Servers[0].Server = "www" }, "ns1"},
		"targets of a zone": {func(p *Plan) { p.Targets.Bounce = Target{mustParseName(t, "a.p.example"), 1} },
			"cannot have CNAME targets"},
		"a key elsewhere": {func(p *Plan) { p.Keys[0].Owner = mustParseName(t, "a.b.send.customer.test") },
			"not below"},
		"a key at _domainkey": {func(p *Plan) {
			p.Keys[0].Owner = mustParseName(t,
				"_domainkey.send.customer.test")
		}, "not below"},
		"a key twice":           {func(p *Plan) { p.Keys = append(p.Keys, p.Keys[0]) }, "twice"},
		"a key without payload": {func(p *Plan) { p.Keys[0].Payload = "" }, "no payload"},
		"a key of TTL 1":        {func(p *Plan) { p.Keys[0].TTL = 1 }, "TTL 1"},
		"a long policy": {func(p *Plan) { p.DMARC = "v=DMARC1; " + strings.Repeat("x", 500) },
			"exceeds the limit"},
	} {
		p := delegatedPlan(t, "send.customer.test", testDomainID)
		c.change(&p)
		_, err := Render(p)
		checkErrorContains(t, desc, err, c.wantErr)
	}
	for desc, c := range map[string]struct {
		change  func(p *Plan)
		wantErr string
	}{
		"a zone": {func(p *Plan) { p.Zone = mustParseName(t, "a.test") }, "cannot have a zone"},
		"extra records": {func(p *Plan) {
			p.Records = []dnsdata.RRset{mustRRset(t,
				"a.test", dnsdata.TypeA, 300, "192.0.2.1")}
		}, "custom records"},
		"a slot without target": {func(p *Plan) { p.Targets.Keys[1] = Target{} }, "has no CNAME target"},
		"a target twice":        {func(p *Plan) { p.Targets.Bounce = p.Targets.Tracking }, "twice"},
		"a key at no target": {func(p *Plan) {
			p.Keys[0].Owner = mustParseName(t,
				"k9."+testDomainID+".dkim.p.example")
		}, "not one of the targets"},
		"a key at the bounce target": {func(p *Plan) { p.Keys[0].Owner = p.Targets.Bounce.Name },
			"not one of the targets"},
		"a policy without target": {func(p *Plan) { p.DMARC, p.Targets.DMARC = "v=DMARC1; p=none", Target{} },
			"has no CNAME target"},
	} {
		p := cnamePlan(t, testDomainID)
		c.change(&p)
		_, err := Render(p)
		checkErrorContains(t, "CNAME mode, "+desc, err, c.wantErr)
	}
}

// A release with stricter input validation must still render the state and commands of older
// releases; see [Render].
func TestRenderAcceptsRecordsThatAPIRejects(t *testing.T) {
	for _, policy := range []string{"p=none", "v=DMARC1; p=drop", "v=DMARC1; p=none; psd=n"} {
		if dnsdata.CheckDMARCPolicy(policy) == nil {
			t.Fatalf("CheckDMARCPolicy(%q) = nil, want an error; this test needs a policy that the API rejects", policy)
		}
		p := delegatedPlan(t, "send.customer.test", testDomainID)
		pool := testPool(t)
		p.DMARC, pool.DMARC = policy, policy
		if b, err := Render(p); err != nil {
			t.Errorf("Render with policy %q: error = %v, want nil", policy, err)
		} else if text, _ := b.LookupTXT(mustParseName(t, "_dmarc.send.customer.test")); text != policy {
			t.Errorf("LookupTXT(_dmarc) = %q, want %q", text, policy)
		}
		if _, err := RenderPool(pool); err != nil {
			t.Errorf("RenderPool with policy %q: error = %v, want nil", policy, err)
		}
	}
	const owner = "x.send.customer.test"
	for desc, s := range map[string]dnsdata.RRset{
		"invalid SPF record":   dnsdata.TextRRset(mustParseName(t, owner), 300, "v=spf1 192.0.2.1 -all"),
		"truncated DKIM key":   dnsdata.TextRRset(mustParseName(t, "s._domainkey.send.customer.test"), 300, "v=DKIM1; p=AAA"),
		"invalid DMARC policy": dnsdata.TextRRset(mustParseName(t, "_dmarc.x.send.customer.test"), 300, "v=DMARC1; p=drop"),
		"obsolete type":        {Owner: mustParseName(t, owner), Type: 10, TTL: 300, Data: [][]byte{{1}}},
		"CNAME to an address": {Owner: mustParseName(t, owner), Type: dnsdata.TypeCNAME,
			TTL: 300, Data: [][]byte{[]byte(mustParseName(t, "192.0.2.1"))}},
		"MX with an address": {Owner: mustParseName(t, owner), Type: dnsdata.TypeMX, TTL: 300,
			Data: [][]byte{append([]byte{0, 10}, mustParseName(t, "192.0.2.1")...)}},
		"truncated CAA": {Owner: mustParseName(t, owner), Type: 257, TTL: 300, Data: [][]byte{{0}}},
	} {
		if dnsdata.CheckRecord(s.Owner, s.Type, s.Data[0]) == nil {
			t.Fatalf("%s: CheckRecord = nil, want an error; this test needs a record that the API rejects", desc)
		}
		p := delegatedPlan(t, "send.customer.test", testDomainID)
		p.Records = []dnsdata.RRset{s}
		if _, err := Render(p); err != nil {
			t.Errorf("%s: Render error = %v, want nil", desc, err)
		}
	}
}

func TestRenderPoolRejectsInvalidPlans(t *testing.T) {
	ranges := func(n int) (list []string) {
		for i := range n {
			list = append(list, "ip6:2001:db8:"+strings.Repeat("f", i%4+1)+"::"+string(rune('a'+i%6))+"/128")
		}
		return list
	}
	for desc, c := range map[string]struct {
		change  func(p *PoolPlan)
		wantErr string
	}{
		"spf_all":               {func(p *PoolPlan) { p.SPFAll = "?all" }, "?all"},
		"unsupported mechanism": {func(p *PoolPlan) { p.SPF = []string{"a:spf.test"} }, "must have the form"},
		"include with a macro": {func(p *PoolPlan) { p.SPF = []string{"include:%{d}.spf.test"} },
			"not a valid host name"},
		"ten includes": {func(p *PoolPlan) { p.SPF = spfIncludes(10) }, "fewer includes"},
		"includes plus split parts": {func(p *PoolPlan) { p.SPF = append(ranges(100), spfIncludes(6)...) },
			"fewer includes"},
		"invalid address": {func(p *PoolPlan) { p.SPF = []string{"ip4:192.0.2"} }, "must have the form"},
		"wrong address family": {func(p *PoolPlan) { p.SPF = []string{"ip4:2001:db8::1"} },
			"must have the form"},
		"a mapped address": {func(p *PoolPlan) { p.SPF = []string{"ip6:::ffff:192.0.2.1"} },
			"must have the form"},
		"a prefix of 33":          {func(p *PoolPlan) { p.SPF = []string{"ip4:192.0.2.0/33"} }, "1 to 32"},
		"a prefix of 0":           {func(p *PoolPlan) { p.SPF = []string{"ip4:192.0.2.0/0"} }, "1 to 32"},
		"a prefix of 024":         {func(p *PoolPlan) { p.SPF = []string{"ip4:192.0.2.0/024"} }, "1 to 32"},
		"a space in a mechanism":  {func(p *PoolPlan) { p.SPF = []string{"ip4:192.0.2.0/24 +all"} }, "1 to 32"},
		"more than nine includes": {func(p *PoolPlan) { p.SPF = ranges(250) }, "includes"},
		"too long without IncludeBase": {func(p *PoolPlan) { p.SPF, p.IncludeBase = ranges(40), "" },
			"cannot be split"},
		"MX without a host":      {func(p *PoolPlan) { p.MX[0].Host = "" }, "not a valid name"},
		"a null MX among others": {func(p *PoolPlan) { p.MX = append(p.MX, MX{0, dnsdata.Root}) }, "null MX"},
		"click addresses and CNAME": {func(p *PoolPlan) { p.TrackingCNAME = mustParseName(t, "edge.test") },
			"not both"},
		"a mapped click address": {func(p *PoolPlan) { p.TrackingAddresses = []netip.Addr{netip.MustParseAddr("::ffff:192.0.2.1")} }, "plain IPv6 address"},
		"a long policy": {func(p *PoolPlan) { p.DMARC = "v=DMARC1; " + strings.Repeat("x", 500) },
			"exceeds the limit"},
	} {
		p := testPool(t)
		c.change(&p)
		_, err := RenderPool(p)
		checkErrorContains(t, desc, err, c.wantErr)
	}
}

func TestRenderPlatformRejectsInvalidPlans(t *testing.T) {
	for desc, c := range map[string]struct {
		change  func(p *PlatformPlan)
		wantErr string
	}{
		"a top-level zone":     {func(p *PlatformPlan) { p.Apex = mustParseName(t, "example") }, "two labels"},
		"no contact":           {func(p *PlatformPlan) { p.Contact = "" }, "contact"},
		"invalid server label": {func(p *PlatformPlan) { p.Servers[0].Label = "dns1" }, "ns1"},
		"a server twice":       {func(p *PlatformPlan) { p.Servers[1].Label = "ns1" }, "must be unique"},
		"an include elsewhere": {func(p *PlatformPlan) {
			p.Includes = []dnsdata.RRset{mustRRset(t,
				"x.p.example", dnsdata.TypeTXT, 300, "x")}
		}, "not below"},
	} {
		p := testPlatform(t)
		c.change(&p)
		_, err := RenderPlatform(p)
		checkErrorContains(t, desc, err, c.wantErr)
	}
	for owner, typ := range map[string]dnsdata.Type{
		"x.test":              dnsdata.TypeTXT,
		"ns1.p.example":       dnsdata.TypeTXT,
		"ns9.p.example":       dnsdata.TypeTXT,
		"x.ns2.p.example":     dnsdata.TypeTXT,
		"dkim.p.example":      dnsdata.TypeTXT,
		"x.bounce.p.example":  dnsdata.TypeTXT,
		"y.x.click.p.example": dnsdata.TypeTXT,
		"dmarc.p.example":     dnsdata.TypeTXT,
		"spf.p.example":       dnsdata.TypeTXT,
		"p.example":           dnsdata.TypeNS,
	} {
		p := testPlatform(t)
		value := "x"
		if typ == dnsdata.TypeNS {
			value = "x.test."
		}
		p.Records = []dnsdata.RRset{mustRRset(t, owner, typ, 300, value)}
		if _, err := RenderPlatform(p); err == nil {
			t.Errorf("RenderPlatform with an operator record at %s succeeded, want an error", owner)
		}
	}
}

func spfIncludes(n int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprintf("include:spf%d.relay.test", i))
	}
	return list
}

// Each part of a split SPF record must fit the size limit, and together they must keep all
// mechanisms in order.
func TestLongSPFRecordIsSplit(t *testing.T) {
	p := testPool(t)
	p.SPF = nil
	for i := range 150 {
		p.SPF = append(p.SPF, "ip4:"+netip.AddrFrom4([4]byte{198, 51, 100, byte(i)}).String())
	}
	pool := mustRenderPool(t, p)
	var mechanisms []string
	parts := pool.Includes()
	top := dnsdata.JoinTXTStrings(string(parts[len(parts)-1].Data[0]))
	parts = parts[:len(parts)-1]
	if strings.Count(top, "include:") != len(parts) {
		t.Errorf("top-level record = %q, want %d includes", top, len(parts))
	}
	for _, s := range parts {
		text := dnsdata.JoinTXTStrings(string(s.Data[0]))
		if len(text) > dnsdata.MaxSPFLength || !strings.HasSuffix(text, " -all") {
			t.Errorf("part = %q (%d bytes), want at most %d bytes ending in -all", text, len(text), dnsdata.MaxSPFLength)
		}
		fields := strings.Fields(text)
		mechanisms = append(mechanisms, fields[1:len(fields)-1]...)
	}
	if strings.Join(mechanisms, " ") != strings.Join(p.SPF, " ") {
		t.Errorf("parts have %d mechanisms, want the pool's %d in the same order", len(mechanisms), len(p.SPF))
	}
	if n := len(parts); n < 2 || n > maxPoolSPFLookups {
		t.Errorf("got %d parts, want 2 to %d", n, maxPoolSPFLookups)
	}
	platform := testPlatform(t)
	platform.Includes = pool.Includes()
	mustRenderPlatform(t, platform)
}

func TestAnswersRetainPlanData(t *testing.T) {
	p := cnamePlan(t, testDomainID)
	b := mustRender(t, p)
	if text, ok := b.LookupTXT(p.Keys[1].Owner); !ok || text != rsaPayload {
		t.Errorf("LookupTXT(%s) = %q, %v; want the key's payload", p.Keys[1].Owner, text, ok)
	}
	if text, ok := b.LookupTXT(p.Targets.Bounce.Name); ok {
		t.Errorf("LookupTXT(bounce target) = %q, want no record, because it belongs to the pool", text)
	}
	if _, ok := b.LookupTXT(mustParseName(t, "elsewhere.test")); ok || Answers("").Anchors() != nil {
		t.Error("want no TXT record for a foreign name, and no anchors for empty Answers")
	}
	unproven := delegatedPlan(t, "send.customer.test", testDomainID)
	unproven.Proven = false
	b = mustRender(t, unproven)
	if _, ok := b.LookupTXT(unproven.Keys[0].Owner); !ok {
		t.Error("LookupTXT(key of an unproven zone) found no record, want one")
	}
	for _, a := range b.Anchors() {
		if a.In(unproven.Zone) {
			t.Errorf("Anchors() contains %s, want no name in the unproven zone", a)
		}
	}
	if again := mustRender(t, unproven); again != b {
		t.Error("rendering the same plan twice gave different answers")
	}
}

// A domain in CNAME mode with three RSA keys is the typical case, so
// its size determines the memory that a million domains need.
func TestTypicalDomainFitsMemoryBudget(t *testing.T) {
	p := cnamePlan(t, testDomainID)
	if b := mustRender(t, p); len(b) > 1640 {
		t.Errorf("answers have %d bytes, want at most 1640", len(b))
	}
	if n := len(mustRender(t, p).Anchors()); n != 3 {
		t.Errorf("got %d anchors, want 3 (dkim, bounce and click)", n)
	}
}

// RRsets in a plan are subject to the same limits as those parsed from text.
func TestStoredRRsetSizeLimits(t *testing.T) {
	owner := mustParseName(t, "a.send.customer.test")
	var many, large [][]byte
	for i := range dnsdata.MaxRRsetRecords + 1 {
		many = append(many, []byte{192, 0, byte(i >> 8), byte(i)})
	}
	for i := range 3 {
		large = append(large, append([]byte{byte(i)}, make([]byte, dnsdata.MaxRRsetSize/2)...))
	}
	for desc, c := range map[string]struct {
		set dnsdata.RRset
		ok  bool
	}{
		"maximum number of records": {dnsdata.RRset{Owner: owner, Type: dnsdata.TypeA, TTL: 300, Data: many[:dnsdata.MaxRRsetRecords]}, true},
		"too many records":          {dnsdata.RRset{Owner: owner, Type: dnsdata.TypeA, TTL: 300, Data: many}, false},
		"maximum size": {dnsdata.RRset{Owner: owner, Type: 65400, TTL: 300,
			Data: [][]byte{large[0][:dnsdata.MaxRRsetSize/2], large[1][:dnsdata.MaxRRsetSize/2]}}, true},
		"too large": {dnsdata.RRset{Owner: owner, Type: 65400, TTL: 300, Data: large[:2]}, false},
	} {
		if err := dnsdata.CheckStoredRRset(c.set); (err == nil) != c.ok {
			t.Errorf("%s: CheckStoredRRset = %v, want success = %t", desc, err, c.ok)
		}
	}
}

// Receivers follow at most ten includes, however short their names are, and one is reserved for
// customers who include the pool's record.
func TestRenderPoolLimitsSPFLookupsAndMX(t *testing.T) {
	p := PoolPlan{Number: 1, ID: "p", SPFAll: "~all", IncludeBase: mustParseName(t, "a.b")}
	for n := range 200 {
		p.SPF = append(p.SPF, fmt.Sprintf("ip6:2001:db8:1111:2222:3333:4444:5555:%x", 0x1000+n))
	}
	if _, err := RenderPool(p); err == nil || !strings.Contains(err.Error(), "the limit is 9") {
		t.Errorf("RenderPool with 200 mechanisms: error = %v, want the SPF lookup limit", err)
	}
	p.SPF = p.SPF[:50]
	if pool, err := RenderPool(p); err != nil || len(pool.Includes()) < 2 {
		t.Errorf("RenderPool with 50 mechanisms: error = %v, want a split record", err)
	}
	for n := range dnsdata.MaxRRsetRecords + 1 {
		p.MX = append(p.MX, MX{Preference: uint16(n), Host: mustParseName(t, "mx.p.example")})
	}
	_, err := RenderPool(p)
	if err == nil || !strings.Contains(err.Error(), fmt.Sprintf("exceed the limit of %d", dnsdata.MaxRRsetRecords)) {
		t.Errorf("RenderPool with too many MX hosts: error = %v, want the record limit", err)
	}
}
