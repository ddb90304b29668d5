package state

import (
	"authd/zone"
)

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
	prev, cur := old.tables(), st.tables()
	// Add shared answers before the domains that refer to them, and remove them afterward.
	for number, id := range d.poolIDByNumber {
		if p, ok := cur.platformConfig.Pool(id); ok && p.Number == number {
			e.SetPool(number, p.Answers())
		}
	}
	for number, recordsChanged := range d.recordsChangedByZone {
		if p, ok := cur.platformConfig.ZoneByNumber(number); ok {
			if recordsChanged {
				e.SetPlatform(number, p.Answers())
			}
			e.SetSerial(number, p.Serial)
		}
	}
	for id := range d.domains {
		before, _ := prev.domains.Get(id.tableKey())
		after, _ := cur.domains.Get(id.tableKey())
		if before.answers != after.answers {
			e.Put(before.answers, after.answers)
		}
	}
	for number := range d.recordsChangedByZone {
		if _, ok := cur.platformConfig.ZoneByNumber(number); !ok {
			e.SetPlatform(number, nil)
		}
	}
	for number, id := range d.poolIDByNumber {
		if p, ok := cur.platformConfig.Pool(id); !ok || p.Number != number {
			e.SetPool(number, nil)
		}
	}
}

// BuildDNSIndex returns a new DNS index with all answers in st.
func (st State) BuildDNSIndex() *zone.Index {
	index := zone.NewIndex()
	e := index.Edit()
	st.PublishAllToIndex(e)
	e.Commit()
	return index
}

// PublishAllToIndex writes all answers in st to an empty DNS index. The caller must commit e.
func (st State) PublishAllToIndex(e *zone.Editor) {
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
