// Package parallel calls a function for all items of a list at once, so that a slow or unreachable
// server does not delay the queries to the others.
package parallel

import "golang.org/x/sync/errgroup"

// Map calls f for all items concurrently, and returns the results in the order of items.
func Map[T, R any](items []T, f func(T) R) []R { return MapLimit(items, len(items), f) }

// MapLimit is like [Map], but at most limit calls run at a time.
func MapLimit[T, R any](items []T, limit int, f func(T) R) []R {
	results := make([]R, len(items))
	var group errgroup.Group
	group.SetLimit(limit)
	for i, item := range items {
		group.Go(func() error {
			results[i] = f(item)
			return nil
		})
	}
	_ = group.Wait() // always nil
	return results
}
