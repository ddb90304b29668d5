package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// twoCustomers has customer 1 with aliases, and customer 2 with a delegation.
func twoCustomers(t *testing.T) (c *customersDNS, aliases, delegation *customer) {
	t.Helper()
	c = newCustomers(startTime(100))
	var err error
	if aliases, err = c.add(1, []recordView{{"k1._domainkey.c1.test", "CNAME", "k1.x.p-dns.test"}, {"k2._domainkey.c1.test", "CNAME", "k2.x.p-dns.test"}}); err != nil {
		t.Fatal(err)
	}
	if delegation, err = c.add(2, []recordView{{"send.c2.test", "NS", "ns1.x.p-dns.test"}}); err != nil {
		t.Fatal(err)
	}
	return c, aliases, delegation
}

// said is an answer in one line: how, and which records.
func (c *customersDNS) said(name string, kind uint16, recurse bool) string {
	q := new(dns.Msg).SetQuestion(name, kind)
	q.RecursionDesired = recurse
	m := c.reply(q)
	if m == nil {
		return "silent"
	}
	text := dns.RcodeToString[m.Rcode]
	if m.Authoritative {
		text += " authority"
	}
	for _, rr := range slices.Concat(m.Answer, m.Ns) {
		fields := strings.Fields(rr.String())
		text += " " + fields[3] + " " + fields[4]
	}
	return text
}

func TestCustomersDNSAnswersAsRealZonesDo(t *testing.T) {
	c, aliases, delegation := twoCustomers(t)
	want := func(when string, wanted map[string]string) {
		t.Helper()
		for question, want := range wanted {
			kind, name, _ := strings.Cut(question, " ")
			if got := c.said(name, dns.StringToType[kind], false); got != want {
				t.Errorf("%s: %s: %q, want %q", when, question, got, want)
			}
		}
	}
	want("all is there", map[string]string{
		"TXT k1._domainkey.c1.test.": "NOERROR authority CNAME k1.x.p-dns.test.",
		"TXT k9._domainkey.c1.test.": "NXDOMAIN authority SOA ns.c1.test.",
		"MX c1.test.":                "NOERROR authority MX 10",
		"AAAA c1.test.":              "NOERROR authority SOA ns.c1.test.",
		"NS send.c2.test.":           "NOERROR NS ns1.x.p-dns.test.",
		"SOA send.c2.test.":          "NOERROR NS ns1.x.p-dns.test.",
		"TXT below.send.c2.test.":    "NOERROR NS ns1.x.p-dns.test.",
		"DS send.c2.test.":           "NOERROR authority SOA ns.c2.test.",
		"NS p-dns.test.":             "NOERROR NS ns1.p-dns.test.",
	})
	for question, want := range map[string]string{"NS c1.test.": "NOERROR NS ns.c1.test.", "A ns.c1.test.": "NOERROR A 198.18.1.1", "SOA .": "NOERROR SOA ns.test.", "NS _domainkey.c1.test.": "NXDOMAIN SOA ns.c1.test."} {
		kind, name, _ := strings.Cut(question, " ")
		if got := c.said(name, dns.StringToType[kind], true); got != want {
			t.Errorf("the resolver: %s: %q, want %q", question, got, want)
		}
	}
	c.spoil(aliases, []int{0}, false)
	c.spoil(delegation, []int{0}, true)
	want("spoilt", map[string]string{
		"TXT k1._domainkey.c1.test.": "NXDOMAIN authority SOA ns.c1.test.",
		"TXT k2._domainkey.c1.test.": "NOERROR authority CNAME k2.x.p-dns.test.",
		"NS send.c2.test.":           "NOERROR NS ns.test.",
	})
	c.spoil(aliases, nil, false)
	c.spoil(delegation, nil, true)
	want("failing", map[string]string{"TXT k2._domainkey.c1.test.": "silent", "NS send.c2.test.": "SERVFAIL"})
	c.mend(aliases)
	c.mend(delegation)
	want("mended", map[string]string{"TXT k1._domainkey.c1.test.": "NOERROR authority CNAME k1.x.p-dns.test.", "NS send.c2.test.": "NOERROR NS ns1.x.p-dns.test."})
}

// Signers may get a key that receivers cannot find for as long as nobody can know it, and no longer.
func TestKeysWithoutARecordAreFound(t *testing.T) {
	c, z, _ := twoCustomers(t)
	for name, test := range map[string]struct {
		gone         []int
		ago, calm    time.Duration
		unverifiable bool
		want         dnsCounts
	}{
		"there":               {nil, 0, 48 * time.Hour, false, dnsCounts{found: 1}},
		"another is gone":     {[]int{1}, 48 * time.Hour, 48 * time.Hour, false, dnsCounts{found: 1}},
		"gone for an hour":    {[]int{0}, time.Hour, 48 * time.Hour, false, dnsCounts{recent: 1}},
		"the cluster is hurt": {[]int{0}, 48 * time.Hour, 0, false, dnsCounts{recent: 1}},
		"gone for two days":   {[]int{0}, 48 * time.Hour, 48 * time.Hour, false, dnsCounts{wrong: 1}},
		"marked":              {[]int{0}, 48 * time.Hour, 48 * time.Hour, true, dnsCounts{unverifiable: 1, due: 1}},
	} {
		l := &life{clock: c.clock, customers: c, table: map[string]*counts{}, out: t.Output()}
		c.mend(z)
		c.spoil(z, append([]int{}, test.gone...), false)
		for _, i := range test.gone {
			z.records[i].gone = c.clock.now().Add(-test.ago)
		}
		if test.calm > 0 {
			l.calm = c.clock.now().Add(-test.calm)
		}
		l.findable(&subject{customer: z}, &node{}, []string{"k1"}, test.unverifiable, atRest)
		if l.dns != test.want || (l.table[atRest] != nil) != (test.want.wrong > 0) {
			t.Errorf("%s: %+v, want %+v", name, l.dns, test.want)
		}
	}
}

func TestOnlyDomainsWithoutRecordsAreLost(t *testing.T) {
	c, z, _ := twoCustomers(t)
	now := c.clock.now()
	for name, test := range map[string]struct {
		emptied, mended time.Duration // before now; 0: never
		want            bool
	}{
		"never empty":       {0, 0, false},
		"empty for a day":   {24 * time.Hour, 0, false},
		"empty for long":    {73 * time.Hour, 0, true},
		"back since now":    {100 * time.Hour, time.Hour, true},
		"back for two days": {200 * time.Hour, 48 * time.Hour, false},
		"empty for a while": {30 * time.Hour, time.Hour, false},
	} {
		ago := func(d time.Duration) (at time.Time) {
			if d > 0 {
				at = now.Add(-d)
			}
			return at
		}
		z.emptied, z.mended = ago(test.emptied), ago(test.mended)
		l := &life{clock: c.clock, customers: c, calm: now.Add(-1000 * time.Hour)}
		if got := l.mayBeLost(z); got != test.want {
			t.Errorf("%s: %t, want %t", name, got, test.want)
		}
	}
}
