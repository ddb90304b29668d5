package cluster

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/keys"
)

// signerWithToken returns a signer with the given token and an address derived from it.
func signerWithToken(token string) keyusage.Signer {
	sum := sha256.Sum256([]byte(token))
	return keyusage.SignerFromAddr(token, netip.AddrFrom4([4]byte{10, sum[0], sum[1], sum[2]}))
}

func signerTokens(list []keyusage.Signer) string {
	var ids []string
	for _, s := range list {
		ids = append(ids, s.TokenID)
	}
	return strings.Join(ids, " ")
}

func numberedSigner(n int) keyusage.Signer {
	return keyusage.SignerFromAddr("mta", netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", n)))
}

// Three signers share one token. The first fetches the new key immediately, but the old key stays
// valid while the others use it. The third has a name, so it counts as switched only when it
// reports that. A dead signer delays the revocation by at most ten minutes.
func TestEmergencyRevocationWaitsForEachSigner(t *testing.T) {
	for _, allSwitch := range []bool{true, false} {
		t.Run(fmt.Sprintf("all switch: %t", allSwitch), func(t *testing.T) {
			c := newTestCluster(t, 3)
			clock := c.useSharedClock()
			c.useShortRejectionBackoff()
			c.startAll()
			leader := c.waitForLeader()
			seedPlatform(t, leader)
			id := addDomain(t, leader, "send.customer.test.")
			c.waitForKeyRing("a confirmed standby", leader, id, func(r keys.Ring) bool {
				k, ok := r.StandbyKey(keys.RSA2048)
				return ok && k.ServedByAllAt > 0
			})
			clock.advance(2 * day) // keys fetched before the nodes started have expired from signers' caches
			nodes := []*Node{c.nodes["node-1"], c.nodes["node-2"], c.nodes["node-3"]}
			named := keyusage.Signer{TokenID: "mta", Name: "mx-3"}
			for i, s := range []keyusage.Signer{numberedSigner(1), numberedSigner(2), named} {
				nodes[i].KeyUsage.RecordDelivery(id, 1, s)
			}
			clock.advance(time.Minute)
			c.waitAllApplied(addTenant(t, leader, "later"))
			_, index := mustCommit(t, leader, state.RotateKeys{Domain: id, To: state.RotateEmergency, OldKeyAction: keys.ActionRevokeAfterSignersSwitch})
			c.waitAllApplied(index)
			nodes[0].KeyUsage.RecordDelivery(id, 2, numberedSigner(1))
			wantBlockedBy := func(want string) {
				t.Helper()
				for range 3 {
					// The leader polls repeatedly.
					leader.fsm.notifyChanged()
					use := leader.KeyUsage.DomainKeyReports(timeoutContext(t, testTimeout), id, 1)[1]
					var onOldKey []string
					for _, s := range use.SignersOnOldKey(86400, clock.now().Unix()) {
						onOldKey = append(onOldKey, cmp.Or(s.Signer.Name, s.Signer.AddressString()))
					}
					if got := strings.Join(onOldKey, " "); got != want {
						t.Fatalf("signers on the old key = %q, want %q", got, want)
					}
				}
				if k, _ := keyRing(t, leader, id).KeyByID(1); k.Stage != keys.Retired {
					t.Fatalf("old key is %s while %s sign with it, want retired", k.Stage, want)
				}
			}
			wantBlockedBy("192.0.2.2 mx-3")
			nodes[0].KeyUsage.RecordDelivery(id, 2, numberedSigner(2)) // from a different node than before
			wantBlockedBy("mx-3")
			nodes[1].KeyUsage.RecordDelivery(id, 2, named) // it has the new key but has not reloaded
			wantBlockedBy("mx-3")
			if allSwitch {
				nodes[1].KeyUsage.RecordSignerDroppedKey(id, 1, named)
			} else {
				clock.advance(keys.DefaultPolicy().EmergencyTimeout - 61*time.Second)
				wantBlockedBy("mx-3")
				clock.advance(2 * time.Minute)
			}
			eventually(t, "the revocation", func() bool {
				k, _ := keyRing(t, leader, id).KeyByID(1)
				return k.Stage == keys.Revoked
			})
		})
	}
}
