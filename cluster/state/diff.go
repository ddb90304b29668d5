package state

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A sharedConfigText is a textual form of the data that many domains share, for comparing two
// states.
type sharedConfigText struct {
	global          string
	pools           map[string]string
	algorithms      map[string]string    // by pool; they affect only delegated domains
	platformRecords map[recordKey]string // the operator's records in the platform zones
}

func newSharedConfigText(st State) sharedConfigText {
	s := sharedConfigText{
		algorithms:      map[string]string{},
		pools:           map[string]string{},
		platformRecords: map[recordKey]string{},
	}
	all := strings.Builder{}
	for p := range st.PlatformConfig().AllZones() {
		for _, set := range p.Records {
			s.platformRecords[recordKey{set.Owner, set.Type}] = fmt.Sprint(set)
		}
		domainConnectKey, _ := p.Apex.Child(st.Settings().DomainConnect.KeyLabel())
		spf, err := p.Apex.Child(platform.LabelSPF)
		// Pass a fixed serial, so that the SOA does not differ.
		for _, set := range p.Answers().RRsets(0) {
			if err == nil && set.Owner.In(spf) {
				continue // pools are compared separately
			}
			if set.Owner == domainConnectKey {
				continue // only DNS providers read it
			}
			secondary := st.PlatformConfig().SecondaryOwningName(set.Owner, p.Apex)
			if secondary != nil && !secondary.IsListedInNS() {
				continue // an unlisted secondary gets no queries
			}
			if s.platformRecords[recordKey{set.Owner, set.Type}] == "" {
				fmt.Fprint(&all, set)
			}
		}
		fmt.Fprint(&all, p.UnresolvableSince != 0) // affects which keys and domains sign
	}
	for secondary := range st.PlatformConfig().Secondaries() {
		if secondary.IsListedInNS() {
			fmt.Fprint(&all, secondary.Name, secondary.DesiredAddresses()) // even unpublished ones
		}
	}
	s.global = all.String()
	for p := range st.PlatformConfig().Pools() {
		spec := p.PoolSpec
		s.algorithms[p.ID] = fmt.Sprint(spec.RotationPolicy.Algorithms)
		spec.RotationPolicy.Algorithms = nil
		spec.Open = false // affects only new domains
		s.pools[p.ID] = fmt.Sprintf("%+v", spec)
	}
	return s
}

// DomainsAffectedBy returns the domains whose DNS answers or signing differ between st and next, or
// will as a result of the change, mapped to their tenants. It omits new domains. The state next
// must be derived from st.
func (st State) DomainsAffectedBy(next State) map[ID]string {
	c := stateDiff{
		prev:          st,
		next:          next,
		sharedBefore:  newSharedConfigText(st),
		sharedAfter:   newSharedConfigText(next),
		affected:      map[ID]string{},
		scannedScopes: map[zone.Name]bool{},
	}
	c.addDomainsOfChangedConfig()
	c.addDomainsOfRotations()
	c.addDomainsOfSuspensionChanges()
	old, cur := st.tables(), next.tables()
	cur.domains.scanChanged(&old.domains, func(id string, r storedDomain) {
		if before, ok := old.domains.Get(id); !ok || before != r {
			c.addDomainsInSigningScope(cur.decodeDomain(r))
		}
	})
	old.domains.scanChanged(&cur.domains, func(id string, r storedDomain) {
		if after, ok := cur.domains.Get(id); !ok || after != r {
			c.addDomainsInSigningScope(old.decodeDomain(r))
		}
	})
	return c.affected
}

// A stateDiff collects the domains that a change affects. It compares shared data once rather than
// for each domain.
type stateDiff struct {
	prev, next                State
	sharedBefore, sharedAfter sharedConfigText
	affected                  map[ID]string
	scannedScopes             map[zone.Name]bool // names that addDomainsInSigningScope has scanned
}

// addDomainsOfChangedConfig adds the domains that depend on a pool, platform zone or secondary that
// changed.
func (diff *stateDiff) addDomainsOfChangedConfig() {
	all := diff.sharedBefore.global != diff.sharedAfter.global
	pools := map[string]bool{}
	newAlgorithms := map[string]bool{}
	for p := range diff.prev.PlatformConfig().Pools() {
		pools[p.ID] = diff.sharedBefore.pools[p.ID] != diff.sharedAfter.pools[p.ID]
		if diff.sharedBefore.algorithms[p.ID] != diff.sharedAfter.algorithms[p.ID] {
			newAlgorithms[p.ID] = true
		}
	}
	changed := func(key recordKey) {
		all = all || key.owner == diff.prev.Settings().DMARCPolicyName
		for p := range diff.prev.PlatformConfig().Pools() {
			pools[p.ID] = pools[p.ID] || p.HasRecordPointingTo(key.owner)
		}
	}
	for key, text := range diff.sharedBefore.platformRecords {
		if diff.sharedAfter.platformRecords[key] != text {
			changed(key)
		}
	}
	for key := range diff.sharedAfter.platformRecords {
		if diff.sharedBefore.platformRecords[key] == "" {
			changed(key)
		}
	}
	if !all && len(newAlgorithms) == 0 && !slices.Contains(slices.Collect(maps.Values(pools)), true) {
		return
	}
	diff.prev.tables().domains.Scan(func(_ string, r storedDomain) bool {
		if d := r.decodeBasicFields(); all || pools[d.Pool] || d.Mode == zone.ModeDelegated && newAlgorithms[d.Pool] {
			diff.affected[d.ID] = d.Tenant
		}
		return true
	})
}

// addDomainsOfRotations adds the domains of new rotations, whose keys will change later.
func (diff *stateDiff) addDomainsOfRotations() {
	for _, r := range diff.next.Rotations() {
		if _, existed := diff.prev.Rotation(r.ID); existed {
			continue
		}
		for d := range diff.next.DomainsInScope(&r.RotationSpec) {
			diff.affected[d.ID] = d.Tenant
		}
	}
}

// addDomainsOfSuspensionChanges adds the domains affected by tenants that were suspended or
// resumed.
func (diff *stateDiff) addDomainsOfSuspensionChanges() {
	for _, tenant := range diff.next.Accounts().SuspensionChangesSince(diff.prev.Accounts()) {
		for d := range diff.prev.DomainsOfTenant(tenant, ID{}) {
			if diff.prev.CanSign(d) != diff.next.CanSign(d) {
				diff.affected[d.ID] = d.Tenant
			}
			diff.addDomainsInSigningScope(d)
		}
	}
}

// addDomainsInSigningScope adds the domains in the signing scope of d, including d, that differ
// between the two states.
func (diff *stateDiff) addDomainsInSigningScope(d *Domain) {
	top := d.SigningScope()
	if diff.scannedScopes[top] {
		return
	}
	diff.scannedScopes[top] = true
	for _, id := range diff.prev.tables().indexes[indexByName].inSubtree(top, maxSubdomainsScannedPerMessage) {
		if _, ok := diff.affected[id]; ok {
			continue
		}
		if d, _ := diff.prev.Domain(id); diff.differs(d) {
			diff.affected[id] = d.Tenant
		}
	}
}

// differs reports whether the answers, tenant, pool settings or signing behavior of d differ in the
// new state.
func (diff *stateDiff) differs(d *Domain) bool {
	cur, ok := diff.next.Domain(d.ID)
	if !ok || d.Answers != cur.Answers || d.Tenant != cur.Tenant || d.SigningScope() != cur.SigningScope() ||
		diff.prev.CanSign(d) != diff.next.CanSign(cur) ||
		diff.sharedBefore.pools[d.Pool] != diff.sharedAfter.pools[cur.Pool] {
		return true
	}
	if d.Mode == zone.ModeDelegated && diff.sharedBefore.algorithms[d.Pool] != diff.sharedAfter.algorithms[cur.Pool] {
		return true
	}
	sameKey := func(a, b keys.Slot) bool { return a.Key.Payload == b.Key.Payload }
	if !slices.EqualFunc(d.SigningKeys(), cur.SigningKeys(), sameKey) || len(cur.requests) > len(d.requests) {
		return true
	}
	// Several tenants may have the same name.
	old := diff.prev.BestSigningDomain(d.Name, AllDomainsFilter())
	best := diff.next.BestSigningDomain(d.Name, AllDomainsFilter())
	return (old == nil) != (best == nil) || old != nil && old.ID != best.ID
}
