package domains

import (
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/health"
	"authd/zone"
)

// Customers' CNAME records may point to names that another provider serves. authd cannot serve
// those, so the domain gets new targets, and the import lists the records that the customer must
// change.

// extractForeignTargets removes from bound the targets that are outside all platform zones, and
// returns them.
func extractForeignTargets(st state.State, bound *state.BoundTargets) (foreign state.BoundTargets) {
	split := func(from, to *zone.Name) {
		if *from != "" && !inPlatformZone(st, *from) {
			*from, *to = "", *from
		}
	}
	bound.Keys, foreign.Keys = slices.Clone(bound.Keys), make([]zone.Name, len(bound.Keys))
	for i := range bound.Keys {
		split(&bound.Keys[i], &foreign.Keys[i])
	}
	split(&bound.Bounce, &foreign.Bounce)
	split(&bound.Tracking, &foreign.Tracking)
	split(&bound.DMARC, &foreign.DMARC)
	return foreign
}

func inPlatformZone(st state.State, n zone.Name) bool {
	for n := range n.Suffixes() {
		if _, ok := st.PlatformConfig().ZoneByApex(n); ok {
			return true
		}
	}
	return false
}

// recordsToChange returns the customer's records that point to another provider's names.
func recordsToChange(d *state.Domain, foreign state.BoundTargets, dryRun bool) (list []api.RecordToChange) {
	for _, r := range d.CustomerRecords() {
		var oldTarget zone.Name
		switch r.Purpose {
		case state.PurposeDKIM:
			if i := int(r.Subject - health.KeyRecord(0)); i < len(foreign.Keys) {
				oldTarget = foreign.Keys[i]
			}
		case state.PurposeBounce:
			oldTarget = foreign.Bounce
		case state.PurposeTracking:
			oldTarget = foreign.Tracking
		case state.PurposeDMARC:
			oldTarget = foreign.DMARC
		}
		if oldTarget == "" {
			continue
		}
		c := api.RecordToChange{Name: r.Owner.Host(), Type: r.Type, OldValue: oldTarget.String(), NewValue: r.Value}
		if dryRun {
			c.NewValue = "" // it contains a meaningless ID
		}
		list = append(list, c)
	}
	return list
}
