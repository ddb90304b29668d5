package dnsdata

import (
	"strings"
	"testing"
)

var sha256Hex = strings.Repeat("ab", 32)

// Records that resolvers consider malformed, or that their consumers cannot use, are rejected with
// advice on how to correct them.
func TestParseRRsetRejectsUnusableRecords(t *testing.T) {
	for _, c := range []struct{ kind, value, wantErr string }{
		// Service parameters (RFC 9460).
		{"HTTPS", "1 . no-default-alpn", "add alpn"},
		{"HTTPS", "1 . mandatory=alpn", "alpn, which is missing"},
		{"HTTPS", "1 . mandatory=mandatory,alpn alpn=h2", "lists itself"},
		{"HTTPS", `1 . alpn=""`, "one protocol"},
		{"HTTPS", "0 . alpn=h2", "AliasMode"},
		{"HTTPS", "1 192.0.2.1 alpn=h2", "expected a host name, not an IP address"},
		{"SVCB", "1 . ipv4hint=2001:db8::1", "expected a value such as"},
		{"TYPE64", `\# 10 000100000300020101bb`, "truncated"},
		{"TYPE64", `\# 8 0001000003000101`, "port="},
		{"TYPE64", `\# 11 00010000030000000100`, "data length is 10"},
		{"TYPE65", `\# 7 00010000ffff00`, "truncated"},
		{"HTTPS", "1 . alpn=h2 key667=x", "not supported by all name servers"},

		{"CAA", `0 issue-wild "ca.example"`, "letters and digits"},
		{"CAA", `0 iodefiodefiodefi "x"`, "1 to 15 letters"}, // rejected by NSD
		{"CAA", `0 tbs "a\\b"`, "expected a value such as"},  // rejected by PowerDNS
		{"CAA", `0 issue "https://ca.example/"`, "use ca.example"},
		{"CAA", `0 issue "ca.example, other.example"`, "one CA"},
		{"CAA", `0 iodef "security@customer.example"`, "mailto:"},
		{"TYPE257", `\# 2 0000`, "letters and digits"},
		{"TYPE257", `\# 1 00`, "too short"},

		{"DS", "1 13 2 ABCD", "32 bytes"},
		{"TLSA", "3 1 1 abcd", "32 bytes"},
		{"TLSA", "4 1 1 " + sha256Hex, "usage"},

		// Invalid target names.
		{"MX", "10 192.0.2.25", "expected a host name, not an IP address"},
		{"MX", "10 2001:db8::25", "expected a host name, not an IP address"},
		{"MX", "10 [192.0.2.25]", "expected a host name, not an IP address"},
		{"MX", "10 mx1.other.example:25", "use mx1.other.example"},
		{"MX", "10 .", "use 0 ."},
		{"MX", "mx1.other.example.", "10 mx1.other.example."},
		{"MX", "10 mx1.other.example,", "not allowed in a host name"},
		{"CNAME", "192.0.2.1", "expected a host name, not an IP address"},
		{"CNAME", "https://edge.other.example/", "use edge.other.example"},
		{"CNAME", "edge.other.example/path", "use edge.other.example"},
		{"CNAME", "edge.other.example:443", "use edge.other.example"},
		{"CNAME", "münchen.example", "xn--mnchen-3ya.example"},
		{"CNAME", "info@other.example", "use other.example"},
		{"CNAME", "a.test.", "points to itself"},
		{"CNAME", ".", "root"},
		{"NS", "192.0.2.53", "expected a host name, not an IP address"},
		{"NS", ".", "root"},
		{"SRV", "0 0 5060 192.0.2.1", "expected a host name, not an IP address"},
		{"SRV", "0 0 5060 sip:other.example", "not allowed in a host name"},
		{"PTR", "192.0.2.1", "expected a host name, not an IP address"},

		{"A", "2001:db8::1", "AAAA record"},
		{"A", "www.other.example", "CNAME record"},
		{"A", "192.0.2.1/24", "not an IP address"},
		{"A", "192.0.2.1:80", "not an IP address"},
		{"AAAA", "192.0.2.1", "an A record"},
		{"AAAA", "::ffff:192.0.2.1", "A record with 192.0.2.1"},

		// Unsupported types.
		{"SPF", `"v=spf1 -all"`, "TXT record"},
		{"NAPTR", `100 10 "u" "E2U+sip" "!a!b!" .`, "authd supports only A, AAAA"},
		{"TYPE66", `\# 1 00`, "authd supports only A, AAAA"},
		{"SOA", "a. b. 1 2 3 4 5", "managed"},
	} {
		kind, err := ParseType(c.kind)
		if err != nil {
			t.Fatal(err)
		}
		s, err := ParseRRset(mustParseName(t, "a.test"), kind, 300, []string{c.value})
		if err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("ParseRRset(%s %s) = %v, %v; want an error containing %q", c.kind, c.value, s.Data, err, c.wantErr)
		}
	}
}

// Records that are each valid alone can be invalid in one RRset.
func TestParseRRsetRejectsConflictingRecords(t *testing.T) {
	for _, c := range []struct {
		owner   string
		kind    Type
		values  []string
		wantErr string
	}{
		{"a.test", TypeMX, []string{"0 .", "10 mx.other.example."}, "cannot be combined"},
		{"a.test", TypeTXT, []string{"v=spf1 -all", "v=spf1 ip4:192.0.2.1 -all"}, "only one SPF record"},
		{"_dmarc.test", TypeTXT, []string{"v=DMARC1; p=none", "v=DMARC1; p=reject"}, "multiple DMARC policies"},
	} {
		_, err := ParseRRset(mustParseName(t, c.owner), c.kind, 300, c.values)
		if err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("ParseRRset(%s %s %q) error = %v, want one containing %q",
				c.owner, c.kind, c.values, err, c.wantErr)
		}
		for _, value := range c.values {
			if _, err := ParseRRset(mustParseName(t, c.owner), c.kind, 300, []string{value}); err != nil {
				t.Errorf("ParseRRset(%s %s %q) error = %v, want nil", c.owner, c.kind, value, err)
			}
		}
	}
}
