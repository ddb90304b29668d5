//go:build linux

package main

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

func TestRatio(t *testing.T) {
	for _, tt := range []struct {
		a, b          []float64
		ratio, margin float64
	}{
		{[]float64{2, 20}, []float64{1, 10}, 2, 0}, // shared noise cancels
		{[]float64{4, 8}, []float64{2, 2}, 3, 2},
	} {
		r, margin := ratio(series{values: tt.a}, series{values: tt.b})
		if r != tt.ratio || margin != tt.margin {
			t.Errorf("ratio(%v, %v) = %v ± %v, want %v ± %v", tt.a, tt.b, r, margin, tt.ratio, tt.margin)
		}
	}
}

func TestFormatRatio(t *testing.T) {
	for _, tt := range []struct{ got, want string }{
		{formatRatio(1.234, 0.056), "1.23 ± 0.06"},
		{formatRatio(0.00891, 0.00149), "0.0089 ± 0.0015"},
		// One round has no margin, even if the division is inexact.
		{formatRatio(ratio(series{values: []float64{1}}, series{values: []float64{49}})), "0.0204"},
		{formatRatio(quantileRatio(distribution{{3}}, distribution{{2}}, 500)), "1.50"},
	} {
		if tt.got != tt.want {
			t.Errorf("formatRatio = %q, want %q", tt.got, tt.want)
		}
	}
}

func TestQuantileIsNearestRankOfAllRounds(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, size := range []int{1, 2, 99, 1000, 1001, 5000} {
		for _, highest := range []time.Duration{5, time.Millisecond, 2 * maxLatency} {
			all := make([]time.Duration, size)
			for i := range all {
				all[i] = min(time.Duration(random.Int64N(int64(highest))), maxLatency)
			}
			var d distribution
			for round := range slices.Chunk(all, 1+size/3) {
				d.add(round)
			}
			slices.Sort(all)
			for _, perMille := range []int{500, 990, 999} {
				rank := int(math.Ceil(float64(size*perMille) / 1000))
				if got, want := d.quantile(perMille), all[rank-1]; got != want {
					t.Errorf("quantile(%d) of %d latencies below %v = %v, want %v", perMille, size, highest, got, want)
				}
			}
		}
	}
}

func TestQuantileRatio(t *testing.T) {
	for _, tt := range []struct {
		a, b          distribution
		ratio, margin float64
	}{
		{distribution{{2, 4}, {20, 40}}, distribution{{1, 2}, {10, 20}}, 2, 0}, // shared noise cancels
		// One draw in four misses the slow round, and errs by 4. The standard error is thus √(16/4).
		{distribution{{10, 10}, {10, 50}}, distribution{{10, 10}, {10, 10}}, 5, 4},
	} {
		r, margin := quantileRatio(tt.a, tt.b, 990)
		isClose := math.Abs(margin-tt.margin) <= tt.margin/10
		if r != tt.ratio || !isClose {
			t.Errorf("quantileRatio(%v, %v) = %v ± %v, want %v ± %v", tt.a, tt.b, r, margin, tt.ratio, tt.margin)
		}
	}
}
