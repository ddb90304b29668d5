package cluster

import (
	"errors"
	"strings"
	"testing"
	"time"

	"authd/cluster/peer"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
)

func TestStorageVersionRisesWhenAllMembersHaveKnownItForADay(t *testing.T) {
	at := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	m := state.Empty()
	ca := nodes.SetCA{CA: nodes.CA{Certificate: []byte{1}, SealedKey: []byte{2}}}
	invited, _, _ := m.Apply(1, []state.Entry{{At: at.Unix(), Command: ca}, {At: at.Unix(), Command: nodes.InviteNode{Invitation: nodes.Invitation{
		ID: "node-4", Address: "192.0.2.14:7301", Hash: [32]byte{1}, ExpiresAt: at.Add(time.Hour).Unix(),
	}}}})
	pinned, _, _ := m.Apply(1, []state.Entry{{At: at.Unix(), Command: state.SetStorageVersion{Pin: new(true)}}})
	for _, c := range []struct {
		what    string
		machine state.State
		knows   [3]uint16
		waits   string
	}{
		{"all know it", m, [3]uint16{2, 2, 2}, ""},
		{"one has the old program", m, [3]uint16{2, 1, 2}, "node-2 has an older program"},
		{"one never answered", m, [3]uint16{2, 2, 0}, "node-3 did not say"},
		{"a node joins", invited, [3]uint16{2, 2, 2}, "was invited"},
		{"pinned", pinned, [3]uint16{2, 2, 2}, "operator"},
	} {
		s := StorageVersionStatus{StorageVersion: c.machine.StorageVersion(), Pinned: c.machine.StorageVersionPinned()}
		for i, knows := range c.knows {
			s.Nodes = append(s.Nodes, NodeStorageVersion{ID: []string{"node-1", "node-2", "node-3"}[i], MaxSupported: knows})
		}
		s.judge(2, c.machine, at)
		if c.waits == "" && (s.BlockedReason != "" || s.Next.Number != 2) || !strings.Contains(s.BlockedReason, c.waits) {
			t.Errorf("%s: next %d, waits for %q", c.what, s.Next.Number, s.BlockedReason)
		}
	}
}

func TestTheLeaderCountsADayAndRemembersWhoIsOff(t *testing.T) {
	at := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	said := func(knows ...uint16) StorageVersionStatus {
		s := StorageVersionStatus{StorageVersion: state.FirstStorageVersion}
		for i, k := range knows {
			s.Nodes = append(s.Nodes, NodeStorageVersion{ID: []string{"node-1", "node-2"}[i], MaxSupported: k})
		}
		return s
	}
	var l storageVersions
	for _, c := range []struct {
		after time.Duration
		knows []uint16
		due   bool
	}{
		{0, []uint16{2, 1}, false},
		{time.Hour, []uint16{2, 2}, false},
		{24 * time.Hour, []uint16{2, 0}, false}, // off, and it knew the storage version
		{25 * time.Hour, []uint16{2, 0}, true},
		{26 * time.Hour, []uint16{2, 1}, false}, // somebody went back to the old program
		{27 * time.Hour, []uint16{2, 2}, false},
		{51 * time.Hour, []uint16{2, 2}, true},
	} {
		if _, due := l.learn(2, said(c.knows...), state.Empty(), at.Add(c.after), storageVersionAfter); due != c.due {
			t.Errorf("after %s, nodes know %v: due %t", c.after, c.knows, due)
		}
	}
	if _, due := new(storageVersions).learn(1, said(1, 1), state.Empty(), at, 0); due {
		t.Error("there is no higher storage version, and it is due")
	}
}

func TestANodeWhoseProgramIsTooOldKeepsItsJoinToken(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	c.withAuthority()
	n := c.leader()
	token, _, err := n.Invite(t.Context(), Actor{ID: "test"}, Member{ID: "node-4", Address: freeAddresses(t, 1)[0]}, nil, time.Hour)
	must(t, err)
	_, csr := request(t)
	ask := joinAsk{Secret: token.Secret[:], CSR: csr, StorageVersion: state.FirstStorageVersion.Number - 1}
	if _, err := n.join(t.Context(), ask, "192.0.2.14:50000"); err == nil || !strings.Contains(err.Error(), "install authd") {
		t.Errorf("the old program: %v", err)
	}
	ask.StorageVersion++
	if _, err := n.join(t.Context(), ask, "192.0.2.14:50000"); err != nil {
		t.Errorf("the right program with the same token: %v", err)
	}
}

func TestNodesOfTwoReleasesHearWhoIsTooOld(t *testing.T) {
	old := peer.Hello{StorageVersion: 1, MaxStorageVersion: state.MaxStorageVersion}
	raised := peer.Hello{StorageVersion: state.MaxStorageVersion + 1, MaxStorageVersion: state.MaxStorageVersion + 1, Release: "v1.1.0"}
	upgraded := peer.Hello{StorageVersion: 1, MaxStorageVersion: state.MaxStorageVersion + 1}
	if err := compareStorageVersions("node-2", old, raised); !errors.Is(err, state.ErrOtherRelease) || !strings.Contains(err.Error(), "install authd v1.1.0") {
		t.Errorf("the old node hears: %v", err)
	}
	if err := compareStorageVersions("node-1", raised, old); err == nil || errors.Is(err, state.ErrOtherRelease) {
		t.Errorf("the new node says: %v", err)
	}
	if err := errors.Join(compareStorageVersions("node-2", old, upgraded), compareStorageVersions("node-1", upgraded, old)); err != nil {
		t.Errorf("before the storage version rises: %v", err)
	}
}
