package dnscheck

import (
	"slices"

	"authd/cluster/state"
)

// Better is the part of a check that takes nothing away from a domain; any: there is some. The rest is
// believed once a second check has found the same.
func Better(d *state.Domain, found state.NoteDNSCheck) (better state.NoteDNSCheck, any bool) {
	better = Nothing(d)
	better.Servers, better.Mistake, better.Denied, better.Zone = found.Servers, found.Mistake, found.Denied, found.Zone
	proven := slices.ContainsFunc(d.Seen, func(s state.SeenRecord) bool { return s.Status == state.Found && s.Proves })
	for i, is := range found.Records {
		var was state.SeenRecord
		if i < len(d.Seen) {
			was = d.Seen[i]
		}
		if proven && was.Status == state.Unknown && is.Status != state.Unknown {
			better.Records[i], any = is, true // the first check left it out, so there is nothing to lose
			continue
		}
		if is.Status != state.Found || was.Status == state.Found && (was.Proves && !is.Proves || is.Partly && !was.Partly) {
			continue
		}
		better.Records[i], any = is, any || !Same(was, is)
	}
	// The fewer labels, the higher the name that the domain signs for.
	if found.Reach != 0 && (d.Reach == 0 || found.Reach < d.Reach) {
		better.Reach, any = found.Reach, true
	}
	return better, any || found.Zone != 0 || d.SilentSince != 0 || d.Unseen()
}

// Nothing is what a check reports that found out nothing. It may change a domain all the same: time passes.
func Nothing(d *state.Domain) state.NoteDNSCheck {
	return state.NoteDNSCheck{ID: d.ID, Records: make([]state.SeenRecord, d.SeenCount())}
}

// Same says whether two checks found the same at a name.
func Same(a, b state.SeenRecord) bool {
	return a.Status == b.Status && a.Key == b.Key && a.Sum == b.Sum && a.Proves == b.Proves && a.Partly == b.Partly
}
