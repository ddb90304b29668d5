package health

// This file holds the rules of storage version 4 that later versions have changed. They stay for
// good, because a data directory of that version holds commands, which must replay as they ran.

// NoteVersion4Regression is [Health.NoteRegression] for storage version 4. That version remembers
// only that the customer has a new or worse problem, and not at which record.
func (h *Health) NoteVersion4Regression(old Problems, verifiedAt int64) {
	h.hasRegressed = h.hasRegressed || h.AsksMoreThan(h.withHiddenProblems(old, verifiedAt))
}

// endVersion4Regression clears the flag that [Health.NoteVersion4Regression] sets, once the
// customer has no problems but tips.
func (h *Health) endVersion4Regression() {
	h.hasRegressed = h.hasRegressed && h.problems.Status() == NeedsCustomer
}

// ConvertVersion4Regression converts the flag of storage version 4, which says only that something
// has broken, to the list of what has broken. It lists all of the customer's problems, except
// records that have been wrong since the verification. If that leaves none, [Health.NeedsRepair]
// becomes false. It never becomes true by the conversion.
func (h *Health) ConvertVersion4Regression(verifiedAt int64) {
	if h.hasRegressed {
		h.hasRegressed = false
		h.addRegression(h.unfinishedSetup(verifiedAt))
	}
}
