package cow

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// A Set is a copy-on-write, grow-only set of 128-bit values, such as IDs and hashes. Nearly all
// values are stored in a map from their high half to their low half, at about 25 bytes each. A
// value whose high half is already in that map is stored in a second table.
type Set struct {
	lowHalfByHighHalf Table[uint64, uint64]
	collisions        Table[string, struct{}]
}

// Fork returns a copy of s that may be modified while s is being read.
func (s *Set) Fork(o *ForkID) Set {
	return Set{lowHalfByHighHalf: s.lowHalfByHighHalf.Fork(o), collisions: s.collisions.Fork(o)}
}

// Len returns the number of values in s.
func (s *Set) Len() int { return s.lowHalfByHighHalf.Len() + s.collisions.Len() }

// Has reports whether v is in s.
func (s *Set) Has(v [16]byte) bool {
	high, low := split128(v)
	stored, ok := s.lowHalfByHighHalf.Get(high)
	if ok && stored != low {
		_, ok = s.collisions.Get(string(v[:]))
	}
	return ok
}

// Add adds v to s and reports whether it was absent.
func (s *Set) Add(v [16]byte) (added bool) {
	high, low := split128(v)
	stored, ok := s.lowHalfByHighHalf.Get(high)
	switch {
	case !ok:
		Put(&s.lowHalfByHighHalf, high, low)
		return true
	case stored == low:
		return false
	}
	_, existed := Put(&s.collisions, string(v[:]), struct{}{})
	return !existed
}

// Scan calls yield for each value in ascending order, until yield returns false.
func (s *Set) Scan(yield func([16]byte) bool) {
	s.lowHalfByHighHalf.Scan(func(high, low uint64) bool {
		v := join128(high, low)
		group := [][16]byte{v}
		s.collisions.Ascend(string(v[:8]), func(key string, _ struct{}) bool {
			if key[:8] != string(v[:8]) {
				return false
			}
			group = append(group, [16]byte([]byte(key)))
			return true
		})
		// Which value is stored in lowHalfByHighHalf depends on the order of insertion, but the
		// output must not.
		slices.SortFunc(group, func(a, b [16]byte) int { return bytes.Compare(a[:], b[:]) })
		for _, v := range group {
			if !yield(v) {
				return false
			}
		}
		return true
	})
}

// HighHalfAfter returns the smallest number above n that is the first eight bytes of a value in s,
// in big-endian order. It reports false if there is none.
func (s *Set) HighHalfAfter(n uint64) (next uint64, ok bool) {
	s.lowHalfByHighHalf.Ascend(n, func(high, _ uint64) bool {
		next, ok = high, high > n
		return !ok
	})
	return next, ok
}

func split128(v [16]byte) (high, low uint64) {
	return binary.BigEndian.Uint64(v[:8]), binary.BigEndian.Uint64(v[8:])
}

func join128(high, low uint64) (v [16]byte) {
	binary.BigEndian.PutUint64(v[:8], high)
	binary.BigEndian.PutUint64(v[8:], low)
	return v
}
