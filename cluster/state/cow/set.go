package cow

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// Set is a set of 128-bit values, such as IDs and hashes, that only grows. A map from first to second half
// holds nearly all of them, at some 25 bytes each. A value whose first half is taken already is kept whole beside it.
type Set struct {
	byHigh     Table[uint64, uint64]
	collisions Table[string, struct{}]
}

// Fork gives a set that may be written while s goes on being read.
func (s *Set) Fork(o *Owner) Set {
	return Set{byHigh: s.byHigh.Fork(o), collisions: s.collisions.Fork(o)}
}

// Len is how many values there are.
func (s *Set) Len() int { return s.byHigh.Len() + s.collisions.Len() }

// Has says whether a value is in the set.
func (s *Set) Has(v [16]byte) bool {
	high, low := split128(v)
	stored, ok := s.byHigh.Get(high)
	if ok && stored != low {
		_, ok = s.collisions.Get(string(v[:]))
	}
	return ok
}

// Add adds a value, and says whether it is new.
func (s *Set) Add(v [16]byte) (added bool) {
	high, low := split128(v)
	stored, ok := s.byHigh.Get(high)
	switch {
	case !ok:
		s.byHigh.Set(high, low)
		return true
	case stored == low:
		return false
	}
	_, existed := s.collisions.Set(string(v[:]), struct{}{})
	return !existed
}

// Scan walks all values in order until yield says no.
func (s *Set) Scan(yield func([16]byte) bool) {
	s.byHigh.Scan(func(high, low uint64) bool {
		v := join128(high, low)
		group := [][16]byte{v}
		s.collisions.Ascend(string(v[:8]), func(key string, _ struct{}) bool {
			if key[:8] != string(v[:8]) {
				return false
			}
			group = append(group, [16]byte([]byte(key)))
			return true
		})
		// Which values lie in halves depends on history, and the order must not.
		slices.SortFunc(group, func(a, b [16]byte) int { return bytes.Compare(a[:], b[:]) })
		for _, v := range group {
			if !yield(v) {
				return false
			}
		}
		return true
	})
}

// Since walks at least the values that another set has not.
func (s *Set) ScanChanged(old *Set, yield func([16]byte)) {
	s.byHigh.ScanChanged(&old.byHigh, func(high, low uint64) { yield(join128(high, low)) })
	s.collisions.ScanChanged(&old.collisions, func(key string, _ struct{}) { yield([16]byte([]byte(key))) })
}

func split128(v [16]byte) (high, low uint64) {
	return binary.BigEndian.Uint64(v[:8]), binary.BigEndian.Uint64(v[8:])
}

func join128(high, low uint64) (v [16]byte) {
	binary.BigEndian.PutUint64(v[:8], high)
	binary.BigEndian.PutUint64(v[8:], low)
	return v
}
