package state

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/cluster/state/platform"
	"authd/zone"
)

// shared is what many domains have in common, by its content.
type sharedContent struct {
	global  string
	pools   map[string]string
	records map[rrsetKey]string // those of operators, in platform zones
}

// place is where records are.
type rrsetKey struct {
	zone.Name
	zone.Type
}

func (st State) sharedContent() sharedContent {
	s, all := sharedContent{pools: map[string]string{}, records: map[rrsetKey]string{}}, strings.Builder{}
	for p := range st.PlatformConfig().AllZones() {
		for _, set := range p.Records {
			s.records[rrsetKey{set.Owner, set.Type}] = fmt.Sprint(set)
		}
		for _, set := range p.Answers().RRsets(0) { // without its serial
			if secondary := st.PlatformConfig().SecondaryOwningName(set.Owner, p.Apex); secondary != nil && !secondary.IsListed() || set.Owner.Parent().FirstLabel() == "spf" {
				continue // nobody asks it yet, or it is of a pool
			}
			if s.records[rrsetKey{set.Owner, set.Type}] == "" {
				fmt.Fprint(&all, set)
			}
		}
		fmt.Fprint(&all, p.UnresolvableSince != 0) // then other domains may sign
	}
	for secondary := range st.PlatformConfig().Secondaries() {
		if secondary.IsListed() {
			fmt.Fprint(&all, secondary.Name, secondary.ConfiguredAddresses()) // it moves there later
		}
	}
	s.global = all.String()
	for p := range st.PlatformConfig().Pools() {
		spec := p.PoolSpec
		spec.Policy.Algorithms, spec.Labels, spec.Names, spec.Tenants, spec.KeepPending = nil, nil, platform.NamePattern{}, nil, false // these are about new domains
		s.pools[p.ID] = fmt.Sprintf("%+v", spec)
	}
	return s
}

// Touched gives the domains whose mail or DNS answers are others after a change than before, or will be because of it, each with its
// tenant. New domains are not among them. is comes from m.
func (st State) AffectedDomains(next State) map[ID]string {
	c := stateDiff{prev: st, next: next, before: st.sharedContent(), after: next.sharedContent(), affected: map[ID]string{}, scannedScopes: map[zone.Name]bool{}}
	c.addSharedChanges()
	c.addRotations()
	c.addRemovedVendors()
	c.addSuspensions()
	old, cur := st.tables(), next.tables()
	cur.domains.ScanChanged(&old.domains, func(id string, r storedDomain) {
		if before, ok := old.domains.Get(id); !ok || before != r {
			c.addSigningScope(cur.decodeDomain(r))
		}
	})
	old.domains.ScanChanged(&cur.domains, func(id string, r storedDomain) {
		if after, ok := cur.domains.Get(id); !ok || after != r {
			c.addSigningScope(old.decodeDomain(r))
		}
	})
	return c.affected
}

// comparison finds what a change does to domains. Whatever many domains share, it compares once.
type stateDiff struct {
	prev, next    State
	before, after sharedContent
	affected      map[ID]string
	scannedScopes map[zone.Name]bool // by around
}

// sharing adds the domains that share something which is another now.
func (c *stateDiff) addSharedChanges() {
	all, pools := c.before.global != c.after.global, map[string]bool{}
	for p := range c.prev.PlatformConfig().Pools() {
		pools[p.ID] = c.before.pools[p.ID] != c.after.pools[p.ID]
	}
	changed := func(key rrsetKey) {
		all = all || key.Name == c.prev.Settings().DMARCPolicyName
		for p := range c.prev.PlatformConfig().Pools() {
			pools[p.ID] = pools[p.ID] || p.RefersTo(key.Name)
		}
	}
	for key, text := range c.before.records {
		if c.after.records[key] != text {
			changed(key)
		}
	}
	for key := range c.after.records {
		if c.before.records[key] == "" {
			changed(key)
		}
	}
	if !all && !slices.Contains(slices.Collect(maps.Values(pools)), true) {
		return
	}
	c.prev.tables().domains.Scan(func(_ string, r storedDomain) bool {
		if d := r.decodeHead(); all || pools[d.Pool] {
			c.affected[d.ID] = d.Tenant
		}
		return true
	})
}

// rotations adds the domains whose keys are replaced later, because a rotation began or goes back.
func (c *stateDiff) addRotations() {
	for r := range c.next.Rotations().All() {
		if before, ok := c.prev.Rotations().Get(r.ID); ok && before.RollingBack == r.RollingBack {
			continue
		}
		scanned := 0
		for d := range c.next.DomainsInRotation(r, ID{}, &scanned) {
			c.affected[d.ID] = d.Tenant
		}
	}
}

// vendors adds the domains whose old keys no longer wait for a mail vendor. DNS has no trace of it before their mail fails.
func (c *stateDiff) addRemovedVendors() {
	if c.prev.tables().vendors.Len() <= c.next.tables().vendors.Len() {
		return
	}
	for d := range c.prev.Domains(ID{}) {
		for v := range c.prev.VendorStatuses(d) {
			if _, ok := c.next.tables().vendors.Get(v.Number); !ok {
				c.affected[d.ID] = d.Tenant
			}
		}
	}
}

// suspensions adds the domains of tenants that may send now, or no longer may.
func (c *stateDiff) addSuspensions() {
	for _, tenant := range c.next.Accounts().SuspensionChangesSince(c.prev.Accounts()) {
		for d := range c.prev.DomainsOfTenant(tenant, ID{}) {
			if c.prev.CanSign(d) != c.next.CanSign(d) {
				c.affected[d.ID] = d.Tenant
			}
			c.addSigningScope(d)
		}
		if d := c.prev.ExistingFallback(tenant); d != nil {
			c.addSigningScope(d)
		}
	}
}

// around looks at the domains for whose names a domain may sign: those below the highest name that it signs for. It is one of them.
func (c *stateDiff) addSigningScope(d *Domain) {
	top := d.SigningScope()
	if c.scannedScopes[top] {
		return
	}
	c.scannedScopes[top] = true
	for _, id := range c.prev.tables().indexes[byName].inSubtree(top, maxSubtreeScan) {
		if _, ok := c.affected[id]; ok {
			continue
		}
		if d, _ := c.prev.Domain(id); c.differs(d) {
			c.affected[id] = d.Tenant
		}
	}
}

// differs compares all that decides what a single domain's mail and DNS answers are like.
func (c *stateDiff) differs(d *Domain) bool {
	cur, ok := c.next.Domain(d.ID)
	if !ok || d.Answers != cur.Answers || d.Tenant != cur.Tenant || d.SigningScope() != cur.SigningScope() ||
		c.prev.CanSign(d) != c.next.CanSign(cur) || c.before.pools[d.Pool] != c.after.pools[cur.Pool] {
		return true
	}
	old, best := c.prev.BestSigningDomain(d.Name, AnySender()), c.next.BestSigningDomain(d.Name, AnySender()) // several tenants may have the name
	return (old == nil) != (best == nil) || old != nil && old.ID != best.ID
}
