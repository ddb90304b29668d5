package platform

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// show renders and stores a platform zone that changed visibly. field is what a refusal names.
func (z *Config) show(w Writer, next *Zone, field string) *apply.Rejection {
	answers, err := zone.RenderPlatform(z.plan(next, w.StorageVersion()))
	if err != nil {
		return apply.RejectRenderError(field, err)
	}
	next.answers = answers
	z.keep(w, next)
	return nil
}

// showAll renders every platform zone again after a change of what they share. If that fails, it undoes the change.
func (z *Config) showAll(w Writer, field string, undo func()) *apply.Rejection {
	next := z.platforms.Values()
	for i, p := range next {
		answers, err := zone.RenderPlatform(z.plan(p, w.StorageVersion()))
		if err != nil {
			undo()
			return apply.Invalid(field, "%v", err)
		}
		n := *p
		n.answers, next[i] = answers, &n
	}
	z.keep(w, next...)
	return nil
}

func (z *Config) keep(w Writer, next ...*Zone) {
	for _, p := range next {
		was, _ := z.platforms.Set(p.Number, p)
		w.ZoneChanged(was, p)
	}
}

// plan is what a platform zone holds besides the names of domains. Its counter is not in it: that moves with every
// domain, and is published alone.
func (z *Config) plan(p *Zone, version uint16) zone.PlatformPlan {
	plan := zone.PlatformPlan{
		StorageVersion:     version,
		Number:             p.Number,
		Apex:               p.Apex,
		Contact:            p.Contact,
		Records:            z.withWeb(p, z.withReports(p)),
		DefaultDMARCTarget: z.settings.DMARCPolicyName,
	}
	plan.Servers, plan.DelegatedSecondaryAddrs = z.shownServers()
	for _, s := range plan.Servers {
		if n, err := p.Apex.Child(s.Label); err == nil && !z.NodesHidden() { // PutPlatform left room for the label
			plan.NS = append(plan.NS, n)
		}
	}
	for _, s := range z.secondaries {
		if n, err := p.Apex.Child(s.Name); err == nil && z.IsInNSRRset(&s, p.Apex) {
			plan.NS = append(plan.NS, n)
		}
		plan.Secondaries = append(plan.Secondaries, zone.NameServer{Label: s.Name, Addresses: s.Addresses})
	}
	first, _ := z.FirstZone()
	z.pools.Scan(func(_ string, pool *Pool) bool {
		if first.Number == p.Number {
			plan.Includes = append(plan.Includes, pool.answers.Includes()...)
		}
		return true
	})
	return plan
}

// RaiseStorageVersion makes all answers by the rules of a new storage version, because every node makes them anew when it starts. Whoever calls it
// works on a copy: after a refusal, a part is done.
func (z *Config) RaiseStorageVersion(w Writer) *apply.Rejection {
	base, _ := z.FirstZone()
	for _, p := range z.pools.Values() {
		next := *p
		if z.catalog != 0 {
			next.Serial++ // so that secondaries copy the delegated zones again
		}
		if r := next.render(base.Apex, w.StorageVersion()); r != nil {
			return r
		}
		z.pools.Set(p.ID, &next)
		w.PoolChanged(p, &next)
	}
	return z.showAll(w, "storage_version", func() {})
}
