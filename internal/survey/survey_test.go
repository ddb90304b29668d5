package survey

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"

	"github.com/miekg/dns"

	"authd/internal/importfile"
	"authd/keys/keystest"
	"authd/zone"
)

// configWithResolver returns a Config whose resolver calls answer to fill in each response.
func configWithResolver(answer func(name string, m *dns.Msg) error) (c Config) {
	c.Resolvers = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.53:53")}
	c.prober.Exchange = func(_ context.Context, _ string, q *dns.Msg, _ netip.AddrPort) (*dns.Msg, error) {
		m := new(dns.Msg).SetReply(q)
		m.RecursionAvailable = true
		return m, answer(q.Question[0].Name, m)
	}
	return c
}

func newCustomer(t *testing.T, tenant, domain string, selectors ...string) importfile.Customer {
	t.Helper()
	n, err := zone.ParseHost(domain)
	if err != nil {
		t.Fatal(err)
	}
	return importfile.Customer{Tenant: tenant, Domain: n, Selectors: selectors}
}

// A failed lookup must not count as a missing key, even if only one of a customer's selectors
// failed.
func TestFailedLookupIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := configWithResolver(func(name string, m *dns.Msg) error {
			switch {
			case strings.HasPrefix(name, "silent."):
				return errors.New("no answer")
			case strings.HasPrefix(name, "broken."):
				m.Rcode = dns.RcodeServerFailure
			case strings.HasPrefix(name, "referred."): // a referral, as from a non-recursive server
				m.Ns = []dns.RR{&dns.NS{Hdr: dns.RR_Header{Name: "example.", Rrtype: dns.TypeNS, Class: dns.ClassINET}, Ns: "ns.example."}}
			case name != ".":
				m.Rcode = dns.RcodeNameError
			}
			return nil
		})
		report, err := Run(t.Context(), c, []importfile.Customer{
			newCustomer(t, "a", "a.example", "silent"), newCustomer(t, "b", "b.example", "broken"), newCustomer(t, "c", "c.example", "s1", "silent"), newCustomer(t, "d", "d.example", "s1", "s2"),
			newCustomer(t, "e", "e.example", "referred"),
		})
		if err != nil || report.OutcomeCounts[OutcomeUnknown] != 4 || report.OutcomeCounts[OutcomeNoKey] != 1 || report.Customers[3].Kind != KindNone {
			t.Errorf("Run() = %+v, %v, want 4 unknown customers and d.example without a key", report, err)
		}
		if report, err := Run(t.Context(), c, []importfile.Customer{newCustomer(t, "d", "d.example", "s1"), newCustomer(t, "f", "f.example", "s1")}); err == nil {
			t.Errorf("Run() = %+v with a resolver that denies all names, want an error", report)
		}
	})
}

// With a wrong resolver address, Run must fail at once instead of timing out for every customer.
func TestRunFailsEarlyWithoutResolver(t *testing.T) {
	for name, answer := range map[string]func(m *dns.Msg) error{
		"unresponsive": func(*dns.Msg) error { return errors.New("no answer") },
		"refuses":      func(m *dns.Msg) error { m.Rcode = dns.RcodeRefused; return nil },
	} {
		c := configWithResolver(func(qname string, m *dns.Msg) error {
			if qname != "." {
				t.Errorf("%s: unexpected query for %s, want only the root", name, qname)
			}
			return answer(m)
		})
		if report, err := Run(t.Context(), c, []importfile.Customer{newCustomer(t, "a", "a.example", "s1")}); err == nil {
			t.Errorf("%s: Run() = %+v, want an error", name, report)
		}
	}
}

// Customers who share a key stay on the list, even if their CNAME records all point to one name.
func TestImportListOmitsCustomersWithoutPrivateKey(t *testing.T) {
	files, err := FindKeyFiles(fstest.MapFS{
		"a/mk1.private": {Data: keystest.Pair(1).PKCS8()}, "b.pem": {Data: keystest.Pair(2).PKCS8()}, "mk1.txt": {Data: []byte("mk1._domainkey IN TXT")},
	}, "/keys")
	if err != nil || len(files) != 2 {
		t.Fatalf("FindKeyFiles() = %v, %v, want 2 files", files, err)
	}
	c := configWithResolver(func(name string, m *dns.Msg) error {
		pair := map[byte]int{'a': 1, 'b': 2, 'c': 3}[name[0]]
		if pair == 0 {
			return nil
		}
		if pair == 2 {
			m.Answer = []dns.RR{&dns.CNAME{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET}, Target: "b1.helpdesk.test."}}
			name = "b1.helpdesk.test."
		}
		text := keystest.Pair(pair).Payload()
		m.Answer = append(m.Answer, &dns.TXT{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeTXT, Class: dns.ClassINET}, Txt: []string{text[:200], text[200:]}})
		return nil
	})
	report, err := Run(t.Context(), c, []importfile.Customer{
		newCustomer(t, "acme", "one.example", "a1"), newCustomer(t, "acme", "two.example", "a1"), newCustomer(t, "globex", "globex.example", "b1"), newCustomer(t, "hooli", "hooli.example", "b1"),
		newCustomer(t, "initech", "initech.example", "c1"),
	})
	if err != nil {
		t.Fatal(err)
	}
	const want = "tenant,domain,mode,cname_targets,key_file,selector\n" +
		"acme,one.example,cname,a1;a1-2,/keys/a/mk1.private,a1\nacme,two.example,cname,a1;a1-2,/keys/a/mk1.private,a1\n" +
		"globex,globex.example,cname,b1;b1-2,/keys/b.pem,b1\nhooli,hooli.example,cname,b1;b1-2,/keys/b.pem,b1\n"
	if list := report.ImportCSV(files, TargetPattern{}); string(list) != want {
		t.Errorf("ImportCSV() =\n%s\nwant:\n%s", list, want)
	}
	for i, want := range []string{"", "", "", "", "not in the directory"} {
		if got := report.Customers[i].ExclusionReason; !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: ExclusionReason = %q, want %q", report.Customers[i].Domain, got, want)
		}
	}
}

func TestReplacedSelectors(t *testing.T) {
	key := keystest.Pair(1).Payload()
	records := map[string][]string{"active": {key}, "old": {key}, "several": {"other", key}, "revoked": {"v=DKIM1; p="}}
	config := configWithResolver(func(name string, m *dns.Msg) error {
		selector, _, ok := strings.Cut(name, "._domainkey.")
		if !ok {
			return nil
		}
		target := selector + ".a.old.test."
		m.Answer = []dns.RR{&dns.CNAME{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET}, Target: target}}
		for _, text := range records[selector] {
			m.Answer = append(m.Answer, &dns.TXT{Hdr: dns.RR_Header{Name: target, Rrtype: dns.TypeTXT, Class: dns.ClassINET}, Txt: []string{text[:len(text)/2], text[len(text)/2:]}})
		}
		return nil
	})
	for selectors, want := range map[string]string{"active old": "old", "active several": "several", "several active": "several", "active revoked": ""} {
		report, err := Run(t.Context(), config, []importfile.Customer{newCustomer(t, "a", "a.example", strings.Fields(selectors)...)})
		if err != nil {
			t.Fatal(err)
		}
		report.Classify(nil, TargetPattern{"{selector}.{tenant}.old.test"})
		if c := report.Customers[0]; strings.Join(c.ReplacedSelectors, " ") != want || (c.Outcome == OutcomeNothingToDo) != (want == "") {
			t.Errorf("%s: ReplacedSelectors = %q with the outcome %s, want %q", selectors, c.ReplacedSelectors, c.Outcome, want)
		}
	}
}
