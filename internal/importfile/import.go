package importfile

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/api"
)

// These limit the size of a request. A dry run sends as much as the server accepts, because lines
// can conflict with each other. An import uses smaller batches, which are the unit of progress
// reports and of retries after a leader change.
const (
	maxDryRunItems = 50_000
	maxDryRunBytes = 32 << 20
	maxBatchItems  = 1000
	maxBatchBytes  = 8 << 20
)

// A Result is the outcome of an import, or the predicted outcome of a dry run.
type Result struct {
	Accepted     []api.ImportItem // items that were not rejected
	AddedIndexes []int            // indexes in Accepted of the domains that are new
	BadLines     []BadLine
	Changes      []RecordChange
	Differences  []Difference
	// SharedTargets maps each CNAME target that several items share to the number of those items.
	// Only [DryRun] sets it.
	SharedTargets map[string]int
}

// ExistingCount returns the number of accepted domains that already existed.
func (res *Result) ExistingCount() int { return len(res.Accepted) - len(res.AddedIndexes) }

// A RecordChange is a record that a customer must change, with the line number of its domain.
type RecordChange struct {
	Line int `json:"line"`
	api.RecordToChange
}

// A Difference is a field in which an existing domain differs from its line in the file.
type Difference struct {
	Line         int    `json:"line"`
	Domain       string `json:"domain"`
	Field        string `json:"field"`
	CurrentValue string `json:"current_value"`
}

// DryRun returns the result that importing items would have, without changing anything on the
// server. It clears the targets that several items share. It calls progress with the number of
// items checked.
func DryRun(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int)) (Result, error) {
	shared := removeSharedTargets(items)
	out, err := sendBatches(ctx, c, items, progress, true, maxDryRunItems, maxDryRunBytes)
	out.SharedTargets = shared
	return out, err
}

// removeSharedTargets clears the targets that appear in more than one item, such as one name that
// holds the key of all customers, and returns how many items had each. A target can be bound to
// only one domain, so a shared one is left as it is and the customers' CNAME records keep working.
func removeSharedTargets(items []api.ImportItem) map[string]int {
	forEachTarget := func(visit func(item int, target *string, name string)) {
		for i := range items {
			t := items[i].CNAMETargets
			if t == nil {
				continue
			}
			list := []*string{&t.Bounce, &t.Tracking}
			for k := range t.DKIM {
				list = append(list, &t.DKIM[k])
			}
			for _, target := range list {
				if *target != "" {
					visit(i, target, strings.ToLower(strings.TrimSuffix(*target, ".")))
				}
			}
		}
	}
	last, shared := map[string]int{}, map[string]int{}
	forEachTarget(func(item int, _ *string, name string) {
		if prev, ok := last[name]; !ok || prev != item {
			shared[name]++
		}
		last[name] = item
	})
	maps.DeleteFunc(shared, func(_ string, items int) bool { return items == 1 })
	forEachTarget(func(_ int, target *string, name string) {
		if shared[name] > 0 {
			*target = ""
		}
	})
	return shared
}

// Import adds the domains in batches. On error, the result covers the batches that succeeded, and
// calling Import again with the same items resumes the import.
func Import(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int)) (Result, error) {
	return sendBatches(ctx, c, items, progress, false, maxBatchItems, maxBatchBytes)
}

func sendBatches(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int), dryRun bool, maxItems, maxBytes int) (out Result, err error) {
	done := 0
	for chunk := range splitIntoBatches(items, maxItems, maxBytes) {
		got, err := c.ImportDomains(ctx, api.ImportRequest{DryRun: dryRun, Items: chunk})
		if err == nil && len(got.Results) != len(chunk) {
			err = fmt.Errorf("server returned %d results for %d lines", len(got.Results), len(chunk))
		}
		if err != nil {
			return out, err
		}
		for i, r := range got.Results {
			out.addItem(chunk[i], r)
		}
		done += len(chunk)
		progress(done)
	}
	return out, nil
}

func (res *Result) addItem(item api.ImportItem, r api.ImportResult) {
	for _, change := range r.RecordsToChange {
		res.Changes = append(res.Changes, RecordChange{item.Line, change})
	}
	for _, field := range slices.Sorted(maps.Keys(r.DifferingFields)) {
		res.Differences = append(res.Differences, Difference{item.Line, item.Domain, field, r.DifferingFields[field]})
	}
	switch r.Status {
	case "rejected":
		res.BadLines = append(res.BadLines, BadLine{item.Line, rejectionReason(r)})
		return
	case "added":
		res.AddedIndexes = append(res.AddedIndexes, len(res.Accepted))
	}
	res.Accepted = append(res.Accepted, item)
}

// rejectionReason returns why an item was rejected, prefixed with the field if one is known.
func rejectionReason(r api.ImportResult) string {
	if r.Problem == nil {
		return "rejected without a reason"
	}
	if r.Problem.Field != "" {
		return r.Problem.Field + ": " + r.Problem.Detail
	}
	return r.Problem.Detail
}

// splitIntoBatches splits items into slices of at most maxItems items and about maxBytes bytes.
func splitIntoBatches(items []api.ImportItem, maxItems, maxBytes int) func(yield func([]api.ImportItem) bool) {
	return func(yield func([]api.ImportItem) bool) {
		for len(items) > 0 {
			n, size := 0, 0
			for n < len(items) && n < maxItems && (n == 0 || size+estimateSize(&items[n]) <= maxBytes) {
				size += estimateSize(&items[n])
				n++
			}
			if !yield(items[:n]) {
				return
			}
			items = items[n:]
		}
	}
}

// estimateSize returns the approximate size of item in a request, in bytes.
func estimateSize(item *api.ImportItem) int {
	const overhead = 200
	n := overhead + len(item.Tenant) + len(item.Domain)
	for _, k := range item.ExistingKeys {
		n += len(k.PrivateKey)
	}
	return n
}
