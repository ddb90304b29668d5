//go:build lab

package zone

import "testing"

// This is a longer run of TestParserAgreesOnMutatedQueries with a different seed.
func TestParserAgreesOnTenMillionMutatedQueries(t *testing.T) {
	compareParsersOnMutations(t, 10_000_000, 9018)
}
