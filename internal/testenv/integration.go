//go:build integration

package testenv

// Integration reports whether the slow tests and those with real servers run.
const Integration = true
