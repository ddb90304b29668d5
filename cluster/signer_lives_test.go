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

// Each node knows the mail servers that asked it, also after a restart.
func TestMailServersAreGatheredFromAllNodes(t *testing.T) {
	c := newTestCluster(t, 3)
	clock := c.withClock()
	c.startAll()
	leader, follower := c.leader(), c.follower()
	began := clock.now().Unix()
	mx1, mx2 := keyusage.Signer{Token: "t", Name: "mx1"}, mtaOf("t")
	leader.KeyUsage.RecordSignerRequest(mx1, began-30)
	leader.KeyUsage.RecordDelivery(state.ID{1}, 1, mx2)
	clock.add(time.Minute)
	follower.KeyUsage.RecordSignerRequest(mx1, 0)
	want := []keyusage.SignerStatus{{Signer: mx2, SignerActivity: keyusage.SignerActivity{LastSeenAt: began, FirstSeenAt: began}}, {Signer: mx1, SignerActivity: keyusage.SignerActivity{LastSeenAt: began + 60, SyncedAt: began - 30, FirstSeenAt: began}}}
	if got, silent := leader.KeyUsage.Signers(within(t, ample)); !slices.Equal(got, want) || len(silent) > 0 {
		t.Errorf("%+v, want %+v; %v did not answer", got, want, silent)
	}
	id := follower.c.ID
	c.stop(id)
	got, silent := leader.KeyUsage.Signers(within(t, ample))
	if !slices.Equal(silent, []string{id}) || len(got) != 2 || got[1].LastSeenAt != began {
		t.Errorf("without %s: %+v, %v did not answer", id, got, silent)
	}
	c.start(id)
	if got, _ := c.nodes[id].KeyUsage.Signers(within(t, ample)); !slices.Equal(got, want) {
		t.Errorf("after a restart: %+v", got)
	}
}

// Staff are told of mail servers that may sign with a revoked key, for as long as they may.
func TestMailServerOnARevokedKeyIsNamed(t *testing.T) {
	c := newTestCluster(t, 1)
	clock := c.withClock()
	c.restsShort()
	c.startAll()
	n := c.leader()
	seed(t, n)
	id := claim(t, n, "send.customer.test.")
	c.waitRing("a confirmed standby", n, id, func(r keys.Ring) bool {
		k, ok := r.StandbyKey(keys.RSA2048)
		return ok && k.ConfirmedAt > 0
	})
	c.trusted(n)
	clock.add(2 * day)
	files := keyusage.Signer{Token: "mta", Name: "mx-3"}                     // it reads files, and its reload fails
	stranger := keyusage.Signer{Token: "free", Name: "mx-9", Tenant: "acme"} // it can say what it likes
	for _, s := range []keyusage.Signer{mta(1), mta(2), files, stranger} {
		n.KeyUsage.RecordDelivery(id, 1, s)
	}
	clock.add(time.Minute)
	settle(t, n, state.RotateKeys{Domain: id, To: state.RotateEmergency, OldKeyAction: keys.ActionRevoke})
	c.waitRing("the revocation", n, id, stage(1, keys.Revoked))
	clock.add(3 * time.Minute)
	n.KeyUsage.RecordSignerRequest(mta(2), 0) // it had no mail of this customer since, and will ask before it signs
	n.KeyUsage.RecordSignerRequest(files, 0)
	named := func(want ...string) {
		t.Helper()
		eventually(t, "the mail servers "+strings.Join(want, " and "), func() bool {
			text := problemsOf(n)
			if strings.Contains(text, "mx-9") {
				t.Fatalf("a tenant calls the staff out: %s", text)
			}
			for _, server := range []string{"192.0.2.1 ", "192.0.2.2 ", "mx-3 "} {
				if strings.Contains(text, server+"(token mta)") != slices.Contains(want, server) {
					return false
				}
			}
			return true
		})
	}
	named("192.0.2.1 ", "mx-3 ") // the first was silent since: perhaps its token is not valid any more
	n.KeyUsage.RecordDelivery(id, 2, mta(1))
	named("mx-3 ")
	n.KeyUsage.RecordKeyDropped(id, 1, files)
	named()
}

// A mail server fetches a key. Later, another token appears at its address, and its own is not valid any more. That is the same server
// with a new token, unless both were there at the same time. The node that gave it the key says so in all its lists.
func TestMailServerIsNotTakenForItsNeighbour(t *testing.T) {
	for _, both := range []bool{false, true} {
		t.Run(fmt.Sprint("both at once: ", both), func(t *testing.T) {
			c := newTestCluster(t, 1)
			clock := c.withClock()
			c.startAll()
			n := c.leader()
			id := c.fleet(n, 1)[0]
			nat := netip.MustParseAddr("192.0.2.1")
			old, other := keyusage.SignerFromAddr("revoked", nat), keyusage.SignerFromAddr("other", nat)
			n.KeyUsage.RecordDelivery(id, 1, old)
			clock.add(time.Minute)
			n.KeyUsage.RecordDelivery(id, 1, other)
			clock.add(time.Minute)
			if both {
				n.KeyUsage.RecordSignerRequest(old, 0) // it follows changes, and has no mail of this customer
			}
			clock.add(time.Minute)
			rotation := startRotation(t, n, state.RotationSpec{Scope: state.RotationScope{Domains: []state.ID{id}}, Emergency: true, OldKeyAction: keys.ActionRevoke, Total: 1})
			eventually(t, "the switch", func() bool { return rotationOf(n, rotation).State == state.RotationDone })
			n.KeyUsage.RecordDelivery(id, 2, other)

			all, _ := n.KeyUsage.Signers(within(t, ample))
			fleet, _ := n.KeyUsage.RotationSigners(within(t, ample), rotation)
			for view, list := range map[string]any{"all mail servers": all, "the key": n.KeyUsage.DomainKeyReports(within(t, ample), id, 1)[1].Signers, "the rotation": fleet.OnOldKeys} {
				if text := fmt.Sprint(list); strings.Contains(text, old.Token) != both {
					t.Errorf("%s: %s", view, text)
				}
			}
		})
	}
}
