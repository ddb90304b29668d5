package domains

import (
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/zone"
)

// Customers' CNAMEs may point to names that another provider answers. authd can't answer these, so the
// domain gets new names, and the import says which records the customer must change.

// splitTargets takes the targets that lie in no platform zone out of bound.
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
	for ; n != zone.Root; n = n.Parent() {
		if _, ok := st.PlatformConfig().ZoneByApex(n); ok {
			return true
		}
	}
	return false
}

// mustChange are the records that point to another provider's names.
func recordsToChange(d *state.Domain, foreign state.BoundTargets, dryRun bool) (list []api.RecordToChange) {
	for _, r := range d.CustomerRecords() {
		var oldTarget zone.Name
		switch r.Purpose {
		case state.PurposeDKIM:
			if r.ObservedIndex < len(foreign.Keys) {
				oldTarget = foreign.Keys[r.ObservedIndex]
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
		c := api.RecordToChange{Name: r.Owner.Host(), Type: r.Type, OldValue: oldTarget.String(), Value: r.Value}
		if dryRun {
			c.Value = "" // the ID in it means nothing
		}
		list = append(list, c)
	}
	return list
}
