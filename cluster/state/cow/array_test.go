package cow

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// Every fork of an Array must behave like an independent map.
func TestArrayForksMatchMapModel(t *testing.T) {
	type version struct {
		array Array[int]
		want  map[uint32]int
	}
	rapid.Check(t, func(t *rapid.T) {
		versions := []version{{want: map[uint32]int{}}}
		for range rapid.IntRange(1, 20).Draw(t, "forks") {
			old := versions[rapid.IntRange(0, len(versions)-1).Draw(t, "of")]
			next := version{old.array.Fork(new(ForkID)), maps.Clone(old.want)}
			for range rapid.IntRange(1, 10).Draw(t, "changes") {
				index := rapid.OneOf(rapid.Uint32Range(0, 20), rapid.Uint32Range(0, ArraySize-1),
					rapid.Just(uint32(ArraySize-1))).Draw(t, "at")
				v := rapid.IntRange(0, 3).Draw(t, "value")
				next.array.Set(index, v)
				next.want[index] = v
			}
			versions = append(versions, next)
		}
		for _, v := range versions {
			var indexes []uint32
			v.array.Scan(func(index uint32, value int) bool {
				indexes = append(indexes, index)
				if value != v.want[index] || value != v.array.Get(index) {
					t.Fatalf("index %d: Scan yielded %d and Get returned %d, want %d",
						index, value, v.array.Get(index), v.want[index])
				}
				return true
			})
			if !slices.IsSorted(indexes) {
				t.Fatalf("Scan yielded indexes %d, want ascending order", indexes)
			}
			for index, want := range v.want {
				if got := v.array.Get(index); got != want {
					t.Fatalf("Get(%d) = %d, want %d", index, got, want)
				}
				if _, found := slices.BinarySearch(indexes, index); !found {
					t.Fatalf("Scan skipped index %d, which was set", index)
				}
			}
		}
	})
}
