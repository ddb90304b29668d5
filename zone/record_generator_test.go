package zone

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
)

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
