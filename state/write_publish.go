package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"authd/keys"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// renderAnswers returns the DNS records of d in wire format. Rendering a domain from a snapshot
// reproduces the same answers.
func (st State) renderAnswers(d *Domain) (zone.Answers, error) {
	tenant, ok := st.accounts.Tenant(d.Tenant)
	if !ok {
		return "", fmt.Errorf("domain %s: no tenant %s", d.ID, apply.Quote(d.Tenant))
	}
	pool, ok := st.platformConfig.Pool(d.Pool)
	if !ok {
		return "", fmt.Errorf("domain %s: no pool %s", d.ID, apply.Quote(d.Pool))
	}
	p := zone.Plan{
		StorageVersion: st.storageVersion(),
		Mode:           d.Mode,
		Tenant:         tenant.Number,
		Pool:           pool.Number,
		Serial:         d.Serial,
		DMARC:          d.DMARC,
		Targets:        d.Targets,
		NoSPF:          !d.hasSPF(),
	}
	if d.Mode == zone.ModeDelegated {
		p.Zone = d.Name
		p.Servers = d.Servers
		p.Proven = d.VerifiedAt != 0
		p.Records = d.Records
		if d.DMARC != "" {
			p.Targets.DMARC = d.dmarcTarget()
		}
	}
	ttl := max(st.KeyTiming().TTL(), dnsdata.MinTTL) // The demo's waits are shorter, but it has no cache.
	for _, r := range d.Rings {
		for _, s := range r.Slots {
			if owner, ok := d.KeyRecordName(s.Selector); ok {
				k := zone.KeyRecord{Owner: owner, TTL: ttl}
				k.Payload = cmp.Or(s.Key.Payload, keys.RevokedPayload(r.Algorithm))
				if s.Key.Payload == "" && !r.Used {
					k.TTL = 0 // A first key does not wait for caches, so none may keep the empty record.
				}
				p.Keys = append(p.Keys, k)
			}
		}
	}
	return zone.Render(p)
}

// checkRenders returns an error unless the DNS records of d can be rendered. It also tries the
// selectors that d would get with another algorithm, so that adding an algorithm to its pool cannot
// fail later.
func (st State) checkRenders(d *Domain) error {
	full := d.clone()
	for _, selector := range d.reservedSelectors() {
		if _, ok := full.SlotBySelector(selector); !ok {
			full.Rings[0].Slots = append(full.Rings[0].Slots, keys.Slot{Selector: selector})
		}
	}
	_, err := st.renderAnswers(full)
	return err
}

// checkEditRenders rejects d, a later version of old, unless its DNS records can be rendered.
func (st State) checkEditRenders(old, d *Domain) *apply.Rejection {
	if d.hasSameSettings(old) {
		return nil
	}
	switch err := st.checkRenders(d); {
	case err == nil:
		return nil
	case d.DMARC != old.DMARC || d.Pool != old.Pool:
		return apply.Invalid("dmarc_policy", "%v", err)
	default:
		return apply.RejectionFromRenderError("values", err)
	}
}

// hasSameSettings reports whether d and old agree in those inputs of renderAnswers that clients
// choose.
func (d *Domain) hasSameSettings(old *Domain) bool {
	return d.Pool == old.Pool && d.DMARC == old.DMARC && slices.EqualFunc(d.Records, old.Records, apply.EqualRRsets)
}

// rendersLike reports whether renderAnswers has the same result for d and for old, an earlier
// version of it. In particular, a switch between two keys changes no record.
func (d *Domain) rendersLike(old *Domain) bool {
	sameKey := func(a, b keys.Slot) bool { return a.Selector == b.Selector && a.Key.Payload == b.Key.Payload }
	sameKeys := func(a, b Ring) bool { return a.Used == b.Used && slices.EqualFunc(a.Slots, b.Slots, sameKey) }
	sameProof := (d.VerifiedAt == 0) == (old.VerifiedAt == 0)
	if d.Mode == zone.ModeCNAME {
		sameProof = d.hasSPF() == old.hasSPF()
	}
	return sameProof && d.Serial == old.Serial && d.hasSameSettings(old) &&
		slices.EqualFunc(d.Rings, old.Rings, sameKeys)
}

// An AnswersDelta identifies the domains, pools and platform zones whose answers changed in one or
// more calls of Apply. [State.PublishChangesToIndex] takes the answers themselves from the old and
// new states.
type AnswersDelta struct {
	domains                   map[ID]struct{}
	poolIDByNumber            map[uint32]string // pool IDs by number
	recordsChangedByZone      map[uint32]bool   // by number; false if only the serial changed
	consistencyCheckRequested bool              // a CheckConsistency was applied
}

// DomainCount returns the number of domains whose answers changed.
func (d AnswersDelta) DomainCount() int { return len(d.domains) }

func (d *AnswersDelta) addDomain(id ID) { put(&d.domains, id, struct{}{}) }

func (d *AnswersDelta) addPool(number uint32, id string) { put(&d.poolIDByNumber, number, id) }

func (d *AnswersDelta) addZone(number uint32, recordsChanged bool) {
	put(&d.recordsChangedByZone, number, recordsChanged || d.recordsChangedByZone[number])
}

// put stores a value in *m, which may be nil.
func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = make(map[K]V)
	}
	(*m)[key] = value
}

// Merge adds the changes in other to d. It may take over the memory of other, which must not be
// used afterward.
func (d *AnswersDelta) Merge(other AnswersDelta) {
	d.consistencyCheckRequested = d.consistencyCheckRequested || other.consistencyCheckRequested
	if d.domains == nil {
		d.domains, other.domains = other.domains, nil
	}
	for id := range other.domains {
		d.addDomain(id)
	}
	for number, id := range other.poolIDByNumber {
		d.addPool(number, id)
	}
	for number, recordsChanged := range other.recordsChangedByZone {
		d.addZone(number, recordsChanged)
	}
}

// PublishChangesToIndex writes the changes d between old and st to the index that DNS queries read.
// The caller must commit e.
func (st State) PublishChangesToIndex(e *zone.Editor, old State, d AnswersDelta) {
	// Add shared answers before the domains that refer to them, and remove them afterward.
	for number, id := range d.poolIDByNumber {
		if p, ok := st.platformConfig.Pool(id); ok && p.Number == number {
			e.SetPool(number, p.Answers())
		}
	}
	for number, recordsChanged := range d.recordsChangedByZone {
		if p, ok := st.platformConfig.ZoneByNumber(number); ok {
			if recordsChanged {
				e.SetPlatform(number, p.Answers())
			}
			e.SetSerial(number, p.Serial)
		}
	}
	for id := range d.domains {
		before, _ := old.domains.Get(id.tableKey())
		after, _ := st.domains.Get(id.tableKey())
		if before.answers != after.answers {
			e.Put(before.answers, after.answers)
		}
	}
	for number := range d.recordsChangedByZone {
		if _, ok := st.platformConfig.ZoneByNumber(number); !ok {
			e.SetPlatform(number, nil)
		}
	}
	for number, id := range d.poolIDByNumber {
		if p, ok := st.platformConfig.Pool(id); !ok || p.Number != number {
			e.SetPool(number, nil)
		}
	}
}

// BuildDNSIndex returns a new DNS index with all answers in st.
func (st State) BuildDNSIndex() *zone.Index {
	index := zone.NewIndex()
	e := index.Edit()
	for p := range st.platformConfig.Pools() {
		e.SetPool(p.Number, p.Answers())
	}
	for p := range st.platformConfig.AllZones() {
		e.SetPlatform(p.Number, p.Answers())
		e.SetSerial(p.Number, p.Serial)
	}
	answers := make([]zone.Answers, 0, st.domains.Len())
	st.domains.Scan(func(_ string, r storedDomain) bool {
		answers = append(answers, r.answers)
		return true
	})
	e.BulkLoad(answers)
	e.Commit()
	return index
}

// The serial of a platform zone increases once for each log entry that changes any of its records,
// and only raiseChangedZoneSerials decides that. A secondary transfers a zone only if its serial
// increased, and a needless increase costs every secondary a transfer request. The catalog's serial
// follows the set of delegated zones in the same way. For the serials of the delegated zones
// themselves, see storeDomain.

// serialJumpAfterRestore is added to serials after a restore or recovery, when it is unknown which
// ones have been served. Serials track Unix time, so it corresponds to twelve days.
const serialJumpAfterRestore = 1 << 20

// poolSerialEpoch is the Unix time from which a pool's serial is counted when serials jump after a
// restore or recovery. Counting from 1970 could make the step too large: pools' serials begin near
// zero, and a serial may increase by at most 2^31-1 at once (RFC 1982, section 3.1).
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

// nextSerial returns the serial that follows last: the time at, or last+1 if that is later. Since
// serials follow the clock, a new cluster with the same zones starts above the old one's serials
// without knowing them.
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
// outdated copy newer.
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
	isAlreadyAbove := int32(c.ReportedSerial-p.Serial) < 0
	isAlreadyRequested := ok && laterSerial(floor, c.ReportedSerial) == floor
	if isAlreadyAbove || isAlreadyRequested {
		return resultUnchanged
	}
	w.beforeEntry.minSerialByZone[p.Number] = c.ReportedSerial
	return resultChanged
}
