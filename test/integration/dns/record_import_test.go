package dns

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// allRecordTypesZoneFile has every type that authd serves. Its SOA record has authd's negative TTL.
var allRecordTypesZoneFile = `$TTL 1h
@            SOA   ns.elsewhere.example. hostmaster 1 7200 1800 1209600 300
             NS    ns.elsewhere.example.
             NS    ns2.elsewhere.example.
             A     192.0.2.1
             MX    10 mail
             MX    20 mx.elsewhere.example.
             TXT   "v=spf1 mx -all"
             TXT   "site-verification=1"
             CAA   0 issue "ca.example; account=1"
             HTTPS 1 . alpn=h2,h3 port=8443 ipv4hint=192.0.2.1
mail      60 A     192.0.2.25
          1d AAAA  2001:db8::25
MixedCase    A     192.0.2.2
www          CNAME @
chain        CNAME www
away         CNAME www.elsewhere.example.
dangling     CNAME missing
to-wild      CNAME anything.wild
*.wild       A     192.0.2.3
             TXT   "wildcard"
host.wild    AAAA  2001:db8::3
*.aliases    CNAME mail
a.b.c.empty  A     192.0.2.4
no-mail      MX    0 .
_sip._tcp    SRV   0 5 5060 mail
_25._tcp.mail TLSA 3 1 1 ` + strings.Repeat("0123456789abcdef", 4) + `
_dns         SVCB  1 mail alpn=dot
pointer      PTR   mail
generic      TYPE1 \# 4 c0000205
child        NS    ns.child
             DS    12345 13 2 ` + strings.Repeat("fedcba9876543210", 4) + `
ns.child     A     192.0.2.6
dot\.ted     TXT   "a dot in a label"
sp\032ace    TXT   "a space in a label"
\200\$\;+a*b TXT   "other octets in a label"
escapes      TXT   "quote \" backslash \\ semicolon ; tab \009 high \200\255" "(two)" " "
empty-text   TXT   ""
unquoted     TXT   two words
long         TXT   ( ` + strings.Repeat(`"`+strings.Repeat("x", 255)+"\"\n", 8) + ` "end" )
$GENERATE 1-3 host-$ 600 A 198.51.100.$
`

// TestImportedZoneAnswersLikeBIND imports each of BIND's three exports of a zone, and compares
// authd's answers with those of named.
func TestImportedZoneAnswersLikeBIND(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	source := l.WriteFile("source.zone", allRecordTypesZoneFile)
	styles := []string{"full", "relative", "axfr"}
	var config strings.Builder
	for _, style := range styles {
		fmt.Fprintf(&config, "zone \"%s.test\" { type primary; file %q; notify no; allow-transfer { any; }; };\n",
			style, source)
	}
	named := l.StartSecondary("bind", "192.0.2.62", config.String())
	c := testbed.StartCluster(l, testbed.Build(l, ""))

	for _, style := range styles {
		apex := style + ".test"
		l.Eventually(testbed.Timeout, "named answering for "+apex, func() error {
			_, err := testnet.QuerySerial(named.Address+":53", apex)
			return err
		})
		transfer := l.Run("dig", "@"+named.Address, apex, "AXFR")
		export := l.WriteFile(apex+".txt", transfer)
		skipped := 4 // A transfer has the SOA record twice.
		if style != "axfr" {
			l.Run("named-compilezone", "-i", "local", "-k", "ignore", "-s", style, "-o", export, apex, source)
			skipped = 3
		}
		if out, err := c.TryCLI(1, "zone", "add", apex, "--no-used-for-new-domains"); err != nil {
			t.Fatalf("authd zone add %s: %v\n%s", apex, err, out)
		}
		out, err := c.TryCLI(1, "record", "import", apex, export, "--wait")
		if err != nil || strings.Count(out, "skipped") != skipped {
			t.Fatalf("authd record import %s = %v, want success with %d notes\n%s", apex, err, skipped, out)
		}

		names, types := queryNamesAndTypes(t, apex+".", transfer)
		for _, name := range names {
			for _, qtype := range types {
				if name == apex+"." && qtype == dns.TypeNS {
					continue // authd serves its own apex NS records
				}
				got := queryNormalizedReply(t, c.DNSAddr(1), name, qtype)
				want := queryNormalizedReply(t, named.Address+":53", name, qtype)
				if got != want {
					t.Errorf("%s %s: authd answers\n%s\nwant\n%s", name, dns.Type(qtype), got, want)
				}
			}
		}
		t.Logf("%s: compared %d names and %d types", apex, len(names), len(types))
	}
}

// queryNamesAndTypes returns the owners in a zone transfer, their ancestors in the zone, and a
// made-up child of each. It also returns the types in the transfer except SOA, and one that is
// absent.
func queryNamesAndTypes(t *testing.T, apex, transfer string) ([]string, []uint16) {
	t.Helper()
	names := make(map[string]bool)
	types := map[uint16]bool{dns.TypeNAPTR: true}
	parser := dns.NewZoneParser(strings.NewReader(transfer), apex, "")
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		types[rr.Header().Rrtype] = true
		owner := rr.Header().Name
		for _, start := range dns.Split(owner) {
			if name := owner[start:]; dns.IsSubDomain(apex, name) {
				names[name] = true
				names["made-up."+name] = true
			}
		}
	}
	if parser.Err() != nil || len(names) < 60 {
		t.Fatalf("the transfer of %s yields %d names, %v, want at least 60", apex, len(names), parser.Err())
	}
	delete(types, dns.TypeSOA)
	return slices.Sorted(maps.Keys(names)), slices.Sorted(maps.Keys(types))
}

// queryNormalizedReply queries a server and formats the parts of the reply on which two servers
// must agree. It omits SOA data, the apex NS records and, except in referrals, the additional
// section.
func queryNormalizedReply(t *testing.T, server, name string, qtype uint16) string {
	t.Helper()
	r, err := testnet.Query(server, name, qtype)
	if err != nil {
		t.Fatalf("Query(%s, %s, %s): %v", server, name, dns.Type(qtype), err)
	}
	sections := map[string][]dns.RR{"answer": r.Answer, "authority": r.Ns}
	if !r.Authoritative {
		sections["additional"] = r.Extra
	}
	var lines []string
	for section, records := range sections {
		for _, rr := range records {
			h := rr.Header()
			h.Name = strings.ToLower(h.Name)
			switch {
			case h.Rrtype == dns.TypeOPT:
			case h.Rrtype == dns.TypeNS && dns.CountLabel(h.Name) == 2:
			case h.Rrtype == dns.TypeSOA:
				lines = append(lines, section+" "+h.String())
			default:
				lines = append(lines, section+" "+rr.String())
			}
		}
	}
	slices.Sort(lines)
	return fmt.Sprintf("%s aa=%t\n%s", dns.RcodeToString[r.Rcode], r.Authoritative, strings.Join(lines, "\n"))
}
