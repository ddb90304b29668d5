package dnscheck

import (
	"slices"

	"authd/cluster/state"
)

// Better is the part of a check that takes nothing away from a domain; any: there is some. The rest is
// believed once a second check has found the same.
func KeepOnlyImprovements(d *state.Domain, found state.RecordDNSCheck) (improved state.RecordDNSCheck, ok bool) {
	improved = EmptyResult(d)
	improved.Servers, improved.Misconfiguration, improved.AggressiveNSECTTL, improved.ZoneLabels = found.Servers, found.Misconfiguration, found.AggressiveNSECTTL, found.ZoneLabels
	proven := slices.ContainsFunc(d.Observed, func(s state.ObservedRecord) bool { return s.Status == state.StatusFound && s.ProvesOwnership })
	for i, current := range found.Records {
		var previous state.ObservedRecord
		if i < len(d.Observed) {
			previous = d.Observed[i]
		}
		if proven && previous.Status == state.StatusUnknown && current.Status != state.StatusUnknown {
			improved.Records[i], ok = current, true // the first check left it out, so there is nothing to lose
			continue
		}
		if current.Status != state.StatusFound || previous.Status == state.StatusFound && (previous.ProvesOwnership && !current.ProvesOwnership || current.Partial && !previous.Partial) {
			continue
		}
		improved.Records[i], ok = current, ok || !SameObservation(previous, current)
	}
	// The fewer labels, the higher the name that the domain signs for.
	if found.ScopeLabels != 0 && (d.ScopeLabels == 0 || found.ScopeLabels < d.ScopeLabels) {
		improved.ScopeLabels, ok = found.ScopeLabels, true
	}
	return improved, ok || found.ZoneLabels != 0 || d.UnreachableSince != 0 || d.IsVerifiedByImportOnly()
}

// Nothing is what a check reports that found out nothing. It may change a domain all the same: time passes.
func EmptyResult(d *state.Domain) state.RecordDNSCheck {
	return state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.ObservedCount())}
}

// Same says whether two checks found the same at a name.
func SameObservation(a, b state.ObservedRecord) bool {
	return a.Status == b.Status && a.TXTKeyID == b.TXTKeyID && a.TXTKeyChecksum == b.TXTKeyChecksum && a.ProvesOwnership == b.ProvesOwnership && a.Partial == b.Partial
}
