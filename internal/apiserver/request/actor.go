package request

import (
	"cmp"
	"strconv"

	"authd/api"
	"authd/state"
)

// IsTokenID reports whether actor has the form of an access token's ID.
func IsTokenID(actor string) bool {
	_, err := strconv.ParseUint(actor, 16, 64)
	return err == nil && len(actor) == 16
}

// TokenNotes returns the notes of the access tokens among actors, by ID. It omits empty ones.
//
// The state forgets the note of a revoked or expired token, but the audit log records it with the
// removal. That event is newer than all changes by the token, so it is retained at least as long.
func TokenNotes(st state.State, actors ...string) map[string]string {
	notes, removed := map[string]string{}, map[string]bool{}
	add := func(id, note string) {
		if note != "" {
			notes[id] = note
		}
	}
	for _, id := range actors {
		if t, ok := st.Accounts().Token(id); ok {
			add(id, t.Note)
		} else if IsTokenID(id) {
			removed[id] = true
		}
	}
	if len(removed) == 0 {
		return notes
	}
	for e := range st.AuditLog().PlatformEventsOfType(string(api.ObjectToken)) {
		if c := api.Event(*e).Decode(); removed[c.ID] {
			add(c.ID, cmp.Or(c.Before["note"], c.After["note"]))
			delete(removed, c.ID)
		}
		if len(removed) == 0 {
			break
		}
	}
	return notes
}
