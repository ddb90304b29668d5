package state

import (
	"authd/zone"
)

// A Delta identifies the domains, pools and platform zones whose answers changed in one or more
// calls of Apply. [State.Publish] takes the answers themselves from the old and new states.
type Delta struct {
	domains        map[ID]struct{}
	pools          map[uint32]string // pool IDs by number
	zones          map[uint32]bool   // by number; false if only the serial changed
	checkRequested bool              // a CheckConsistency was applied
}

// DomainCount returns the number of domains whose answers changed.
func (d Delta) DomainCount() int { return len(d.domains) }

func (d *Delta) addDomain(id ID) {
	if d.domains == nil {
		d.domains = make(map[ID]struct{})
	}
	d.domains[id] = struct{}{}
}

func (d *Delta) addPool(number uint32, id string) {
	if d.pools == nil {
		d.pools = make(map[uint32]string)
	}
	d.pools[number] = id
}

func (d *Delta) addZone(number uint32) {
	if d.zones == nil {
		d.zones = make(map[uint32]bool)
	}
	d.zones[number] = true
}

func (d *Delta) addSerial(number uint32) {
	if d.zones == nil {
		d.zones = make(map[uint32]bool)
	}
	if !d.zones[number] {
		d.zones[number] = false // only the serial has changed so far
	}
}

// Merge adds the changes in other to d. It may take over the memory of other, which must not be
// used afterward.
func (d *Delta) Merge(other Delta) {
	d.checkRequested = d.checkRequested || other.checkRequested
	if d.domains == nil {
		d.domains, other.domains = other.domains, nil
	}
	for id := range other.domains {
		d.addDomain(id)
	}
	for number, id := range other.pools {
		d.addPool(number, id)
	}
	for number, recordsChanged := range other.zones {
		if recordsChanged {
			d.addZone(number)
		} else {
			d.addSerial(number)
		}
	}
}

// Publish writes the changes d between old and st to the index that DNS queries read. The caller
// must commit e.
func (st State) Publish(e *zone.Editor, old State, d Delta) {
	prev, cur := old.tables(), st.tables()
	// Add shared answers before the domains that refer to them, and remove them afterward.
	for number, id := range d.pools {
		if p, ok := cur.platformConfig.Pool(id); ok && p.Number == number {
			e.SetPool(number, p.Answers())
		}
	}
	for number, recordsChanged := range d.zones {
		if p, ok := cur.platformConfig.ZoneByNumber(number); ok {
			if recordsChanged {
				e.SetPlatform(number, p.Answers())
			}
			e.SetSerial(number, p.Serial)
		}
	}
	for id := range d.domains {
		before, _ := prev.domains.Get(id.key())
		after, _ := cur.domains.Get(id.key())
		if before.answers != after.answers {
			e.Put(before.answers, after.answers)
		}
	}
	for number := range d.zones {
		if _, ok := cur.platformConfig.ZoneByNumber(number); !ok {
			e.SetPlatform(number, nil)
		}
	}
	for number, id := range d.pools {
		if p, ok := cur.platformConfig.Pool(id); !ok || p.Number != number {
			e.SetPool(number, nil)
		}
	}
}

// BuildIndex returns a new DNS index with all answers in st.
func (st State) BuildIndex() *zone.Index {
	index := zone.NewIndex()
	e := index.Edit()
	st.PublishAll(e)
	e.Commit()
	return index
}

// PublishAll writes all answers in st to an empty DNS index. The caller must commit e.
func (st State) PublishAll(e *zone.Editor) {
	t := st.tables()
	for p := range t.platformConfig.Pools() {
		e.SetPool(p.Number, p.Answers())
	}
	for p := range t.platformConfig.AllZones() {
		e.SetPlatform(p.Number, p.Answers())
		e.SetSerial(p.Number, p.Serial)
	}
	answers := make([]zone.Answers, 0, t.domains.Len())
	t.domains.Scan(func(_ string, r storedDomain) bool {
		answers = append(answers, r.answers)
		return true
	})
	e.BulkLoad(answers)
}
