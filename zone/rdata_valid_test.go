package zone

import (
	"fmt"
	"strings"
	"testing"

	"authd/zone/dnsdata"
)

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
