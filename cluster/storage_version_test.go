package cluster

import (
	"errors"
	"strings"
	"testing"
	"time"

	"authd/cluster/peer"
	"authd/state"
	"authd/state/nodes"
)

func TestStorageVersionBlockedReason(t *testing.T) {
	cur, next := state.MinStorageVersion.Number, state.MinStorageVersion.Number+1
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	st := state.Empty()
	joining, _, _ := st.Apply(1,
		[]state.Entry{{At: now.Unix(), Command: nodes.AdmitNode{ID: "node-4", Address: "192.0.2.14:7301"}}})
	pin := state.SetSettings{Settings: state.Settings{ClusterID: "test", StorageVersionPinned: true}}
	pinned, _, _ := st.Apply(1, []state.Entry{{At: now.Unix(), Command: pin}})
	for _, tc := range []struct {
		name       string
		state      state.State
		supported  [3]uint16
		wantReason string
	}{
		{"all upgraded", st, [3]uint16{next, next, next}, ""},
		{"one outdated", st, [3]uint16{next, cur, next}, "an older release is running on node-2"},
		{"one unresponsive", st, [3]uint16{next, next, 0}, "storage version of node-3"},
		{"join pending", joining, [3]uint16{next, next, next}, "a new node"},
		{"pinned", pinned, [3]uint16{next, next, next}, "it is pinned"},
	} {
		s := StorageVersionStatus{
			StorageVersion: tc.state.StorageVersion(),
			Pinned:         tc.state.Settings().StorageVersionPinned,
		}
		for i, supported := range tc.supported {
			s.Nodes = append(s.Nodes,
				NodeStorageVersion{ID: []string{"node-1", "node-2", "node-3"}[i], MaxSupported: supported})
		}
		s.evaluate(next, tc.state)
		if tc.wantReason == "" && (s.BlockedReason != "" || s.HighestCommon.Number != next) {
			t.Errorf("%s: status = %+v, want the next version and nothing that blocks it", tc.name, s)
		}
		if !strings.Contains(s.BlockedReason, tc.wantReason) {
			t.Errorf("%s: BlockedReason = %q, want %q", tc.name, s.BlockedReason, tc.wantReason)
		}
	}
}

func TestStorageVersionRaisedAfterDelay(t *testing.T) {
	cur, next := state.MinStorageVersion.Number, state.MinStorageVersion.Number+1
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	newStatus := func(supported ...uint16) StorageVersionStatus {
		s := StorageVersionStatus{StorageVersion: state.MinStorageVersion}
		for i, k := range supported {
			s.Nodes = append(s.Nodes, NodeStorageVersion{ID: []string{"node-1", "node-2"}[i], MaxSupported: k})
		}
		return s
	}
	var tracker storageVersionTracker
	for _, tc := range []struct {
		after     time.Duration
		supported []uint16
		due       bool
	}{
		{0, []uint16{next, cur}, false},
		{time.Hour, []uint16{next, next}, false},
		{24 * time.Hour, []uint16{next, 0}, false}, // down, but its last response counts
		{25 * time.Hour, []uint16{next, 0}, true},
		{26 * time.Hour, []uint16{next, cur}, false}, // downgraded
		{27 * time.Hour, []uint16{next, next}, false},
		{51 * time.Hour, []uint16{next, next}, true},
	} {
		_, due := tracker.recordStatus(next, newStatus(tc.supported...),
			state.Empty(), now.Add(tc.after), storageVersionRaiseDelay)
		if due != tc.due {
			t.Errorf("after %s with supported versions %v: due = %t, want %t", tc.after, tc.supported, due, tc.due)
		}
	}
	if _, due := new(storageVersionTracker).recordStatus(cur, newStatus(cur, cur), state.Empty(), now, 0); due {
		t.Error("due = true without a higher storage version, want false")
	}
}

func TestJoinByOutdatedReleaseDoesNotConsumeToken(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		n := c.leader()
		token, _, err := n.Invite(t.Context(), Actor{ID: "test"}, Member{ID: "node-4", Address: "node-4:7300"})
		must(t, err)
		req := joinRPCRequest{Secret: token.Secret[:], StorageVersion: state.MinStorageVersion.Number - 1}
		_, err = n.invitations.admitNode(t.Context(), req, "192.0.2.14:50000")
		if err == nil || !strings.Contains(err.Error(), "install authd") {
			t.Errorf("admitNode(outdated release) = %v, want an error with the release to install", err)
		}
		req.StorageVersion++
		if _, err := n.invitations.admitNode(t.Context(), req, "192.0.2.14:50000"); err != nil {
			t.Errorf("admitNode(current release, same token) = %v, want nil", err)
		}
	})
}

func TestCompareStorageVersions(t *testing.T) {
	old := peer.Hello{StorageVersion: state.MaxStorageVersion, MaxStorageVersion: state.MaxStorageVersion}
	raised := peer.Hello{
		StorageVersion:    state.MaxStorageVersion + 1,
		MaxStorageVersion: state.MaxStorageVersion + 1,
		Release:           "v1.1.0",
	}
	upgraded := peer.Hello{StorageVersion: state.MaxStorageVersion, MaxStorageVersion: state.MaxStorageVersion + 1}
	err := compareStorageVersions("node-2", old, raised)
	if !errors.Is(err, state.ErrIncompatibleRelease) || !strings.Contains(err.Error(), "install authd v1.1.0") {
		t.Errorf("compareStorageVersions on the outdated node = %v, want ErrIncompatibleRelease with the release to install", err)
	}
	if err := compareStorageVersions("node-1", raised, old); err == nil ||
		errors.Is(err, state.ErrIncompatibleRelease) {
		t.Errorf("compareStorageVersions on the upgraded node = %v, want an error other than ErrIncompatibleRelease", err)
	}
	if err := errors.Join(compareStorageVersions("node-2", old, upgraded),
		compareStorageVersions("node-1", upgraded, old)); err != nil {
		t.Errorf("compareStorageVersions before the raise = %v, want nil", err)
	}
}
