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
const serialMargin = 1 << 20

// before is what one log entry found, of what it changed.
type before struct {
	at       int64 // of the last command that was not refused
	branches map[ID]zone.Answers
	zones    map[uint32]*zone.Platform
	pools    map[uint32]*platform.Pool
	past     map[uint32]uint32 // serials that those of platform zones are to pass, by RaiseSerial
}

// keepFirst notes what was there when the log entry began. Where no log entry is applied, the map is nil.
func keepFirst[K comparable, V any](m map[K]V, key K, was V) {
	if m == nil {
		return
	}
	if _, noted := m[key]; !noted {
		m[key] = was
	}
}

func (w *writer) beginEntry() {
	if w.before.branches == nil {
		w.before = before{0, make(map[ID]zone.Answers), make(map[uint32]*zone.Platform), make(map[uint32]*platform.Pool), make(map[uint32]uint32)}
	}
	clear(w.before.branches)
	clear(w.before.zones)
	clear(w.before.pools)
	clear(w.before.past)
}

// raiseSerials ends a log entry: it raises the serials of the platform zones that have other records now.
func (w *writer) raiseSerials() {
	changed := make(map[uint32]bool)
	for number, was := range w.before.zones {
		if is, ok := w.zones.ZoneByNumber(number); ok && !is.Answers().SameRecords(was) {
			changed[number] = true
		}
	}
	for number, was := range w.before.pools {
		if is, ok := w.zones.Pool(was.ID); ok && is.Number == number && !is.SameTargetRecords(was) {
			// In which zones the pool's domains have names is not counted.
			for p := range w.zones.AllZones() {
				changed[p.Number] = changed[p.Number] || p.DomainCount() > 0
			}
		}
	}
	members := make(map[zone.Name]int) // delegated zones that came (1) or went (-1): one may only have changed hands
	for id, was := range w.before.branches {
		r, _ := w.domains.Get(id.key())
		if was, is := was.Zone(), r.branch.Zone(); was != is {
			members[was]--
			members[is]++
		}
		for _, number := range zone.ChangedPlatformZones(was, r.branch) {
			changed[number] = true
		}
	}
	maps.DeleteFunc(members, func(apex zone.Name, n int) bool { return apex == "" || n == 0 })
	if catalog := w.zones.CatalogSerial(); catalog != 0 && len(members) > 0 {
		w.zones.SetCatalogSerial(nextSerial(catalog, w.before.at))
	}
	w.setSerials(func(p *platform.Zone) uint32 {
		serial := p.Serial
		if changed[p.Number] {
			serial = nextSerial(serial, w.before.at)
		}
		if past, ok := w.before.past[p.Number]; ok {
			// 2^31 - 1 is the most that a serial may rise at once (RFC 1982 section 3.1): another command goes on.
			serial = laterSerial(serial, p.Serial+min(past-p.Serial+1, 1<<31-1))
		}
		return serial
	})
}

func (w *writer) setSerials(next func(*platform.Zone) uint32) {
	for _, number := range w.zones.SetSerials(next) {
		w.delta.serial(number)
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
func (w *writer) jumpSerials(was *tables, at int64) {
	w.setSerials(func(p *platform.Zone) uint32 {
		serial := laterSerial(p.Serial, uint32(at))
		if shown, ok := was.zones.ZoneByApex(p.Apex); ok {
			serial = laterSerial(serial, shown.Serial)
		}
		return serial + serialMargin
	})
	own, shown := w.zones.CatalogSerial(), was.zones.CatalogSerial()
	if own == 0 && shown == 0 {
		return // nobody copies delegated zones
	}
	w.zones.SetCatalogSerial(laterSerial(laterSerial(own, shown), uint32(at)) + serialMargin)
	for _, p := range slices.Collect(w.zones.Pools()) {
		w.zones.RaisePoolSerial(w, p.ID, serialMargin)
	}
}

// raiseSerial has the serial of a platform zone, or of the catalog, pass another one.
func (w clusterRules) raiseSerial(c RaiseSerial) Result {
	if catalog := w.zones.CatalogSerial(); c.Apex == zone.CatalogName && catalog != 0 {
		if int32(c.ReportedSerial-catalog) < 0 {
			return same
		}
		w.zones.SetCatalogSerial(catalog + min(c.ReportedSerial-catalog+1, 1<<31-1))
		return done
	}
	p, ok := w.zones.ZoneByApex(c.Apex)
	if !ok {
		return refused(apply.NotFound("zone", "no platform zone %s", apply.QuoteName(c.Apex)))
	}
	past, ok := w.before.past[p.Number]
	if int32(c.ReportedSerial-p.Serial) < 0 || ok && laterSerial(past, c.ReportedSerial) == past {
		return same
	}
	w.before.past[p.Number] = c.ReportedSerial
	return done
}
