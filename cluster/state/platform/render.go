package platform

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// renderZone renders and stores a platform zone whose records changed. A rejection names field as
// the offending field.
func (cfg *Config) renderZone(w Writer, next *Zone, field string) *apply.Rejection {
	answers, err := zone.RenderPlatform(cfg.zonePlan(next, w.StorageVersion()))
	if err != nil {
		return apply.RejectionFromRenderError(field, err)
	}
	next.answers = answers
	cfg.storeZones(w, next)
	return nil
}

// renderAllZones renders and stores all platform zones after a change to data that they share. If
// any fails, it stores nothing and calls undo.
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

// zonePlan returns the records of p, excluding those of domains. It omits the serial, which changes
// with every domain and is published separately.
func (cfg *Config) zonePlan(p *Zone, version uint16) zone.PlatformPlan {
	plan := zone.PlatformPlan{
		StorageVersion:     version,
		Number:             p.Number,
		Apex:               p.Apex,
		Contact:            p.SOAContact,
		Records:            cfg.withSetupAndAPIRecords(p, cfg.withDMARCReportRecords(p)),
		DefaultDMARCTarget: cfg.settings.DMARCPolicyName,
	}
	plan.Servers, plan.DelegatedSecondaryAddrs = cfg.publishedNameServers()
	for _, s := range plan.Servers {
		if n, err := p.Apex.Child(s.Label); err == nil && !cfg.NodesHidden() {
			// PutZone ensures that the label fits.
			plan.NS = append(plan.NS, n)
		}
	}
	for _, s := range cfg.secondaries {
		if n, err := p.Apex.Child(s.Name); err == nil && cfg.IsInNSRRset(&s, p.Apex) {
			plan.NS = append(plan.NS, n)
		}
		plan.Secondaries = append(plan.Secondaries, zone.NameServer{Label: s.Name, Addresses: s.Addresses})
	}
	if first, ok := cfg.FirstZone(); ok && first.Number != p.Number {
		return plan
	}
	for pool := range cfg.Pools() {
		plan.Includes = append(plan.Includes, pool.answers.Includes()...)
	}
	if d := cfg.settings.DomainConnect; d.PublicKey != "" {
		plan.Records = append(plan.Records, d.keyRecord(p.Apex))
		slices.SortFunc(plan.Records, apply.CompareRRsets)
	}
	return plan
}

// RaiseStorageVersion renders all pools and platform zones under the new storage version, as every
// node will when it next starts. A rejection may leave cfg partly updated, so the caller must work
// on a fork.
func (cfg *Config) RaiseStorageVersion(w Writer) *apply.Rejection {
	base, _ := cfg.FirstZone()
	for _, p := range cfg.pools.Values() {
		next := *p
		if cfg.catalogSerial != 0 {
			next.Serial++ // makes secondaries transfer the delegated zones again
		}
		if r := next.render(base.Apex, w.StorageVersion()); r != nil {
			return r
		}
		cfg.pools.Set(p.ID, &next)
		w.PoolChanged(p, &next)
	}
	return cfg.renderAllZones(w, "storage_version", func() {})
}
