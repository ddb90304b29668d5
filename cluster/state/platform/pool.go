package platform

import (
	"bytes"
	"iter"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster/state/apply"
	"authd/zone"
)

// DefaultPool is the ID of the pool for tenants that have no other. It is always open.
const DefaultPool = "default"

// A Pool holds the settings that many domains share, such as SPF, mail hosts and the rotation
// policy.
type Pool struct {
	Number   uint32 `cbor:"1,keyasint"` // never reused
	ID       string `cbor:"2,keyasint"`
	Serial   uint32 `cbor:"3,keyasint"`
	PoolSpec `cbor:"4,keyasint"`

	answers         *zone.Pool
	numDomains      int // number of domains
	numCNAMEDomains int // number of domains in CNAME mode
}

// Answers returns the rendered records that all domains of the pool share.
func (p *Pool) Answers() *zone.Pool { return p.answers }

// DomainCount returns the number of domains in the pool.
func (p *Pool) DomainCount() int { return p.numDomains }

// SamePlatformZoneRecords reports whether the pool's domains have the same records in the platform
// zones under p and other, two versions of one pool.
func (p *Pool) SamePlatformZoneRecords(other *Pool) bool {
	return p.numCNAMEDomains == 0 || other.numCNAMEDomains == 0 || p.answers.SameTargets(other.answers)
}

// ETag returns the pool's ETag, which covers its PoolSpec.
func (p *Pool) ETag() apply.ETag {
	return apply.NewETag(apply.HashStrings(apply.SeedETag, string(p.marshal())))
}

// Pools iterates over the pools in order of ID.
func (cfg *Config) Pools() iter.Seq[*Pool] {
	return func(yield func(*Pool) bool) {
		cfg.pools.Scan(func(_ string, p *Pool) bool { return yield(p) })
	}
}

// Pool returns the pool with the given ID.
func (cfg *Config) Pool(id string) (*Pool, bool) { return cfg.pools.Get(id) }

// PoolByNumber returns the pool with the given number.
func (cfg *Config) PoolByNumber(number uint32) (found *Pool, ok bool) {
	cfg.pools.Scan(func(_ string, p *Pool) bool {
		if p.Number == number {
			found, ok = p, true
		}
		return !ok
	})
	return found, ok
}

// SPFIncludeName returns the name at which a pool's SPF record is published, for customers to
// include in their own.
func (cfg *Config) SPFIncludeName(pool string) (zone.Name, bool) {
	base, ok := cfg.FirstZone()
	if !ok {
		return "", false
	}
	n, err := base.Apex.Child(pool, LabelSPF)
	return n, err == nil
}

// PutPool adds a pool or updates its settings. Only one object changes even if the pool has a
// million domains, because their answers refer to the pool by number.
func (cfg *Config) PutPool(w Writer, c PutPool) (changed bool, r *apply.Rejection) {
	if r := apply.CheckID("pool", c.ID); r != nil {
		return false, r
	}
	old, exists := cfg.pools.Get(c.ID)
	spec, r := c.Spec.normalize()
	if r != nil {
		return false, r
	}
	if cfg.zones.Len() == 0 {
		return false, apply.Conflict("pool", "there is no platform zone yet: add one first")
	}
	if r := cfg.checkFallbackIsUnambiguous(c.ID, spec.Fallback); r != nil {
		return false, r
	}
	spec.Open = spec.Open || c.ID == DefaultPool
	next := &Pool{Number: cfg.lastPoolNumber + 1, ID: c.ID, Serial: 1, PoolSpec: spec}
	if exists {
		if bytes.Equal(old.marshal(), spec.marshal()) {
			return false, nil
		}
		next.Number = old.Number
		next.Serial = old.Serial
		next.numDomains = old.numDomains
		next.numCNAMEDomains = old.numCNAMEDomains
	} else if cfg.pools.Len() >= MaxPools {
		return false, apply.Invalid("pool", "the cluster already has %d pools, and at most %d are allowed", cfg.pools.Len(), MaxPools)
	}
	if r := cfg.storePool(w, old, next); r != nil {
		return false, r
	}
	if !exists {
		cfg.lastPoolNumber = next.Number
	}
	w.Audit(api.ObjectPool, c.ID, old.fields(), next.fields())
	return true, nil
}

// render builds p.answers. The parts of a long SPF record are published in the platform zone base.
func (p *Pool) render(base zone.Name, version uint16) *apply.Rejection {
	include, err := base.Child(p.ID, LabelSPF)
	if err != nil {
		return apply.Invalid("pool", "%v", err)
	}
	plan := p.sharedRecordPlan()
	plan.StorageVersion = version
	plan.Number = p.Number
	plan.ID = p.ID
	plan.Serial = p.Serial
	plan.IncludeBase = include
	if p.answers, err = zone.RenderPool(plan); err != nil {
		return apply.Invalid("spf", "%v", err)
	}
	return nil
}

// storePool renders and stores next, and renders the platform zones again if their SPF includes or
// report hosts changed. For a new pool, old is nil.
//
// The caller passes next with the old serial. It is incremented only if the answers change, because
// that makes secondaries transfer all delegated zones of the pool again.
func (cfg *Config) storePool(w Writer, old, next *Pool) *apply.Rejection {
	base, _ := cfg.FirstZone() // a pool cannot exist without a platform zone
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

// rerenderZonesIfAffected renders the platform zones again if the change from old to next affects
// their records. A nil pool does not exist. If rendering fails, it calls undo.
func (cfg *Config) rerenderZonesIfAffected(w Writer, old, next *Pool, field string, undo func()) *apply.Rejection {
	var oldIncludes, newIncludes []zone.RRset
	var oldHosts, newHosts []zone.Name
	if old != nil {
		oldIncludes = old.answers.Includes()
		oldHosts = parseReportHosts(old.DMARC)
	}
	if next != nil {
		newIncludes = next.answers.Includes()
		newHosts = parseReportHosts(next.DMARC)
	}
	if slices.EqualFunc(oldIncludes, newIncludes, apply.EqualRRsets) && slices.Equal(oldHosts, newHosts) {
		return nil
	}
	return cfg.renderAllZones(w, field, undo)
}

// RemovePool removes a pool. It rejects a pool that still has domains.
func (cfg *Config) RemovePool(w Writer, c RemovePool) (changed bool, r *apply.Rejection) {
	p, ok := cfg.pools.Get(c.ID)
	if !ok {
		return false, apply.NotFound("pool", "no pool %s", apply.Quote(c.ID))
	}
	if p.numDomains > 0 {
		return false, apply.Conflict("pool", "pool %s cannot be deleted while it has %s: move its domains to another pool first", p.ID, apply.Pluralize(int(p.numDomains), "domain"))
	}
	cfg.pools.Delete(p.ID)
	if r := cfg.rerenderZonesIfAffected(w, p, nil, "pool", func() { cfg.pools.Set(p.ID, p) }); r != nil {
		return false, r
	}
	w.PoolChanged(p, nil)
	w.Audit(api.ObjectPool, p.ID, p.fields(), nil)
	return true, nil
}

// HasRecordPointingTo reports whether the pool's MX, SPF, tracking or reply records point to
// target, which may be a wildcard.
func (s *PoolSpec) HasRecordPointingTo(target zone.Name) bool {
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
