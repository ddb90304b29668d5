package node

import (
	"testing"
)

func TestGCPercentKeepsFixedHeadroom(t *testing.T) {
	for live, want := range map[uint64]int{
		0:                maxGCPercent,
		20 << 20:         maxGCPercent,
		64 << 20:         200,
		heapHeadroom:     100,
		2 * heapHeadroom: 50,
		4 * heapHeadroom: 25,
		3 << 30:          minGCPercent,
		64 << 30:         minGCPercent,
	} {
		if got := gcPercentFor(heapHeadroom, live); got != want {
			t.Errorf("gcPercentFor(heapHeadroom, %d MiB) = %d, want %d", live>>20, got, want)
		}
	}
}

func TestStartupHeapGoal(t *testing.T) {
	const live = 310 << 20 // 110,000 domains
	if goal := live >> 20 * (100 + gcPercentFor(headroomFor(live, true), live)) / 100; goal > 350 {
		t.Errorf("a starting node's heap of %d MiB may grow to %d MiB, want at most 350", live>>20, goal)
	}
}

func TestIdleNodeReleasesMemory(t *testing.T) {
	const idle, busy = 50 << 10, 20 << 20 // bytes per interval
	var p releasePolicy
	var allocated uint64
	for _, phase := range []struct {
		name            string
		rate, live      uint64
		intervals, want int
	}{
		{"import", busy, 300 << 20, 60, 0},
		{"short pause", idle, 300 << 20, minIdleIntervals - 1, 0},
		{"second import", busy, 300 << 20, 1, 0},
		{"long pause", idle, 300 << 20, minIdleIntervals, 1},
		{"little garbage", idle, 300 << 20, 200, 0},
		{"accumulated garbage", idle, 300 << 20, 200, 1},
		{"the same garbage in a large heap", idle, 3 << 30, 400, 0},
	} {
		got := 0
		for range phase.intervals {
			allocated += phase.rate
			p.observe(allocated)
			if p.isDue(phase.live) {
				p.recordRelease()
				got++
			}
		}
		if got != phase.want {
			t.Errorf("%s: %d releases, want %d", phase.name, got, phase.want)
		}
	}
}
