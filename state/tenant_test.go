package state

import (
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
)

// This test tries every order of suspensions and their ends, and restores each earlier state.
func TestApplicationLiftsOnlyItsOwnSuspension(t *testing.T) {
	f := newFixture(t)
	app := f.addToken("app", accounts.AccessToken{Role: accounts.RoleApp})
	patch := func(st State, isAdmin, suspends bool) (State, *apply.Rejection) {
		e := Entry{At: f.now, Command: accounts.PatchTenant{ID: "acme", Suspended: &suspends, ByAdmin: isAdmin && suspends}}
		if !isAdmin {
			e.Actor, e.ActorKind = app, ActorToken
		}
		st, results, _ := st.Apply(st.Index()+1, []Entry{e})
		return st, results[0].Rejection
	}
	// stands is set from an admin's suspension until an admin lifts it.
	var visit func(st State, stands bool, history string, backups []State)
	visit = func(st State, stands bool, history string, backups []State) {
		if _, r := patch(st, false, false); (r != nil) != stands || r != nil && r.Kind != apply.KindForbidden {
			t.Fatalf("after %q, the application's attempt to lift = %v, want it forbidden: %t", history, r, stands)
		}
		for i, backup := range backups {
			restored := backup.WithEndings(st.EndedSince(backup))
			if _, r := patch(restored, false, false); (r != nil) != stands {
				t.Fatalf("after %q and a restore of backup %d, the attempt = %v, want it forbidden: %t", history, i, r, stands)
			}
		}
		if len(history) == 4 {
			return
		}
		if !stands { // Only the operator's script ends a suspension that the backup has.
			backups = append(backups[:len(backups):len(backups)], st)
		}
		for _, step := range "SLsl" { // suspend and lift; an admin's steps are in upper case
			next, _ := patch(st, step < 'a', step == 'S' || step == 's')
			visit(next, step == 'S' || stands && step != 'L', history+string(step), backups)
		}
	}
	visit(f.st, false, "", nil)
}
