package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// MaxDomainsAffectedBy returns an upper bound on the number of domains whose DNS answers or signing
// differ between st and next, or will as a result of the change. A changed platform zone counts as
// all domains, and a changed pool as all of its own. New domains do not count. The state next must
// be derived from st.
func (st State) MaxDomainsAffectedBy(next State) int {
	if !sameZonesForDomains(st, next) || !sameListedSecondaries(st, next) {
		return st.DomainCount()
	}
	inPools := 0
	for p := range st.PlatformConfig().Pools() {
		if changed, ok := next.PlatformConfig().Pool(p.ID); ok {
			inPools += p.MaxDomainsAffectedBy(changed.PoolSpec)
		}
	}
	c := stateDiff{prev: st, next: next, affected: map[ID]bool{}, scannedScopes: map[zone.Name]bool{}}
	c.addDomainsOfRotations()
	c.addDomainsOfSuspensionChanges()
	c.addDomainsThatDiffer(next, st)
	c.addDomainsThatDiffer(st, next)
	return min(inPools+len(c.affected), st.DomainCount())
}

// sameZonesForDomains reports whether every platform zone of prev serves domains in the same way in
// next. It ignores new zones, in which only new domains get names.
func sameZonesForDomains(prev, next State) bool {
	for p := range prev.PlatformConfig().AllZones() {
		cur, ok := next.PlatformConfig().ZoneByNumber(p.Number)
		if !ok || (p.UnresolvableSince == 0) != (cur.UnresolvableSince == 0) {
			return false
		}
		if p.Answers() != cur.Answers() &&
			!slices.EqualFunc(prev.sharedRRsets(p), next.sharedRRsets(cur), apply.EqualRRsets) {
			return false
		}
	}
	return true
}

// sharedRRsets returns the RRsets of p on which any domain may depend, with a serial of 0. It omits
// the pools' SPF records, and the Domain Connect key, which is used only to set up a domain.
func (st State) sharedRRsets(p *platform.Zone) []zone.RRset {
	// PutZone ensures that the labels fit.
	spf, _ := p.Apex.Child(platform.LabelSPF)
	domainConnectKey, _ := p.Apex.Child(st.Settings().DomainConnect.KeyLabel())
	return slices.DeleteFunc(p.Answers().RRsets(0), func(s zone.RRset) bool {
		return s.Owner.In(spf) || s.Owner == domainConnectKey
	})
}

// sameListedSecondaries reports whether the secondaries in the NS records of prev keep their place
// and their addresses in next. A new address reaches the zones only later.
func sameListedSecondaries(prev, next State) bool {
	for s := range prev.PlatformConfig().Secondaries() {
		if !s.IsListedInNS() {
			continue
		}
		cur, ok := next.PlatformConfig().Secondary(s.Name)
		if !ok || !cur.IsListedInNS() || !slices.Equal(s.DesiredAddresses(), cur.DesiredAddresses()) {
			return false
		}
	}
	return true
}

// A stateDiff collects the domains that a change to domains, tenants or rotations affects.
type stateDiff struct {
	prev, next    State
	affected      map[ID]bool
	scannedScopes map[zone.Name]bool // names that addDomainsInSigningScope has scanned
}

// addDomainsOfRotations adds the domains of new rotations, whose keys will change later.
func (diff *stateDiff) addDomainsOfRotations() {
	for _, r := range diff.next.Rotations() {
		if _, existed := diff.prev.Rotation(r.ID); existed {
			continue
		}
		for d := range diff.next.DomainsInScope(&r.RotationSpec) {
			diff.affected[d.ID] = true
		}
	}
}

// addDomainsOfSuspensionChanges adds the domains affected by tenants that were suspended or
// resumed.
func (diff *stateDiff) addDomainsOfSuspensionChanges() {
	for _, tenant := range diff.next.Accounts().SuspensionChangesSince(diff.prev.Accounts()) {
		for d := range diff.prev.DomainsOfTenant(tenant, ID{}) {
			if diff.prev.CanSign(d) != diff.next.CanSign(d) {
				diff.affected[d.ID] = true
			}
			diff.addDomainsInSigningScope(d)
		}
	}
}

// addDomainsThatDiffer adds the signing scopes of the domains in st that other lacks, or has in
// another version.
func (diff *stateDiff) addDomainsThatDiffer(st, other State) {
	st.domains.scanChanged(&other.domains, func(id string, r storedDomain) {
		if counterpart, _ := other.domains.Get(id); counterpart != r {
			diff.addDomainsInSigningScope(st.decodeDomain(r))
		}
	})
}

// addDomainsInSigningScope adds the domains in the signing scope of d, including d, that differ
// between the two states. It omits other claims, which no change to d affects.
func (diff *stateDiff) addDomainsInSigningScope(d *Domain) {
	ids := []ID{d.ID}
	if top := d.SigningScope(); !diff.scannedScopes[top] {
		diff.scannedScopes[top] = true
		ids = append(ids, diff.prev.indexes[indexOnceVerifiedByName].inSubtree(top, maxSubdomainsScannedPerMessage)...)
	}
	for _, d := range diff.prev.findDomains(ids) {
		if !diff.affected[d.ID] && diff.differs(d) {
			diff.affected[d.ID] = true
		}
	}
}

// differs reports whether the answers, tenant, pool or signing behavior of d differ in the new
// state.
func (diff *stateDiff) differs(d *Domain) bool {
	cur, ok := diff.next.Domain(d.ID)
	if !ok || d.Answers != cur.Answers || d.Tenant != cur.Tenant || d.SigningScope() != cur.SigningScope() ||
		diff.prev.CanSign(d) != diff.next.CanSign(cur) || d.Pool != cur.Pool {
		return true
	}
	sameKey := func(a, b keys.Slot) bool { return a.Key.Payload == b.Key.Payload }
	if !slices.EqualFunc(d.SigningKeys(), cur.SigningKeys(), sameKey) || len(cur.requests) > len(d.requests) {
		return true
	}
	// Several tenants may have the same name.
	old := diff.prev.ChooseDomain(d.Name, AllDomainsFilter()).Signer
	best := diff.next.ChooseDomain(d.Name, AllDomainsFilter()).Signer
	return (old == nil) != (best == nil) || old != nil && old.ID != best.ID
}
