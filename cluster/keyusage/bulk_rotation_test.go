package keyusage

import (
	"testing"

	"authd/cluster/state"
	"authd/keys"
)

// After a rollback, a signer that once fetched a newer key counts as using the old key again.
func TestSignerUsesOldKeyFollowsLastFetch(t *testing.T) {
	query := keyQuery{KeyID: 1, SignerCacheTTL: 100, NewerKeyIDs: []uint32{2, 3}}
	for name, tt := range map[string]struct {
		list []delivery
		want bool
	}{
		"fetched only the old key":        {[]delivery{{KeyID: 1, At: 950}}, true},
		"fetched the next key":            {[]delivery{{KeyID: 1, At: 950}, {KeyID: 2, At: 960}}, false},
		"rolled back":                     {[]delivery{{KeyID: 2, At: 940}, {KeyID: 1, At: 950}}, true},
		"rolled back and rotated again":   {[]delivery{{KeyID: 2, At: 940}, {KeyID: 1, At: 950}, {KeyID: 3, At: 951}}, false},
		"fetched both in the same second": {[]delivery{{KeyID: 2, At: 950}, {KeyID: 1, At: 950}}, false},
		"cached key expired":              {[]delivery{{KeyID: 2, At: 100}, {KeyID: 1, At: 899}}, false},
		"never fetched the old key":       {[]delivery{{KeyID: 2, At: 950}}, false},
		"fetched only an unrelated key":   {[]delivery{{KeyID: 7, At: 950}}, false},
	} {
		if got := signerUsesOldKey(signerWithToken("s"), tt.list, query, 1000); got != tt.want {
			t.Errorf("%s: signerUsesOldKey() = %t, want %t", name, got, tt.want)
		}
	}
}

// Scanning all nodes' deliveries is slow, so an immediate second call returns the last result.
func TestRotationSignersCachesLastScan(t *testing.T) {
	n := newTestTracker(t, 1_800_000_000)
	id := state.ID{5}
	n.apply(state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: state.RotationScope{All: true}, OldKeyAction: keys.ActionRetire, Total: 1}})
	first, ok := n.RotationSigners(t.Context(), id)
	n.clock += 60
	second, _ := n.RotationSigners(t.Context(), id)
	if !ok || !second.ScannedAt.Equal(first.ScannedAt) {
		t.Errorf("RotationSigners() = %+v, %t, then %+v; want true and the same result twice", first, ok, second)
	}
}
