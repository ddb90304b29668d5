// Package testseed chooses the seeds of simulations. Each has a fixed seed, so that an ordinary
// run always tests the same cases. The environment variable AUTHD_SEED replaces all of them, and
// "make test-long" sets it to a new number in each run.
//
// Property tests get their seed from rapid, which reads RAPID_SEED.
package testseed

import (
	"os"
	"strconv"
	"testing"
)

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
