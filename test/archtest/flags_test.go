package archtest

import (
	"flag"
	"testing"

	"authd/internal/testenv"
)

var update = flag.Bool("update", false, "regenerate THIRD_PARTY_NOTICES and the generated pages in docs/reference")

// markLongTest skips the test in short mode, and otherwise runs it in parallel.
func markLongTest(t *testing.T) {
	t.Helper()
	if !testenv.Integration {
		t.Skip("skipping slow test in short mode; run make test-all")
	}
	t.Parallel()
}
