package state

import (
	"strings"

	"authd/cluster/state/accounts"
)

// This file holds the rules that only storage version 2 needs. A cluster follows them until its
// version is raised, because until then, some of its nodes may run v0.10.0. When MinStorageVersion
// becomes 3, delete this file and its test. The compiler then finds the calls.

// isVersion2 reports whether the rules of v0.10.0 still apply.
func (st State) isVersion2() bool { return st.storageVersion() == 2 }

// dropNodeMilterTokens removes the tokens of the nodes' milters from a backup that is being
// restored. v0.10.0 recognizes them by their notes.
func (w *reconciler) dropNodeMilterTokens() {
	if w.isVersion2() {
		w.accounts.DropTokens(func(t *accounts.AccessToken) bool { return strings.HasPrefix(t.Note, "milter on ") })
	}
}
