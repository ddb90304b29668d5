//go:build linux

package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"time"
)

// A series holds a program's result in each round.
type series struct {
	name   string
	values []float64
}

func (s *series) add(value float64) { s.values = append(s.values, value) }

func (s *series) mean() float64 {
	sum := 0.0
	for _, v := range s.values {
		sum += v
	}
	return sum / float64(len(s.values))
}

// ratio returns the ratio of the means of a and b, and twice its standard error. Noise that affects
// both in the same round cancels. Medians would hide rare costs, such as garbage collections.
// The margin of a single round is NaN.
func ratio(a, b series) (r, margin float64) {
	r = a.mean() / b.mean()
	if len(a.values) < 2 {
		return r, math.NaN()
	}
	squares := 0.0
	for i := range a.values {
		squares += math.Pow(a.values[i]-r*b.values[i], 2)
	}
	n := float64(len(a.values))
	return r, 2 * math.Sqrt(squares/(n-1)/n) / b.mean()
}

// formatRatio formats a ratio, with its margin unless that is NaN.
func formatRatio(r, margin float64) string {
	decimals := 2
	if r < 0.1 {
		decimals = 4
	}
	if math.IsNaN(margin) {
		return fmt.Sprintf("%.*f", decimals, r)
	}
	return fmt.Sprintf("%.*f ± %.*f", decimals, r, decimals, margin)
}

// A distribution holds the sorted latencies of each round. None exceeds maxLatency.
type distribution [][]time.Duration

func (d *distribution) add(round []time.Duration) {
	*d = append(*d, slices.Sorted(slices.Values(round)))
}

// countUpTo returns the number of latencies that are at most limit.
func (d distribution) countUpTo(limit time.Duration) (count int) {
	for _, round := range d {
		n, _ := slices.BinarySearch(round, limit+1)
		count += n
	}
	return count
}

// quantile returns the lowest latency that the given share of all queries did not exceed. It pools
// the rounds, because a mean of their quantiles would hide a rare pause.
func (d distribution) quantile(perMille int) time.Duration {
	total := d.countUpTo(maxLatency)
	return time.Duration(sort.Search(int(maxLatency), func(limit int) bool {
		return 1000*d.countUpTo(time.Duration(limit)) >= perMille*total
	}))
}

// quantileRatio is like [ratio] for a quantile. It estimates the error with the bootstrap, and draws
// whole rounds, because the queries that one pause delays are not independent.
func quantileRatio(a, b distribution, perMille int) (r, margin float64) {
	const numResamples = 1000
	divide := func(a, b distribution) float64 { return float64(a.quantile(perMille)) / float64(b.quantile(perMille)) }
	r = divide(a, b)
	if len(a) < 2 {
		return r, math.NaN()
	}
	random := rand.New(rand.NewPCG(1, 1))
	squares := 0.0
	for range numResamples {
		var drawnA, drawnB distribution
		for range a {
			i := random.IntN(len(a))
			drawnA = append(drawnA, a[i])
			drawnB = append(drawnB, b[i])
		}
		squares += math.Pow(divide(drawnA, drawnB)-r, 2)
	}
	return r, 2 * math.Sqrt(squares/numResamples)
}
