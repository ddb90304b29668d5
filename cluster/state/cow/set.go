package cow

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// Set is a set of 128-bit values, such as IDs and hashes, that only grows. A map from first to second half
// holds nearly all of them, at some 25 bytes each. A value whose first half is taken already is kept whole beside it.
type Set struct {
	halves Table[uint64, uint64]
	whole  Table[string, struct{}]
}

// Fork gives a set that may be written while s goes on being read.
func (s *Set) Fork(o *Owner) Set { return Set{halves: s.halves.Fork(o), whole: s.whole.Fork(o)} }

// Len is how many values there are.
func (s *Set) Len() int { return s.halves.Len() + s.whole.Len() }

// Has says whether a value is in the set.
func (s *Set) Has(v [16]byte) bool {
	high, low := split128(v)
	had, ok := s.halves.Get(high)
	if ok && had != low {
		_, ok = s.whole.Get(string(v[:]))
	}
	return ok
}

// Add adds a value, and says whether it is new.
func (s *Set) Add(v [16]byte) (added bool) {
	high, low := split128(v)
	had, ok := s.halves.Get(high)
	switch {
	case !ok:
		s.halves.Set(high, low)
		return true
	case had == low:
		return false
	}
	_, twice := s.whole.Set(string(v[:]), struct{}{})
	return !twice
}

// Scan walks all values in order until yield says no.
func (s *Set) Scan(yield func([16]byte) bool) {
	s.halves.Scan(func(high, low uint64) bool {
		v := join128(high, low)
		all := [][16]byte{v}
		s.whole.Ascend(string(v[:8]), func(key string, _ struct{}) bool {
			if key[:8] != string(v[:8]) {
				return false
			}
			all = append(all, [16]byte([]byte(key)))
			return true
		})
		// Which values lie in halves depends on history, and the order must not.
		slices.SortFunc(all, func(a, b [16]byte) int { return bytes.Compare(a[:], b[:]) })
		for _, v := range all {
			if !yield(v) {
				return false
			}
		}
		return true
	})
}

// Since walks at least the values that another set has not.
func (s *Set) ScanChanged(old *Set, yield func([16]byte)) {
	s.halves.ScanChanged(&old.halves, func(high, low uint64) { yield(join128(high, low)) })
	s.whole.ScanChanged(&old.whole, func(key string, _ struct{}) { yield([16]byte([]byte(key))) })
}

func split128(v [16]byte) (high, low uint64) {
	return binary.BigEndian.Uint64(v[:8]), binary.BigEndian.Uint64(v[8:])
}

func join128(high, low uint64) (v [16]byte) {
	binary.BigEndian.PutUint64(v[:8], high)
	binary.BigEndian.PutUint64(v[8:], low)
	return v
}
