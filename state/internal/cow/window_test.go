package cow

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestWindowForksMatchSliceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type windowVersion struct {
			window Window[string, uint16]
			first  uint64
			want   []string
		}
		first := rapid.Uint64Range(1, 40).Draw(t, "first")
		versions := []windowVersion{{first: first}}
		for i := range rapid.IntRange(1, 12).Draw(t, "forks") {
			v := versions[rapid.IntRange(0, len(versions)-1).Draw(t, "base")]
			v.window, v.want = v.window.Fork(new(ForkID)), slices.Clone(v.want)
			for j := range rapid.SampledFrom([]int{1, 9, 70, 400}).Draw(t, "added") {
				entry := fmt.Sprint(i, " ", j)
				v.window.Push(v.first+uint64(len(v.want)), entry, uint16(len(entry)))
				v.want = append(v.want, entry)
			}
			for range rapid.IntRange(0, len(v.want)).Draw(t, "dropped") {
				if got := v.window.PopOldest(); got != v.want[0] {
					t.Fatalf("PopOldest() = %q, want %q", got, v.want[0])
				}
				v.first, v.want = v.first+1, v.want[1:]
			}
			versions = append(versions, v)
		}
		for _, v := range versions {
			if v.window.Len() != len(v.want) {
				t.Fatalf("Len() = %d, want %d", v.window.Len(), len(v.want))
			}
			from := rapid.Uint64Range(0, v.first+uint64(len(v.want))+1).Draw(t, "from")
			next := max(from, v.first)
			v.window.Ascend(from, func(seq uint64, entry string) bool {
				if seq != next || entry != v.want[seq-v.first] {
					t.Fatalf("Ascend yielded entry %d = %q, want entry %d", seq, entry, next)
				}
				next++
				return true
			})
			if end := v.first + uint64(len(v.want)); next < end {
				t.Fatalf("Ascend stopped at %d, want %d", next, end)
			}
			length := rapid.IntRange(3, 5).Draw(t, "long")
			var want, got []string
			for i, entry := range slices.Backward(v.want) {
				if len(entry) == length && v.first+uint64(i) < from {
					want = append(want, entry)
				}
			}
			v.window.Descend(from, func(mark uint16) bool { return mark == uint16(length) }, func(entry string) bool {
				got = append(got, entry)
				return true
			})
			if !slices.Equal(got, want) {
				t.Fatalf("Descend(%d) yielded %q, want %q", from, got, want)
			}
			for seq := range v.first + uint64(len(v.want)) + 20 {
				got, ok := v.window.Get(seq)
				wantOK := seq >= v.first && seq-v.first < uint64(len(v.want))
				if ok != wantOK || wantOK && got != v.want[seq-v.first] {
					t.Fatalf("Get(%d) = %q, %t, want the pushed entry and ok = %t", seq, got, ok, wantOK)
				}
			}
		}
	})
}
