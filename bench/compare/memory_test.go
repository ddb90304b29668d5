//go:build linux

package main

import (
	"strings"
	"testing"
)

func TestHeapGrowthAboveTenPercentIsMissed(t *testing.T) {
	for changed, want := range map[float64]bool{150: false, 220: false, 221: true} {
		text := describeHeapGrowth(200, changed)
		if got := strings.Contains(text, "MISSED"); got != want {
			t.Errorf("describeHeapGrowth(200, %v) = %q; reports a miss = %v, want %v", changed, text, got, want)
		}
	}
}
