package keys

import (
	"encoding/pem"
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

func TestParsePublicRejectsInvalidInput(t *testing.T) {
	public := string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: []byte("x")}))
	for name, tt := range map[string]struct{ text, wantErr string }{
		"a private key": {string(mustGenerate(t, Ed25519).PKCS8()), "not a public key"},
		"two keys":      {public + strings.Replace(public, "A", "B", 1), "one key"},
		"another PEM":   {string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("x")})), "not a public key"},
		"plain text":    {"hello!", "not a TXT record value"},
	} {
		if _, err := ParsePublic(tt.text); err == nil || !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: ParsePublic() = %v, want an error containing %q", name, err, tt.wantErr)
		}
	}
}
