package importfile

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/api"
)

// Recovery is what can be made again from a list and the customers' DNS, after a loss of all data.
type RecoveryPlan struct {
	// Items can be added: with the ID from the customer's DNS, or with the targets or keys of the list.
	Items []api.ImportItem
	// Exists is how many are there already.
	NumExisting int
	// Left can't be added, and why.
	Skipped []SkippedLine
	// Lacks is what the platform must have first, and how many domains need it.
	MissingResources map[string]int
}

// Left is a line of the list whose domain can't be made again.
type SkippedLine struct {
	Line   int    `json:"line"`
	Tenant string `json:"tenant"`
	Domain string `json:"domain"`
	Reason string `json:"reason"`
}

// findItems is how many domains one request looks for.
const maxRecoveryBatchItems = 256

// Find looks for the ID of each item in its customer's DNS. It changes nothing. Unproven: the key-encryption key is lost, so
// no ID proves anything, and the list alone decides.
func PlanRecovery(ctx context.Context, c *api.Client, items []api.ImportItem, unproven bool, progress func(done int)) (RecoveryPlan, error) {
	var found []api.RecoveredID
	for chunk := range batches(items, maxRecoveryBatchItems, maxBatchBytes) {
		got, err := c.RecoverIDs(ctx, api.ImportRequest{Items: chunk})
		if err == nil && len(got.Results) != len(chunk) {
			err = fmt.Errorf("the server answered for %d of %d lines", len(got.Results), len(chunk))
		}
		if err != nil {
			return RecoveryPlan{}, err
		}
		found = append(found, got.Results...)
		progress(len(found))
	}
	return assignIDs(items, found, unproven), nil
}

// decide says which items get the IDs that their customers' DNS has.
func assignIDs(items []api.ImportItem, found []api.RecoveredID, unproven bool) RecoveryPlan {
	r := RecoveryPlan{MissingResources: map[string]int{}}
	owners := candidateOwners(found, unproven)
	for i, item := range items {
		f := found[i]
		reason := ""
		switch hasTargetsOrKeys := item.Targets != nil || len(item.Keys) > 0; {
		case f.Status == "exists":
			r.NumExisting++
			continue
		case f.Status == "found" && slices.Equal(owners[f.ID], []int{i}):
			item.ID, item.CopiedNames = f.ID, f.CopiedNames
			for _, resource := range f.Missing {
				r.MissingResources[resource]++
			}
		case f.Status == "found" && slices.Contains(owners[f.ID], i):
			reason = "has the same ID as " + describeOtherLines(items, owners[f.ID], i) + ": delete the wrong lines"
		case f.Status == "found":
			reason = "its records have the ID of another domain, or an ID from before the oldest key in the file kek"
		case f.Status == "none" && hasTargetsOrKeys:
		case f.Status == "none" && f.Detail == "":
			reason = "the customer's DNS has no records for authd"
		case f.Status == "none":
			reason = "no record has an ID, so the list must have its targets or its key; the customer's DNS has " + f.Detail
		case f.Status == "silent":
			reason = "not all name servers of the customer answer, so try again later: " + f.Detail
		default:
			reason = f.Detail
		}
		if reason != "" {
			r.Skipped = append(r.Skipped, SkippedLine{item.Line, item.Tenant, item.Domain, reason})
			continue
		}
		r.Items = append(r.Items, item)
	}
	return r
}

// ownersOf are the places of those lines whose domain an ID can belong to. An ID that was made for a line's tenant and domain
// belongs to that line alone.
func candidateOwners(found []api.RecoveredID, unproven bool) map[string][]int {
	rank := func(f api.RecoveredID) int { return slices.Index([]string{"none", "name", "tenant"}, f.Proves) }
	best, owners := map[string]int{}, map[string][]int{}
	for _, f := range found {
		if f.Status == "found" {
			best[f.ID] = max(best[f.ID], rank(f))
		}
	}
	for i, f := range found {
		if f.Status == "found" && rank(f) == best[f.ID] && (unproven || rank(f) > 0) {
			owners[f.ID] = append(owners[f.ID], i)
		}
	}
	return owners
}

// others names the other lines with an ID.
func describeOtherLines(items []api.ImportItem, indexes []int, except int) string {
	const maxListed = 3
	var list []string
	for _, i := range indexes {
		if i == except {
			continue
		}
		if len(list) == maxListed {
			return fmt.Sprintf("%s and %d more", strings.Join(list, ", "), len(indexes)-1-maxListed)
		}
		list = append(list, fmt.Sprintf("%s of %s (line %d)", items[i].Domain, items[i].Tenant, items[i].Line))
	}
	return strings.Join(list, ", ")
}

// Missing is what the platform must have first, what most domains need before the rest.
func (r *RecoveryPlan) SortedMissingResources() []string {
	return slices.SortedFunc(maps.Keys(r.MissingResources), func(a, b string) int {
		return cmp.Or(r.MissingResources[b]-r.MissingResources[a], strings.Compare(a, b))
	})
}
