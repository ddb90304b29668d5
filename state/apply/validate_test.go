package apply

import (
	"bytes"
	"testing"

	"authd/zone/dnsdata"
)

func TestCanonicalNameRejectsLongLabels(t *testing.T) {
	for length, want := range map[int]bool{1: true, 63: true, 64: false, 100: false} {
		n := dnsdata.Name(append(append([]byte{byte(length)}, bytes.Repeat([]byte{'a'}, length)...), 0))
		if got := n.IsCanonical(); got != want {
			t.Errorf("IsCanonical(label of %d bytes) = %v, want %v", length, got, want)
		}
	}
}
