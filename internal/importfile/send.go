package importfile

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/api"
)

// Bounds of the requests. The check takes as much as the server does at once, because lines can be in each other's way; a
// batch is what progress is told by, and what is sent again after a change of leader.
const (
	maxDryRunItems = 50_000
	maxDryRunBytes = 32 << 20
	maxBatchItems  = 1000
	maxBatchBytes  = 8 << 20
)

// Outcome is what became of items, or would become of them.
type Result struct {
	Accepted     []api.ImportItem // what was not refused
	AddedIndexes []int            // places in Good of those that were not there
	BadLines     []BadLine
	Changes      []RecordChange
	Differences  []Difference
	// Shared are names to which the CNAMEs of several items point, and of how many. See leaveShared.
	SharedTargets map[string]int
}

// Exists is how many were there already.
func (res *Result) NumExisting() int { return len(res.Accepted) - len(res.AddedIndexes) }

// Change is a record that a customer must change, and the line of its domain.
type RecordChange struct {
	Line int `json:"line"`
	api.RecordToChange
}

// Difference is a domain that was there, and is not what its line says.
type Difference struct {
	Line         int    `json:"line"`
	Domain       string `json:"domain"`
	Field        string `json:"field"`
	CurrentValue string `json:"has"` // what the domain has

	id   string
	item *api.ImportItem
}

// Update gives the domains what their lines say. progress gets how many differences are done. Those that can't be changed any more are in the error.
func ApplyDifferences(ctx context.Context, c *api.Client, diffs []Difference, progress func(done int)) error {
	var failed []error
	for i, d := range diffs {
		var p api.DomainPatch
		switch item := d.item; d.Field {
		case "mode":
			p.Mode = &item.Mode
		case "pool":
			p.Pool = &item.Pool
		case "labels":
			p.Labels = &item.Labels
		case "dmarc":
			p.DMARC = &item.DMARC
		case "signs_up_to":
			p.SigningScope = &item.SigningScope
		default:
			failed = append(failed, fmt.Errorf("line %d: %s: it can be set only when a domain is added", d.Line, d.Field))
			continue
		}
		if _, err := c.ChangeDomain(ctx, d.id, p); ctx.Err() != nil {
			return err
		} else if err != nil {
			failed = append(failed, fmt.Errorf("line %d: %w", d.Line, err))
		}
		progress(i + 1)
	}
	return errors.Join(failed...)
}

// Check asks what would become of all items of a list, and changes nothing but their shared targets. progress gets how many are done.
func DryRun(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int)) (Result, error) {
	shared := removeSharedTargets(items)
	out, err := sendBatches(ctx, c, items, progress, true, maxDryRunItems, maxDryRunBytes)
	out.SharedTargets = shared
	return out, err
}

// leaveShared takes the targets out of items that several have, such as one name with the key of all customers. A name can point to the
// names of one domain only. So it stays as it is, and the customers' CNAMEs go on working.
func removeSharedTargets(items []api.ImportItem) map[string]int {
	forEachTarget := func(visit func(item int, target *string, name string)) {
		for i := range items {
			t := items[i].Targets
			if t == nil {
				continue
			}
			list := []*string{&t.Bounce, &t.Tracking}
			for k := range t.Keys {
				list = append(list, &t.Keys[k])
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

// Add adds the domains in batches. With an error, the outcome is that of the batches before. To send the same items again
// goes on there.
func Import(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int)) (Result, error) {
	return sendBatches(ctx, c, items, progress, false, maxBatchItems, maxBatchBytes)
}

func sendBatches(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int), dryRun bool, maxItems, maxBytes int) (out Result, err error) {
	done := 0
	for chunk := range batches(items, maxItems, maxBytes) {
		got, err := c.Import(ctx, api.ImportRequest{DryRun: dryRun, Items: chunk})
		if err == nil && len(got.Results) != len(chunk) {
			err = fmt.Errorf("the server answered for %d of %d lines", len(got.Results), len(chunk))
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
		res.Differences = append(res.Differences, Difference{item.Line, item.Domain, field, r.DifferingFields[field], r.ID, &item})
	}
	switch r.Status {
	case "refused":
		res.BadLines = append(res.BadLines, BadLine{item.Line, rejectionReason(r)})
		return
	case "added":
		res.AddedIndexes = append(res.AddedIndexes, len(res.Accepted))
	}
	res.Accepted = append(res.Accepted, item)
}

// refusal is the reason of a refused item, with the field where that helps.
func rejectionReason(r api.ImportResult) string {
	if r.Problem == nil {
		return "refused without a reason"
	}
	if r.Problem.Field != "" {
		return r.Problem.Field + ": " + r.Problem.Detail
	}
	return r.Problem.Detail
}

// chunks cuts items into requests of bounded size.
func batches(items []api.ImportItem, maxItems, maxBytes int) func(yield func([]api.ImportItem) bool) {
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

// sizeOf is about how many bytes an item has on the wire.
func estimateSize(item *api.ImportItem) int {
	const overhead = 200
	n := overhead + len(item.Tenant) + len(item.Domain)
	for k, v := range item.Labels {
		n += len(k) + len(v)
	}
	for _, k := range item.Keys {
		n += len(k.PrivateKey)
	}
	return n
}
