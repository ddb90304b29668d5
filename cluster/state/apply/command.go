package apply

// Code identifies a command in the log. Codes are pinned by command_test.go:
// never renumber, never reuse.
type Code uint16
