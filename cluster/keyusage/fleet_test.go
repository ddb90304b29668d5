package keyusage

import (
	"testing"

	"authd/cluster/state"
	"authd/keys"
)

// After a rollback, a signer that once fetched a newer key counts as using the old key again.
func TestSignerUsesOldKeyFollowsLastFetch(t *testing.T) {
	query := keyQuery{Key: 1, CacheTTL: 100, NewerKeys: []uint32{2, 3}}
	for name, tt := range map[string]struct {
		list []delivery
		want bool
	}{
		"has it alone":         {[]delivery{{Key: 1, At: 950}}, true},
		"has the next":         {[]delivery{{Key: 1, At: 950}, {Key: 2, At: 960}}, false},
		"went back":            {[]delivery{{Key: 2, At: 940}, {Key: 1, At: 950}}, true},
		"went back and forth":  {[]delivery{{Key: 2, At: 940}, {Key: 1, At: 950}, {Key: 3, At: 951}}, false},
		"both in one second":   {[]delivery{{Key: 2, At: 950}, {Key: 1, At: 950}}, false},
		"let go of it":         {[]delivery{{Key: 2, At: 100}, {Key: 1, At: 899}}, false},
		"never had it":         {[]delivery{{Key: 2, At: 950}}, false},
		"has an earlier alone": {[]delivery{{Key: 7, At: 950}}, false},
	} {
		if got := signerUsesOldKey(signerWithToken("s"), tt.list, query, 1000); got != tt.want {
			t.Errorf("%s: on it %t", name, got)
		}
	}
}

// Scanning all nodes' deliveries is slow, so an immediate second call returns the last result.
func TestRotationSignersCachesLastScan(t *testing.T) {
	n := newTestNode(t, 1_800_000_000)
	id := state.ID{5}
	n.apply(state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: state.RotationScope{All: true}, OldKeyAction: keys.ActionRetire, Total: 1}})
	first, ok := n.RotationSigners(t.Context(), id)
	n.clock += 60
	second, _ := n.RotationSigners(t.Context(), id)
	if !ok || !second.At.Equal(first.At) {
		t.Errorf("%+v (%t), and at once after that %+v", first, ok, second)
	}
}
