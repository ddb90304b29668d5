// Package testenv chooses the seeds and sizes of tests. Each simulation has a fixed seed, so that
// an ordinary run always tests the same cases. The environment variable AUTHD_SEED replaces all of
// them, and AUTHD_LONG=1 selects the long sizes. "make test-long" sets both, with a new seed in
// each run, and finds the tests by their use of this package.
//
// Property tests get their seed from rapid, which reads RAPID_SEED.
package testenv

import (
	"os"
	"strconv"
	"testing"
)

// IsLong reports whether AUTHD_LONG is 1.
func IsLong() bool { return os.Getenv("AUTHD_LONG") == "1" }

// Size returns long if [IsLong] reports true, and otherwise quick.
func Size[T any](quick, long T) T {
	if IsLong() {
		return long
	}
	return quick
}

// Get returns the value of AUTHD_SEED and logs it, or returns fixed if the variable is not set. A
// test that runs several histories counts up from the result.
func Get(t testing.TB, fixed uint64) uint64 {
	t.Helper()
	text := os.Getenv("AUTHD_SEED")
	if text == "" {
		return fixed
	}
	seed, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		t.Fatalf("parse AUTHD_SEED: %v", err)
	}
	t.Logf("AUTHD_SEED=%d", seed)
	return seed
}
