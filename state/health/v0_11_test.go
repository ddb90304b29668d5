package health

import (
	"encoding/binary"
	"testing"
)

// loadAsV011 replaces the health of w with what a restore makes of v0.11.0's encoding. That release
// stored a problem in place of the others and, unless it is 0, until when resolvers found the key.
func (w *world) loadAsV011(t *testing.T, code string, resolvedUntil int64) {
	t.Helper()
	w.problems = Problems{OperatorProblem(code, Warning)}
	w.hasBroken = false
	encoded := w.AppendEncoded(nil)
	if resolvedUntil != 0 {
		const hasResolved, isBehindBlock = 1 << 4, 1 << 5
		head := []byte{encoded[0] | hasResolved | isBehindBlock}
		encoded = append(binary.AppendUvarint(head, uint64(resolvedUntil)), encoded[1:]...)
	}
	old, rest, err := Decode(string(encoded))
	if err != nil || rest != "" {
		t.Fatalf("Decode() left %q, with the error %v", rest, err)
	}
	w.Health = old
	w.store().NoteBreakage(old.Problems(), start)
}

func TestBlockInV011StopsNoMail(t *testing.T) {
	for _, tt := range []struct {
		name          string
		resolvedUntil int64
		after         int64
		wantSends     bool
	}{
		{"resolvers find the key", maxTime, 0, true},
		{"and no check follows", maxTime, 99 * hour, true},
		{"they did until an hour ago", start + 47*hour, 22 * hour, true},
		{"and a day passes", start + 47*hour, 23 * hour, false},
		{"they never did", 0, 0, false},
	} {
		w := newWorld(cnames).verify().set(silent, Servers).verify().wait(48 * hour)
		w.loadAsV011(t, "provider-blocks-checks", tt.resolvedUntil)
		if w.wait(tt.after); w.sends() != tt.wantSends || w.HasProof() != tt.wantSends {
			t.Errorf("%s: problems = %v, proof = %t, want sending = %t",
				tt.name, w.Problems(), w.HasProof(), tt.wantSends)
		}
	}
}

// The problems that v0.11.0 hid appear. Only those that arose after the setup need a repair.
func TestProblemsThatV011Hid(t *testing.T) {
	for _, code := range []string{CodeTenantSuspended, "provider-blocks-checks"} {
		for _, hasBroken := range []bool{false, true} {
			w := newWorld(cnames).set(missing, Tracking).verify().wait(hour)
			if hasBroken {
				w.set(missing, Bounce).verify()
			}
			w.loadAsV011(t, code, 0)
			if _, ok := w.Problems().About(Tracking); !ok || w.NeedsRepair() != hasBroken {
				t.Errorf("after %s: problems = %v, NeedsRepair() = %t, want the link host's problem and %t",
					code, w.Problems(), w.NeedsRepair(), hasBroken)
			}
		}
	}
}
