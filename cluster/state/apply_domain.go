package state

import (
	"maps"
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// addDomain claims a name for a tenant.
//
// A domain in mode cname owns nothing but its targets. So any tenant may add one for any name that is
// not in a platform zone. It signs only once the customer's DNS points to it.
func (w domainRules) addDomain(c AddDomain) Result {
	d, r := w.newDomain(c)
	if r == nil {
		r = w.begin(d, c)
	}
	if r != nil {
		return refused(r)
	}
	w.tellDomain("domain.added", d)
	w.tellReady(nil, d, keys.Ring{}, d.Ring())
	return Result{ID: d.ID, Changed: true}
}

// begin stores a new domain with its first keys; a refusal stores nothing.
func (w domainRules) begin(d *Domain, c AddDomain) *apply.Refusal {
	if r := w.zones.CheckMode(d.Mode); r != nil {
		return r
	}
	active, standby := c.Active, c.Standby
	if d.Mode == zone.CNAME && d.State == Pending {
		active, standby = nil, slices.Concat(active, standby) // the customer's DNS decides which one signs first
	}
	ring, err := keys.Start(d.ringMode(), keys.JitterOf(d.ID[:]), w.time, active, standby)
	if err != nil {
		return apply.Invalid("keys", "%v", err)
	}
	if d.ProvenAt != 0 && !c.Live {
		ring = w.copiedFirst(d, ring, w.time)
	}
	ring.Seen = d.seenByKeys(ring)
	if r := w.checkMaterial(d, keys.Ring{}, ring, c.Live); r != nil {
		return r
	}
	losers := w.takeZone(d) // only lost domains: others are in the way
	if d.Branch, err = w.render(d, ring); err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	if r := w.roomIn(d); r != nil {
		return r
	}
	w.disownAll(losers)
	if d.owns() && c.Live {
		w.disownForeign(d)
	}
	if domains := w.domainsNamed(d.Name); len(domains) >= maxSameName {
		w.withoutActor(func() { w.giveWay(weakest(w.tables, domains)) })
	}
	w.link(d, useOf(ring, keys.Ring{}))
	w.put(nil, d, ring)
	return nil
}

// newDomain checks what is asked for and makes the domain of it, still without keys.
func (w domainRules) newDomain(c AddDomain) (*Domain, *apply.Refusal) {
	if r := w.checkID(c.ID); r != nil {
		return nil, r
	}
	if r := w.checkNewDomain(c); r != nil {
		return nil, r
	}
	if r := apply.CheckLabels(c.Labels); r != nil {
		return nil, r
	}
	if r := apply.CheckDMARC("dmarc", c.DMARC); r != nil {
		return nil, r
	}
	pool, _ := w.zones.Pool(c.Pool)
	d := &Domain{
		ID: c.ID, Name: c.Name, Mode: c.Mode, State: Pending, Tenant: c.Tenant, Pool: c.Pool,
		Labels: maps.Clone(c.Labels), DMARC: c.DMARC, Algorithms: slices.Clone(pool.Policy.Algorithms),
		Serial: w.firstSerial(), Registrable: c.Registrable, Paid: c.Paid, Override: c.Override, Sender: c.Sender, CreatedAt: w.time, GoneAt: w.time + pendingFor,
		poolWildcard: pool.NeedsWildcard(),
	}
	if len(d.Labels) == 0 {
		d.Labels = nil
	}
	if r := checkFirstKeys(c, d.Algorithms); r != nil {
		return nil, r
	}
	if c.Mode == zone.CNAME {
		if r := w.giveTargets(d, c, pool.Names); r != nil {
			return nil, r
		}
	} else {
		if len(c.Bound.Keys) > 0 || c.Bound.Bounce != "" || c.Bound.Click != "" || c.Bound.DMARC != "" {
			return nil, apply.Invalid("targets", "a delegated domain has no targets: they belong to mode cname")
		}
		if !c.Names.empty() {
			return nil, apply.Invalid("names", "a delegated domain has no names to choose: they belong to mode cname")
		}
		if r := w.giveServers(d, c); r != nil {
			return nil, r
		}
	}
	return d, w.countAsVerified(d, c)
}

// countAsVerified makes a new domain verified without a DNS check: verification is off, an admin moves in with a
// domain that is in use, or authd answers the zone above, which is the same tenant's.
func (w domainRules) countAsVerified(d *Domain, c AddDomain) *apply.Refusal {
	if w.settings().Verifies(d) && !c.Live && !w.answersAbove(d) {
		return nil
	}
	if d.Mode == zone.Delegated {
		if r := w.checkOwnership(d, nil); r != nil {
			return r
		}
	}
	d.State, d.ProvenAt, d.GoneAt, d.Seen = Verified, w.time, 0, d.allFound(w.time)
	if !c.Live {
		d.Reach = reachOf(d, either(w.settings().Verifies(d), d.Name, d.Registrable))
		return nil
	}
	if len(c.Active) == 0 {
		return apply.Invalid("live", "%s is in use, so it needs the key that its mail is signed with: give it in keys", apply.QuoteName(d.Name))
	}
	for i := range d.Seen {
		d.Seen[i].Since = 0 // nobody has looked
	}
	if d.Mode == zone.CNAME { // of the others nothing is known yet
		for i := range d.Seen {
			at := slices.IndexFunc(c.Active, func(m keys.Material) bool { return d.slotLabel(i) == firstSlot(m) })
			switch {
			case at < 0:
				d.Seen[i] = SeenRecord{}
			case i >= len(c.Bound.Keys) || c.Bound.Keys[i] == "":
				// The record is not an alias of ours. So receivers get this very key, until the customer
				// changes the record.
				d.Seen[i].Key = uint32(at) + 1
			}
		}
	}
	if c.SignsUpTo != "" && (!apply.WellFormed(c.SignsUpTo) || !d.Name.In(c.SignsUpTo) || c.SignsUpTo.Labels() == 0) {
		return apply.Invalid("signs_up_to", "%s is not %s or above it", apply.QuoteName(c.SignsUpTo), apply.QuoteName(d.Name))
	}
	d.Reach = reachOf(d, c.SignsUpTo)
	return nil
}

// answersAbove says whether a delegated domain needs no record of anybody's: its name is in a zone that authd
// answers for the same tenant.
func (w domainRules) answersAbove(d *Domain) bool {
	above := w.ownerAbove(d.Name.Parent())
	return d.Mode == zone.Delegated && above != nil && above.Tenant == d.Tenant && above.State == Verified
}

// firstSlot is the slot that a new domain's active key gets.
func firstSlot(m keys.Material) string {
	if m.Selector == "" {
		return keys.SlotLabel(m.Algorithm, 1)
	}
	return m.Selector
}

// reachOf is Domain.Reach for the highest name that a domain signs for; empty: its own.
func reachOf(d *Domain, top zone.Name) uint8 {
	if top == "" {
		top = d.Name
	}
	return uint8(top.Labels())
}

// limit is the highest name that the domain's tenant lets it sign for; empty: it sets no limit.
func (d *Domain) limit() zone.Name {
	if d.Limit == 0 {
		return ""
	}
	n := d.Name
	for n.Labels() > int(d.Limit) {
		n = n.Parent()
	}
	return n
}

// checkID refuses an ID that was ever used.
func (w domainRules) checkID(id ID) *apply.Refusal {
	if id == (ID{}) {
		return apply.Invalid("token", "a domain needs an ID")
	}
	switch w.startingWith(id.start()) {
	case ID{}:
	case id:
		return inTheWay([]ID{id}, "token", "ID %s is in use", id)
	default:
		return apply.Conflict("token", "ID %s begins like another domain's: draw another", id)
	}
	if w.gone.Has(id) {
		return apply.Conflict("token", "ID %s belonged to a domain that ended: it is never used again", id)
	}
	return nil
}

// checkNewDomain checks who claims what, and that it may be claimed.
func (w domainRules) checkNewDomain(c AddDomain) *apply.Refusal {
	if r := apply.CheckHost("domain", c.Name); r != nil {
		return r
	}
	if err := zone.CheckMailDomain(c.Name); err != nil {
		return apply.Invalid("domain", "%v", err)
	}
	if c.Mode != zone.Delegated && c.Mode != zone.CNAME {
		return apply.Invalid("mode", "want delegated or cname")
	}
	if _, ok := w.accounts.Tenant(c.Tenant); !ok {
		return apply.NotFound("tenant", "no tenant %s: add it first", apply.Quote(c.Tenant))
	}
	if _, ok := w.accounts.Tenant(c.Sender); c.Sender != "" && (!ok || c.Mode != zone.Delegated) {
		return apply.Invalid("sender", "%s: want a tenant, and a delegated domain", apply.Quote(c.Sender))
	}
	if w.accounts.TenantOf(w.entry.Actor) != "" {
		if r := w.accounts.RoomFor(c.Tenant); r != nil {
			return r
		}
	}
	pool, r := w.zones.PoolFor(c.Pool, c.Tenant, w.accounts.TenantOf(w.entry.Actor) != "")
	if r != nil {
		return r
	}
	if c.Mode == zone.CNAME {
		if r := pool.CheckPace(true); r != nil {
			return apply.Invalid("pool", "pool %s rotates too fast for mode cname: %s", apply.Quote(c.Pool), r.Message)
		}
	}
	if p := w.zones.Overlap(c.Name); p != nil {
		return apply.Conflict("domain", "%s: the platform zone %s is there", apply.QuoteName(c.Name), p.Apex.Host())
	}
	if r := checkSuffix(c); r != nil {
		return r
	}
	if r := roomForDomain(w.domains.Len(), w.gone.Len()); r != nil {
		return r
	}
	domains := w.domainsNamed(c.Name)
	for _, o := range domains {
		if o.Tenant != c.Tenant || o.Mode != c.Mode {
			continue
		}
		if o.State == Leaving {
			return inTheWay([]ID{o.ID}, "domain", "%s was removed, and can still be restored: POST /v1/domains/%s/restore", apply.QuoteName(c.Name), o.ID)
		}
		return inTheWay([]ID{o.ID}, "domain", "%s is claimed by tenant %s already: domain %s", apply.QuoteName(c.Name), apply.Quote(c.Tenant), o.ID)
	}
	if len(domains) >= maxSameName && weakest(w.tables, domains) == nil {
		return apply.Conflict("domain", "%s has %d verified domains already: at most %d", apply.QuoteName(c.Name), len(domains), maxSameName)
	}
	return nil
}

// roomForDomain bounds the domains that there are, and those that there ever were: of
// each the ID stays.
func roomForDomain(domains, ended int) *apply.Refusal {
	if domains >= maxDomains {
		return apply.Invalid("domain", "%d domains already: at most %d", domains, maxDomains)
	}
	if domains+ended >= maxTombstones {
		return apply.Invalid("domain", "the cluster has %d domains and remembers %d removed ones, at most %d in all: restore a removed domain, or use another cluster", domains, ended, maxTombstones)
	}
	return nil
}

// checkSuffix keeps public suffixes and registrable domains from being claimed
// by accident. What they are, the proposer's list said.
func checkSuffix(c AddDomain) *apply.Refusal {
	if c.Registrable != "" && (!apply.WellFormed(c.Registrable) || !c.Name.In(c.Registrable)) {
		return apply.Invalid("domain", "the registrable domain %s is not %s or above it", apply.QuoteName(c.Registrable), apply.QuoteName(c.Name))
	}
	if c.Paid != "" && (!apply.WellFormed(c.Paid) || !c.Name.In(c.Paid)) {
		return apply.Invalid("domain", "the paid domain %s is not %s or above it", apply.QuoteName(c.Paid), apply.QuoteName(c.Name))
	}
	if c.Override {
		return nil
	}
	if c.Suffix {
		return apply.Invalid("domain", "%s is a public suffix, which no customer owns: give a domain that is registered below it", apply.QuoteName(c.Name))
	}
	if c.Mode == zone.Delegated && c.Name == c.Registrable {
		return apply.Invalid("domain", "%s is the registered domain itself: delegating it would hand over all of its DNS: use a name below it, such as send.%s, or mode cname", apply.QuoteName(c.Name), c.Name.Host())
	}
	return nil
}

// patchDomain changes what is not nil.
func (w domainRules) patchDomain(c PatchDomain) Result {
	old, r := w.existing(c.ID)
	if r != nil {
		return refused(r)
	}
	d := *old
	if r := w.patch(&d, old, c); r != nil {
		return Result{ID: c.ID, Refusal: r}
	}
	visible := d.Pool != old.Pool || d.DMARC != old.DMARC
	if !visible && maps.Equal(d.Labels, old.Labels) && d.Limit == old.Limit && slices.Equal(d.Names.list(), old.Names.list()) {
		return Result{ID: c.ID}
	}
	if visible {
		d.Serial = w.serialFor(old, d.Pool)
	}
	was := old.Ring()
	ring := was
	if d.Pool != old.Pool {
		ring = ring.Moved(w.policy(old), w.policy(&d), w.time)
		if !d.isNewClaim(was) {
			ring = renewAfterPoolChange(&d, was, ring)
		}
	}
	branch, err := w.render(&d, ring)
	if err != nil {
		return Result{ID: c.ID, Refusal: apply.Invalid("dmarc", "%v", err)}
	}
	d.Branch = branch
	if r := w.roomIn(&d); r != nil {
		return Result{ID: c.ID, Refusal: r}
	}
	if old.Pool != d.Pool {
		w.countPool(old, -1)
		w.countPool(&d, 1)
	}
	w.tellDomain("domain.changed", &d)
	if old.Pool != d.Pool {
		w.keepBranch(old, &d, was, ring)
	} else {
		w.put(old, &d, ring)
	}
	return Result{ID: c.ID, Changed: true}
}

// patch writes what changes into d, a copy of old.
func (w domainRules) patch(d, old *Domain, c PatchDomain) (r *apply.Refusal) {
	if c.Pool != nil && *c.Pool != old.Pool {
		pool, r := w.zones.PoolFor(*c.Pool, old.Tenant, w.accounts.TenantOf(w.entry.Actor) != "")
		if r != nil {
			return r
		}
		if old.Mode == zone.CNAME {
			if r := pool.CheckPace(true); r != nil {
				return apply.Invalid("pool", "pool %s rotates too fast for mode cname: %s", apply.Quote(*c.Pool), r.Message)
			}
		}
		w.moves(d)
		d.Pool = *c.Pool
		d.poolWildcard = pool.NeedsWildcard()
	}
	if c.Labels != nil {
		if r := apply.CheckLabels(*c.Labels); r != nil {
			return r
		}
		d.Labels = maps.Clone(*c.Labels)
	}
	if c.DMARC != nil {
		if r := apply.CheckDMARC("dmarc", *c.DMARC); r != nil {
			return r
		}
		d.DMARC = *c.DMARC
	}
	if c.SignsUpTo != nil {
		top := *c.SignsUpTo
		if top != "" && (!apply.WellFormed(top) || !old.Name.In(top) || top == zone.Root) {
			return apply.Invalid("signs_up_to", "%s is not %s or above it", apply.QuoteName(top), apply.QuoteName(old.Name))
		}
		if d.Limit = 0; top != "" {
			d.Limit = uint8(top.Labels())
		}
	}
	if c.Names != nil {
		if d.Names, r = w.patchedNames(old, *c.Names); r != nil {
			return r
		}
	}
	return nil
}

// patchedNames are the names of a domain after some were replaced. Once the customer's DNS has them,
// they stay.
func (w domainRules) patchedNames(d *Domain, asked Names) (Names, *apply.Refusal) {
	if d.Mode != zone.CNAME {
		return d.Names, apply.Invalid("names", "a delegated domain has no names to choose: they belong to mode cname")
	}
	if d.ProvenAt != 0 {
		return d.Names, apply.Conflict("names", "the customer's DNS has the names of %s already, so they stay", apply.QuoteName(d.Name))
	}
	return w.withAsked(d, d.Names, asked, w.namesTaken(d), d.Slots())
}

// serialFor is the domain's counter in another pool: high enough that the sum of
// both counters, which is the zone's serial, rises (RFC 1982).
func (w domainRules) serialFor(d *Domain, pool string) uint32 {
	from, _ := w.zones.Pool(d.Pool)
	to, _ := w.zones.Pool(pool)
	if from.Serial > to.Serial {
		return d.Serial + (from.Serial - to.Serial) + 1
	}
	return d.Serial + 1
}

// existing finds the domain that a command is about.
func (w *writer) existing(id ID) (*Domain, *apply.Refusal) {
	if d, ok := w.find(id); ok {
		return d, nil
	}
	if w.gone.Has(id) {
		return nil, apply.NotFound("domain", "domain %s has ended: its names are never given again", id)
	}
	return nil, apply.NotFound("domain", "no domain %s", id)
}
