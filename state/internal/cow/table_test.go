package cow

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/internal/testenv"
)

// A tableVersion is one fork of a table, with the contents that it must keep.
type tableVersion struct {
	table Table[string, int]
	want  map[string]int
}

func (v *tableVersion) check(t *rapid.T) {
	keys := slices.Sorted(maps.Keys(v.want))
	if v.table.Len() != len(keys) {
		t.Fatalf("Len() = %d, want %d", v.table.Len(), len(keys))
	}
	from := 0
	if len(keys) > 0 {
		from = rapid.IntRange(0, len(keys)-1).Draw(t, "from")
	}
	var all, prefix []string
	v.table.Scan(func(k string, x int) bool {
		all = append(all, k)
		if x != v.want[k] {
			t.Fatalf("Scan yielded %q = %d, want %d", k, x, v.want[k])
		}
		return true
	})
	if !slices.Equal(all, keys) {
		t.Fatalf("Scan yielded keys %q, want %q", all, keys)
	}
	if len(keys) == 0 {
		return
	}
	v.table.Ascend(keys[from], func(k string, _ int) bool {
		prefix = append(prefix, k)
		return len(prefix) < 5
	})
	if want := keys[from:min(from+5, len(keys))]; !slices.Equal(prefix, want) {
		t.Fatalf("Ascend(%q) yielded %q, want %q", keys[from], prefix, want)
	}
	if k, _, ok := v.table.Min(); !ok || k != keys[0] {
		t.Fatalf("Min() = %q, want %q", k, keys[0])
	}
	for _, k := range keys {
		if x, ok := v.table.Get(k); !ok || x != v.want[k] {
			t.Fatalf("Get(%q) = %d, %t, want %d, true", k, x, ok, v.want[k])
		}
	}
	checkNode(t, v.table.root, "", "")
}

// checkScanChanged verifies that ScanChanged yields every entry that differs between old and v.
func (v *tableVersion) checkScanChanged(t *rapid.T, old *tableVersion) {
	changed := make(map[string]int)
	ScanChanged(&v.table, &old.table, func(k string, x int) { changed[k] = x })
	for k, x := range changed {
		if want, ok := v.want[k]; !ok || want != x {
			t.Fatalf("ScanChanged yielded %q = %d, want %d", k, x, want)
		}
	}
	for k, x := range v.want {
		if _, ok := changed[k]; !ok && old.want[k] != x {
			t.Fatalf("ScanChanged skipped the changed entry %q = %d", k, x)
		}
	}
	if len(changed) > 0 && v == old {
		t.Fatalf("ScanChanged against the same table yielded %d keys, want 0", len(changed))
	}
}

// checkNode verifies that all keys in the subtree n are in the range [lowerBound, end). An empty
// end means no upper bound.
func checkNode(t *rapid.T, n *node[string, int], low, end string) {
	if n.lowerBound < low || n.count == 0 {
		t.Fatalf("node has %d entries and lower bound %q, want it nonempty with a bound of at least %q",
			n.count, n.lowerBound, low)
	}
	if n.children == nil {
		for _, p := range n.items[:n.count] {
			if p.key < n.lowerBound || end != "" && p.key >= end {
				t.Fatalf("leaf contains key %q, want keys in [%q, %q)", p.key, n.lowerBound, end)
			}
		}
		return
	}
	for i, child := range n.children[:n.count] {
		childEnd := end
		if i+1 < n.count {
			childEnd = n.children[i+1].lowerBound
		}
		checkNode(t, child, n.lowerBound, childEnd)
	}
}

func TestMain(m *testing.M) {
	testenv.ConfigureRapid()
	m.Run()
}

// Modifying a fork must not affect any earlier version, even if two forks of one version diverge.
func TestTableForksMatchMapModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		versions := []*tableVersion{{want: map[string]int{}}}
		keys := rapid.SampledFrom([]int{7, 90, 3_000}).Draw(t, "keys")
		for range rapid.IntRange(1, 6).Draw(t, "forks") {
			base := versions[rapid.IntRange(0, len(versions)-1).Draw(t, "base")]
			v := &tableVersion{base.table.Fork(new(ForkID)), maps.Clone(base.want)}
			versions = append(versions, v)
			at := rapid.IntRange(0, keys).Draw(t, "at")
			step := rapid.IntRange(0, 7).Draw(t, "step")
			remove := rapid.IntRange(0, 3).Draw(t, "remove")
			for i := range rapid.SampledFrom([]int{3, 40, 2_000}).Draw(t, "changes") {
				at = (at*31 + 7 + i) % keys // scattered, unless step makes it sequential
				if step > 0 {
					at = step * i % keys
				}
				k := fmt.Sprintf("%04d", at)
				_, existed := v.want[k]
				if i%4 < remove {
					if _, ok := Delete(&v.table, k); ok != existed {
						t.Fatalf("Delete(%q) reported existed = %t, want %t", k, ok, existed)
					}
					delete(v.want, k)
					continue
				}
				if _, ok := Put(&v.table, k, i); ok != existed {
					t.Fatalf("Set(%q) reported existed = %t, want %t", k, ok, existed)
				}
				v.want[k] = i
			}
		}
		last := versions[len(versions)-1]
		sorted := slices.Sorted(maps.Keys(last.want))
		filled := &tableVersion{Table[string, int]{owner: new(ForkID)}, last.want}
		BulkLoad(&filled.table, func(yield func(string, int) bool) {
			for _, k := range sorted {
				yield(k, last.want[k])
			}
		})
		filled.check(t)
		for _, v := range versions {
			v.check(t)
			v.checkScanChanged(t, versions[rapid.IntRange(0, len(versions)-1).Draw(t, "since")])
		}
	})
}

// countNodes returns the number of leaves and inner nodes in the subtree n, and its height.
func countNodes[K ~string | ~uint64, V any](n *node[K, V]) (leaves, inner, height int) {
	if n.children == nil {
		return 1, 0, 1
	}
	for _, child := range n.children[:n.count] {
		l, i, h := countNodes(child)
		leaves = leaves + l
		inner = inner + i
		height = h + 1
	}
	return leaves, inner + 1, height
}

// Sequential inserts must fill the leaves, and deletions must release them.
func TestTableStaysDense(t *testing.T) {
	const numKeys = 100_000
	var x Table[uint64, struct{}]
	for k := range uint64(numKeys) {
		Put(&x, k, struct{}{})
	}
	if leaves, _, height := countNodes(x.root); leaves != (numKeys+maxLeafEntries-1)/maxLeafEntries || height != 5 {
		t.Errorf("after %d sequential inserts: %d leaves and %d levels, want %d and 5",
			numKeys, leaves, height, (numKeys+maxLeafEntries-1)/maxLeafEntries)
	}
	for k := range uint64(numKeys) {
		if k%16 != 0 {
			Delete(&x, k*7919%numKeys)
		}
	}
	if leaves, inner, height := countNodes(x.root); leaves > x.Len() || inner > leaves/2 || height > 5 {
		t.Errorf("with %d keys left: %d leaves, %d inner nodes and %d levels, want at most one leaf per key, half as many inner nodes and 5 levels", x.Len(), leaves, inner, height)
	}
	for k := range uint64(numKeys) {
		Delete(&x, k)
	}
	if x.Len() != 0 || x.root != nil {
		t.Errorf("after deleting all keys: Len() = %d, want 0 and a nil root", x.Len())
	}
}
