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
	checkItems = 50_000
	checkBytes = 32 << 20
	batchItems = 1000
	batchBytes = 8 << 20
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
func (o *Result) NumExisting() int { return len(o.Accepted) - len(o.AddedIndexes) }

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
func ApplyDifferences(ctx context.Context, c *api.Client, differs []Difference, progress func(done int)) error {
	var failed []error
	for i, d := range differs {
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
	shared := leaveShared(items)
	out, err := send(ctx, c, items, progress, true, checkItems, checkBytes)
	out.SharedTargets = shared
	return out, err
}

// leaveShared takes the targets out of items that several have, such as one name with the key of all customers. A name can point to the
// names of one domain only. So it stays as it is, and the customers' CNAMEs go on working.
func leaveShared(items []api.ImportItem) map[string]int {
	each := func(visit func(item int, target *string, name string)) {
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
	each(func(item int, _ *string, name string) {
		if before, there := last[name]; !there || before != item {
			shared[name]++
		}
		last[name] = item
	})
	maps.DeleteFunc(shared, func(_ string, items int) bool { return items == 1 })
	each(func(_ int, target *string, name string) {
		if shared[name] > 0 {
			*target = ""
		}
	})
	return shared
}

// Add adds the domains in batches. With an error, the outcome is that of the batches before. To send the same items again
// goes on there.
func Import(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int)) (Result, error) {
	return send(ctx, c, items, progress, false, batchItems, batchBytes)
}

func send(ctx context.Context, c *api.Client, items []api.ImportItem, progress func(done int), dryRun bool, most, bytes int) (out Result, err error) {
	done := 0
	for chunk := range chunks(items, most, bytes) {
		got, err := c.Import(ctx, api.ImportRequest{DryRun: dryRun, Items: chunk})
		if err == nil && len(got.Results) != len(chunk) {
			err = fmt.Errorf("the server answered for %d of %d lines", len(got.Results), len(chunk))
		}
		if err != nil {
			return out, err
		}
		for i, r := range got.Results {
			out.take(chunk[i], r)
		}
		done += len(chunk)
		progress(done)
	}
	return out, nil
}

func (o *Result) take(item api.ImportItem, r api.ImportResult) {
	for _, change := range r.RecordsToChange {
		o.Changes = append(o.Changes, RecordChange{item.Line, change})
	}
	for _, field := range slices.Sorted(maps.Keys(r.DifferingFields)) {
		o.Differences = append(o.Differences, Difference{item.Line, item.Domain, field, r.DifferingFields[field], r.ID, &item})
	}
	switch r.Status {
	case "refused":
		o.BadLines = append(o.BadLines, BadLine{item.Line, refusal(r)})
		return
	case "added":
		o.AddedIndexes = append(o.AddedIndexes, len(o.Accepted))
	}
	o.Accepted = append(o.Accepted, item)
}

// refusal is the reason of a refused item, with the field where that helps.
func refusal(r api.ImportResult) string {
	if r.Problem == nil {
		return "refused without a reason"
	}
	if r.Problem.Field != "" {
		return r.Problem.Field + ": " + r.Problem.Detail
	}
	return r.Problem.Detail
}

// chunks cuts items into requests of bounded size.
func chunks(items []api.ImportItem, most, bytes int) func(yield func([]api.ImportItem) bool) {
	return func(yield func([]api.ImportItem) bool) {
		for len(items) > 0 {
			n, size := 0, 0
			for n < len(items) && n < most && (n == 0 || size+sizeOf(&items[n]) <= bytes) {
				size += sizeOf(&items[n])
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
func sizeOf(item *api.ImportItem) int {
	const frame = 200
	n := frame + len(item.Tenant) + len(item.Domain)
	for k, v := range item.Labels {
		n += len(k) + len(v)
	}
	for _, k := range item.Keys {
		n += len(k.PrivateKey)
	}
	return n
}
