package cluster

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/keys"
)

// Each node remembers the signers that contacted it, even after a restart.
func TestSignersGatheredFromAllNodes(t *testing.T) {
	c := newTestCluster(t, 3)
	clock := c.useSharedClock()
	c.startAll()
	leader, follower := c.waitForLeader(), c.follower()
	start := clock.now().Unix()
	mx1 := keyusage.Signer{TokenID: "t", Name: "mx1"}
	mx2 := signerWithToken("t")
	leader.KeyUsage.RecordSignerRequest(mx1, start-30)
	leader.KeyUsage.RecordDelivery(state.ID{1}, 1, mx2)
	clock.advance(time.Minute)
	follower.KeyUsage.RecordSignerRequest(mx1, 0)
	want := []keyusage.SignerStatus{{Signer: mx2, SignerActivity: keyusage.SignerActivity{LastSeenAt: start, FirstSeenAt: start}}, {Signer: mx1, SignerActivity: keyusage.SignerActivity{LastSeenAt: start + 60, KeyChangesSyncedAt: start - 30, FirstSeenAt: start}}}
	if got, unreachable := leader.KeyUsage.Signers(timeoutContext(t, testTimeout)); !slices.Equal(got, want) || len(unreachable) > 0 {
		t.Errorf("Signers() = %+v, unreachable %v, want %+v and none", got, unreachable, want)
	}
	id := follower.config.ID
	c.stop(id)
	got, unreachable := leader.KeyUsage.Signers(timeoutContext(t, testTimeout))
	if !slices.Equal(unreachable, []string{id}) || len(got) != 2 || got[1].LastSeenAt != start {
		t.Errorf("Signers() with %s down = %+v, unreachable %v, want the leader's two signers and that node", id, got, unreachable)
	}
	c.start(id)
	if got, _ := c.nodes[id].KeyUsage.Signers(timeoutContext(t, testTimeout)); !slices.Equal(got, want) {
		t.Errorf("Signers() after a restart = %+v, want %+v", got, want)
	}
}

// A signer is reported as an issue for as long as it may sign with a revoked key.
func TestSignerOnRevokedKeyIsReported(t *testing.T) {
	c := newTestCluster(t, 1)
	clock := c.useSharedClock()
	c.useShortRejectionBackoff()
	c.startAll()
	n := c.waitForLeader()
	seedPlatform(t, n)
	id := addDomain(t, n, "send.customer.test.")
	c.waitForKeyRing("a confirmed standby", n, id, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ServedByAllAt > 0
	})
	clock.advance(2 * day)
	fileSigner := keyusage.Signer{TokenID: "mta", Name: "mx-3"} // reads key files, and its reload fails
	for _, s := range []keyusage.Signer{numberedSigner(1), numberedSigner(2), fileSigner} {
		n.KeyUsage.RecordDelivery(id, 1, s)
	}
	clock.advance(time.Minute)
	mustCommit(t, n, state.RotateKeys{Domain: id, To: state.RotateEmergency, OldKeyAction: keys.ActionRevoke})
	c.waitForKeyRing("the revocation", n, id, keyInStage(1, keys.Revoked))
	clock.advance(3 * time.Minute)
	n.KeyUsage.RecordSignerRequest(numberedSigner(2), 0) // has not needed this key since, and will fetch it before it signs
	n.KeyUsage.RecordSignerRequest(fileSigner, 0)
	wantReported := func(want ...string) {
		t.Helper()
		eventually(t, "issues for exactly the signers "+strings.Join(want, " and "), func() bool {
			text := issueMessages(n)
			for _, server := range []string{"192.0.2.1 ", "192.0.2.2 ", "mx-3 "} {
				if strings.Contains(text, server+"(token mta)") != slices.Contains(want, server) {
					return false
				}
			}
			return true
		})
	}
	wantReported("192.0.2.1 ", "mx-3 ") // the first has made no request since, perhaps because its token is invalid
	n.KeyUsage.RecordDelivery(id, 2, numberedSigner(1))
	wantReported("mx-3 ")
	n.KeyUsage.RecordSignerDroppedKey(id, 1, fileSigner)
	wantReported()
}

// A signer fetches a key. Later another token appears at its address, and the first token is no
// longer valid. That counts as the same signer with a new token, unless both were active at the
// same time. All three lists of signers must agree.
func TestConcurrentSignersAtOneAddressStayDistinct(t *testing.T) {
	for _, overlap := range []bool{false, true} {
		t.Run(fmt.Sprint("overlap: ", overlap), func(t *testing.T) {
			c := newTestCluster(t, 1)
			clock := c.useSharedClock()
			c.startAll()
			n := c.waitForLeader()
			id := c.addConfirmedDomains(n, 1)[0]
			nat := netip.MustParseAddr("192.0.2.1")
			old := keyusage.SignerFromAddr("revoked", nat)
			other := keyusage.SignerFromAddr("other", nat)
			n.KeyUsage.RecordDelivery(id, 1, old)
			clock.advance(time.Minute)
			n.KeyUsage.RecordDelivery(id, 1, other)
			clock.advance(time.Minute)
			if overlap {
				n.KeyUsage.RecordSignerRequest(old, 0) // still active, but has no mail for this domain
			}
			clock.advance(time.Minute)
			rotation := startRotation(t, n, state.RotationSpec{Scope: state.RotationScope{Domains: []state.ID{id}}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 1})
			eventually(t, "the switch", func() bool { return rotationByID(n, rotation).State == state.RotationDone })
			n.KeyUsage.RecordDelivery(id, 2, other)

			all, _ := n.KeyUsage.Signers(timeoutContext(t, testTimeout))
			rotationSigners, _ := n.KeyUsage.RotationSigners(timeoutContext(t, testTimeout), rotation)
			for view, list := range map[string]any{"all mail servers": all, "the key": n.KeyUsage.DomainKeyReports(timeoutContext(t, testTimeout), id, 1)[1].Signers, "the rotation": rotationSigners.OnOldKeys} {
				if text := fmt.Sprint(list); strings.Contains(text, old.TokenID) != overlap {
					t.Errorf("signers of %s = %s, want the old token listed: %t", view, text, overlap)
				}
			}
		})
	}
}
