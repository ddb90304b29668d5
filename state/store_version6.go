package state

import (
	"slices"

	"authd/state/health"
	"authd/zone/dnsdata"
)

// This file holds the rules of storage versions 4 to 6 that version 7 has changed. They stay for
// good, because a data directory of those versions holds commands, which must replay as they ran.

// version6RejectsWildcards reports whether the rule of storage versions up to 6 applies, by which a
// From name cannot be a wildcard.
func (st State) version6RejectsWildcards() bool { return st.storageVersion() < 7 }

// version6SignsUnlistedNames reports whether the rule of storage versions up to 6 applies, by which
// the domains of the platform's own tenants sign for all names below them, without listing a
// wildcard.
func (st State) version6SignsUnlistedNames() bool { return st.storageVersion() < 7 }

// StoresAdminSuspensions reports whether the storage version is at least 7, so that a tenant
// records whether an admin suspended it. If not, the application can lift every suspension, and the
// API must not set ByAdmin in a command.
func (st State) StoresAdminSuspensions() bool { return st.storageVersion() >= 7 }

// version6ListWildcards runs when the version is raised to 7. From then on, a domain signs only for
// the names that it lists, so mail from other names below the platform's own domains would stop.
// This function gives those domains their wildcards. It includes lost and deleted domains, which
// would have signed for such names again after a repair or a restore.
//
// It cannot work in batches, because the old rule ends with this command.
func (w *writer) version6ListWildcards() {
	var tenants []string
	for p := range w.platformConfig.Pools() {
		tenants = append(tenants, p.Fallback.Owner, p.CosigningTenant)
	}
	slices.Sort(tenants)
	for _, tenant := range slices.Compact(tenants) {
		for _, id := range w.domainIDsOfTenant(tenant, maxDomains) {
			e := w.editDomain(id, w.version6AddWildcards)
			if e.Changed && w.entry.Command != nil { // A restore is no command, and has one event for all.
				w.emitDomainUpdated(e.old, e.next)
			}
		}
	}
}

// version6AddWildcards adds to the From names of d the wildcards that it needs to keep signing for
// the same names in storage version 7. It is the edit that [writer.version6ListWildcards] applies
// to each domain.
func (w *writer) version6AddWildcards(old, d *Domain) Result {
	if d.WasNeverVerified() {
		return resultUnchanged
	}
	d.replaceFromNames(slices.Concat(d.FromNames, w.version6WildcardsOf(d)))
	for i := len(old.FromNames); i < len(d.FromNames); i++ {
		d.health.Excuse(health.FromName(i))
	}
	// A wildcard can change this hash although no policy has changed. The other From names would then
	// lose their findings, and their mail would wait for a check.
	d.strictPolicies, _ = w.hashStrictPolicies(d)
	return resultChanged
}

// version6WildcardsOf returns the wildcards that d, a domain of the platform, needs in storage
// version 7 to keep signing for the names below it. Earlier versions let it do so without listing
// them.
//
// For desk.example, that is normally just *.desk.example. But suppose that the same tenant also has
// send.eu.desk.example, which lists eu.desk.example. That hides the wildcard from a.eu.desk.example,
// for which desk.example has signed. So it gets *.eu.desk.example too, if it has room.
func (st State) version6WildcardsOf(d *Domain) (wildcards []dnsdata.Name) {
	add := func(n dnsdata.Name) {
		wildcard := n.Wildcard()
		if wildcard != "" && !slices.Contains(wildcards, wildcard) && len(wildcards) < maxWildcardFromNames {
			wildcards = append(wildcards, wildcard)
		}
	}
	add(d.Name)
	isDomain := func(n dnsdata.Name) bool { return len(st.indexes[indexOnceVerifiedByName].lookupN(n, 1)) > 0 }
	for id := range st.indexes[indexByFromName].scan(d.Name.SortKey(), subtreeSep) {
		if head, _ := st.domains.basicFields(id); id == d.ID || head.Tenant != d.Tenant {
			continue
		}
		other, _ := st.Domain(id)
		for _, n := range other.FromNames {
			// The old rule chose d only if no other domain was nearer.
			path := slices.Collect(n.SuffixesBelow(d.Name))
			if len(path) > 0 && !n.IsWildcard() && other.hasProven(n) && !slices.ContainsFunc(path, isDomain) {
				add(n)
			}
		}
	}
	return wildcards
}
