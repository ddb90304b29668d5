//go:build !integration

package testenv

// Integration reports whether the slow tests and those with real servers run. The build tag
// integration sets it.
const Integration = false
