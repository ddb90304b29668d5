package node

import "testing"

func TestGCPercentKeepsFixedHeadroom(t *testing.T) {
	for live, want := range map[uint64]int{
		0: maxGCPercent, 20 << 20: maxGCPercent, 64 << 20: 200, heapHeadroom: 100, 2 * heapHeadroom: 50, 4 * heapHeadroom: 25, 3 << 30: minGCPercent, 64 << 30: minGCPercent,
	} {
		if got := gcPercentFor(heapHeadroom, live); got != want {
			t.Errorf("gcPercentFor(heapHeadroom, %d MiB) = %d, want %d", live>>20, got, want)
		}
	}
}
