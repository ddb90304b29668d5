package console

import (
	"strings"
	"testing"
)

func TestTruncateKeepsWholeCharacters(t *testing.T) {
	prefix := strings.Repeat("a", 59)
	if got, want := truncate(prefix+"ü"), prefix+"…"; got != want {
		t.Errorf("truncate(%q) = %q, want %q", prefix+"ü", got, want)
	}
}
