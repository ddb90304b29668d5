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
func (c *stateDiff) addDomainsOfChangedConfig() {
	all := c.sharedBefore.global != c.sharedAfter.global
	pools := map[string]bool{}
	newAlgorithms := map[string]bool{}
	for p := range c.prev.PlatformConfig().Pools() {
		pools[p.ID] = c.sharedBefore.pools[p.ID] != c.sharedAfter.pools[p.ID]
		if c.sharedBefore.algorithms[p.ID] != c.sharedAfter.algorithms[p.ID] {
			newAlgorithms[p.ID] = true
		}
	}
	changed := func(key recordKey) {
		all = all || key.owner == c.prev.Settings().DMARCPolicyName
		for p := range c.prev.PlatformConfig().Pools() {
			pools[p.ID] = pools[p.ID] || p.HasRecordPointingTo(key.owner)
		}
	}
	for key, text := range c.sharedBefore.platformRecords {
		if c.sharedAfter.platformRecords[key] != text {
			changed(key)
		}
	}
	for key := range c.sharedAfter.platformRecords {
		if c.sharedBefore.platformRecords[key] == "" {
			changed(key)
		}
	}
	if !all && len(newAlgorithms) == 0 && !slices.Contains(slices.Collect(maps.Values(pools)), true) {
		return
	}
	c.prev.tables().domains.Scan(func(_ string, r storedDomain) bool {
		if d := r.decodeBasicFields(); all || pools[d.Pool] || d.Mode == zone.ModeDelegated && newAlgorithms[d.Pool] {
			c.affected[d.ID] = d.Tenant
		}
		return true
	})
}

// addDomainsOfRotations adds the domains of new rotations, whose keys will change later.
func (c *stateDiff) addDomainsOfRotations() {
	for _, r := range c.next.Rotations() {
		if _, existed := c.prev.Rotation(r.ID); existed {
			continue
		}
		for d := range c.next.DomainsInScope(&r.RotationSpec) {
			c.affected[d.ID] = d.Tenant
		}
	}
}

// addDomainsOfSuspensionChanges adds the domains affected by tenants that were suspended or
// resumed.
func (c *stateDiff) addDomainsOfSuspensionChanges() {
	for _, tenant := range c.next.Accounts().SuspensionChangesSince(c.prev.Accounts()) {
		for d := range c.prev.DomainsOfTenant(tenant, ID{}) {
			if c.prev.CanSign(d) != c.next.CanSign(d) {
				c.affected[d.ID] = d.Tenant
			}
			c.addDomainsInSigningScope(d)
		}
	}
}

// addDomainsInSigningScope adds the domains in the signing scope of d, including d, that differ
// between the two states.
func (c *stateDiff) addDomainsInSigningScope(d *Domain) {
	top := d.SigningScope()
	if c.scannedScopes[top] {
		return
	}
	c.scannedScopes[top] = true
	for _, id := range c.prev.tables().indexes[indexByName].inSubtree(top, maxSubdomainsScannedPerMessage) {
		if _, ok := c.affected[id]; ok {
			continue
		}
		if d, _ := c.prev.Domain(id); c.differs(d) {
			c.affected[id] = d.Tenant
		}
	}
}

// differs reports whether the answers, tenant, pool settings or signing behavior of d differ in the
// new state.
func (c *stateDiff) differs(d *Domain) bool {
	cur, ok := c.next.Domain(d.ID)
	if !ok || d.Answers != cur.Answers || d.Tenant != cur.Tenant || d.SigningScope() != cur.SigningScope() ||
		c.prev.CanSign(d) != c.next.CanSign(cur) || c.sharedBefore.pools[d.Pool] != c.sharedAfter.pools[cur.Pool] {
		return true
	}
	if d.Mode == zone.ModeDelegated && c.sharedBefore.algorithms[d.Pool] != c.sharedAfter.algorithms[cur.Pool] {
		return true
	}
	sameKey := func(a, b keys.Slot) bool { return a.Key.Payload == b.Key.Payload }
	if !slices.EqualFunc(d.SigningKeys(), cur.SigningKeys(), sameKey) || len(cur.requests) > len(d.requests) {
		return true
	}
	// Several tenants may have the same name.
	old := c.prev.BestSigningDomain(d.Name, AllDomainsFilter())
	best := c.next.BestSigningDomain(d.Name, AllDomainsFilter())
	return (old == nil) != (best == nil) || old != nil && old.ID != best.ID
}
