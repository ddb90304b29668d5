package keyusage

import (
	"testing"

	"authd/cluster/state"
	"authd/keys"
)

// A rotation was rolled back: every signer fetched a later key once, and signs with
// the one before again.
func TestSignerThatWentBackToAKeyIsOnIt(t *testing.T) {
	ask := keyAsk{Key: 1, CacheTTL: 100, NewerKeys: []uint32{2, 3}}
	for name, c := range map[string]struct {
		list []handed
		on   bool
	}{
		"has it alone":         {[]handed{{Key: 1, At: 950}}, true},
		"has the next":         {[]handed{{Key: 1, At: 950}, {Key: 2, At: 960}}, false},
		"went back":            {[]handed{{Key: 2, At: 940}, {Key: 1, At: 950}}, true},
		"went back and forth":  {[]handed{{Key: 2, At: 940}, {Key: 1, At: 950}, {Key: 3, At: 951}}, false},
		"both in one second":   {[]handed{{Key: 2, At: 950}, {Key: 1, At: 950}}, false},
		"let go of it":         {[]handed{{Key: 2, At: 100}, {Key: 1, At: 899}}, false},
		"never had it":         {[]handed{{Key: 2, At: 950}}, false},
		"has an earlier alone": {[]handed{{Key: 7, At: 950}}, false},
	} {
		if on := onOld(mtaOf("s"), c.list, ask, 1000); on != c.on {
			t.Errorf("%s: on it %t", name, on)
		}
	}
}

// To ask all nodes for all that they gave out takes long, so a page that is loaded again gets the last result.
func TestSignersOfAFleetAreNotSoughtAtEachRequest(t *testing.T) {
	n := newNode(t, 1_800_000_000)
	id := state.ID{5}
	n.apply(state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: state.RotationScope{All: true}, OldKeyAction: keys.ActionRetire, Total: 1}})
	first, known := n.RotationSigners(t.Context(), id)
	n.at += 60
	again, _ := n.RotationSigners(t.Context(), id)
	if !known || !again.At.Equal(first.At) {
		t.Errorf("%+v (%t), and at once after that %+v", first, known, again)
	}
}
