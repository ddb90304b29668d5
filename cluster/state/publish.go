package state

import (
	"authd/zone"
)

// Delta is what one or several Apply calls changed, for Publish. It says where
// to look, not what is there: that is in the machines before and after.
type Delta struct {
	domains   map[ID]struct{}
	pools     map[uint32]string // number to id
	platforms map[uint32]bool   // true: more than the serial
	check     bool              // a CheckState was among the commands
}

// Domains is how many domains changed.
func (d Delta) DomainCount() int { return len(d.domains) }

func (d *Delta) domain(id ID) {
	if d.domains == nil {
		d.domains = make(map[ID]struct{})
	}
	d.domains[id] = struct{}{}
}

func (d *Delta) pool(number uint32, id string) {
	if d.pools == nil {
		d.pools = make(map[uint32]string)
	}
	d.pools[number] = id
}

func (d *Delta) platform(number uint32) {
	if d.platforms == nil {
		d.platforms = make(map[uint32]bool)
	}
	d.platforms[number] = true
}

func (d *Delta) serial(number uint32) {
	if d.platforms == nil {
		d.platforms = make(map[uint32]bool)
	}
	if !d.platforms[number] {
		d.platforms[number] = false // the serial alone, unless more has changed
	}
}

// Merge adds what another delta changed.
func (d *Delta) Merge(other Delta) {
	if d.domains == nil {
		d.domains, other.domains = other.domains, nil
	}
	for id := range other.domains {
		d.domain(id)
	}
	for number, id := range other.pools {
		d.pool(number, id)
	}
	for number, all := range other.platforms {
		if all {
			d.platform(number)
		} else {
			d.serial(number)
		}
	}
}

// Publish carries a delta from old to m into the index that queries read. The
// caller commits the editor.
func (m State) Publish(e *zone.Editor, old State, d Delta) {
	was, is := old.tables(), m.tables()
	// Shared answers are added before the branches that name them, and removed after.
	for number, id := range d.pools {
		if p, ok := is.zones.Pool(id); ok && p.Number == number {
			e.SetPool(number, p.Answers())
		}
	}
	for number, all := range d.platforms {
		if p, ok := is.zones.ZoneByNumber(number); ok {
			if all {
				e.SetPlatform(number, p.Answers())
			}
			e.SetSerial(number, p.Serial)
		}
	}
	for id := range d.domains {
		before, _ := was.domains.Get(id.key())
		after, _ := is.domains.Get(id.key())
		if before.branch != after.branch {
			e.Put(before.branch, after.branch)
		}
	}
	for number := range d.platforms {
		if _, ok := is.zones.ZoneByNumber(number); !ok {
			e.SetPlatform(number, nil)
		}
	}
	for number, id := range d.pools {
		if p, ok := is.zones.Pool(id); !ok || p.Number != number {
			e.SetPool(number, nil)
		}
	}
}

// Tree is an index of the whole machine.
func (m State) BuildIndex() *zone.Index {
	tree := zone.NewIndex()
	e := tree.Edit()
	m.PublishAll(e)
	e.Commit()
	return tree
}

// PublishAll fills an empty index. The caller commits the editor.
func (m State) PublishAll(e *zone.Editor) {
	t := m.tables()
	for p := range t.zones.Pools() {
		e.SetPool(p.Number, p.Answers())
	}
	for p := range t.zones.AllZones() {
		e.SetPlatform(p.Number, p.Answers())
		e.SetSerial(p.Number, p.Serial)
	}
	branches := make([]zone.Answers, 0, t.domains.Len())
	t.domains.Scan(func(_ string, r record) bool {
		branches = append(branches, r.branch)
		return true
	})
	e.BulkLoad(branches)
}
