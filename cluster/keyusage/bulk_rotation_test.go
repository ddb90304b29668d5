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
		"fetched only the old key":        {[]delivery{{Key: 1, At: 950}}, true},
		"fetched the next key":            {[]delivery{{Key: 1, At: 950}, {Key: 2, At: 960}}, false},
		"rolled back":                     {[]delivery{{Key: 2, At: 940}, {Key: 1, At: 950}}, true},
		"rolled back and rotated again":   {[]delivery{{Key: 2, At: 940}, {Key: 1, At: 950}, {Key: 3, At: 951}}, false},
		"fetched both in the same second": {[]delivery{{Key: 2, At: 950}, {Key: 1, At: 950}}, false},
		"cached key expired":              {[]delivery{{Key: 2, At: 100}, {Key: 1, At: 899}}, false},
		"never fetched the old key":       {[]delivery{{Key: 2, At: 950}}, false},
		"fetched only an unrelated key":   {[]delivery{{Key: 7, At: 950}}, false},
	} {
		if got := signerUsesOldKey(signerWithToken("s"), tt.list, query, 1000); got != tt.want {
			t.Errorf("%s: signerUsesOldKey() = %t, want %t", name, got, tt.want)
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
		t.Errorf("RotationSigners() = %+v, %t, then %+v; want true and the same result twice", first, ok, second)
	}
}
