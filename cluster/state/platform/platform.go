package platform

import (
	"iter"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Platform is a platform zone.
type Zone struct {
	Number  uint32       `cbor:"1,keyasint"` // never reused
	Apex    zone.Name    `cbor:"2,keyasint"`
	Contact zone.Name    `cbor:"3,keyasint"` // RNAME
	Serial  uint32       `cbor:"4,keyasint"`
	Records []zone.RRset `cbor:"5,keyasint"` // operator's records, in canonical order
	// DownSince is since when resolvers cannot find the zone; 0: they can. Meanwhile no key signs
	// whose record leads into it.
	UnresolvableSince int64 `cbor:"6,keyasint,omitempty"`
	// DS: the parent zone has a DS record. DSAt is since when that is so, or is not so any more; 0: it never had one.
	// Resolvers remember it, and refuse answers without signatures meanwhile.
	HasDS       bool  `cbor:"7,keyasint,omitempty"`
	DSChangedAt int64 `cbor:"8,keyasint,omitempty"`
	// CoveredAt is since when one secondary signs the zone, and resolvers find no other name servers than secondaries; 0: they
	// get answers without signatures.
	FullySignedSince int64 `cbor:"9,keyasint,omitempty"`
	// Own: the zone is for the platform's own records. No new customer gets a name in it, because customers keep the names that they copy.
	Internal bool `cbor:"10,keyasint,omitempty"`
	// Found: this cluster has seen once that resolvers find the zone. So it is not about to be delegated for the first time.
	HasResolved bool `cbor:"11,keyasint,omitempty"`

	answers *zone.Platform
	domains int // uses by domains: a target or a server name each
}

// Answers are what DNS answers in the zone besides the names of domains.
func (p *Zone) Answers() *zone.Platform { return p.answers }

// Domains is how many targets and names of name servers domains have in the zone.
func (p *Zone) DomainCount() int { return p.domains }

// Served lists what DNS answers in the zone besides the names of domains.
func (p *Zone) ServedRRsets() []zone.RRset { return p.answers.RRsets(p.Serial) } // it is rendered without its counter

// SOA is the zone's SOA record.
func (p *Zone) SOA() zone.RRset { return p.answers.SOA(p.Serial) }

// Tag is of the contact and the operator's records: who removes a zone removes both.
func (p *Zone) ETag() apply.ETag {
	b := apply.AppendLengthPrefixed(nil, string(p.Contact))
	if p.Internal {
		b = append(b, 1)
	}
	for _, s := range p.Records {
		b = apply.AppendRRset(apply.AppendLengthPrefixed(b, string(s.Owner)), &s)
	}
	return apply.NewETag(apply.HashStrings(apply.SeedETag, string(b)))
}

// cuts says whether an operator delegated a name.
func (p *Zone) isBelowCut(n zone.Name) bool {
	return slices.ContainsFunc(p.Records, func(s zone.RRset) bool { return s.Type == zone.TypeNS && n.In(s.Owner) })
}

// Platforms walks the platform zones in order of number.
func (cfg *Config) AllZones() iter.Seq[*Zone] {
	return func(yield func(*Zone) bool) {
		cfg.zones.Scan(func(_ uint32, p *Zone) bool { return yield(p) })
	}
}

// Platform finds a platform zone by its apex.
func (cfg *Config) ZoneByApex(apex zone.Name) (*Zone, bool) {
	if !apply.IsCanonicalName(apex) { // it may come from a command
		return nil, false
	}
	p := cfg.EnclosingZone(apex)
	if p == nil || p.Apex != apex {
		return nil, false
	}
	return p, true
}

// PlatformNumbered finds a platform zone by its number.
func (cfg *Config) ZoneByNumber(number uint32) (*Zone, bool) { return cfg.zones.Get(number) }

// PlatformOf is the platform zone that a name lies in.
func (cfg *Config) EnclosingZone(n zone.Name) (found *Zone) {
	cfg.zones.Scan(func(_ uint32, p *Zone) bool {
		if n.In(p.Apex) {
			found = p
		}
		return found == nil
	})
	return found
}

// Overlap is a platform zone that n is, lies in or lies above.
func (cfg *Config) OverlappingZone(n zone.Name) (found *Zone) {
	cfg.zones.Scan(func(_ uint32, p *Zone) bool {
		if n.In(p.Apex) || p.Apex.In(n) {
			found = p
		}
		return found == nil
	})
	return found
}

// ForCustomers are the platform zones in which new customers get names.
func (cfg *Config) ZonesForCustomers() []*Zone {
	return slices.DeleteFunc(cfg.zones.Values(), func(p *Zone) bool { return p.Internal })
}

// First is the one with the lowest number.
func (cfg *Config) FirstZone() (*Zone, bool) {
	_, p, ok := cfg.zones.Min()
	return p, ok
}

// Down are the platform zones that resolvers cannot find now.
func (cfg *Config) UnresolvableZones() (list []*Zone) {
	cfg.zones.Scan(func(_ uint32, p *Zone) bool {
		if p.UnresolvableSince != 0 {
			list = append(list, p)
		}
		return true
	})
	return list
}

// PutPlatform adds a platform zone or changes its contact.
func (cfg *Config) PutZone(w Writer, c PutZone) (changed bool, r *apply.Rejection) {
	if r := apply.CheckHost("zone", c.Apex); r != nil {
		return false, r
	}
	if !apply.IsCanonicalName(c.Contact) || c.Contact.NumLabels() < 2 {
		return false, apply.Invalid("contact", "%s: want a mailbox as a name: hostmaster.%s", apply.QuoteName(c.Contact), c.Apex.Host())
	}
	if first, ok := cfg.FirstZone(); c.Internal && (!ok || first.Apex == c.Apex) {
		return false, apply.Conflict("customers", "%s is the first platform zone, so records of all customers point to it: add the zone for customers first", c.Apex.Host())
	}
	if p, ok := cfg.ZoneByApex(c.Apex); ok {
		if p.Contact == c.Contact && p.Internal == c.Internal {
			return false, nil
		}
		next := *p
		next.Contact, next.Internal = c.Contact, c.Internal
		if r := cfg.renderZone(w, &next, "contact"); r != nil {
			return false, r
		}
		emitZoneEvent(w, "zone.changed", &next)
		return true, nil
	}
	if r := cfg.checkNewZone(w, c.Apex); r != nil {
		return false, r
	}
	// A zone that comes after another of the same name begins past where that one ended.
	next := &Zone{Number: cfg.lastZoneNumber + 1, Apex: c.Apex, Contact: c.Contact, Internal: c.Internal, Serial: uint32(w.Time())}
	before := cfg.secondaries
	cfg.addPendingZone(c.Apex)
	if r := cfg.renderZone(w, next, "zone"); r != nil {
		cfg.secondaries = before
		return false, r
	}
	cfg.lastZoneNumber++
	emitZoneEvent(w, "zone.added", next)
	return true, nil
}

// checkNewPlatform keeps platform zones apart from each other and from domains.
func (cfg *Config) checkNewZone(w Writer, apex zone.Name) *apply.Rejection {
	if cfg.zones.Len() >= MaxZones {
		return apply.Invalid("zone", "%d platform zones already: at most %d", cfg.zones.Len(), MaxZones)
	}
	// Room for the names below it: ke1.T.dkim.P and the like.
	if len(apex) > maxZoneNameLen {
		return apply.Invalid("zone", "%s: a platform zone's name has at most %d bytes, so that the names below it fit", apply.QuoteName(apex), maxZoneNameLen)
	}
	if p := cfg.OverlappingZone(apex); p != nil {
		return apply.Conflict("zone", "%s and the platform zone %s lie within each other", apply.QuoteName(apex), p.Apex.Host())
	}
	if conflicts := w.OverlappingDomains(apex); conflicts != nil {
		return apply.DomainConflict(conflicts, "zone", "%s: a customer's domain is within it or above it: %s", apply.QuoteName(apex), apply.JoinTruncated(conflicts))
	}
	return nil
}

// maxPlatformName leaves room in 255 bytes for a pool's include names, the
// longest that are generated: 9.<63 bytes>.spf.P; and for targets.
const maxZoneNameLen = 160

// DropPlatform removes a platform zone that nothing uses.
func (cfg *Config) RemoveZone(w Writer, c RemoveZone) (changed bool, r *apply.Rejection) {
	if !apply.IsCanonicalName(c.Apex) {
		return false, apply.Invalid("zone", "%s is not a domain name", apply.Quote(string(c.Apex)))
	}
	p, ok := cfg.ZoneByApex(c.Apex)
	if !ok {
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	}
	if p.domains > 0 {
		return false, apply.Conflict("zone", "%s holds names of %d domains: customers' records point at them", c.Apex.Host(), p.domains)
	}
	if cfg.settings.DMARCReportHost.In(p.Apex) && cfg.settings.DMARCReportHost != "" {
		return false, apply.Conflict("zone", "%s has the host for DMARC reports: authd settings --reports \"\"", c.Apex.Host())
	}
	if first, _ := cfg.FirstZone(); first.Number == p.Number && cfg.pools.Len() > 0 {
		return false, apply.Conflict("zone", "%s holds the SPF parts of %d pools: remove the pools first", c.Apex.Host(), cfg.pools.Len())
	}
	cfg.zones.Delete(p.Number)
	cfg.removePendingZone(c.Apex)
	w.ZoneChanged(p, nil)
	emitZoneEvent(w, "zone.removed", p)
	return true, nil
}

// NoteZone notes whether resolvers find a platform zone. A million domains may have names in it, and
// one log entry is enough for all: their keys go by DownSince, and
// Reschedule finds out step by step for which of them a key is due now.
func (cfg *Config) RecordZoneStatus(w Writer, c RecordZoneStatus) (changed bool, r *apply.Rejection) {
	p, ok := cfg.ZoneByApex(c.Apex)
	switch {
	case !ok:
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	case c.Unresolvable == (p.UnresolvableSince != 0):
		return false, nil
	}
	next := *p
	next.UnresolvableSince = ifElse(c.Unresolvable, w.Time(), 0)
	cfg.storeZones(w, &next)
	emitZoneEvent(w, ifElse(c.Unresolvable, "zone.unresolvable", "zone.resolvable"), &next)
	return true, nil
}

// NoteParent notes what the parent of a platform zone has, and since when.
func (cfg *Config) RecordParentStatus(w Writer, c RecordParentStatus) (changed bool, r *apply.Rejection) {
	p, ok := cfg.ZoneByApex(c.Apex)
	switch {
	case !ok:
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	case c.HasDS == p.HasDS && c.FullySigned == (p.FullySignedSince != 0) && (p.HasResolved || !c.Resolvable):
		return false, nil
	}
	next := *p
	next.HasResolved = p.HasResolved || c.Resolvable
	if c.HasDS != p.HasDS {
		next.HasDS, next.DSChangedAt = c.HasDS, w.Time()
	}
	if c.FullySigned != (p.FullySignedSince != 0) {
		next.FullySignedSince = ifElse(c.FullySigned, w.Time(), 0)
	}
	cfg.zones.Set(next.Number, &next)
	return true, nil
}

// signAnew forgets since when resolvers have found signatures: another server signs from now on, or the first one.
func (cfg *Config) resetFullySigned() {
	for _, p := range cfg.zones.Values() {
		if p.FullySignedSince != 0 {
			next := *p
			next.FullySignedSince = 0
			cfg.zones.Set(next.Number, &next)
		}
	}
}
