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
