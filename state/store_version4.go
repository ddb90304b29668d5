package state

// This file holds the rules of storage version 4 that later versions have changed. They stay for
// good, because a data directory of that version holds commands, which must replay as they ran.

// version4KeepsNoLinks reports whether a deletion ignores the link host. The purge then comes with
// the end of the keys, so nothing else revokes a standby.
func (st State) version4KeepsNoLinks() bool { return st.storageVersion() < 5 }
