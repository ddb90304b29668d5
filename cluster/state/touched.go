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
type shared struct {
	all     string
	pools   map[string]string
	records map[place]string // those of operators, in platform zones
}

// place is where records are.
type place struct {
	zone.Name
	zone.Type
}

func (m State) shared() shared {
	s, all := shared{pools: map[string]string{}, records: map[place]string{}}, strings.Builder{}
	for p := range m.PlatformConfig().AllZones() {
		for _, set := range p.Records {
			s.records[place{set.Owner, set.Type}] = fmt.Sprint(set)
		}
		for _, set := range p.Answers().RRsets(0) { // without its serial
			if c := m.PlatformConfig().SecondaryOwningName(set.Owner, p.Apex); c != nil && !c.IsListed() || set.Owner.Parent().FirstLabel() == "spf" {
				continue // nobody asks it yet, or it is of a pool
			}
			if s.records[place{set.Owner, set.Type}] == "" {
				fmt.Fprint(&all, set)
			}
		}
		fmt.Fprint(&all, p.UnresolvableSince != 0) // then other domains may sign
	}
	for c := range m.PlatformConfig().Secondaries() {
		if c.IsListed() {
			fmt.Fprint(&all, c.Name, c.ConfiguredAddresses()) // it moves there later
		}
	}
	s.all = all.String()
	for p := range m.PlatformConfig().Pools() {
		spec := p.PoolSpec
		spec.Policy.Algorithms, spec.Labels, spec.Names, spec.Tenants, spec.KeepPending = nil, nil, platform.NamePattern{}, nil, false // these are about new domains
		s.pools[p.ID] = fmt.Sprintf("%+v", spec)
	}
	return s
}

// Touched gives the domains whose mail or DNS answers are others after a change than before, or will be because of it, each with its
// tenant. New domains are not among them. is comes from m.
func (m State) AffectedDomains(is State) map[ID]string {
	c := comparison{was: m, is: is, before: m.shared(), after: is.shared(), touched: map[ID]string{}, walked: map[zone.Name]bool{}}
	c.sharing()
	c.rotations()
	c.vendors()
	c.suspensions()
	old, now := m.tables(), is.tables()
	now.domains.ScanChanged(&old.domains, func(id string, r record) {
		if had, ok := old.domains.Get(id); !ok || had != r {
			c.around(now.domain(r))
		}
	})
	old.domains.ScanChanged(&now.domains, func(id string, r record) {
		if has, ok := now.domains.Get(id); !ok || has != r {
			c.around(old.domain(r))
		}
	})
	return c.touched
}

// comparison finds what a change does to domains. Whatever many domains share, it compares once.
type comparison struct {
	was, is       State
	before, after shared
	touched       map[ID]string
	walked        map[zone.Name]bool // by around
}

// sharing adds the domains that share something which is another now.
func (c *comparison) sharing() {
	all, pools := c.before.all != c.after.all, map[string]bool{}
	for p := range c.was.PlatformConfig().Pools() {
		pools[p.ID] = c.before.pools[p.ID] != c.after.pools[p.ID]
	}
	changed := func(at place) {
		all = all || at.Name == c.was.Settings().DMARCPolicyName
		for p := range c.was.PlatformConfig().Pools() {
			pools[p.ID] = pools[p.ID] || p.RefersTo(at.Name)
		}
	}
	for at, text := range c.before.records {
		if c.after.records[at] != text {
			changed(at)
		}
	}
	for at := range c.after.records {
		if c.before.records[at] == "" {
			changed(at)
		}
	}
	if !all && !slices.Contains(slices.Collect(maps.Values(pools)), true) {
		return
	}
	c.was.tables().domains.Scan(func(_ string, r record) bool {
		if d := r.head(); all || pools[d.Pool] {
			c.touched[d.ID] = d.Tenant
		}
		return true
	})
}

// rotations adds the domains whose keys are replaced later, because a rotation began or goes back.
func (c *comparison) rotations() {
	for r := range c.is.Rotations().All() {
		if had, ok := c.was.Rotations().Get(r.ID); ok && had.RollingBack == r.RollingBack {
			continue
		}
		walked := 0
		for d := range c.is.DomainsInRotation(r, ID{}, &walked) {
			c.touched[d.ID] = d.Tenant
		}
	}
}

// vendors adds the domains whose old keys no longer wait for a mail vendor. DNS has no trace of it before their mail fails.
func (c *comparison) vendors() {
	if c.was.tables().vendors.Len() <= c.is.tables().vendors.Len() {
		return
	}
	for d := range c.was.Domains(ID{}) {
		for v := range c.was.VendorStatuses(d) {
			if _, ok := c.is.tables().vendors.Get(v.Number); !ok {
				c.touched[d.ID] = d.Tenant
			}
		}
	}
}

// suspensions adds the domains of tenants that may send now, or no longer may.
func (c *comparison) suspensions() {
	for _, tenant := range c.is.Accounts().SuspensionChangesSince(c.was.Accounts()) {
		for d := range c.was.DomainsOfTenant(tenant, ID{}) {
			if c.was.CanSign(d) != c.is.CanSign(d) {
				c.touched[d.ID] = d.Tenant
			}
			c.around(d)
		}
		if d := c.was.ExistingFallback(tenant); d != nil {
			c.around(d)
		}
	}
}

// around looks at the domains for whose names a domain may sign: those below the highest name that it signs for. It is one of them.
func (c *comparison) around(d *Domain) {
	top := d.SigningScope()
	if c.walked[top] {
		return
	}
	c.walked[top] = true
	for _, id := range c.was.tables().indexes[byName].within(top, maxBelow) {
		if _, ok := c.touched[id]; ok {
			continue
		}
		if d, _ := c.was.Domain(id); c.differs(d) {
			c.touched[id] = d.Tenant
		}
	}
}

// differs compares all that decides what a single domain's mail and DNS answers are like.
func (c *comparison) differs(d *Domain) bool {
	now, ok := c.is.Domain(d.ID)
	if !ok || d.Answers != now.Answers || d.Tenant != now.Tenant || d.SigningScope() != now.SigningScope() ||
		c.was.CanSign(d) != c.is.CanSign(now) || c.before.pools[d.Pool] != c.after.pools[now.Pool] {
		return true
	}
	old, best := c.was.BestSigningDomain(d.Name, AnySender()), c.is.BestSigningDomain(d.Name, AnySender()) // several tenants may have the name
	return (old == nil) != (best == nil) || old != nil && old.ID != best.ID
}
