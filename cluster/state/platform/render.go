package platform

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// show renders and stores a platform zone that changed visibly. field is what a refusal names.
func (cfg *Config) renderZone(w Writer, next *Zone, field string) *apply.Rejection {
	answers, err := zone.RenderPlatform(cfg.zonePlan(next, w.StorageVersion()))
	if err != nil {
		return apply.RejectRenderError(field, err)
	}
	next.answers = answers
	cfg.storeZones(w, next)
	return nil
}

// showAll renders every platform zone again after a change of what they share. If that fails, it undoes the change.
func (cfg *Config) renderAllZones(w Writer, field string, undo func()) *apply.Rejection {
	next := cfg.zones.Values()
	for i, p := range next {
		answers, err := zone.RenderPlatform(cfg.zonePlan(p, w.StorageVersion()))
		if err != nil {
			undo()
			return apply.Invalid(field, "%v", err)
		}
		n := *p
		n.answers, next[i] = answers, &n
	}
	cfg.storeZones(w, next...)
	return nil
}

func (cfg *Config) storeZones(w Writer, next ...*Zone) {
	for _, p := range next {
		old, _ := cfg.zones.Set(p.Number, p)
		w.ZoneChanged(old, p)
	}
}

// plan is what a platform zone holds besides the names of domains. Its counter is not in it: that moves with every
// domain, and is published alone.
func (cfg *Config) zonePlan(p *Zone, version uint16) zone.PlatformPlan {
	plan := zone.PlatformPlan{
		StorageVersion:     version,
		Number:             p.Number,
		Apex:               p.Apex,
		Contact:            p.Contact,
		Records:            cfg.withWebRecords(p, cfg.withReportRecords(p)),
		DefaultDMARCTarget: cfg.settings.DMARCPolicyName,
	}
	plan.Servers, plan.DelegatedSecondaryAddrs = cfg.publishedServers()
	for _, s := range plan.Servers {
		if n, err := p.Apex.Child(s.Label); err == nil && !cfg.NodesHidden() { // PutPlatform left room for the label
			plan.NS = append(plan.NS, n)
		}
	}
	for _, s := range cfg.secondaries {
		if n, err := p.Apex.Child(s.Name); err == nil && cfg.IsInNSRRset(&s, p.Apex) {
			plan.NS = append(plan.NS, n)
		}
		plan.Secondaries = append(plan.Secondaries, zone.NameServer{Label: s.Name, Addresses: s.Addresses})
	}
	first, _ := cfg.FirstZone()
	cfg.pools.Scan(func(_ string, pool *Pool) bool {
		if first.Number == p.Number {
			plan.Includes = append(plan.Includes, pool.answers.Includes()...)
		}
		return true
	})
	return plan
}

// RaiseStorageVersion makes all answers by the rules of a new storage version, because every node makes them anew when it starts. Whoever calls it
// works on a copy: after a refusal, a part is done.
func (cfg *Config) RaiseStorageVersion(w Writer) *apply.Rejection {
	base, _ := cfg.FirstZone()
	for _, p := range cfg.pools.Values() {
		next := *p
		if cfg.catalogSerial != 0 {
			next.Serial++ // so that secondaries copy the delegated zones again
		}
		if r := next.render(base.Apex, w.StorageVersion()); r != nil {
			return r
		}
		cfg.pools.Set(p.ID, &next)
		w.PoolChanged(p, &next)
	}
	return cfg.renderAllZones(w, "storage_version", func() {})
}
