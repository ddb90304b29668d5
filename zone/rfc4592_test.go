package zone

import "testing"

// The zone and queries are those of RFC 4592, section 2.2.1, with a different apex.
func TestRFC4592WildcardExamples(t *testing.T) {
	const zone = "example.test"
	p := delegatedPlan(t, zone, testDomainID)
	p.Records = []RRset{
		mustRRset(t, "*."+zone, TypeTXT, 3600, "this is a wildcard"),
		mustRRset(t, "*."+zone, TypeMX, 3600, "10 host1."+zone+"."),
		mustRRset(t, "sub.*."+zone, TypeTXT, 3600, "this is not a wildcard"),
		mustRRset(t, "host1."+zone, TypeA, 3600, "192.0.2.1"),
		mustRRset(t, "_ssh._tcp.host1."+zone, TypeSRV, 3600, "0 5 22 host1."+zone+"."),
		mustRRset(t, "_ssh._tcp.host2."+zone, TypeSRV, 3600, "0 5 22 host1."+zone+"."),
		mustRRset(t, "subdel."+zone, TypeNS, 3600, "ns.elsewhere.test."),
	}
	idx := newTestIndex(t, p)
	for _, c := range []struct {
		qname   string
		qtype   Type
		outcome Outcome
		rfcText string
	}{
		{"host3", TypeMX, OutcomeFound, "the answer will be a \"host3.example. IN MX ...\""},
		{"host3", TypeA, OutcomeNoData, "the answer will reflect \"no error, but no data\" because there is no A RRSet at *.example."},
		{"foo.bar", TypeTXT, OutcomeFound, "the answer will be \"foo.bar.example. IN TXT ...\" because bar.example. does not exist, but the wildcard does"},
		{"host1", TypeMX, OutcomeNoData, "because host1.example. exists"},
		{"sub.*", TypeMX, OutcomeNoData, "because sub.*.example. exists"},
		{"_telnet._tcp.host1", TypeSRV, OutcomeNXDomain, "because _tcp.host1.example. exists (without data)"},
		{"host.subdel", TypeA, OutcomeReferral, "because subdel.example. exists (and is a zone cut)"},
		{"ghost.*", TypeMX, OutcomeNXDomain, "because *.example. exists"},
	} {
		q := newParsedQuery(t, c.qname+"."+zone, c.qtype)
		res := new(lookupResult)
		idx.lookup(q, res)
		if res.outcome != c.outcome {
			t.Errorf("%s %s: outcome %d, want %d: %s", c.qname, c.qtype, res.outcome, c.outcome, c.rfcText)
		}
	}
}

// RFC 4592, section 4.2, leaves NS records at a wildcard undefined, so [Render] rejects them.
func TestRFC4592WildcardNSIsRejected(t *testing.T) {
	p := delegatedPlan(t, "example.test", testDomainID)
	p.Records = []RRset{mustRRset(t, "*.example.test", TypeNS, 3600, "elsewhere.test.")}
	_, err := Render(p)
	checkErrorContains(t, "a wildcard NS", err, "wildcard")
}
