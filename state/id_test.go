package state

import (
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestIDStringRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var id ID
		copy(id[:], rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "token"))
		text := id.String()
		if len(text) != IDTextLength || strings.Trim(text, "abcdefghijklmnopqrstuvwxyz234567") != "" {
			t.Fatalf("String() = %q, want %d lower-case base32 characters", text, IDTextLength)
		}
		parsed, err := ParseID(text)
		if err != nil || parsed != id {
			t.Fatalf("ParseID(%q) = %v, %v; want %v", text, parsed, err, id)
		}
	})
}

func TestParseIDRejectsInvalidText(t *testing.T) {
	valid := testID(7).String()
	for _, text := range []string{
		"", valid[:25], valid + "a", strings.ToUpper(valid), valid[:25] + "1", valid[:25] + "=", valid[:24] + "\n\n",
		strings.Repeat("a", 25) + "b", // an unused bit is set
		"ä" + valid[2:],
	} {
		if id, err := ParseID(text); err == nil {
			t.Errorf("ParseID(%q) = %v, want an error", text, id)
		}
	}
}
