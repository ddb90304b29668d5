// Package testenv chooses which tests run, and at which size and seed. There are three sizes:
//
//   - Plain "go test" runs the quick tests, which need only Go.
//   - The build tag integration adds the slow tests and those with real servers, and runs the quick
//     ones at their full size. See [MarkSlow] and [Integration].
//   - AUTHD_LONG=1, together with the tag, selects the sizes for a long search. See [Size].
//
// Random tests have fixed seeds, so that an ordinary run always tests the same cases. The
// environment variable AUTHD_SEED replaces all of them. See [Get] and [ConfigureRapid].
//
// The file test/README.md says which kind of test answers which question.
package testenv

import (
	"cmp"
	"flag"
	"log"
	"os"
	"strconv"
	"testing"
)

// MarkSlow skips the test unless the build tag integration is set. A test is slow if it takes more
// than about one CPU-second, or waits for several seconds.
func MarkSlow(t testing.TB) {
	t.Helper()
	if !Integration {
		t.Skip("slow test; run it with -tags integration")
	}
}

// IsLong reports whether AUTHD_LONG is 1.
func IsLong() bool { return os.Getenv("AUTHD_LONG") == "1" }

// Size returns long if [IsLong] reports true, and otherwise ordinary.
func Size[T any](ordinary, long T) T {
	if IsLong() {
		return long
	}
	return ordinary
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

// ConfigureRapid gives property tests a fixed seed, or that of AUTHD_SEED. Each then checks 20
// cases, or 100 with the build tag integration. A package that uses pgregory.net/rapid calls it in
// TestMain. Rapid's own flags and environment variables take precedence.
func ConfigureRapid() {
	checks := "20"
	if Integration {
		checks = "100"
	}
	for name, value := range map[string]string{
		"rapid.checks": cmp.Or(os.Getenv("RAPID_CHECKS"), checks),
		"rapid.seed":   cmp.Or(os.Getenv("RAPID_SEED"), os.Getenv("AUTHD_SEED"), "1"),
	} {
		if err := flag.Set(name, value); err != nil {
			log.Fatalf("set -%s to %q: %v", name, value, err)
		}
	}
}
