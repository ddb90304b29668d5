package platform

import (
	"iter"
	"slices"
	"strconv"

	"authd/api"
	"authd/api/english"
	"authd/state/apply"
	"authd/state/internal/cow"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A Zone is a platform zone: a DNS zone that the platform owns and authd serves. Times are in Unix
// seconds.
type Zone struct {
	Number     uint32          `cbor:"1,keyasint"` // never reused
	Apex       dnsdata.Name    `cbor:"2,keyasint"`
	SOAContact dnsdata.Name    `cbor:"3,keyasint"` // RNAME of the SOA record
	Serial     uint32          `cbor:"4,keyasint"`
	Records    []dnsdata.RRset `cbor:"5,keyasint"` // the operator's records, in canonical order
	// UnresolvableSince is when resolvers stopped being able to resolve the zone, or 0 if they can.
	// Meanwhile, keys whose records are in the zone do not sign.
	UnresolvableSince int64 `cbor:"6,keyasint,omitempty"`
	// HasDS reports whether the parent zone has a DS record, and DSChangedAt is when that last
	// changed, or 0 if there never was one. Resolvers reject unsigned answers for as long as they
	// cache the DS record.
	HasDS       bool  `cbor:"7,keyasint,omitempty"`
	DSChangedAt int64 `cbor:"8,keyasint,omitempty"`
	// AllServersSignSince is the time since which a secondary signs the zone and the parent
	// delegates only to secondaries. It is 0 if resolvers may get unsigned answers.
	AllServersSignSince int64 `cbor:"9,keyasint,omitempty"`
	// Internal reserves the zone for the platform's own records. New domains get no names in it,
	// because customers keep the names that they copy indefinitely.
	Internal bool `cbor:"10,keyasint,omitempty"`
	// HasEverResolved is set once this cluster has seen the zone resolve, so the zone is no longer
	// waiting for its first delegation.
	HasEverResolved bool `cbor:"11,keyasint,omitempty"`

	answers    *zone.Platform
	numDomains int // number of domains with a target or server name in the zone
}

// Answers returns the zone's rendered records, excluding those of domains.
func (z *Zone) Answers() *zone.Platform { return z.answers }

// DomainCount returns the number of domains that have a target or a server name in the zone.
func (z *Zone) DomainCount() int { return z.numDomains }

// ServedRRsets returns the RRsets that the zone serves, excluding those of domains.
func (z *Zone) ServedRRsets() []dnsdata.RRset { return z.answers.RRsets(z.Serial) } // answers has no serial

// Contact returns the mail address in the SOA record.
func (z *Zone) Contact() string {
	return z.SOAContact.FirstLabel() + "@" + z.SOAContact.Parent().Host()
}

// SOA returns the zone's SOA record.
func (z *Zone) SOA() dnsdata.RRset { return z.answers.SOA(z.Serial) }

// ETag returns the zone's ETag. It covers the operator's records as well as the settings, because
// removing the zone removes both.
func (z *Zone) ETag() apply.ETag { return apply.HashETag([]any{z.SOAContact, z.Internal, z.Records}) }

// isBelowCut reports whether n is at or below a delegation in the operator's records.
func (z *Zone) isBelowCut(n dnsdata.Name) bool {
	return slices.ContainsFunc(z.Records, func(s dnsdata.RRset) bool { return s.Type == dnsdata.TypeNS && n.In(s.Owner) })
}

// AllZones iterates over the platform zones in order of number.
func (cfg *Config) AllZones() iter.Seq[*Zone] {
	return func(yield func(*Zone) bool) {
		cfg.zones.Scan(func(_ uint32, p *Zone) bool { return yield(p) })
	}
}

// ZoneByApex returns the platform zone with the given apex.
func (cfg *Config) ZoneByApex(apex dnsdata.Name) (*Zone, bool) {
	if !apex.IsCanonical() {
		// The name may come from a command that has not been validated.
		return nil, false
	}
	p := cfg.EnclosingZone(apex)
	if p == nil || p.Apex != apex {
		return nil, false
	}
	return p, true
}

// ZoneByNumber returns the platform zone with the given number.
func (cfg *Config) ZoneByNumber(number uint32) (*Zone, bool) { return cfg.zones.Get(number) }

// EnclosingZone returns the platform zone that contains n, or nil.
func (cfg *Config) EnclosingZone(n dnsdata.Name) *Zone {
	// Platform zones never overlap, so no other zone contains n if one is below it.
	if p := cfg.OverlappingZone(n); p != nil && n.In(p.Apex) {
		return p
	}
	return nil
}

// OverlappingZone returns a platform zone whose apex is at, above or below n, or nil.
func (cfg *Config) OverlappingZone(n dnsdata.Name) *Zone {
	for p := range cfg.AllZones() {
		if n.In(p.Apex) || p.Apex.In(n) {
			return p
		}
	}
	return nil
}

// ZonesForCustomers returns the platform zones in which new domains get their names.
func (cfg *Config) ZonesForCustomers() []*Zone {
	return slices.DeleteFunc(cfg.zones.Values(), func(p *Zone) bool { return p.Internal })
}

// FirstZone returns the platform zone with the lowest number.
func (cfg *Config) FirstZone() (*Zone, bool) {
	_, p, ok := cfg.zones.Min()
	return p, ok
}

// PutZone adds a platform zone, or updates its Contact and Internal fields.
func (cfg *Config) PutZone(w Writer, c PutZone) (changed bool, r *apply.Rejection) {
	if r := apply.CheckHost("zone", c.Apex); r != nil {
		return false, r
	}
	if !c.Contact.IsCanonical() || c.Contact.NumLabels() < 2 {
		return false, apply.Invalid("contact", "%s is not a mailbox in domain name form, such as hostmaster.%s",
			apply.QuoteName(c.Contact), c.Apex.Host())
	}
	if first, ok := cfg.FirstZone(); c.Internal && (!ok || first.Apex == c.Apex) {
		return false, apply.Conflict("used_for_new_domains", "%s is the first platform zone, "+
			"which all customers' records point to, so it must be used for new domains: "+
			"add the zone for customers first", c.Apex.Host())
	}
	if p, ok := cfg.ZoneByApex(c.Apex); ok {
		if p.SOAContact == c.Contact && p.Internal == c.Internal {
			return false, nil
		}
		next := *p
		next.SOAContact = c.Contact
		next.Internal = c.Internal
		if r := cfg.renderZone(w, &next, "contact"); r != nil {
			return false, r
		}
		w.Audit(api.ObjectZone, c.Apex.Host(), p.fields(), next.fields())
		return true, nil
	}
	if r := cfg.checkNewZone(w, c.Apex); r != nil {
		return false, r
	}
	// Starting the serial at the current time puts it past that of an earlier zone with the same
	// name.
	next := &Zone{
		Number:     cfg.lastZoneNumber + 1,
		Apex:       c.Apex,
		SOAContact: c.Contact,
		Internal:   c.Internal,
		Serial:     uint32(w.Time()),
	}
	before := cfg.secondaries
	cfg.addPendingZone(c.Apex)
	if r := cfg.renderZone(w, next, "zone"); r != nil {
		cfg.secondaries = before
		return false, r
	}
	cfg.lastZoneNumber++
	w.Audit(api.ObjectZone, c.Apex.Host(), nil, next.fields())
	return true, nil
}

// checkNewZone rejects a new platform zone that exceeds a limit, or overlaps another platform zone
// or a domain.
func (cfg *Config) checkNewZone(w Writer, apex dnsdata.Name) *apply.Rejection {
	if cfg.zones.Len() >= MaxZones {
		return apply.Invalid("zone", "the cluster already has %d platform zones, and at most %d are allowed",
			cfg.zones.Len(), MaxZones)
	}
	// Leave room for generated names such as ke1.ID.dkim.<apex>.
	if len(apex) > maxZoneNameLen {
		return apply.Invalid("zone",
			"%s is too long: a platform zone's name can have at most %d bytes, so that the names below it fit",
			apply.QuoteName(apex), maxZoneNameLen)
	}
	if p := cfg.OverlappingZone(apex); p != nil {
		return apply.Conflict("zone", "%s overlaps the platform zone %s", apply.QuoteName(apex), p.Apex.Host())
	}
	if conflicts := w.OverlappingDomains(apex); conflicts != nil {
		return apply.DomainConflict(conflicts, "zone", "%s overlaps a customer's domain: %s",
			apply.QuoteName(apex), apply.JoinTruncated(conflicts))
	}
	return nil
}

// maxZoneNameLen limits the apex of a platform zone so that generated names fit in 255 bytes. The
// longest are a pool's SPF includes, 9.<63 bytes>.spf.<apex>.
const maxZoneNameLen = 160

// RemoveZone removes a platform zone. It rejects a zone that domains, pools, the report host or
// the default DMARC policy still use.
func (cfg *Config) RemoveZone(w Writer, c RemoveZone) (changed bool, r *apply.Rejection) {
	if !c.Apex.IsCanonical() {
		return false, apply.Invalid("zone", "%s is not a domain name", apply.Quote(string(c.Apex)))
	}
	p, ok := cfg.ZoneByApex(c.Apex)
	if !ok {
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	}
	if p.numDomains > 0 {
		return false, apply.Conflict("zone", "%s cannot be deleted, because the DNS records of %s point to it",
			c.Apex.Host(), english.Count(p.numDomains, "domain"))
	}
	if cfg.settings.DMARCReportHost.In(p.Apex) && cfg.settings.DMARCReportHost != "" {
		return false, apply.Conflict("zone", "%s cannot be deleted, because it contains the DMARC report host. "+
			"To clear that, run: authd settings set --dmarc-report-host \"\"", c.Apex.Host())
	}
	first, _ := cfg.FirstZone()
	if first == p && cfg.pools.Len() > 0 {
		return false, apply.Conflict("zone",
			"%s cannot be deleted, because it serves the SPF includes of %s: delete all pools first",
			c.Apex.Host(), english.Count(cfg.pools.Len(), "pool"))
	}
	if first == p && cfg.settings.DomainConnect.PublicKey != "" {
		return false, apply.Conflict("zone",
			"%s publishes the Domain Connect key: clear domain_connect_provider first", c.Apex.Host())
	}
	// The default policy outlives the report host, as an operator's record.
	policy := cfg.settings.DMARCPolicyName
	if slices.ContainsFunc(p.Records, func(s dnsdata.RRset) bool { return s.Owner == policy }) {
		return false, apply.Conflict("zone", "%s cannot be deleted, "+
			"because customers' records may point to its default DMARC policy: delete the record %s first",
			c.Apex.Host(), policy.Host())
	}
	cow.Delete(&cfg.zones, p.Number)
	cfg.removePendingZone(c.Apex)
	w.ZoneChanged(p, nil)
	w.Audit(api.ObjectZone, c.Apex.Host(), p.fields(), nil)
	return true, nil
}

// RecordZoneStatus stores whether a platform zone is unresolvable. One log entry suffices even for
// a million domains: state.Reschedule then updates their problems and due times in batches.
func (cfg *Config) RecordZoneStatus(w Writer, c RecordZoneStatus) (changed bool, r *apply.Rejection) {
	p, ok := cfg.ZoneByApex(c.Apex)
	switch {
	case !ok:
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	case c.Unresolvable == (p.UnresolvableSince != 0):
		return false, nil
	}
	next := *p
	next.UnresolvableSince = 0
	if c.Unresolvable {
		next.UnresolvableSince = w.Time()
	}
	cfg.storeZones(w, &next)
	w.Audit(api.ObjectZone, c.Apex.Host(), p.fields(), next.fields())
	return true, nil
}

// RecordParentStatus stores what the parent of a platform zone publishes, and when that changed.
func (cfg *Config) RecordParentStatus(w Writer, c RecordParentStatus) (changed bool, r *apply.Rejection) {
	p, ok := cfg.ZoneByApex(c.Apex)
	switch {
	case !ok:
		return false, apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex))
	case c.HasDS == p.HasDS && c.AllServersSign == (p.AllServersSignSince != 0) && (p.HasEverResolved || !c.Resolvable):
		return false, nil
	}
	next := *p
	next.HasEverResolved = p.HasEverResolved || c.Resolvable
	if c.HasDS != p.HasDS {
		next.HasDS, next.DSChangedAt = c.HasDS, w.Time()
	}
	if c.AllServersSign != (p.AllServersSignSince != 0) {
		next.AllServersSignSince = 0
		if c.AllServersSign {
			next.AllServersSignSince = w.Time()
		}
	}
	cow.Put(&cfg.zones, next.Number, &next)
	return true, nil
}

// resetAllServersSignSince forgets, for all platform zones, since when their parents have delegated
// only to secondaries that serve the zone with DNSSEC. That restarts the wait before a DS record is
// safe. It is called when a secondary begins to sign, because resolvers may have cached answers
// without its signatures.
func (cfg *Config) resetAllServersSignSince() {
	for _, p := range cfg.zones.Values() {
		if p.AllServersSignSince != 0 {
			next := *p
			next.AllServersSignSince = 0
			cow.Put(&cfg.zones, next.Number, &next)
		}
	}
}

// fields describes z for the audit log. It includes the operator's records, because deleting a zone
// deletes them too.
func (z *Zone) fields() apply.Fields {
	f := apply.RecordFields(z.Records, nil)
	f["contact"] = z.Contact()
	f["used_for_new_domains"] = strconv.FormatBool(!z.Internal)
	f["unresolvable"] = strconv.FormatBool(z.UnresolvableSince != 0)
	return f
}

// PutRecords atomically stores the operator's RRsets in a platform zone. An RRset without data is
// removed.
func (cfg *Config) PutRecords(w Writer, apex dnsdata.Name, sets ...dnsdata.RRset) (changed bool, r *apply.Rejection) {
	if !apex.IsCanonical() {
		return false, apply.Invalid("zone", "%s is not a domain name", apply.Quote(string(apex)))
	}
	p, ok := cfg.ZoneByApex(apex)
	if !ok {
		return false, apply.NotFound("zone", "no platform zone %s: add it first", apply.QuoteName(apex))
	}
	editor := apply.EditRRsets(p.Records, MaxZoneRRsets, maxZoneSize)
	for _, set := range sets {
		if r := apply.CheckRRset(set, apex); r != nil {
			return false, r.WithRRset(set)
		}
		if isReservedName(set.Owner, apex) {
			return false, apply.Invalid("name", "%s is managed by authd, which reserves ns1 to ns99, dkim, bounce, "+
				"click, dmarc, spf, _dck* and the names below them", apply.QuoteName(set.Owner)).WithRRset(set)
		}
		if s := cfg.SecondaryOwningName(set.Owner, apex); s != nil {
			return false, apply.Conflict("name",
				"%s is reserved for the addresses of the secondary %s: choose another name",
				apply.QuoteName(set.Owner), s.Name).WithRRset(set)
		}
		edited, r := editor.Update(set)
		if r != nil {
			return false, r.WithRRset(set)
		}
		if edited && len(set.Data) > 0 {
			if r := checkNameNeverBound(w, set); r != nil {
				return false, r.WithRRset(set)
			}
		}
		changed = changed || edited
	}
	if !changed {
		return false, nil
	}
	next := *p
	next.Records = editor.RRsets()
	if r := apply.CheckCNAMEExclusive(next.Records, sets); r != nil {
		return false, r
	}
	if r := cfg.renderZone(w, &next, "values"); r != nil {
		return false, r
	}
	before := apply.RecordFields(p.Records, next.Records)
	w.Audit(api.ObjectRecords, apex.Host(), before, apply.RecordFields(next.Records, p.Records))
	return true, nil
}

// checkNameNeverBound rejects records at a name that an admin has ever chosen as a domain's target,
// because a customer's CNAME may still point there. It also rejects a delegation above such a
// target.
func checkNameNeverBound(w Writer, set dnsdata.RRset) *apply.Rejection {
	if holders := w.DomainsBoundTo(set.Owner, false); holders != nil {
		return apply.DomainConflict(holders, "name", "%s is a CNAME target of domain %s",
			apply.QuoteName(set.Owner), apply.JoinTruncated(holders))
	}
	if w.WasBound(set.Owner) {
		return apply.Conflict("name", "%s was a CNAME target of a deleted domain and cannot have records, "+
			"because a customer's CNAME may still point there", apply.QuoteName(set.Owner))
	}
	if set.Type != dnsdata.TypeNS {
		return nil
	}
	if below := w.DomainsBoundTo(set.Owner, true); below != nil {
		return apply.DomainConflict(below, "name", "%s %s would hide a CNAME target of domain %s",
			apply.QuoteName(set.Owner), set.Type, apply.JoinTruncated(below))
	}
	return nil
}

// A ZoneSerial is the apex and current SOA serial of a zone that secondaries transfer.
type ZoneSerial struct {
	Apex   dnsdata.Name
	Serial uint32
}

// ZonesTransferredBy iterates over the zones that s must keep up to date: the platform zones, and
// the catalog zone if s serves delegated zones.
func (cfg *Config) ZonesTransferredBy(s *Secondary) iter.Seq[ZoneSerial] {
	return func(yield func(ZoneSerial) bool) {
		for p := range cfg.AllZones() {
			if !yield(ZoneSerial{p.Apex, p.Serial}) {
				return
			}
		}
		if s.ServesDelegatedZones {
			yield(ZoneSerial{zone.CatalogName, cfg.catalogSerial})
		}
	}
}

// CatalogSerial returns the serial of the catalog zone, or 0 if there is no catalog.
func (cfg *Config) CatalogSerial() uint32 { return cfg.catalogSerial }

// CatalogSOA returns the SOA record of the catalog zone.
func (cfg *Config) CatalogSOA() dnsdata.RRset { return zone.CatalogSOA(cfg.catalogSerial) }

// SerialOf returns the serial of the platform zone or catalog zone with the given apex.
func (cfg *Config) SerialOf(apex dnsdata.Name) (serial uint32, ok bool) {
	if apex == zone.CatalogName {
		return cfg.catalogSerial, cfg.catalogSerial != 0
	}
	p, ok := cfg.ZoneByApex(apex)
	if !ok {
		return 0, false
	}
	return p.Serial, true
}

// Package state decides when serials increase, because most increases are caused by domains.

// SetSerials sets the serial of each platform zone to the result of next, and returns the numbers
// of the zones whose serial changed.
func (cfg *Config) SetSerials(next func(*Zone) uint32) (changed []uint32) {
	for _, p := range cfg.zones.Values() {
		if serial := next(p); serial != p.Serial {
			n := *p
			n.Serial = serial
			cow.Put(&cfg.zones, n.Number, &n)
			changed = append(changed, n.Number)
		}
	}
	return changed
}

// SetCatalogSerial sets the serial of the catalog zone.
func (cfg *Config) SetCatalogSerial(serial uint32) { cfg.catalogSerial = serial }
