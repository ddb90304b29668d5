package zone

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"authd/test/testnet"
	"authd/zone/dnsdata"
)

// numGeneratedRRsets is the number of random RRsets that the name servers load. Each has its own
// name, so it must be below maxNamesPerDelegatedZone.
const numGeneratedRRsets = 3000

// A secondary rejects a whole zone if it considers one record malformed. BIND, Knot, NSD and
// PowerDNS must therefore load every record that authd accepts, both as authd formats it and as it
// serves it. The test generates valid and invalid values from a fixed seed.
func TestSecondariesLoadAcceptedRecords(t *testing.T) {
	testnet.RequirePrograms(t, "named-checkzone", "kzonecheck", "nsd-checkzone", "pdnsutil", "sqlite3", "dig")
	apex := mustParseName(t, "judged.test")
	sets, rejected := generateRRsets(t, recordGenerator{rand.New(rand.NewPCG(2026, 0))}, apex)
	sets = append(sets, parseValidRecords(t, apex)...)
	t.Logf("%d records accepted, %d rejected", len(sets), rejected)
	if rejected < numGeneratedRRsets/4 {
		t.Errorf("%d generated records were rejected, want at least %d", rejected, numGeneratedRRsets/4)
	}
	var written strings.Builder
	for _, s := range sets {
		for _, v := range s.Values() {
			fmt.Fprintf(&written, "%s %d IN %s %s\n", s.Owner, s.TTL, s.Type, v)
		}
	}
	checkZoneLoads(t, "as written", apex, written.String())
	checkZoneLoads(t, "as served", apex, digAll(t, apex, sets))
}

// generateRRsets generates random records until [dnsdata.ParseRRset] has accepted
// numGeneratedRRsets of them. It also returns the number that were rejected.
func generateRRsets(t *testing.T, g recordGenerator, apex dnsdata.Name) (sets []dnsdata.RRset, rejected int) {
	t.Helper()
	accepted := map[string]int{}
	tryAdd := func(kind, value string) (s dnsdata.RRset, ok bool) {
		typ, err := dnsdata.ParseType(kind)
		if err != nil {
			t.Fatal(err)
		}
		owner, err := apex.Child(fmt.Sprintf("r%d", len(sets)))
		if err != nil {
			t.Fatal(err)
		}
		if s, err = dnsdata.ParseRRset(owner, typ, TTLMail, []string{value}); err != nil {
			rejected++
			return s, false
		}
		if typ == dnsdata.TypeDS { // a DS record requires a delegation
			sets = append(sets, dnsdata.RRset{
				Owner: owner,
				Type:  dnsdata.TypeNS,
				TTL:   TTLMail,
				Data:  [][]byte{[]byte(nameOrPanic("ns.other.example"))},
			})
		}
		sets = append(sets, s)
		accepted[kind]++
		return s, true
	}
	for len(sets) < numGeneratedRRsets {
		kind, value := g.randomValue()
		if s, ok := tryAdd(kind, value); ok && g.IntN(3) == 0 {
			tryAdd(kind, g.corrupt(s.Data[0]))
		}
	}
	for _, kind := range dnsdata.SupportedTypes() {
		if n := accepted[kind.String()]; n < 20 {
			t.Errorf("generated %d valid records of type %s, want at least 20; add values to valueTemplates", n, kind)
		}
	}
	return sets, rejected
}

// checkZoneLoads checks that all four name servers load a zone with the given records.
func checkZoneLoads(t *testing.T, desc string, apex dnsdata.Name, records string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "zone")
	header := "$TTL 300\n@ SOA ns.other.example. hostmaster.other.example. 1 2 3 4 5\n@ NS ns.other.example.\n"
	if err := os.WriteFile(file, []byte(header+records), 0o644); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "pdns.conf"),
		[]byte("launch=gsqlite3\ngsqlite3-database="+dir+"/db\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, command := range [][]string{
		{"named-checkzone", "-i", "local", apex.Host(), file}, // makes no network queries
		{"kzonecheck", "-v", "-o", apex.Host(), file},
		{"nsd-checkzone", apex.Host(), file},
		{"sqlite3", dir + "/db", ".read /usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql"},
		{"pdnsutil", "--config-dir=" + dir, "load-zone", apex.Host(), file},
		{"pdnsutil", "--config-dir=" + dir, "check-zone", apex.Host()},
	} {
		program, err := testnet.FindProgram(command[0])
		if err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(program, command[1:]...).CombinedOutput()
		if err == nil {
			continue
		}
		t.Errorf("records %s: %s failed: %v\n%.2000s", desc, command[0], err, out)
		lines := strings.Split(header+records, "\n")
		for _, match := range regexp.MustCompile(`(?:zone:|line )(\d+)`).FindAllStringSubmatch(string(out), 20) {
			if n, _ := strconv.Atoi(match[1]); n > 0 && n <= len(lines) {
				t.Logf("line %d: %s", n, lines[n-1])
			}
		}
	}
}

// digAll serves sets and queries each with dig, which parses the wire format as BIND does. It
// returns the records that dig prints.
func digAll(t *testing.T, apex dnsdata.Name, sets []dnsdata.RRset) string {
	t.Helper()
	plan := delegatedPlan(t, apex.Host(), strings.Repeat("a", domainIDLength))
	plan.Records = sets
	server, err := listen(ServerConfig{
		Workers: 1, Index: newTestIndex(t, plan), Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")},
	}, defaultLimits())
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		server.Close(ctx)
	}()
	var questions strings.Builder
	for _, s := range sets {
		fmt.Fprintf(&questions, "%s %s\n", s.Owner, s.Type)
	}
	file := filepath.Join(t.TempDir(), "questions")
	if err := os.WriteFile(file, []byte(questions.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	addr := server.Addresses()[0]
	// Use a different source address. On the same one, dig could be assigned the server's port and
	// receive its own query.
	out, err := exec.Command("dig", "-b", "127.0.0.2", "@"+addr.Addr().String(), "-p",
		fmt.Sprint(addr.Port()), "+timeout=30", "+norecurse", "+noall", "+answer", "+authority", "-f", file).Output()
	if err != nil {
		t.Fatalf("dig: %v", err)
	}
	var records strings.Builder
	answers := 0
	for line := range strings.Lines(string(out)) {
		switch {
		case strings.HasPrefix(line, ";; communications error"): // dig retries on a busy machine; the count below catches losses
		case strings.HasPrefix(line, ";;"):
			t.Errorf("unexpected message from dig: %s", line)
		case strings.TrimSpace(line) != "" && line[0] != ';':
			answers++
			records.WriteString(line)
		}
	}
	if answers != len(sets) {
		t.Errorf("dig printed %d records, want %d", answers, len(sets))
	}
	return records.String()
}

// valueTemplates describes how to generate record values. A value takes one word from each element
// of parts, in which the valid words precede a vertical bar and the invalid ones follow it. An
// underscore stands for a space, and [recordGenerator.expand] replaces the placeholders in braces.
var valueTemplates = []struct {
	kind  string
	parts []string
}{
	{"A", []string{"{ip4} {ip4} {ip4}|192.0.2 {ip6} www.other.example 192.0.2.1:80 192.0.2.256"}},
	{"AAAA", []string{"{ip6} {ip6} {ip6} ::1|{ip4} ::ffff:{ip4} 2001:db8::1::2 [2001:db8::1]"}},
	{"NS", []string{"{host}.|{ip4} . ns1:53"}},
	{"CNAME", []string{"{host}. {host} *.{host}. _x.{host}.|{ip4} https://{host}/ {host}:443 {host}/x bücher.example info@{host}"}},
	{"PTR", []string{"{host}.|{ip4}"}},
	{"MX", []string{"{u8} {u16}|65536 -1 x", "{host}. {host}|{ip4} {ip6} . mx1:25 smtp://{host} {host},"}},
	{"SRV", []string{"{u16}|70000", "{u16}|x", "0 {u16}|-1", "{host}. .|{ip4} sip:{host}"}},
	{"TXT", []string{`{word} "{word}" "{word}"_"{word}" "" "a\"b\\{word}\;\200" v=spf1_ip4:{ip4}_-all v=spf1_include:{host}_~all “{word}” v=DKIM1\;_p={b64}|"{word} ""{word}"" v=spf1_{ip4} v=spf1_ip4:{ip6} v=spf1_include:_{host} a\b`}},
	{"DS", []string{"{u16}|x", "8 13|300",
		"2_{hex32} 1_{hex20} 4_{hex48} 2_{hex32}|200_{hex9} 2_{hex31} 1_{hex32} 4_{hex32} 2_xyz"}},
	{"TLSA", []string{"0 1 2 3|4 x", "0 1|2", "1_{hex32} 2_{hex64} 0_{hex99}|1_{hex20} 2_{hex32} 3_{hex32}"}},
	{"SVCB", []string{"1 {u16}|", ". {host}.|{ip4}", "alpn=h2,h3 alpn=dot_port=853 mandatory=alpn_alpn=h2|alpn= mandatory=port no-default-alpn alpn=h2_alpn=h3 port=x",
		"ipv4hint={ip4},{ip4} ipv6hint={ip6}|key65000={word} key667= ipv4hint={ip6} ech=AAAA key65535=x"}},
	{"HTTPS", []string{"1_. 1_{host}.|0_. x_.", "alpn=h2_no-default-alpn alpn=h3 port=8443 mandatory=ipv4hint_ipv4hint={ip4}|no-default-alpn mandatory=mandatory,alpn_alpn=h2 alpn=\"\" port=99999", "ech=AAQAAAAA|key65001={word} ipv4hint="}},
	{"HTTPS", []string{"0|", "{host}.|https://{host}"}},
	{"CAA", []string{"0 128|256", `issue_"{host}" issue_";" issuewild_"{host};_validationmethods=dns-01" iodef_"mailto:sec@{host}" contactemail_"a@{host}" issuemail_";" tbs_"{word}"|issue-wild_"{host}" issue_"https://{host}/" iodef_"a@{host}" ""_"x"`}},
	{"SPF", []string{"|v=spf1"}}, {"NAPTR", []string{"|1_1_\"\"_\"\"_\"\"_{host}."}}, {"TYPE66", []string{`|\#_1_00`}},
}

// A recordGenerator generates record values deterministically from its random source.
type recordGenerator struct{ *rand.Rand }

// randomValue returns a random record type and a value for it, which may be invalid.
func (g recordGenerator) randomValue() (kind, value string) {
	tmpl := valueTemplates[g.IntN(len(valueTemplates))]
	var parts []string
	for _, list := range tmpl.parts {
		valid, invalid, _ := strings.Cut(list, "|")
		words := strings.Fields(valid)
		if bad := strings.Fields(invalid); len(words) == 0 || len(bad) > 0 && g.IntN(8) == 0 {
			words = bad
		}
		parts = append(parts, g.expand(strings.ReplaceAll(words[g.IntN(len(words))], "_", " ")))
	}
	return tmpl.kind, strings.Join(parts, " ")
}

func (g recordGenerator) randomBytes(n int) []byte {
	data := make([]byte, n)
	for i := range data {
		data[i] = byte(g.IntN(256))
	}
	return data
}

// expand replaces the placeholders in text with random values.
func (g recordGenerator) expand(text string) string {
	var b strings.Builder
	for {
		before, rest, ok := strings.Cut(text, "{")
		b.WriteString(before)
		if !ok {
			return b.String()
		}
		placeholder, after, _ := strings.Cut(rest, "}")
		text = after
		var n int
		switch {
		case placeholder == "host":
			fmt.Fprintf(&b, "h%x.other.example", g.Uint32())
		case placeholder == "word":
			fmt.Fprintf(&b, "w%x", g.Uint64())
		case placeholder == "ip4":
			b.WriteString(netip.AddrFrom4([4]byte(slices.Concat([]byte{198, 18}, g.randomBytes(2)))).String())
		case placeholder == "ip6":
			b.WriteString(netip.AddrFrom16([16]byte(slices.Concat([]byte{0x20, 1, 0xd, 0xb8},
				g.randomBytes(12)))).String())
		case placeholder == "b64":
			b.WriteString(base64.StdEncoding.EncodeToString(g.randomBytes(30 + 3*g.IntN(90))))
		case scanInt(placeholder, "hex%d", &n):
			b.WriteString(hex.EncodeToString(g.randomBytes(n)))
		case scanInt(placeholder, "u%d", &n):
			fmt.Fprint(&b, g.IntN(1<<n))
		default:
			panic("unknown placeholder: " + placeholder)
		}
	}
}

func scanInt(text, format string, n *int) bool {
	got, err := fmt.Sscanf(text, format, n)
	return got == 1 && err == nil
}

// corrupt returns a slightly corrupted copy of data in the generic form (RFC 3597, section 5).
func (g recordGenerator) corrupt(data []byte) string {
	data = slices.Clone(data)
	switch g.IntN(4) {
	case 0:
		data = data[:g.IntN(len(data)+1)]
	case 1:
		data = append(data, g.randomBytes(1+g.IntN(3))...)
	default:
		if len(data) > 0 {
			data[g.IntN(min(len(data), 12))] = byte(g.IntN(256))
		}
	}
	return fmt.Sprintf(`\# %d %x`, len(data), data)
}

// validRecords lists real-world records, many of them from RFCs. A line may begin with an owner
// name relative to the zone.
const validRecords = `
A 192.0.2.7
A 127.0.0.1
A 10.0.0.1
AAAA 2001:db8::7
AAAA 2001:0DB8:0000:0000:0000:0000:0000:0007
AAAA ::1
*.apps A 192.0.2.8
* A 192.0.2.8
_underscore A 192.0.2.9
0 A 192.0.2.10
a-.b A 192.0.2.11
2.0.0.127.bl A 127.0.0.2
office\ printer._ipp._tcp SRV 0 0 631 printer.other.example.
10 CNAME 10.0/25.2.0.192.in-addr.arpa.
0/25 NS ns1.other.example.
CNAME www.other.example.
CNAME www.other.example
CNAME WWW.Other.Example.
CNAME _0123456789abcdef._domains.other.example.
CNAME xn--mnchen-3ya.example.
CNAME d111111abcdef8.cdn.example.
CNAME k1.0123abcd.dkim.other.example.
k1._domainkey.sub CNAME k1.domainkey.other.example.
*._domainkey.sub CNAME keys.other.example.
_acme-challenge.www CNAME 5ecd15e4.acme.other.example.
CNAME *.other.example.
PTR www.other.example.
NS ns-1.other.example.
MX 10 mx1.other.example.
MX 0 mx1.other.example.
MX 65535 mx1.other.example.
MX 10 mx_1.other.example.
MX 0 .
SRV 0 5 443 www.other.example.
_sip._tcp SRV 10 60 5060 bigbox.other.example.
_imap._tcp SRV 0 0 0 .
_autodiscover._tcp SRV 0 0 443 autodiscover.other.example.
_submission._tcp SRV 0 1 587 mail.other.example.
TXT hello
TXT "hello"
TXT "one" "two"
TXT ""
TXT "she said \"hello\""
TXT it's 5" wide, isn't it
TXT "\200\001\255 any octet"
TXT "grüße"
TXT google-site-verification=rXOxyZounnZasA8Z7oaD3c14JdjS9aKSWvsR1EbUSIQ
TXT MS=ms12345678
TXT -KJ6lT5kz-tro2j4
TXT "a;b (c) @ $d"
TXT "C:\\windows"
TXT v=spf1 -all
TXT v=spf1 include:_spf.other.example ~all
TXT "v=spf1 ip4:192.0.2.0/24 ip6:2001:db8::/32 a mx -all"
TXT v=spf1 +mx a:colo.other.example/28 -all
TXT v=spf1 a/24//64 mx:other.example//96 ?all
TXT v=spf1 redirect=_spf.other.example
TXT v=spf1 exists:%{ir}.%{v}._spf.%{d2} -all
TXT v=spf1 exists:%{l1r+}._at_.%{o}._spf.%{d} exp=explain._spf.%{d} -all
TXT v=spf1 ptr ~all
TXT V=SPF1 IP4:192.0.2.1 -ALL
TXT v=spf1 ip4:192.0.2.1 ra=postmaster rp=10 -all
TXT "v=spf1 ip4:192.0.2.1 " "ip4:192.0.2.2 -all"
TXT spf2.0/pra -all
_dmarc.sub TXT v=DMARC1; p=none
_dmarc.sub TXT v=DMARC1; p=Reject; sp=NONE; adkim=R
_dmarc.sub TXT v=DMARC1;p=reject;sp=quarantine;adkim=s;aspf=r;pct=50;fo=1:d;ri=86400;rua=mailto:a@x.example,mailto:b@y.example!10m;ruf=mailto:c@x.example
_dmarc.sub TXT v=DMARC1; p=reject; np=reject; t=y; rua=mailto:dmarc+reports@customer.example;
other.example._report._dmarc.sub TXT v=DMARC1
_mta-sts.sub TXT v=STSv1; id=20160831085700Z;
_smtp._tls.sub TXT v=TLSRPTv1;rua=mailto:reports@customer.example
default._bimi TXT v=BIMI1; l=https://customer.example/logo.svg; a=
brisbane._domainkey.sub TXT v=DKIM1; k=ed25519; p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=
CAA 0 issue "letsencrypt.org"
CAA 0 issue letsencrypt.org
CAA 0 issue ";"
CAA 0 issue ""
CAA 0 issuewild "ca1.example.net; account=230123"
CAA 0 issue "ca.example; validationmethods=dns-01; accounturi=https://ca.example/acct/1"
CAA 0 iodef "mailto:security@customer.example"
CAA 0 iodef "https://iodef.customer.example/"
CAA 128 issue "ca.example"
CAA 128 tbs "Unknown"
CAA 0 issuemail "ca.example"
CAA 0 contactemail "info@customer.example"
HTTPS 1 .
HTTPS 1 . alpn=h3,h2
HTTPS 1 . alpn="h2,h3" ipv4hint=192.0.2.1,192.0.2.2 ipv6hint=2001:db8::1
HTTPS 0 pool.svc.other.example.
HTTPS 16 foo.other.example. port=53
HTTPS 16 foo.other.example. alpn=h2,h3-19 mandatory=ipv4hint,alpn ipv4hint=192.0.2.1
HTTPS 1 . alpn=h2 no-default-alpn
_dns SVCB 1 dns.other.example. alpn=dot
_8443._foo.api SVCB 0 svc4.other.example.
_443._tcp TLSA 3 1 1 8cb0fc6c527506a053f4f14c8464bebbd6dede2738d11468dd953d7d6a3021f1
_25._tcp.mx TLSA 2 0 1 8cb0fc6c527506a053f4f14c8464bebbd6dede2738d11468dd953d7d6a3021f1
_443._tcp TLSA 3 0 0 30820307308201efa0030201020200
TYPE1 \# 4 0A000001
TYPE64 \# 3 000100
`

// boundaryRecords returns records whose fields have their minimum and maximum values or lengths.
func boundaryRecords() string {
	return strings.NewReplacer("LABEL", strings.Repeat("l", 63), "TEXT", strings.Repeat("t", 255),
		"TAG", strings.Repeat("g", 15), "HEX", strings.Repeat("ab", 2000)).Replace(`
A 0.0.0.0
A 255.255.255.255
AAAA ::
AAAA ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff
CNAME LABEL.LABEL.LABEL.example.
PTR LABEL.LABEL.LABEL.example.
MX 65535 LABEL.LABEL.LABEL.example.
SRV 65535 65535 65535 LABEL.LABEL.LABEL.example.
TXT "TEXT" "TEXT" "TEXT"
CAA 255 TAG "TEXT"
CAA 0 x ""
TLSA 255 255 255 HEX
TLSA 0 0 0 00
SVCB 65535 LABEL.LABEL.LABEL.example. port=65535
HTTPS 1 . alpn=TEXT port=0
HTTPS 1 . alpn="a\\,b" port=1
HTTPS 1 . mandatory=alpn,no-default-alpn,port,ipv4hint,ech,ipv6hint alpn=h2 no-default-alpn port=443 ipv4hint=0.0.0.0 ech=AAEA ipv6hint=::
HTTPS 1 . alpn="a b"`)
}

// parseValidRecords parses validRecords and boundaryRecords, and gives each record its own name
// below apex.
func parseValidRecords(t *testing.T, apex dnsdata.Name) (sets []dnsdata.RRset) {
	t.Helper()
	for i, line := range strings.Split(strings.TrimSpace(validRecords)+boundaryRecords(), "\n") {
		owner, rest := fmt.Sprintf("v%d", i), line
		first, after, _ := strings.Cut(line, " ")
		if strings.HasSuffix(first, `\`) { // an escaped space is part of the name
			second, more, _ := strings.Cut(after, " ")
			first, after = first+" "+second, more
		}
		if _, err := dnsdata.ParseType(first); err != nil {
			owner, rest = first+"."+owner, after
		}
		n, err := dnsdata.ParseOwner(owner, apex)
		if err != nil {
			t.Errorf("ParseOwner for %q: %v", line, err)
			continue
		}
		kind, value, _ := strings.Cut(rest, " ")
		typ, err := dnsdata.ParseType(kind)
		if err != nil {
			t.Fatal(err)
		}
		s, err := dnsdata.ParseRRset(n, typ, TTLMail, []string{value})
		if err != nil {
			t.Errorf("ParseRRset for %q: %v", line, err)
			continue
		}
		sets = append(sets, s)
	}
	return sets
}

func TestRealWorldRecordsRoundTrip(t *testing.T) {
	sets := parseValidRecords(t, mustParseName(t, "judged.test"))
	if len(sets) < 80 {
		t.Errorf("parsed %d records, want at least 80", len(sets))
	}
	for _, s := range sets {
		reparsed, err := dnsdata.ParseRRset(s.Owner, s.Type, s.TTL, s.Values())
		if err != nil || string(reparsed.Data[0]) != string(s.Data[0]) {
			t.Errorf("%s %s: Values() = %q, which parses as %q, %v; want the original data",
				s.Owner, s.Type, s.Values(), reparsed.Data, err)
		}
	}
}
