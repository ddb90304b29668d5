package health

// This file holds the rules of storage version 4 that later versions have changed. They stay for
// good, because a data directory of that version holds commands, which must replay as they ran.

// NoteVersion4Regression is like [Health.NoteRegression], but remembers only that something has
// regressed.
func (h *Health) NoteVersion4Regression(old Problems, verifiedAt int64) {
	h.hasRegressed = h.hasRegressed || h.AsksMoreThan(h.withHiddenProblems(old, verifiedAt))
}

// endVersion4Regression forgets that once the customer has no problems but tips.
func (h *Health) endVersion4Regression() {
	h.hasRegressed = h.hasRegressed && h.problems.Status() == NeedsCustomer
}

// ConvertVersion4Regression replaces what NoteVersion4Regression has stored. It blames all of the
// customer's problems but their unfinished setup, so it can end [Health.NeedsRepair], but not begin it.
func (h *Health) ConvertVersion4Regression(verifiedAt int64) {
	if h.hasRegressed {
		h.hasRegressed = false
		h.addRegression(h.unfinishedSetup(verifiedAt))
	}
}
