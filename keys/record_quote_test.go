package keys

import (
	"strings"
	"testing"
)

// People paste a private key where a public one belongs, and errors end up in logs.
func TestParseRecordErrorsDoNotQuoteKey(t *testing.T) {
	const seed = "nWGxne/9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A="
	for _, text := range []string{"k=rsa; p=" + seed, seed + ";"} {
		if _, err := ParseRecord(text); err == nil || strings.Contains(err.Error(), seed[:12]) {
			t.Errorf("%v", err)
		}
	}
}
