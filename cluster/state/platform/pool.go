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
func (p *Pool) SameTargetRecords(o *Pool) bool {
	return p.slots == 0 || o.slots == 0 || p.answers.SameTargets(o.answers)
}

// Tag is of what PATCH /v1/pools/{pool} sets.
func (p *Pool) ETag() apply.ETag {
	return apply.NewETag(apply.HashStrings(apply.SeedETag, string(p.encoded())))
}

// Pools walks the pools in order of ID.
func (z *Config) Pools() iter.Seq[*Pool] {
	return func(yield func(*Pool) bool) {
		z.pools.Scan(func(_ string, p *Pool) bool { return yield(p) })
	}
}

// Pool finds a pool by its ID.
func (z *Config) Pool(id string) (*Pool, bool) { return z.pools.Get(id) }

// PoolNumbered finds a pool by its number.
func (z *Config) PoolByNumber(number uint32) (found *Pool, ok bool) {
	z.pools.Scan(func(_ string, p *Pool) bool {
		if p.Number == number {
			found, ok = p, true
		}
		return !ok
	})
	return found, ok
}

// SPFInclude is the name at which a pool's SPF record is published, for customers who include it in
// their own.
func (z *Config) SPFIncludeName(pool string) (zone.Name, bool) {
	base, ok := z.FirstZone()
	if !ok {
		return "", false
	}
	n, err := base.Apex.Child(pool, labelSPF)
	return n, err == nil
}

// PutPool adds a pool or replaces what it says. Even with a million domains in the pool, only one
// object changes, because the domains' branches name the pool by its number.
func (z *Config) PutPool(w Writer, c PutPool) (changed bool, r *apply.Rejection) {
	if r := apply.CheckID("pool", c.ID); r != nil {
		return false, r
	}
	old, there := z.pools.Get(c.ID)
	if there {
		c.Spec = apply.Merge(old.PoolSpec, c.Base, c.Spec)
	}
	spec, r := c.Spec.checked(there && old.slots > 0)
	if r != nil {
		return false, r
	}
	if z.platforms.Len() == 0 {
		return false, apply.Conflict("pool", "there is no platform zone yet: add one first")
	}
	if spec.Tenants, r = checkTenants(w, spec.Tenants); r != nil {
		return false, r
	}
	spec.Policy.PreviousCacheTTL = keys.SupersededTTL{} // it follows from the changes, whoever asks for it
	next := &Pool{Number: z.poolNumber + 1, ID: c.ID, Serial: 1, PoolSpec: spec}
	if there {
		if bytes.Equal(old.encoded(), spec.encoded()) {
			return false, nil
		}
		next.Policy = spec.Policy.Supersede(old.Policy, w.Time())
		next.Number, next.Serial, next.domains, next.slots = old.Number, old.Serial, old.domains, old.slots
	} else if z.pools.Len() >= MaxPools {
		return false, apply.Invalid("pool", "%d pools already: at most %d", z.pools.Len(), MaxPools)
	}
	if r := z.keepPool(w, old, next); r != nil {
		return false, r
	}
	if !there {
		z.poolNumber = next.Number
		tellPool(w, "pool.added", next)
		return true, nil
	}
	tellPool(w, "pool.changed", next)
	if old.CosigningDomain != next.CosigningDomain {
		tellPool(w, "pool.also_signs_changed", next)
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
func (z *Config) keepPool(w Writer, old, next *Pool) *apply.Rejection {
	base, _ := z.FirstZone() // there is one, or there would be no pool
	if r := next.render(base.Apex, w.StorageVersion()); r != nil {
		return r
	}
	if old != nil && !next.answers.SameAnswers(old.answers) {
		next.Serial++
		if r := next.render(base.Apex, w.StorageVersion()); r != nil {
			return r
		}
	}
	z.pools.Set(next.ID, next)
	undo := func() { z.pools.Delete(next.ID) }
	if old != nil {
		undo = func() { z.pools.Set(old.ID, old) }
	}
	if r := z.share(w, old, next, "spf", undo); r != nil {
		return r
	}
	w.PoolChanged(old, next)
	return nil
}

// share renders the platform zones if they hold other records for two versions of a pool, nil being no pool.
func (z *Config) share(w Writer, old, next *Pool, field string, undo func()) *apply.Rejection {
	var was, is []zone.RRset
	var wasHosts, isHosts []zone.Name
	if old != nil {
		was, wasHosts = old.answers.Includes(), reportHosts(old.DMARC)
	}
	if next != nil {
		is, isHosts = next.answers.Includes(), reportHosts(next.DMARC)
	}
	if slices.EqualFunc(was, is, apply.EqualRRsets) && slices.Equal(wasHosts, isHosts) {
		return nil
	}
	return z.showAll(w, field, undo)
}

// DropPool removes a pool that no domain uses.
func (z *Config) RemovePool(w Writer, c RemovePool) (changed bool, r *apply.Rejection) {
	p, ok := z.pools.Get(c.ID)
	if !ok {
		return false, apply.NotFound("pool", "no pool %s", apply.Quote(c.ID))
	}
	if p.domains > 0 {
		return false, apply.Conflict("pool", "pool %s has %d domains: move them first", p.ID, p.domains)
	}
	z.pools.Delete(p.ID)
	if r := z.share(w, p, nil, "pool", func() { z.pools.Set(p.ID, p) }); r != nil {
		return false, r
	}
	w.PoolChanged(p, nil)
	tellPool(w, "pool.removed", p)
	return true, nil
}

// Leads says whether the pool's domains need a name of a platform zone, or names below it if it is a wildcard.
func (s *PoolSpec) RefersTo(to zone.Name) bool {
	is := func(n zone.Name) bool { return n == to || to.FirstLabel() == "*" && n.In(to.Parent()) }
	for _, mx := range s.MX {
		if is(mx.Host) {
			return true
		}
	}
	for _, term := range s.SPF {
		if _, text, ok := strings.Cut(term, "include:"); ok {
			if n, err := zone.ParseHost(text); err == nil && is(n) {
				return true
			}
		}
	}
	return s.TrackingCNAME != "" && is(s.TrackingCNAME) || s.ReplyHost != "" && is(s.ReplyHost)
}
