package platform

import (
	"bytes"
	"iter"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// Pool is what the domains that send through it share.
type Pool struct {
	Number   uint32 `cbor:"1,keyasint"` // never reused
	ID       string `cbor:"2,keyasint"`
	Serial   uint32 `cbor:"3,keyasint"`
	PoolSpec `cbor:"4,keyasint"`

	answers *zone.Pool
	domains int // all, and
	slots   int // those in CNAME mode
}

// Answers are what DNS answers for all domains of the pool.
func (p *Pool) Answers() *zone.Pool { return p.answers }

// Domains is how many domains the pool has.
func (p *Pool) DomainCount() int { return p.domains }

// SameInPlatforms says whether the pool's domains have the same records in platform zones with both versions of it.
func (p *Pool) SameTargetRecords(other *Pool) bool {
	return p.slots == 0 || other.slots == 0 || p.answers.SameTargets(other.answers)
}

// Tag is of what PATCH /v1/pools/{pool} sets.
func (p *Pool) ETag() apply.ETag {
	return apply.NewETag(apply.HashStrings(apply.SeedETag, string(p.marshal())))
}

// Pools walks the pools in order of ID.
func (cfg *Config) Pools() iter.Seq[*Pool] {
	return func(yield func(*Pool) bool) {
		cfg.pools.Scan(func(_ string, p *Pool) bool { return yield(p) })
	}
}

// Pool finds a pool by its ID.
func (cfg *Config) Pool(id string) (*Pool, bool) { return cfg.pools.Get(id) }

// PoolNumbered finds a pool by its number.
func (cfg *Config) PoolByNumber(number uint32) (found *Pool, ok bool) {
	cfg.pools.Scan(func(_ string, p *Pool) bool {
		if p.Number == number {
			found, ok = p, true
		}
		return !ok
	})
	return found, ok
}

// SPFInclude is the name at which a pool's SPF record is published, for customers who include it in
// their own.
func (cfg *Config) SPFIncludeName(pool string) (zone.Name, bool) {
	base, ok := cfg.FirstZone()
	if !ok {
		return "", false
	}
	n, err := base.Apex.Child(pool, labelSPF)
	return n, err == nil
}

// PutPool adds a pool or replaces what it says. Even with a million domains in the pool, only one
// object changes, because the domains' branches name the pool by its number.
func (cfg *Config) PutPool(w Writer, c PutPool) (changed bool, r *apply.Rejection) {
	if r := apply.CheckID("pool", c.ID); r != nil {
		return false, r
	}
	old, exists := cfg.pools.Get(c.ID)
	if exists {
		c.Spec = apply.Merge(old.PoolSpec, c.Base, c.Spec)
	}
	spec, r := c.Spec.normalize(exists && old.slots > 0)
	if r != nil {
		return false, r
	}
	if cfg.zones.Len() == 0 {
		return false, apply.Conflict("pool", "there is no platform zone yet: add one first")
	}
	if spec.Tenants, r = checkTenants(w, spec.Tenants); r != nil {
		return false, r
	}
	spec.Policy.PreviousCacheTTL = keys.SupersededTTL{} // it follows from the changes, whoever asks for it
	next := &Pool{Number: cfg.lastPoolNumber + 1, ID: c.ID, Serial: 1, PoolSpec: spec}
	if exists {
		if bytes.Equal(old.marshal(), spec.marshal()) {
			return false, nil
		}
		next.Policy = spec.Policy.Supersede(old.Policy, w.Time())
		next.Number, next.Serial, next.domains, next.slots = old.Number, old.Serial, old.domains, old.slots
	} else if cfg.pools.Len() >= MaxPools {
		return false, apply.Invalid("pool", "%d pools already: at most %d", cfg.pools.Len(), MaxPools)
	}
	if r := cfg.storePool(w, old, next); r != nil {
		return false, r
	}
	if !exists {
		cfg.lastPoolNumber = next.Number
		emitPoolEvent(w, "pool.added", next)
		return true, nil
	}
	emitPoolEvent(w, "pool.changed", next)
	if old.CosigningDomain != next.CosigningDomain {
		emitPoolEvent(w, "pool.also_signs_changed", next)
	}
	return true, nil
}

// render makes the answers. base is the platform zone that holds the parts of a long SPF record.
func (p *Pool) render(base zone.Name, version uint16) *apply.Rejection {
	include, err := base.Child(p.ID, labelSPF)
	if err != nil {
		return apply.Invalid("pool", "%v", err)
	}
	plan := p.plan()
	plan.StorageVersion, plan.Number, plan.ID, plan.Serial, plan.IncludeBase = version, p.Number, p.ID, p.Serial, include
	if p.answers, err = zone.RenderPool(plan); err != nil {
		return apply.Invalid("spf", "%v", err)
	}
	return nil
}

// keepPool renders and stores a pool, and the platform zones if its share of them (parts of a long SPF record, report
// hosts) changed. old is nil for a new pool. next has old's serial, which rises only if DNS answers change: the serials of
// all delegated zones of the pool rise with it, and each secondary copies them again.
func (cfg *Config) storePool(w Writer, old, next *Pool) *apply.Rejection {
	base, _ := cfg.FirstZone() // there is one, or there would be no pool
	if r := next.render(base.Apex, w.StorageVersion()); r != nil {
		return r
	}
	if old != nil && !next.answers.SameAnswers(old.answers) {
		next.Serial++
		if r := next.render(base.Apex, w.StorageVersion()); r != nil {
			return r
		}
	}
	cfg.pools.Set(next.ID, next)
	undo := func() { cfg.pools.Delete(next.ID) }
	if old != nil {
		undo = func() { cfg.pools.Set(old.ID, old) }
	}
	if r := cfg.rerenderZonesIfAffected(w, old, next, "spf", undo); r != nil {
		return r
	}
	w.PoolChanged(old, next)
	return nil
}

// share renders the platform zones if they hold other records for two versions of a pool, nil being no pool.
func (cfg *Config) rerenderZonesIfAffected(w Writer, old, next *Pool, field string, undo func()) *apply.Rejection {
	var oldIncludes, newIncludes []zone.RRset
	var oldHosts, newHosts []zone.Name
	if old != nil {
		oldIncludes, oldHosts = old.answers.Includes(), parseReportHosts(old.DMARC)
	}
	if next != nil {
		newIncludes, newHosts = next.answers.Includes(), parseReportHosts(next.DMARC)
	}
	if slices.EqualFunc(oldIncludes, newIncludes, apply.EqualRRsets) && slices.Equal(oldHosts, newHosts) {
		return nil
	}
	return cfg.renderAllZones(w, field, undo)
}

// DropPool removes a pool that no domain uses.
func (cfg *Config) RemovePool(w Writer, c RemovePool) (changed bool, r *apply.Rejection) {
	p, ok := cfg.pools.Get(c.ID)
	if !ok {
		return false, apply.NotFound("pool", "no pool %s", apply.Quote(c.ID))
	}
	if p.domains > 0 {
		return false, apply.Conflict("pool", "pool %s has %d domains: move them first", p.ID, p.domains)
	}
	cfg.pools.Delete(p.ID)
	if r := cfg.rerenderZonesIfAffected(w, p, nil, "pool", func() { cfg.pools.Set(p.ID, p) }); r != nil {
		return false, r
	}
	w.PoolChanged(p, nil)
	emitPoolEvent(w, "pool.removed", p)
	return true, nil
}

// Leads says whether the pool's domains need a name of a platform zone, or names below it if it is a wildcard.
func (s *PoolSpec) RefersTo(target zone.Name) bool {
	matches := func(n zone.Name) bool { return n == target || target.FirstLabel() == "*" && n.In(target.Parent()) }
	for _, mx := range s.MX {
		if matches(mx.Host) {
			return true
		}
	}
	for _, term := range s.SPF {
		if _, text, ok := strings.Cut(term, "include:"); ok {
			if n, err := zone.ParseHost(text); err == nil && matches(n) {
				return true
			}
		}
	}
	return s.TrackingCNAME != "" && matches(s.TrackingCNAME) || s.ReplyHost != "" && matches(s.ReplyHost)
}
