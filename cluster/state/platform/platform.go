package platform

import (
	"iter"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Platform is a platform zone.
type Platform struct {
	Number  uint32       `cbor:"1,keyasint"` // never reused
	Apex    zone.Name    `cbor:"2,keyasint"`
	Contact zone.Name    `cbor:"3,keyasint"` // RNAME
	Serial  uint32       `cbor:"4,keyasint"`
	Records []zone.RRset `cbor:"5,keyasint"` // operator's records, in canonical order
	// DownSince is since when resolvers cannot find the zone; 0: they can. Meanwhile no key signs
	// whose record leads into it.
	DownSince int64 `cbor:"6,keyasint,omitempty"`
	// DS: the parent zone has a DS record. DSAt is since when that is so, or is not so any more; 0: it never had one.
	// Resolvers remember it, and refuse answers without signatures meanwhile.
	DS   bool  `cbor:"7,keyasint,omitempty"`
	DSAt int64 `cbor:"8,keyasint,omitempty"`
	// CoveredAt is since when one secondary signs the zone, and resolvers find no other name servers than secondaries; 0: they
	// get answers without signatures.
	CoveredAt int64 `cbor:"9,keyasint,omitempty"`
	// Own: the zone is for the platform's own records. No new customer gets a name in it, because customers keep the names that they copy.
	Own bool `cbor:"10,keyasint,omitempty"`
	// Found: this cluster has seen once that resolvers find the zone. So it is not about to be delegated for the first time.
	Found bool `cbor:"11,keyasint,omitempty"`

	answers *zone.Platform
	domains int // uses by domains: a target or a server name each
}

// Answers are what DNS answers in the zone besides the names of domains.
func (p *Platform) Answers() *zone.Platform { return p.answers }

// Domains is how many targets and names of name servers domains have in the zone.
func (p *Platform) Domains() int { return p.domains }

// Served lists what DNS answers in the zone besides the names of domains.
func (p *Platform) Served() []zone.RRset { return p.answers.Served(p.Serial) } // it is rendered without its counter

// SOA is the zone's SOA record.
func (p *Platform) SOA() zone.RRset { return p.answers.SOA(p.Serial) }

// Tag is of the contact and the operator's records: who removes a zone removes both.
func (p *Platform) Tag() apply.Tag {
	b := apply.AppendText(nil, string(p.Contact))
	if p.Own {
		b = append(b, 1)
	}
	for _, s := range p.Records {
		b = apply.AppendRecords(apply.AppendText(b, string(s.Owner)), &s)
	}
	return apply.Tagged(apply.HashOf(apply.SumTag, string(b)))
}

// cuts says whether an operator delegated a name.
func (p *Platform) cuts(n zone.Name) bool {
	return slices.ContainsFunc(p.Records, func(s zone.RRset) bool { return s.Type == zone.TypeNS && n.In(s.Owner) })
}

// Platforms walks the platform zones in order of number.
func (z *Zones) Platforms() iter.Seq[*Platform] {
	return func(yield func(*Platform) bool) {
		z.platforms.Scan(func(_ uint32, p *Platform) bool { return yield(p) })
	}
}

// Platform finds a platform zone by its apex.
func (z *Zones) Platform(apex zone.Name) (*Platform, bool) {
	if !apply.WellFormed(apex) { // it may come from a command
		return nil, false
	}
	p := z.PlatformOf(apex)
	if p == nil || p.Apex != apex {
		return nil, false
	}
	return p, true
}

// PlatformNumbered finds a platform zone by its number.
func (z *Zones) PlatformNumbered(number uint32) (*Platform, bool) { return z.platforms.Get(number) }

// PlatformOf is the platform zone that a name lies in.
func (z *Zones) PlatformOf(n zone.Name) (found *Platform) {
	z.platforms.Scan(func(_ uint32, p *Platform) bool {
		if n.In(p.Apex) {
			found = p
		}
		return found == nil
	})
	return found
}

// Overlap is a platform zone that n is, lies in or lies above.
func (z *Zones) Overlap(n zone.Name) (found *Platform) {
	z.platforms.Scan(func(_ uint32, p *Platform) bool {
		if n.In(p.Apex) || p.Apex.In(n) {
			found = p
		}
		return found == nil
	})
	return found
}

// ForCustomers are the platform zones in which new customers get names.
func (z *Zones) ForCustomers() []*Platform {
	return slices.DeleteFunc(z.platforms.Values(), func(p *Platform) bool { return p.Own })
}

// First is the one with the lowest number.
func (z *Zones) First() (*Platform, bool) {
	_, p, ok := z.platforms.Min()
	return p, ok
}

// Down are the platform zones that resolvers cannot find now.
func (z *Zones) Down() (list []*Platform) {
	z.platforms.Scan(func(_ uint32, p *Platform) bool {
		if p.DownSince != 0 {
			list = append(list, p)
		}
		return true
	})
	return list
}

// PutPlatform adds a platform zone or changes its contact.
func (z *Zones) PutPlatform(w Writer, c PutPlatform) (changed bool, r *apply.Refusal) {
	if r := apply.CheckHost("zone", c.Apex); r != nil {
		return false, r
	}
	if !apply.WellFormed(c.Contact) || c.Contact.Labels() < 2 {
		return false, apply.Invalid("contact", "%s: want a mailbox as a name: hostmaster.%s", apply.QuoteName(c.Contact), c.Apex.Host())
	}
	if first, ok := z.First(); c.Own && (!ok || first.Apex == c.Apex) {
		return false, apply.Conflict("customers", "%s is the first platform zone, so records of all customers point to it: add the zone for customers first", c.Apex.Host())
	}
	if p, ok := z.Platform(c.Apex); ok {
		if p.Contact == c.Contact && p.Own == c.Own {
			return false, nil
		}
		next := *p
		next.Contact, next.Own = c.Contact, c.Own
		if r := z.show(w, &next, "contact"); r != nil {
			return false, r
		}
		tellPlatform(w, "zone.changed", &next)
		return true, nil
	}
	if r := z.checkNewPlatform(w, c.Apex); r != nil {
		return false, r
	}
	// A zone that comes after another of the same name begins past where that one ended.
	next := &Platform{Number: z.platformNumber + 1, Apex: c.Apex, Contact: c.Contact, Own: c.Own, Serial: uint32(w.Time())}
	before := z.secondaries
	z.awaitPlatform(c.Apex)
	if r := z.show(w, next, "zone"); r != nil {
		z.secondaries = before
		return false, r
	}
	z.platformNumber++
	tellPlatform(w, "zone.added", next)
	return true, nil
}

// checkNewPlatform keeps platform zones apart from each other and from domains.
func (z *Zones) checkNewPlatform(w Writer, apex zone.Name) *apply.Refusal {
	if z.platforms.Len() >= MaxPlatforms {
		return apply.Invalid("zone", "%d platform zones already: at most %d", z.platforms.Len(), MaxPlatforms)
	}
	// Room for the names below it: ke1.T.dkim.P and the like.
	if len(apex) > maxPlatformName {
		return apply.Invalid("zone", "%s: a platform zone's name has at most %d bytes, so that the names below it fit", apply.QuoteName(apex), maxPlatformName)
	}
	if p := z.Overlap(apex); p != nil {
		return apply.Conflict("zone", "%s and the platform zone %s lie within each other", apply.QuoteName(apex), p.Apex.Host())
	}
	if around := w.Around(apex); around != nil {
		return apply.InTheWay(around, "zone", "%s: a customer's domain is within it or above it: %s", apply.QuoteName(apex), apply.Some(around))
	}
	return nil
}

// maxPlatformName leaves room in 255 bytes for a pool's include names, the
// longest that are generated: 9.<63 bytes>.spf.P; and for targets.
const maxPlatformName = 160

// DropPlatform removes a platform zone that nothing uses.
func (z *Zones) DropPlatform(w Writer, c DropPlatform) (changed bool, r *apply.Refusal) {
	if !apply.WellFormed(c.Apex) {
		return false, apply.Invalid("zone", "%s is not a domain name", apply.Quote(string(c.Apex)))
	}
	p, ok := z.Platform(c.Apex)
	if !ok {
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	}
	if p.domains > 0 {
		return false, apply.Conflict("zone", "%s holds names of %d domains: customers' records point at them", c.Apex.Host(), p.domains)
	}
	if z.settings.Reports.In(p.Apex) && z.settings.Reports != "" {
		return false, apply.Conflict("zone", "%s has the host for DMARC reports: authd settings --reports \"\"", c.Apex.Host())
	}
	if first, _ := z.First(); first.Number == p.Number && z.pools.Len() > 0 {
		return false, apply.Conflict("zone", "%s holds the SPF parts of %d pools: remove the pools first", c.Apex.Host(), z.pools.Len())
	}
	z.platforms.Delete(p.Number)
	z.forgetPlatform(c.Apex)
	w.PlatformChanged(p, nil)
	tellPlatform(w, "zone.removed", p)
	return true, nil
}

// NoteZone notes whether resolvers find a platform zone. A million domains may have names in it, and
// one log entry is enough for all: their keys go by DownSince, and
// Reschedule finds out step by step for which of them a key is due now.
func (z *Zones) NoteZone(w Writer, c NoteZone) (changed bool, r *apply.Refusal) {
	p, ok := z.Platform(c.Apex)
	switch {
	case !ok:
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	case c.Down == (p.DownSince != 0):
		return false, nil
	}
	next := *p
	next.DownSince = either(c.Down, w.Time(), 0)
	z.keep(w, &next)
	tellPlatform(w, either(c.Down, "zone.unresolvable", "zone.resolvable"), &next)
	return true, nil
}

// NoteParent notes what the parent of a platform zone has, and since when.
func (z *Zones) NoteParent(w Writer, c NoteParent) (changed bool, r *apply.Refusal) {
	p, ok := z.Platform(c.Apex)
	switch {
	case !ok:
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	case c.DS == p.DS && c.Covered == (p.CoveredAt != 0) && (p.Found || !c.Found):
		return false, nil
	}
	next := *p
	next.Found = p.Found || c.Found
	if c.DS != p.DS {
		next.DS, next.DSAt = c.DS, w.Time()
	}
	if c.Covered != (p.CoveredAt != 0) {
		next.CoveredAt = either(c.Covered, w.Time(), 0)
	}
	z.platforms.Set(next.Number, &next)
	return true, nil
}

// signAnew forgets since when resolvers have found signatures: another server signs from now on, or the first one.
func (z *Zones) signAnew() {
	for _, p := range z.platforms.Values() {
		if p.CoveredAt != 0 {
			next := *p
			next.CoveredAt = 0
			z.platforms.Set(next.Number, &next)
		}
	}
}
