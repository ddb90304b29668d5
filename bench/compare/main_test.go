//go:build linux

package main

import "testing"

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
