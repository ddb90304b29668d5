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

// mtaOf is a signer with a token and an address of its own.
func mtaOf(token string) keyusage.Signer {
	sum := sha256.Sum256([]byte(token))
	return keyusage.SignerFromAddr(token, netip.AddrFrom4([4]byte{10, sum[0], sum[1], sum[2]}))
}

func tokensOf(list []keyusage.Signer) string {
	var ids []string
	for _, s := range list {
		ids = append(ids, s.Token)
	}
	return strings.Join(ids, " ")
}

func mta(n int) keyusage.Signer {
	return keyusage.SignerFromAddr("mta", netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", n)))
}

// TestEmergencyWaitsForEachMailServerOfAToken: three share one access token. One has the
// new key at once, and what the others sign with the old one is still valid. The third has a name, so that
// it counts by its word. A dead one keeps a stolen key alive for ten minutes at most.
func TestEmergencyWaitsForEachMailServerOfAToken(t *testing.T) {
	for _, all := range []bool{true, false} {
		t.Run(fmt.Sprintf("all use it: %t", all), func(t *testing.T) {
			c := newTestCluster(t, 3)
			clock := c.withClock()
			c.restsShort()
			c.startAll()
			leader := c.leader()
			seed(t, leader)
			id := claim(t, leader, "send.customer.test.")
			c.waitRing("a confirmed standby", leader, id, func(r keys.Ring) bool {
				k, ok := r.StandbyKey(keys.RSA2048)
				return ok && k.ConfirmedAt > 0
			})
			c.trusted(leader)
			clock.add(2 * day) // what nodes saw before they started no signer holds any more
			nodes := []*Node{c.nodes["node-1"], c.nodes["node-2"], c.nodes["node-3"]}
			named := keyusage.Signer{Token: "mta", Name: "mx-3"}
			for i, s := range []keyusage.Signer{mta(1), mta(2), named} {
				nodes[i].KeyUsage.RecordDelivery(id, 1, s)
			}
			clock.add(time.Minute)
			c.waitAll(write(t, leader, "later"))
			_, index := settle(t, leader, state.RotateKeys{Domain: id, To: state.RotateEmergency, OldKeyAction: keys.ActionRevokeWhenSwitched})
			c.waitAll(index)
			nodes[0].KeyUsage.RecordDelivery(id, 2, mta(1))
			held := func(by string) {
				t.Helper()
				for range 3 { // the leader asks again and again
					leader.fsm.announce()
					use := leader.KeyUsage.DomainKeyReports(within(t, ample), id, 1)[1]
					var on []string
					for _, s := range use.SignersOnOldKey(86400, clock.now().Unix()) {
						on = append(on, cmp.Or(s.Signer.Name, s.Signer.AddressString()))
					}
					if got := strings.Join(on, " "); got != by {
						t.Fatalf("on the old key: %q, want %q", got, by)
					}
				}
				if k, _ := ring(t, leader, id).KeyByID(1); k.Stage != keys.Retired {
					t.Fatalf("the old key is %s while %s sign with it", k.Stage, by)
				}
			}
			held("192.0.2.2 mx-3")
			nodes[0].KeyUsage.RecordDelivery(id, 2, mta(2)) // from another node than before
			held("mx-3")
			nodes[1].KeyUsage.RecordDelivery(id, 2, named) // it has the new key, and has not reloaded
			held("mx-3")
			if all {
				nodes[1].KeyUsage.RecordKeyDropped(id, 1, named)
			} else {
				clock.add(keys.DefaultPolicy().EmergencyTimeout - 61*time.Second)
				held("mx-3")
				clock.add(2 * time.Minute)
			}
			eventually(t, "the revocation", func() bool {
				k, _ := ring(t, leader, id).KeyByID(1)
				return k.Stage == keys.Revoked
			})
		})
	}
}
