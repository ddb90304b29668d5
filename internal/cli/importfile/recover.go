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

// A RecoveryPlan describes which domains can be recreated from a list and the customers' DNS after
// a total loss of data.
type RecoveryPlan struct {
	// Items lists the domains that can be added, either with the ID from the customer's DNS or with
	// the targets or keys in the list.
	Items []api.ImportItem
	// ExistingCount is the number of domains that already exist.
	ExistingCount int
	// Skipped lists the domains that cannot be recovered.
	Skipped []SkippedLine
	// MissingResources maps each zone or name server that must be created first to the number of
	// domains that need it.
	MissingResources map[string]int
}

// A SkippedLine is a line of the list whose domain cannot be recovered, with the reason.
type SkippedLine struct {
	Line   int    `json:"line"`
	Tenant string `json:"tenant"`
	Domain string `json:"domain"`
	Reason string `json:"reason"`
}

// maxRecoveryBatchItems limits the domains that one request looks up.
const maxRecoveryBatchItems = 256

// PlanRecovery looks up the ID of each item in its customer's DNS, without changing anything. If
// unproven is set, it also accepts IDs that cannot be authenticated, as is necessary when the KEK
// is lost.
func PlanRecovery(ctx context.Context, c *api.Client, items []api.ImportItem, unproven bool,
	progress func(done int)) (RecoveryPlan, error) {
	var found []api.RecoveredDomainID
	for _, chunk := range splitIntoBatches(items, maxRecoveryBatchItems, maxBatchBytes) {
		got, err := c.RecoverDomainIDs(ctx, api.ImportRequest{Items: chunk})
		if err == nil && len(got.Results) != len(chunk) {
			err = fmt.Errorf("server returned %d results for %d lines", len(got.Results), len(chunk))
		}
		if err != nil {
			return RecoveryPlan{}, err
		}
		found = append(found, got.Results...)
		progress(len(found))
	}
	return assignIDs(items, found, unproven), nil
}

// assignIDs decides which items receive the IDs that were found in their customers' DNS.
func assignIDs(items []api.ImportItem, found []api.RecoveredDomainID, unproven bool) RecoveryPlan {
	r := RecoveryPlan{MissingResources: map[string]int{}}
	owners := strongestClaimantsByID(found, unproven)
	for i, item := range items {
		f := found[i]
		reason := ""
		switch hasTargetsOrKeys := item.CNAMETargets != nil || len(item.ExistingKeys) > 0; {
		case f.Status == "exists":
			r.ExistingCount++
			continue
		case f.Status == "found" && slices.Equal(owners[f.ID], []int{i}):
			item.RecoveredID, item.ExistingTargetNames = f.ID, f.ExistingTargetNames
			for _, resource := range f.MissingZonesAndNameservers {
				r.MissingResources[resource]++
			}
		case f.Status == "found" && slices.Contains(owners[f.ID], i):
			reason = "has the same ID as " + describeOtherLines(items, owners[f.ID], i) + ": delete the incorrect lines"
		case f.Status == "found":
			reason = "its records contain another domain's ID, or an ID that predates the oldest key in the KEK file"
		case f.Status == "not_found" && hasTargetsOrKeys:
		case f.Status == "not_found" && f.Detail == "":
			reason = "the customer's DNS has no records for authd"
		case f.Status == "not_found":
			reason = "no record contains a domain ID, so the list must include the domain's CNAME targets or key; " +
				"the customer's DNS has " + f.Detail
		case f.Status == "unreachable":
			reason = "some of the customer's name servers are unreachable; try again later: " + f.Detail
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

// strongestClaimantsByID maps each ID to the indexes of the lines with the strongest proof of
// owning it. An ID that was generated for a line's tenant and domain belongs to that line alone.
func strongestClaimantsByID(found []api.RecoveredDomainID, unproven bool) map[string][]int {
	rank := func(f api.RecoveredDomainID) int {
		return slices.Index([]string{"none", "domain_only", "tenant_and_domain"}, f.VerifiedMatch)
	}
	best := map[string]int{}
	owners := map[string][]int{}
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

// describeOtherLines describes the items at indexes, leaving out the one at except.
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

// SortedMissingResources returns the keys of r.MissingResources, starting with the one that most
// domains need.
func (r *RecoveryPlan) SortedMissingResources() []string {
	return slices.SortedFunc(maps.Keys(r.MissingResources), func(a, b string) int {
		return cmp.Or(r.MissingResources[b]-r.MissingResources[a], strings.Compare(a, b))
	})
}
