package cluster

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
)

func TestStatusListsSignersOfAllNodes(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		now := sim.settle().Now().Unix()
		for id, n := range sim.nodes {
			n.RecordSigner(SignerContact{TokenID: id, LastRequestAt: now - 1, Polls: true, SyncedAt: 7})
			n.RecordSigner(SignerContact{TokenID: id, LastRequestAt: now})
			n.RecordTokenUse(id, now)
			n.RecordTokenUse("gone", now-int64(TokenUseRetention.Seconds())-1)
			n.RecordSigner(SignerContact{TokenID: "gone", LastRequestAt: now - signerContactRetention - 1})
		}
		for _, m := range sim.settle().Members.Status(t.Context()) {
			want := []SignerContact{{TokenID: m.ID, LastRequestAt: now - 1, Polls: true, SyncedAt: 7}}
			if len(m.TokenUses) != 1 || m.TokenUses[m.ID] != now {
				t.Errorf("token uses of %s = %v, want only its own at %d", m.ID, m.TokenUses, now)
			}
			if !reflect.DeepEqual(m.Signers, want) {
				t.Errorf("signers of %s = %+v, want %+v", m.ID, m.Signers, want)
			}
		}
	})
}

func TestTenantsCannotCrowdOutSigners(t *testing.T) {
	var s signerContacts
	for i := range 2 * maxSignerContacts {
		s.record(SignerContact{TokenID: fmt.Sprint(i)})
	}
	own := SignerContact{TokenID: "platform", Address: "192.0.2.25"}
	s.record(own)
	isOwn := func(c SignerContact) bool { return c.TokenID == own.TokenID }
	if list := s.list(0); len(list) > maxSignerContacts || !slices.ContainsFunc(list, isOwn) {
		t.Errorf("got %d contacts, want at most %d, including %+v", len(list), maxSignerContacts, own)
	}
}
