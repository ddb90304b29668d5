package state

import (
	"maps"
	"slices"

	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// The serial of a platform zone increases once for each log entry that changes any of its records,
// and only this file decides that. A secondary transfers a zone only if its serial increased, and a
// needless increase costs every secondary a transfer request. The catalog's serial follows the set
// of delegated zones in the same way. For the serials of the delegated zones themselves, see
// storeDomain.

// serialJumpAfterRestore is added to serials after a restore or recovery, when it is unknown which
// ones have been served. Serials track Unix time, so it corresponds to twelve days.
const serialJumpAfterRestore = 1 << 20

// poolSerialEpoch is the Unix time from which pools' serials count after such a jump. They begin
// near zero, and a serial may increase by at most 2^31-1 at once (RFC 1982, section 3.1).
const poolSerialEpoch = 946_684_800 // 1 January 2000

// A versionsBeforeEntry holds the previous versions of the objects that the current log entry has
// changed, to decide which serials to raise.
type versionsBeforeEntry struct {
	lastCommandAt   int64 // time of the last successful command
	answers         map[ID]zone.Answers
	zones           map[uint32]*zone.Platform
	pools           map[uint32]*platform.Pool
	minSerialByZone map[uint32]uint32 // by zone number, the serials that RaiseSerial must exceed
}

// setIfAbsent stores old under key unless m already has that key. It does nothing if m is nil,
// which is the case outside a log entry.
func setIfAbsent[K comparable, V any](m map[K]V, key K, old V) {
	if _, ok := m[key]; !ok && m != nil {
		m[key] = old
	}
}

func (v *versionsBeforeEntry) reset() {
	if v.answers == nil {
		*v = versionsBeforeEntry{
			answers:         map[ID]zone.Answers{},
			zones:           map[uint32]*zone.Platform{},
			pools:           map[uint32]*platform.Pool{},
			minSerialByZone: map[uint32]uint32{},
		}
	}
	clear(v.answers)
	clear(v.zones)
	clear(v.pools)
	clear(v.minSerialByZone)
}

func (v versionsBeforeEntry) clone() versionsBeforeEntry {
	v.answers = maps.Clone(v.answers)
	v.zones = maps.Clone(v.zones)
	v.pools = maps.Clone(v.pools)
	v.minSerialByZone = maps.Clone(v.minSerialByZone)
	return v
}

// raiseChangedZoneSerials completes a log entry by raising the serials of the platform zones and
// the catalog whose records changed.
func (w *writer) raiseChangedZoneSerials() {
	changed := make(map[uint32]bool)
	for number, old := range w.beforeEntry.zones {
		if cur, ok := w.platformConfig.ZoneByNumber(number); ok && !cur.Answers().SameRecords(old) {
			changed[number] = true
		}
	}
	for number, old := range w.beforeEntry.pools {
		if cur, ok := w.platformConfig.Pool(old.ID); ok && cur.Number == number && !cur.SamePlatformZoneRecords(old) {
			// It is not tracked which zones hold the names of the pool's domains.
			for p := range w.platformConfig.AllZones() {
				changed[p.Number] = changed[p.Number] || p.DomainCount() > 0
			}
		}
	}
	// Count additions and removals, which cancel out if a zone only moved to another domain.
	members := make(map[dnsdata.Name]int)
	for id, old := range w.beforeEntry.answers {
		r, _ := w.domains.Get(id.tableKey())
		if oldApex, newApex := old.Zone(), r.answers.Zone(); oldApex != newApex {
			members[oldApex]--
			members[newApex]++
		}
		for _, number := range zone.ChangedPlatformZones(old, r.answers) {
			changed[number] = true
		}
	}
	maps.DeleteFunc(members, func(apex dnsdata.Name, n int) bool { return apex == "" || n == 0 })
	if catalog := w.platformConfig.CatalogSerial(); catalog != 0 && len(members) > 0 {
		w.platformConfig.SetCatalogSerial(nextSerial(catalog, w.beforeEntry.lastCommandAt))
	}
	w.setSerials(func(p *platform.Zone) uint32 {
		serial := p.Serial
		if changed[p.Number] {
			serial = nextSerial(serial, w.beforeEntry.lastCommandAt)
		}
		if floor, ok := w.beforeEntry.minSerialByZone[p.Number]; ok {
			// A serial may increase by at most 2^31-1 at once (RFC 1982, section 3.1). A further
			// command covers the rest.
			serial = laterSerial(serial, p.Serial+min(floor-p.Serial+1, 1<<31-1))
		}
		return serial
	})
}

func (w *writer) setSerials(next func(*platform.Zone) uint32) {
	for _, number := range w.platformConfig.SetSerials(next) {
		w.delta.addZone(number, false)
	}
}

// nextSerial returns the serial that follows last: the time at, or last+1 if that is later. A new
// cluster with the same zones thus needs no record of the old one's serials.
func nextSerial(last uint32, at int64) uint32 { return laterSerial(last+1, uint32(at)) }

// laterSerial returns the later of a and b in serial number arithmetic (RFC 1982, section 3.2).
func laterSerial(a, b uint32) uint32 {
	if int32(b-a) > 0 {
		return b
	}
	return a
}

// jumpSerials raises the serials of all zones past any that may have been served before the Unix
// time at.
func (w *writer) jumpSerials(at int64) {
	w.setSerials(func(p *platform.Zone) uint32 { return laterSerial(p.Serial, uint32(at)) + serialJumpAfterRestore })
	if serial := w.platformConfig.CatalogSerial(); serial != 0 {
		w.platformConfig.SetCatalogSerial(laterSerial(serial, uint32(at)) + serialJumpAfterRestore)
	}
	for _, p := range slices.Collect(w.platformConfig.Pools()) {
		// A later restore may use the same backup or an older one, so only the time orders them.
		delta := uint32(at-poolSerialEpoch) - p.Serial
		if int32(delta) <= 0 {
			delta = serialJumpAfterRestore
		}
		w.platformConfig.RaisePoolSerial(w, p.ID, delta)
	}
}

// RaiseSerial is the command that raises the serial of a platform zone or the catalog above
// ReportedSerial, a serial that a secondary reported. Otherwise the secondary would consider its
// stale copy newer.
type RaiseSerial struct {
	Apex           dnsdata.Name `cbor:"1,keyasint"`
	ReportedSerial uint32       `cbor:"2,keyasint"`
}

func (RaiseSerial) Code() apply.Code { return 25 }

// raiseSerial raises the serial of a platform zone or the catalog above c.ReportedSerial.
func (w *writer) raiseSerial(c RaiseSerial) Result {
	if catalog := w.platformConfig.CatalogSerial(); c.Apex == zone.CatalogName && catalog != 0 {
		if int32(c.ReportedSerial-catalog) < 0 {
			return resultUnchanged
		}
		w.platformConfig.SetCatalogSerial(catalog + min(c.ReportedSerial-catalog+1, 1<<31-1))
		return resultChanged
	}
	p, ok := w.platformConfig.ZoneByApex(c.Apex)
	if !ok {
		return rejected(apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex)))
	}
	floor, ok := w.beforeEntry.minSerialByZone[p.Number]
	if int32(c.ReportedSerial-p.Serial) < 0 || ok && laterSerial(floor, c.ReportedSerial) == floor {
		return resultUnchanged
	}
	w.beforeEntry.minSerialByZone[p.Number] = c.ReportedSerial
	return resultChanged
}
