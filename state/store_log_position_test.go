package state

import (
	"testing"

	"pgregory.net/rapid"
)

// Two logs share a prefix and then fork, possibly reusing the same terms. A state must accept every
// position of its own log, and reject a forked one unless its own log has merely continued in the
// term in which they forked.
func TestContradictsDetectsForkedLogs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nextID := uint64(0)
		extend := func(st State, name string) (_ State, positions []LogPosition) {
			term := max(st.History().Position().Term, 1)
			for _, newTerm := range rapid.SliceOfN(rapid.Bool(), 1, 8).Draw(t, name) {
				if newTerm {
					term++
				}
				nextID++
				a := st.NewApplier()
				a.RecordEntry(st.Index()+1, term, nextID)
				a.Apply(st.Index()+1, nil)
				st, _ = a.Finish()
				positions = append(positions, st.History().Position())
			}
			return st, positions
		}
		fork, shared := extend(Empty(), "shared")
		st, own := extend(fork, "own")
		_, foreign := extend(fork, "foreign")
		for _, p := range append(shared, own...) {
			if st.History().Contradicts(p) {
				t.Fatalf("Contradicts(%+v) = true for a position of the state's own log", p)
			}
		}
		for i, p := range foreign[:min(len(foreign), len(own))] {
			withinSharedTerm := p.Term == fork.History().Position().Term && own[i].Term == p.Term
			if !withinSharedTerm && !st.History().Contradicts(p) {
				t.Fatalf("Contradicts(%+v) = false for a forked position; own log: %+v", p, own)
			}
		}
	})
}
