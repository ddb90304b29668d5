package dnsdata

import (
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

// mustParseName parses text as a name, and fails the test if it is invalid.
func mustParseName(t testing.TB, text string) Name {
	t.Helper()
	n, err := ParseName(text)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestParsedNamesAreLowercaseAndAbsolute(t *testing.T) {
	for text, want := range map[string]string{
		"Example.TEST":       "example.test.",
		"example.test.":      "example.test.",
		".":                  ".",
		`a\.b.test`:          `a\.b.test.`,
		`\000\255.test`:      `\000\255.test.`,
		`a\ b.test`:          `a\032b.test.`,
		`\065.test`:          "a.test.",
		"_dmarc.example":     "_dmarc.example.",
		"*.example":          "*.example.",
		`\"\;\(\).x`:         `\"\;\(\).x.`,
		"xn--mnchen-3ya.org": "xn--mnchen-3ya.org.",
	} {
		n, err := ParseName(text)
		if err != nil || n.String() != want {
			t.Errorf("ParseName(%q) = %q, %v; want %q", text, n, err, want)
		}
	}
}

func TestParseNameRejectsAndQuotesInvalidInput(t *testing.T) {
	long := strings.Repeat("a", 64)
	tooLong := strings.Repeat("abcdefg.", 32) // 256 bytes plus the root label
	for _, text := range []string{"", "a..b", ".a", "..", long + ".test", tooLong, `a\`, `a\1`, `a\25`, `a\256.b`} {
		n, err := ParseName(text)
		if err == nil {
			t.Errorf("ParseName(%q) = %q, want an error", text, n)
			continue
		}
		if !strings.Contains(err.Error(), QuoteInput(text)) {
			t.Errorf("ParseName(%q): error %q does not quote the input", text, err)
		}
	}
	if _, err := ParseName(strings.Repeat("a", 10000)); len(err.Error()) > 250 {
		t.Errorf("ParseName(long input) error has %d bytes, want at most 250", len(err.Error()))
	}
	if n, err := ParseName(strings.Repeat("abcdefg.", 31) + "abcde"); err != nil || len(n) != MaxNameLength {
		t.Errorf("ParseName(longest name) = %d bytes, %v; want 255 bytes", len(n), err)
	}
}

func TestParseHost(t *testing.T) {
	for _, text := range []string{"send.customer.example",
		"xn--mnchen-3ya.example", "_spf.a.example.", "a1.b2", "UPPER.example"} {
		if _, err := ParseHost(text); err != nil {
			t.Errorf("ParseHost(%q) error = %v, want nil", text, err)
		}
	}
	for text, remedy := range map[string]string{
		"example":                      "two labels",
		".":                            "two labels",
		"*.example.test":               "wildcard",
		"münchen.example":              "A-label",
		"-a.example":                   "hyphen",
		"a-.example":                   "hyphen",
		"a b.example":                  "not allowed",
		`a\.b.example`:                 "not allowed",
		"a..example":                   "empty label",
		"192.0.2.1":                    "address",
		"a.example/b":                  "use a.example",
		"2001:db8::1":                  "address",
		"a.example:443":                "use a.example",
		"info@a.example":               "use a.example",
		"a.example.\n":                 "not allowed",
		"https://u@a.example:8443/x?y": "use a.example",
		"a.example\x00.de":             "not allowed",
	} {
		if n, err := ParseHost(text); err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("ParseHost(%q) = %q, %v; want an error with %q", text, n, err, remedy)
		}
	}
}

func TestNameHierarchyMethods(t *testing.T) {
	zone := mustParseName(t, "customer.test")
	n := mustParseName(t, "a.b.customer.test")
	for _, apex := range []Name{n, zone, Root} {
		if !n.In(apex) {
			t.Errorf("%s: In(%s) = false, want true", n, apex)
		}
	}
	if zone.In(n) {
		t.Errorf("%s: In(%s) = true, want false", zone, n)
	}
	if mustParseName(t, "xcustomer.test").In(zone) {
		t.Error("xcustomer.test.In(customer.test) = true, want false")
	}
	// The end of this label has the same bytes as the wire format of "customer".
	if mustParseName(t, `y\008customer.test`).In(zone) {
		t.Error("In = true for a suffix that starts inside a label, want false")
	}
	for name, want := range map[Name]Name{n: mustParseName(t, "b.customer.test"), Root: Root} {
		if got := name.Parent(); got != want {
			t.Errorf("%s: Parent() = %s, want %s", name, got, want)
		}
	}
	for name, want := range map[Name]string{n: "a", Root: ""} {
		if got := name.FirstLabel(); got != want {
			t.Errorf("%s: FirstLabel() = %q, want %q", name, got, want)
		}
	}
	if n.NumLabels() != 4 || Root.NumLabels() != 0 {
		t.Errorf("NumLabels = %d for %s and %d for the root, want 4 and 0", n.NumLabels(), n, Root.NumLabels())
	}
	c, err := zone.Child("T", "dkim")
	if err != nil || c != mustParseName(t, "t.dkim.customer.test") {
		t.Errorf("Child(T, dkim) = %q, %v; want t.dkim.customer.test.", c, err)
	}
	if _, err := zone.Child(strings.Repeat("x", 64)); err == nil {
		t.Error("Child with a 64-byte label succeeded, want an error")
	}
	if _, err := zone.Child(""); err == nil {
		t.Error("Child with an empty label succeeded, want an error")
	}
	if _, err := mustParseName(t, strings.Repeat("abcdefg.", 31)).Child("abcdef"); err == nil {
		t.Error("Child with a 256-byte result succeeded, want an error")
	}
	if n.Host() != "a.b.customer.test" || Root.Host() != "." {
		t.Errorf("Host = %q, and %q for the root; want a.b.customer.test and .", n.Host(), Root.Host())
	}
}

// The names are the example from RFC 4034, section 6.1.
func TestSortKeyGivesCanonicalOrder(t *testing.T) {
	want := []string{"example.", "a.example.", "yljkjljk.a.example.", "z.a.example.", "zabc.a.example.",
		"z.example.", `\001.z.example.`, "*.z.example.", `\200.z.example.`}
	var names []Name
	for _, text := range want {
		names = append(names, mustParseName(t, text))
	}
	slices.Reverse(names)
	slices.SortFunc(names, func(a, b Name) int { return strings.Compare(a.SortKey(), b.SortKey()) })
	for i, n := range names {
		if n.String() != want[i] {
			t.Errorf("sorted[%d] = %s, want %s", i, n, want[i])
		}
	}
	a := mustParseName(t, `a\000b.test`).SortKey()
	b := mustParseName(t, `b.a.test`).SortKey()
	if strings.HasPrefix(a, mustParseName(t, "a.test").SortKey()) ||
		!strings.HasPrefix(b, mustParseName(t, "a.test").SortKey()) {
		t.Errorf("sort keys = %q, %q; want only the second to have the key of a.test as a prefix", a, b)
	}
}

func FuzzName(f *testing.F) {
	for _, text := range []string{"a.test", ".", `a\.b\000.test.`, `\255`, "..", "A.B.", `\\.\"`, "*._x"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		n, err := ParseName(text)
		if err != nil {
			return
		}
		if reparsed, err := ParseName(n.String()); err != nil || reparsed != n {
			t.Fatalf("ParseName(%q).String() = %q, which parses as %q, %v; want the same name",
				text, n.String(), reparsed, err)
		}
		if l := NameLength([]byte(n)); l != len(n) {
			t.Fatalf("ParseName(%q) = %q, want exactly one wire-format name", text, string(n))
		}
		buf := make([]byte, 300)
		end, err := dns.PackDomainName(n.String(), buf, 0, nil, false)
		if err != nil || string(buf[:end]) != string(n) {
			t.Fatalf("dns.PackDomainName(%q) = %q, %v; want the same bytes as ParseName", n.String(), buf[:end], err)
		}
		if !n.In(n.Parent()) || n != Root && n.Parent().In(n) {
			t.Fatalf("%q: In and Parent disagree", n)
		}
		if !strings.HasPrefix(n.SortKey(), n.Parent().SortKey()) {
			t.Fatalf("%q: SortKey does not have the parent's key as a prefix", n)
		}
	})
}

func TestSuffixesAgreeWithMiekg(t *testing.T) {
	names := []string{".", "test.", "b.test.", "a.b.test.", "xb.test.", `a\.b.test.`, `\001b.test.`, "b.example."}
	for _, name := range names {
		n := mustParseName(t, name)
		for _, apex := range names {
			var want []Name
			for _, start := range dns.Split(name) {
				if suffix := name[start:]; suffix != apex && dns.IsSubDomain(apex, suffix) {
					want = append(want, mustParseName(t, suffix))
				}
			}
			if got := slices.Collect(n.SuffixesBelow(mustParseName(t, apex))); !slices.Equal(got, want) {
				t.Errorf("%s: SuffixesBelow(%s) = %v, want %v", name, apex, got, want)
			}
			for _, suffix := range want {
				numLabels := dns.CountLabel(suffix.String())
				if got := n.Suffix(numLabels); got != suffix {
					t.Errorf("%s: Suffix(%d) = %s, want %s", name, numLabels, got, suffix)
				}
			}
		}
	}
}

// Each suffix has a label and is shorter than the last, so the iteration ends for any bytes.
func FuzzSuffixes(f *testing.F) {
	for _, wire := range []string{"", "\x00", "\x00\x00", "\x01", "\x03abc", "\x09abc", "\x01a\x01b\x00"} {
		f.Add(wire)
	}
	f.Fuzz(func(t *testing.T, wire string) {
		limit := len(wire)
		for suffix := range Name(wire).Suffixes() {
			if len(suffix) < 2 || len(suffix) > limit {
				t.Fatalf("Name(%q).Suffixes() yields %q, want 2 to %d bytes", wire, string(suffix), limit)
			}
			limit = len(suffix) - 1
		}
	})
}

func TestMalformedNameCanBePrinted(t *testing.T) {
	for _, n := range []Name{"\x03abc", "\x09abc", "abc", "\x01a\x05bc"} {
		if !strings.ContainsAny(n.String(), "abc") || !strings.ContainsAny(n.Host(), "abc") {
			t.Errorf("Name(%q): String = %q, Host = %q; want both to show its letters", string(n), n.String(), n.Host())
		}
	}
}

func TestParseNameLengthLimit(t *testing.T) {
	long := strings.Repeat(strings.Repeat("a", 49)+".", 5) // 250 bytes
	for tail, ok := range map[string]bool{"bbb": true, "bbbb": false} {
		n, err := ParseName(long + tail)
		if (err == nil) != ok || ok && len(n) != MaxNameLength {
			t.Errorf("ParseName(long + %q) = %d bytes, %v; want success = %t", tail, len(n), err, ok)
		}
	}
}

func TestParseMailDomainRejectsInvalidUTF8(t *testing.T) {
	for _, text := range []string{"\xff.example", "m\xfcller.example", "ü\xc3.example", "a.example\x80"} {
		if n, err := ParseMailDomain(text); err == nil {
			t.Errorf("ParseMailDomain(%q) = %s, want an error", text, n)
		}
	}
}

func TestOnlyPossibleUnicodeNamesAreConverted(t *testing.T) {
	label := strings.Repeat("\U00020000", 50) + "." // four bytes for each character
	if _, err := ParseMailDomain(strings.Repeat(label, 4) + "example"); err != nil {
		t.Errorf("ParseMailDomain of a long name = %v, want no error", err)
	}
	for _, text := range []string{strings.Repeat("一", 10000), strings.Repeat(label, 150) + "example"} {
		if got := toALabels(text); got != invalidPunycodePlaceholder {
			t.Errorf("toALabels of %d bytes = %.20q…, want no conversion", len(text), got)
		}
	}
}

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
		"www.other.example.": "outside", "https://www": "use www",
		"info@www": "use www", "www:80": "use www", "www/path": "use www",
		"www.": "outside", "bü cher": "(A-label) form",
		"www\x00": "not allowed in a name", "a;b": "not allowed in a name",
		`\119ww`: "needs no escape", "2001:db8::1": "an IP address",
		"a..b": "empty label", `a\`: "trailing backslash", "a*b": "entire first label",
	} {
		if n, err := ParseOwner(text, apex); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("ParseOwner(%q) = %s, %v; want an error containing %q", text, n, err, wantErr)
		}
	}
}

func TestParseHostInput(t *testing.T) {
	for _, text := range []string{"send.xn--bcher-kva.example", "Send.Bücher.example.",
		" send.bücher.example\u00a0", "\u200bsend.bücher.example",
		"https://send.bücher.example/login?from=x", "info@send.bücher.example",
		"Doe, Jane <j@send.bücher.example>", "j@send.bücher.example,", "J. Doe [Sales] <j@send.bücher.example>; ",
		"mailto:info@send.bücher.example", "send.bücher.example:443", "send.bücher.example/path"} {
		if n, err := ParseHostInput(text); err != nil || n.Host() != "send.xn--bcher-kva.example" {
			t.Errorf("ParseHostInput(%q) = %s, %v; want send.xn--bcher-kva.example", text, n.Host(), err)
		}
	}
	for text, wantErr := range map[string]string{
		"":                     "empty",
		"https://192.0.2.1/":   "expected a host name, not an IP address",
		"customer":             "two labels",
		"*.customer.example":   "wildcard",
		"a.example, b.example": "',' is not",
		"info@":                "'@'",
		"bü cher.example":      "(A-label) form",
		"a..example":           "empty label",
	} {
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
		if got := JoinTXTStrings(string(s.Data[0])); got != want {
			t.Errorf("ParseRRset(%q) has text %q, want %q", text, got, want)
		}
	}
}

func FuzzOwner(f *testing.F) {
	for _, seed := range []string{"@", "www", "*.a", `a\.`, `\052`, "https://a/b:1",
		"a@b", "[::1]", "bücher", "xn--a", "a/b", "0/25", "a:1", "://", "@@", "/"} {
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
		if CheckRecord(s.Owner, s.Type, data) != nil || CheckStoredRRset(s) != nil {
			return
		}
		reparsed, err := ParseRRset(s.Owner, s.Type, s.TTL, s.Values())
		if err != nil || string(reparsed.Data[0]) != string(data) {
			t.Fatalf("%s %x is formatted as %q, which parses as %x, %v; want the same data",
				s.Type, data, s.Values(), reparsed.Data, err)
		}
	})
}

func TestCheckDMARCPolicyRejectsInvalidPolicies(t *testing.T) {
	for text, wantErr := range map[string]string{
		" v=DMARC1; p=reject": "begin with v=DMARC1", "v=DMARC1 p=none": "begin with v=DMARC1",
		"v=DMARC2; p=none": "begin with v=DMARC1", "p=none": "begin with v=DMARC1",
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
		err := checkMailTXT(mustParseName(t, "a.test"), text)
		if err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("checkMailTXT(%q) = %v, want an error containing %q", text, err, wantErr)
		}
	}
}

func TestCheckMailDomainRejectsUnderscores(t *testing.T) {
	for text, wantErr := range map[string]string{
		"_domainkey.customer.example":        "DKIM keys of every service that sends as customer.example, and those keys would stop working: add customer.example instead",
		"_DomainKey.customer.example":        "DKIM keys",
		"google._domainkey.customer.example": "DKIM keys",
		"mail._domainkey.a.customer.example": "add a.customer.example instead",
		"_dmarc.customer.example":            "DMARC policy of customer.example",
		"_spf.customer.example":              "records about customer.example",
		"_mta-sts.customer.example":          "records about customer.example",
		"_acme-challenge.customer.example":   "records about customer.example",
		"_domainkey.example":                 "use the domain that sends the mail",
		"my_shop.customer.example":           "such as my-shop.customer.example",
		"send.my_shop.customer.example":      "such as send.my-shop.customer.example",
		"customer.example":                   "",
		"domainkey.customer.example":         "",
		"xn--bcher-kva.example":              "",
	} {
		n, err := ParseHost(text)
		if err != nil {
			t.Fatal(err)
		}
		if err := CheckMailDomain(n); (err == nil) != (wantErr == "") ||
			err != nil && !strings.Contains(err.Error(), wantErr) {
			t.Errorf("CheckMailDomain(%s) = %v, want error text %q", text, err, wantErr)
		}
	}
}
