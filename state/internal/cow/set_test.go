package cow

import (
	"bytes"
	"testing"
)

func TestSetHandlesHighHalfCollisions(t *testing.T) {
	var s Set
	var list [][16]byte
	for i := range byte(5) {
		list = append(list, [16]byte{0: 1, 15: 4 - i})
	}
	for i, v := range list {
		if s.Has(v) {
			t.Fatalf("Has(value %d) = true before Add, want false", i)
		}
		if !s.Add(v) || s.Add(v) {
			t.Fatalf("adding value %d twice did not return true and then false", i)
		}
	}
	if s.Len() != len(list) {
		t.Fatalf("Len() = %d, want %d", s.Len(), len(list))
	}
	var last [16]byte
	n := 0
	s.Scan(func(v [16]byte) bool {
		n++
		if bytes.Compare(v[:], last[:]) < 0 {
			t.Errorf("Scan yielded %x after %x, want ascending order", v, last)
		}
		last = v
		return true
	})
	if n != len(list) {
		t.Errorf("Scan yielded %d values, want %d", n, len(list))
	}
	if s.Has([16]byte{0: 1, 3: 4}) {
		t.Error("Has(value that was never added) = true, want false")
	}
}
