//go:build lab

package zone

import "testing"

// This is a longer run of TestParserAgreesOnMutatedQueries with a different seed:
//
//	go test -tags lab -run TenMillion -v ./zone
func TestParserAgreesOnTenMillionMutatedQueries(t *testing.T) {
	compareParsersOnMutations(t, 10_000_000, 9018)
}
