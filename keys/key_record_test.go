package keys

import (
	"strings"
	"testing"
)

func TestParseRecordSizeLimit(t *testing.T) {
	record := mustGenerate(t, Ed25519).Payload() + "; n="
	for length, ok := range map[int]bool{maxTXTPayloadSize: true, maxTXTPayloadSize + 1: false} {
		if _, err := ParseRecord(record + strings.Repeat("x", length-len(record))); (err == nil) != ok {
			t.Errorf("ParseRecord(%d bytes) = %v, want success = %t", length, err, ok)
		}
	}
}

// Users sometimes paste a private key instead of a public one, and errors end up in logs.
func TestParseRecordErrorsDoNotQuoteKey(t *testing.T) {
	const seed = "nWGxne/9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A="
	for _, text := range []string{"k=rsa; p=" + seed, seed + ";", strings.TrimSuffix(seed, "=") + ";"} {
		if _, err := ParseRecord(text); err == nil || strings.Contains(err.Error(), seed[:12]) {
			t.Errorf("ParseRecord() = %v, want an error that does not quote the key", err)
		}
	}
}
