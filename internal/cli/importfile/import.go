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
	Accepted    []api.ImportItem // items that were not rejected
	Added       int              // how many of those are new
	BadLines    []BadLine
	Changes     []RecordChange
	Differences []Difference
	// SharedTargets maps each CNAME target that several items share to the number of those items.
	// Only [DryRun] sets it.
	SharedTargets map[string]int
}

// A RecordChange is a record that a customer must change, with the line number of its domain.
type RecordChange struct {
	Line int `json:"line"`
	api.RecordToChange
}

// A Difference is a field in which an existing domain differs from its line in the file.
type Difference struct {
	Line         int    `json:"line"`
	Domain       string `json:"domain"`
	DomainID     string `json:"domain_id"`
	Field        string `json:"field"`
	CurrentValue string `json:"current_value"`
}

// IsDroppedKey reports whether d says that the line's key was not imported.
func (d Difference) IsDroppedKey() bool { return d.Field == "existing_keys" }

// DryRun returns the result that importing items would have, without changing anything on the
// server. It modifies items: it removes each CNAME target that several of them name, because a
// target can belong to only one domain. It calls progress with the number of items checked.
func DryRun(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int)) (Result, error) {
	shared := removeSharedTargets(items)
	out, err := sendBatches(ctx, c, splitIntoBatches(items, maxDryRunItems, maxDryRunBytes), progress, true)
	out.SharedTargets = shared
	return out, err
}

// removeSharedTargets removes from items each CNAME target that more than one of them names, such
// as one name that holds the key of all customers. It returns how many items had each. A target can
// belong to only one domain, so authd does not take a shared one over, and the customers' CNAME
// records keep pointing to it.
func removeSharedTargets(items []api.ImportItem) map[string]int {
	uses := map[string][]*string{}
	shared := map[string]int{}
	for _, item := range items {
		t := item.CNAMETargets
		if t == nil {
			continue
		}
		targets := []*string{&t.Bounce, &t.Tracking}
		for i := range t.DKIM {
			targets = append(targets, &t.DKIM[i])
		}
		counted := map[string]bool{"": true}
		for _, target := range targets {
			name := strings.ToLower(strings.TrimSuffix(*target, "."))
			uses[name] = append(uses[name], target)
			if !counted[name] {
				shared[name]++
			}
			counted[name] = true
		}
	}
	maps.DeleteFunc(shared, func(_ string, items int) bool { return items == 1 })
	for name := range shared {
		for _, target := range uses[name] {
			*target = ""
		}
	}
	return shared
}

// Import adds the domains in batches. On error, the result covers the batches that succeeded, and
// calling Import again with the same items resumes the import.
func Import(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int)) (Result, error) {
	return sendBatches(ctx, c, splitIntoBatches(items, maxBatchItems, maxBatchBytes), progress, false)
}

func sendBatches(ctx context.Context, c *api.Client, batches [][]api.ImportItem, progress func(done int),
	dryRun bool) (out Result, err error) {
	done := 0
	for _, chunk := range batches {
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
		res.Differences = append(res.Differences, Difference{
			Line:         item.Line,
			Domain:       item.Domain,
			DomainID:     r.DomainID,
			Field:        field,
			CurrentValue: r.DifferingFields[field],
		})
	}
	switch r.Status {
	case "rejected":
		reason := "rejected without a reason"
		if p := r.Problem; p != nil {
			reason = strings.TrimPrefix(p.Field+": "+p.Detail, ": ")
		}
		res.BadLines = append(res.BadLines, BadLine{item.Line, reason})
		return
	case "added":
		res.Added++
	}
	res.Accepted = append(res.Accepted, item)
}

// splitIntoBatches splits items into slices of at most maxItems items and about maxBytes bytes.
func splitIntoBatches(items []api.ImportItem, maxItems, maxBytes int) (batches [][]api.ImportItem) {
	const overhead = 200 // bytes of JSON for each item
	start, total := 0, 0
	for i, item := range items {
		size := overhead + len(item.Tenant) + len(item.Domain)
		for _, k := range item.ExistingKeys {
			size += len(k.PrivateKey)
		}
		if i == 0 || i-start == maxItems || total+size > maxBytes {
			batches = append(batches, nil)
			start, total = i, 0
		}
		total += size
		batches[len(batches)-1] = items[start : i+1]
	}
	return batches
}
