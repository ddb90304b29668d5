package leader

import (
	"testing"
	"time"

	"authd/state"
	"authd/zone/dnsdata"
)

// A customer opens a second account, and does various things with the records of the first.
func TestVerificationChecksOtherDomainsOfName(t *testing.T) {
	for _, tt := range []struct {
		oldRecords         string
		oldSigns, oldSends bool
	}{
		{"kept", true, true},
		{"removed", false, true},
		{"pointed to a claim", false, true},
		{"pointed to the new domain", false, false},
	} {
		t.Run(tt.oldRecords, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				add := func(tenant string, isVerified bool) *state.Domain {
					ids := tc.addNamedDomains(tenant, 1, isVerified, func(int) string { return "shop.test." })
					return tc.domain(ids[0])
				}
				old, claim := add("trial", true), add("stranger", false)
				tc.startTerm()
				time.Sleep(20*time.Minute + time.Second/2)
				paid := add("paid", true)
				tc.customerDNS.locked(func() {
					for i, r := range old.CustomerRecords() {
						target, ok := map[string]dnsdata.Name{
							"kept":                      r.Target,
							"pointed to a claim":        claim.CustomerRecords()[i].Target,
							"pointed to the new domain": paid.CustomerRecords()[i].Target,
						}[tt.oldRecords]
						if tc.customerDNS.cnameTargetByName[r.Owner] = target; !ok {
							delete(tc.customerDNS.cnameTargetByName, r.Owner)
						}
					}
				})
				time.Sleep(2 * time.Second)
				signer := tc.State().ChooseDomain(old.Name, state.AllDomainsFilter()).Signer
				if (signer.ID == old.ID) != tt.oldSigns || tc.canSend(old.ID) != tt.oldSends {
					t.Errorf("%s signs, and the old domain can send: %t; want %+v",
						signer.Tenant, tc.canSend(old.ID), tt)
				}
			})
		})
	}
}
