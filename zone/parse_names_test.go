package zone

import (
	"strings"
	"testing"
)

func TestParseOwner(t *testing.T) {
	apex := mustParseName(t, "send.customer.example")
	for text, want := range map[string]string{
		"@": "send.customer.example.", "www": "www.send.customer.example.", "*": "*.send.customer.example.",
		"*._domainkey": "*._domainkey.send.customer.example.", "_dmarc.www": "_dmarc.www.send.customer.example.",
		"www.send.customer.example.":                  "www.send.customer.example.",
		"www.customer.example.send.customer.example.": "www.customer.example.send.customer.example.",
		`Office\ printer._ipp._tcp`:                   `office\032printer._ipp._tcp.send.customer.example.`,
		`a\.b`:                                        `a\.b.send.customer.example.`,
		`a\.`:                                         `a\..send.customer.example.`,
		"0/25":                                        "0/25.send.customer.example.",
		"2.0.0.127":                                   "2.0.0.127.send.customer.example.",
		"www.send.customer.example":                   "www.send.customer.example.",
		"Send.customer.example":                       "send.customer.example.",
		" bücher\u200b":                               "xn--bcher-kva.send.customer.example.",
	} {
		if n, err := ParseOwner(text, apex); err != nil || n.String() != want {
			t.Errorf("ParseOwner(%q) = %s, %v; want %s", text, n, err, want)
		}
	}
	for text, wantErr := range map[string]string{
		"": "empty", "www.customer.example": "omit customer.example",
		"www.other.example.": "outside", "https://www": "use www", "info@www": "use www", "www:80": "use www", "www/path": "use www",
		"www.": "outside", "bü cher": "(A-label) form", "www\x00": "not allowed in a name", "a;b": "not allowed in a name",
		`\119ww`: "needs no escape", "2001:db8::1": "an IP address", "a..b": "empty label", `a\`: "trailing backslash", "a*b": "entire first label",
	} {
		if n, err := ParseOwner(text, apex); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("ParseOwner(%q) = %s, %v; want an error containing %q", text, n, err, wantErr)
		}
	}
}

func TestParseHostInput(t *testing.T) {
	for _, text := range []string{"send.xn--bcher-kva.example", "Send.Bücher.example.", " send.bücher.example\u00a0", "\u200bsend.bücher.example",
		"https://send.bücher.example/login?from=x", "info@send.bücher.example", "mailto:info@send.bücher.example", "send.bücher.example:443", "send.bücher.example/path"} {
		if n, err := ParseHostInput(text); err != nil || n.Host() != "send.xn--bcher-kva.example" {
			t.Errorf("ParseHostInput(%q) = %s, %v; want send.xn--bcher-kva.example", text, n.Host(), err)
		}
	}
	for text, wantErr := range map[string]string{"": "empty", "https://192.0.2.1/": "expected a host name, not an IP address", "customer": "two labels", "*.customer.example": "wildcard",
		"a.example, b.example": "',' is not", "info@": "'@'", "bü cher.example": "(A-label) form", "a..example": "empty label"} {
		if n, err := ParseHostInput(text); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("ParseHostInput(%q) = %s, %v; want an error containing %q", text, n, err, wantErr)
		}
	}
}

// Some DNS control panels show a TXT value of several strings without its outer quotes.
func TestParseTXTWithoutOuterQuotes(t *testing.T) {
	for text, want := range map[string]string{
		`v=DKIM1; p=AB" "CD`:     `v=DKIM1; p=ABCD`,
		`"v=DKIM1; p=AB" "CD`:    `v=DKIM1; p=ABCD`,
		`v=DKIM1; p=AB"  "CD"`:   `v=DKIM1; p=ABCD`,
		`one " "two" "three`:     `one twothree`,
		`say "a" and "b" loudly`: `say "a" and "b" loudly`,
	} {
		s, err := ParseRRset(mustParseName(t, "a.customer.example"), TypeTXT, 300, []string{text})
		if err != nil {
			t.Errorf("ParseRRset(%q): %v", text, err)
			continue
		}
		if got := joinTXTStrings(string(s.Data[0])); got != want {
			t.Errorf("ParseRRset(%q) has text %q, want %q", text, got, want)
		}
	}
}

func FuzzOwner(f *testing.F) {
	for _, seed := range []string{"@", "www", "*.a", `a\.`, `\052`, "https://a/b:1", "a@b", "[::1]", "bücher", "xn--a", "a/b", "0/25", "a:1", "://", "@@", "/"} {
		f.Add(seed)
	}
	apex := mustParseName(f, "send.customer.example")
	f.Fuzz(func(t *testing.T, text string) {
		n, err := ParseOwner(text, apex)
		if err != nil {
			if len(err.Error()) > 20*maxQuotedInputLength {
				t.Fatalf("error message has %d bytes, want at most %d", len(err.Error()), 20*maxQuotedInputLength)
			}
			return
		}
		if !n.In(apex) {
			t.Fatalf("ParseOwner(%q) = %s, want a name in the zone", text, n)
		}
		if reparsed, err := ParseOwner(n.String(), apex); err != nil || reparsed != n {
			t.Fatalf("ParseOwner(%q) = %s, which parses as %s, %v; want the same name", text, n, reparsed, err)
		}
	})
}

// FuzzRecordData checks that validating arbitrary RDATA never panics, and that accepted data
// survives formatting and parsing.
func FuzzRecordData(f *testing.F) {
	for _, s := range must(ParseRRset("\x01a\x00", TypeTXT, 300, []string{"v=spf1 a:%{d}/24//64 -all", "v=spf"})).Data {
		f.Add(uint16(TypeTXT), s)
	}
	for kind, text := range map[Type]string{TypeSVCB: "1 . alpn=h2 port=8443", TypeHTTPS: "1 . mandatory=alpn alpn=h2",
		257: `0 issue "ca.example"`, 52: "3 1 0 ab"} {
		f.Add(uint16(kind), must(ParseRRset("\x01a\x00", kind, 300, []string{text})).Data[0])
	}
	f.Fuzz(func(t *testing.T, kind uint16, data []byte) {
		s := RRset{Owner: "\x01b\x00", Type: Type(kind), TTL: 300, Data: [][]byte{data}}
		lowercaseRDATANames(s.Type, data)
		if CheckRecord(s.Owner, s.Type, data) != nil || checkStoredRRset(s) != nil {
			return
		}
		reparsed, err := ParseRRset(s.Owner, s.Type, s.TTL, s.Values())
		if err != nil || string(reparsed.Data[0]) != string(data) {
			t.Fatalf("%s %x is formatted as %q, which parses as %x, %v; want the same data", s.Type, data, s.Values(), reparsed.Data, err)
		}
	})
}

func TestCheckDMARCPolicyRejectsInvalidPolicies(t *testing.T) {
	for text, wantErr := range map[string]string{
		" v=DMARC1; p=reject": "begin with v=DMARC1", "v=DMARC1 p=none": "begin with v=DMARC1", "v=DMARC2; p=none": "begin with v=DMARC1", "p=none": "begin with v=DMARC1",
		"v=DMARC1; p=none; rua=d@x.example":                                "mailto:d@x.example",
		"v=DMARC1; p=none; rua=mailto:":                                    "complete address",
		"v=DMARC1; p=none; rua=mailto:a":                                   "complete address",
		"v=DMARC1; p=none; ruf=x.example":                                  "such as mailto:",
		"v=DMARC1; p=none; rua=mailto:a@x.example mailto:b@x.example":      "commas",
		"v=DMARC1; p=none; rua=mailto:a@x.example; rua=mailto:b@x.example": "twice",
		"v=DMARC1; p=none; rua=mailto:a@x.example!ten":                     "!10m",
		"v=DMARC1; p=none; adkim=strict":                                   "r or s",
		"v=DMARC1; p=none; aspf=relaxed":                                   "r or s",
		"v=DMARC1; p=none; pct=200":                                        "0 to 100",
		"v=DMARC1; p=none; pct=50%":                                        "0 to 100",
		"v=DMARC1; p=none; fo=9":                                           "0, 1, d or s",
		"v=DMARC1; p=none; fo=1,d":                                         "colons",
		"v=DMARC1; p=none; ri=daily":                                       "seconds",
		"v=DMARC1; p=none; psd=n":                                          "omit it",
		"v=DMARC1; p=none sp=reject":                                       "semicolon",
		"v=DMARC1; p=“none”":                                               "invalid character '“'",
		"v=DMARC1; p=none\n":                                               "ASCII",
		"v=DMARC1; p=drop":                                                 "quarantine",
		"v=DMARC1; sp=none":                                                "add p=none",
	} {
		if err := CheckDMARCPolicy(text); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("CheckDMARCPolicy(%q) = %v, want an error containing %q", text, err, wantErr)
		}
	}
}

func TestInvalidSPFRecordsAreRejected(t *testing.T) {
	for text, wantErr := range map[string]string{
		"v=spf1 192.0.2.1 -all":                                           "use ip4:192.0.2.1",
		"v=spf1 2001:db8::1 -all":                                         "use ip6:2001:db8::1",
		"v=spf1 other.example -all":                                       "use include:other.example",
		"v=spf1 ip4:2001:db8::1 -all":                                     "use ip6:",
		"v=spf1 ip4:192.0.2.0/33 -all":                                    "0 to 32",
		"v=spf1 ip4=192.0.2.1 -all":                                       "use ip4:192.0.2.1",
		"v=spf1 include=other.example -all":                               "use include:other.example",
		"v=spf1 include:https://other.example -all":                       "use other.example",
		"v=spf1 include:other -all":                                       "a fully qualified domain",
		"v=spf1 a:other.example/40 -all":                                  "/24",
		"v=spf1 --all":                                                    "only one qualifier",
		"v=spf1 all:x":                                                    "no value",
		"v=spf1 exists:%d.other.example -all":                             "%{d}",
		"v=spf1 redirect=a.example redirect=b.example":                    "twice",
		"v=spf1 ip4:192.0.2.1, ip4:192.0.2.2 -all":                        "an IP address is required",
		"v=spf1 " + strings.Repeat("include:other.example ", 11) + "-all": "DNS lookups",
		"v=spf1 ip4:192.0.2.1\u00a0-all":                                  "ASCII",
	} {
		if err := checkMailTXT(mustParseName(t, "a.test"), text); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("checkMailTXT(%q) = %v, want an error containing %q", text, err, wantErr)
		}
	}
}
