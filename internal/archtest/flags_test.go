package archtest

import (
	"flag"
	"testing"
)

var update = flag.Bool("update", false, "regenerate THIRD_PARTY_NOTICES")

// long marks a test that only make test-all runs.
func markLongTest(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("make test-all runs it")
	}
	t.Parallel()
}
