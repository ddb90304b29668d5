package zone

import (
	"slices"
	"testing"
)

// RFC 2308, section 3: "The TTL of this record is set from the minimum of the MINIMUM field of the
// SOA record and the TTL of the SOA itself". This applies to NXDOMAIN and NODATA, in delegated and
// platform zones.
func TestRFC2308NegativeAnswerTTL(t *testing.T) {
	r := NewResponder(newTestIndex(t, delegatedPlan(t, "example.test", testDomainID), cnamePlan(t, otherDomainID)), "")
	const delegatedSOA = "authority example.test. 300 SOA " + testDomainID + ".ns1.p.example. hostmaster.p.example. 105 7200 1800 1209600 300"
	const platformSOA = "authority p.example. 300 SOA ns1.p.example. hostmaster.p.example. 7 7200 1800 1209600 300"
	for question, want := range map[string][]string{
		"nothing.example.test":              {"reply NXDOMAIN aa", delegatedSOA},
		"bounce.example.test":               {"reply NOERROR aa", delegatedSOA},
		"nothing.p.example":                 {"reply NXDOMAIN aa", platformSOA},
		otherDomainID + ".bounce.p.example": {"reply NOERROR aa", platformSOA},
	} {
		if got := sortedReplyLines(t, r, mustParseName(t, question), TypeA); !slices.Equal(got, want) {
			t.Errorf("%s A: reply = %q, want %q", question, got, want)
		}
	}
}
