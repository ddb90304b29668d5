package zone

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

// RFC 9471, section 3.1: "it MUST include all available glue records for the in-domain name servers
// in the additional section". [Render] rejects a delegation whose glue would exceed the lookup
// limits.
func TestRFC9471ReferralIncludesAllGlue(t *testing.T) {
	for _, c := range []struct {
		servers, labels int // labels is the number of labels in each server's name
		wantRejected    bool
	}{{1, 100, false}, {13, 5, false}, {maxAdditionalHosts, maxFollowedLabels / maxAdditionalHosts, false}, {maxAdditionalHosts, maxFollowedLabels/maxAdditionalHosts + 1, true}, {maxAdditionalHosts + 1, 5, true}} {
		p := delegatedPlan(t, "customer.test", testDomainID)
		var names []string
		for i := range c.servers {
			names = append(names, fmt.Sprintf("%sns%d.cut.customer.test", strings.Repeat("x.", c.labels-4), i))
			p.Records = append(p.Records, mustRRset(t, names[i], TypeA, 300, "192.0.2.1"), mustRRset(t, names[i], TypeAAAA, 300, "2001:db8::1"))
		}
		p.Records = append(p.Records, mustRRset(t, "cut.customer.test", TypeNS, 300, names...), mustRRset(t, "alias.customer.test", TypeCNAME, 300, strings.Repeat("y.", 110)+"cut.customer.test"))
		if _, err := Render(p); err != nil || c.wantRejected {
			if !c.wantRejected || err == nil || !strings.Contains(err.Error(), "at most") {
				t.Errorf("Render with %d name servers of %d labels: error = %v, want a limit error = %t", c.servers, c.labels, err, c.wantRejected)
			}
			continue
		}
		idx := newTestIndex(t, p)
		for _, name := range []string{"www.cut.customer.test.", "alias.customer.test."} {
			m := replyFromIndex(t, idx, packTestQuery(t, name, dns.TypeA), true)
			if len(m.Ns) != c.servers || len(m.Extra) != 2*c.servers || m.Truncated {
				t.Errorf("%s: referral to %d name servers of %d labels has %d addresses, TC %t; want two per server and no TC", name, c.servers, c.labels, len(m.Extra), m.Truncated)
			}
		}
	}
}
