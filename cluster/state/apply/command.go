package apply

// A Code identifies a command type in the Raft log. Codes must never be changed or reused; a test
// in package state pins them.
type Code uint16
