package node

import "authd/state"

// CompareStates is for tests that need package cli, which imports this one.
var CompareStates = listUndone

// ListUndone returns the script of an exact restore, which has all kinds of commands.
func ListUndone(backup, old state.State) string {
	_, script := listUndone(backup, old, true)
	return script
}
