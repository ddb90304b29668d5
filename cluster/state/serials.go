package state

import (
	"maps"
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// The serial of a platform zone rises once for each log entry that changes an answer in it, and this file alone
// decides that. A secondary asks for a zone only if its serial rose, and a rise for nothing costs all of them a query.
// So does the serial of the catalog, for the delegated zones that there are. Serials of these zones themselves are
// another matter: see touched.

// serialMargin is how far a serial jumps where nobody knows which ones were shown: after a restore or a recovery. In
// seconds it is twelve days.
const serialJumpMargin = 1 << 20

// before is what one log entry found, of what it changed.
type entryBaseline struct {
	at         int64 // of the last command that was not refused
	answers    map[ID]zone.Answers
	zones      map[uint32]*zone.Platform
	pools      map[uint32]*platform.Pool
	minSerials map[uint32]uint32 // serials that those of platform zones are to pass, by RaiseSerial
}

// keepFirst notes what was there when the log entry began. Where no log entry is applied, the map is nil.
func setIfAbsent[K comparable, V any](m map[K]V, key K, old V) {
	if m == nil {
		return
	}
	if _, ok := m[key]; !ok {
		m[key] = old
	}
}

func (w *writer) beginEntry() {
	if w.baseline.answers == nil {
		w.baseline = entryBaseline{0, make(map[ID]zone.Answers), make(map[uint32]*zone.Platform), make(map[uint32]*platform.Pool), make(map[uint32]uint32)}
	}
	clear(w.baseline.answers)
	clear(w.baseline.zones)
	clear(w.baseline.pools)
	clear(w.baseline.minSerials)
}

// raiseSerials ends a log entry: it raises the serials of the platform zones that have other records now.
func (w *writer) raiseSerials() {
	changed := make(map[uint32]bool)
	for number, old := range w.baseline.zones {
		if cur, ok := w.platformConfig.ZoneByNumber(number); ok && !cur.Answers().SameRecords(old) {
			changed[number] = true
		}
	}
	for number, old := range w.baseline.pools {
		if cur, ok := w.platformConfig.Pool(old.ID); ok && cur.Number == number && !cur.SameTargetRecords(old) {
			// In which zones the pool's domains have names is not counted.
			for p := range w.platformConfig.AllZones() {
				changed[p.Number] = changed[p.Number] || p.DomainCount() > 0
			}
		}
	}
	members := make(map[zone.Name]int) // delegated zones that came (1) or went (-1): one may only have changed hands
	for id, old := range w.baseline.answers {
		r, _ := w.domains.Get(id.key())
		if oldApex, newApex := old.Zone(), r.answers.Zone(); oldApex != newApex {
			members[oldApex]--
			members[newApex]++
		}
		for _, number := range zone.ChangedPlatformZones(old, r.answers) {
			changed[number] = true
		}
	}
	maps.DeleteFunc(members, func(apex zone.Name, n int) bool { return apex == "" || n == 0 })
	if catalog := w.platformConfig.CatalogSerial(); catalog != 0 && len(members) > 0 {
		w.platformConfig.SetCatalogSerial(nextSerial(catalog, w.baseline.at))
	}
	w.setSerials(func(p *platform.Zone) uint32 {
		serial := p.Serial
		if changed[p.Number] {
			serial = nextSerial(serial, w.baseline.at)
		}
		if floor, ok := w.baseline.minSerials[p.Number]; ok {
			// 2^31 - 1 is the most that a serial may rise at once (RFC 1982 section 3.1): another command goes on.
			serial = laterSerial(serial, p.Serial+min(floor-p.Serial+1, 1<<31-1))
		}
		return serial
	})
}

func (w *writer) setSerials(next func(*platform.Zone) uint32) {
	for _, number := range w.platformConfig.SetSerials(next) {
		w.delta.addSerial(number)
	}
}

// nextSerial is the one after another: the time, or one more if that is later. So a new cluster with the same zones
// needs no memory of the old one's serials.
func nextSerial(last uint32, at int64) uint32 { return laterSerial(last+1, uint32(at)) }

// laterSerial is the later of two serials (RFC 1982 section 3.2).
func laterSerial(a, b uint32) uint32 {
	if int32(b-a) > 0 {
		return b
	}
	return a
}

// jumpSerials raises the serials of all zones past those that anybody may have seen. was are the zones that
// these take the place of.
func (w *writer) jumpSerials(live *tables, at int64) {
	w.setSerials(func(p *platform.Zone) uint32 {
		serial := laterSerial(p.Serial, uint32(at))
		if liveZone, ok := live.platformConfig.ZoneByApex(p.Apex); ok {
			serial = laterSerial(serial, liveZone.Serial)
		}
		return serial + serialJumpMargin
	})
	serial, liveSerial := w.platformConfig.CatalogSerial(), live.platformConfig.CatalogSerial()
	if serial == 0 && liveSerial == 0 {
		return // nobody copies delegated zones
	}
	w.platformConfig.SetCatalogSerial(laterSerial(laterSerial(serial, liveSerial), uint32(at)) + serialJumpMargin)
	for _, p := range slices.Collect(w.platformConfig.Pools()) {
		w.platformConfig.RaisePoolSerial(w, p.ID, serialJumpMargin)
	}
}

// raiseSerial has the serial of a platform zone, or of the catalog, pass another one.
func (w clusterRules) raiseSerial(c RaiseSerial) Result {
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
	floor, ok := w.baseline.minSerials[p.Number]
	if int32(c.ReportedSerial-p.Serial) < 0 || ok && laterSerial(floor, c.ReportedSerial) == floor {
		return resultUnchanged
	}
	w.baseline.minSerials[p.Number] = c.ReportedSerial
	return resultChanged
}
