package node

// ListUndone is for tests that need package cli, which imports this one.
var ListUndone = listUndone
