package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// newTwoCustomerDNS returns a fakeDNS in which customer 1 has CNAME records and customer 2 has a
// delegation.
func newTwoCustomerDNS(t *testing.T) (c *fakeDNS, cnameZone, delegatingZone *customerZone) {
	t.Helper()
	c = newFakeDNS(newScaledClock(100))
	var err error
	cnameZone, err = c.addCustomer(1, []apiRecord{
		{"k1._domainkey.c1.test", "CNAME", "k1.x.p-dns.test"},
		{"k2._domainkey.c1.test", "CNAME", "k2.x.p-dns.test"},
	})
	if err != nil {
		t.Fatal(err)
	}
	if delegatingZone, err = c.addCustomer(2, []apiRecord{{"send.c2.test", "NS", "ns1.x.p-dns.test"}}); err != nil {
		t.Fatal(err)
	}
	return c, cnameZone, delegatingZone
}

// summarizeReply queries f and returns the response code, AA flag and records of the reply on one
// line.
func (f *fakeDNS) summarizeReply(name string, qtype uint16, recurse bool) string {
	q := new(dns.Msg).SetQuestion(name, qtype)
	q.RecursionDesired = recurse
	m := f.buildReply(q)
	if m == nil {
		return "timeout"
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

func TestFakeDNSReplies(t *testing.T) {
	c, cnameZone, delegatingZone := newTwoCustomerDNS(t)
	checkReplies := func(phase string, wantByQuestion map[string]string) {
		t.Helper()
		for question, want := range wantByQuestion {
			qtype, name, _ := strings.Cut(question, " ")
			if got := c.summarizeReply(name, dns.StringToType[qtype], false); got != want {
				t.Errorf("%s: reply to %s = %q, want %q", phase, question, got, want)
			}
		}
	}
	checkReplies("intact", map[string]string{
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
	for question, want := range map[string]string{
		"NS c1.test.":            "NOERROR NS ns.c1.test.",
		"A ns.c1.test.":          "NOERROR A 198.18.1.1",
		"SOA .":                  "NOERROR SOA ns.test.",
		"NS _domainkey.c1.test.": "NXDOMAIN SOA ns.c1.test.",
	} {
		qtype, name, _ := strings.Cut(question, " ")
		if got := c.summarizeReply(name, dns.StringToType[qtype], true); got != want {
			t.Errorf("recursive reply to %s = %q, want %q", question, got, want)
		}
	}
	c.breakZone(cnameZone, []int{0}, false)
	c.breakZone(delegatingZone, []int{0}, true)
	checkReplies("broken records", map[string]string{
		"TXT k1._domainkey.c1.test.": "NXDOMAIN authority SOA ns.c1.test.",
		"TXT k2._domainkey.c1.test.": "NOERROR authority CNAME k2.x.p-dns.test.",
		"NS send.c2.test.":           "NOERROR NS ns.test.",
	})
	c.breakZone(cnameZone, nil, false)
	c.breakZone(delegatingZone, nil, true)
	checkReplies("failing servers",
		map[string]string{"TXT k2._domainkey.c1.test.": "timeout", "NS send.c2.test.": "SERVFAIL"})
	c.repairZone(cnameZone)
	c.repairZone(delegatingZone)
	checkReplies("repaired", map[string]string{
		"TXT k1._domainkey.c1.test.": "NOERROR authority CNAME k1.x.p-dns.test.",
		"NS send.c2.test.":           "NOERROR NS ns1.x.p-dns.test.",
	})
}

// A node may return a key without a DNS record, and not mark it as unverifiable, only until the
// detection timeout expires.
func TestCheckKeyPublishedDetectsMissingRecord(t *testing.T) {
	c, z, _ := newTwoCustomerDNS(t)
	for name, test := range map[string]struct {
		missing        []int
		ago, faultFree time.Duration
		unverifiable   bool
		want           customerDNSStats
	}{
		"record present": {nil, 0, 48 * time.Hour, false, customerDNSStats{verifiableKeyResponses: 1}},
		"other record missing": {[]int{1}, 48 * time.Hour, 48 * time.Hour,
			false, customerDNSStats{verifiableKeyResponses: 1}},
		"missing for an hour": {[]int{0}, time.Hour, 48 * time.Hour,
			false, customerDNSStats{recentlyMissingKeyResponses: 1}},
		"missing during a fault": {[]int{0}, 48 * time.Hour, 0,
			false, customerDNSStats{recentlyMissingKeyResponses: 1}},
		"missing for two days": {[]int{0}, 48 * time.Hour, 48 * time.Hour,
			false, customerDNSStats{unmarkedUnverifiableResponses: 1}},
		"marked unverifiable": {[]int{0}, 48 * time.Hour, 48 * time.Hour, true,
			customerDNSStats{markedUnverifiableResponses: 1, markedAfterDetectionDeadline: 1}},
	} {
		l := &lifecycleTest{
			clock:             c.clock,
			customerDNS:       c,
			statsByTransition: map[string]*transitionStats{},
			out:               t.Output(),
		}
		c.repairZone(z)
		c.breakZone(z, append([]int{}, test.missing...), false)
		for _, i := range test.missing {
			z.records[i].missingSince = c.clock.now().Add(-test.ago)
		}
		if test.faultFree > 0 {
			l.faultFreeSince = c.clock.now().Add(-test.faultFree)
		}
		l.checkKeyPublished(&watchedDomain{customer: z}, &node{}, []string{"k1"}, test.unverifiable, transitionNone)
		if l.dnsStats != test.want ||
			(l.statsByTransition[transitionNone] != nil) != (test.want.unmarkedUnverifiableResponses > 0) {
			t.Errorf("%s: stats = %+v, want %+v (and a failure only if unmarkedUnverifiableResponses > 0)",
				name, l.dnsStats, test.want)
		}
	}
}

func TestDomainStateMayBeLostOnlyAfterLongRecordOutage(t *testing.T) {
	c, z, _ := newTwoCustomerDNS(t)
	now := c.clock.now()
	for name, test := range map[string]struct {
		brokenAgo, repairedAgo time.Duration // 0 means never
		want                   bool
	}{
		"never broken":                  {0, 0, false},
		"broken for a day":              {24 * time.Hour, 0, false},
		"broken for over three days":    {73 * time.Hour, 0, true},
		"repaired an hour ago":          {100 * time.Hour, time.Hour, true},
		"repaired two days ago":         {200 * time.Hour, 48 * time.Hour, false},
		"repaired after a short outage": {30 * time.Hour, time.Hour, false},
	} {
		ago := func(d time.Duration) (at time.Time) {
			if d > 0 {
				at = now.Add(-d)
			}
			return at
		}
		z.allRecordsBrokenAt, z.repairedAt = ago(test.brokenAgo), ago(test.repairedAgo)
		l := &lifecycleTest{clock: c.clock, customerDNS: c, faultFreeSince: now.Add(-1000 * time.Hour)}
		if got := l.domainStateMayBeLost(z); got != test.want {
			t.Errorf("%s: domainStateMayBeLost() = %t, want %t", name, got, test.want)
		}
	}
}
