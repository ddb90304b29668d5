package state

import (
	"slices"

	"authd/keys"
	"authd/state/health"
	"authd/state/internal/cow"
	"authd/zone"
)

// domainCounts holds the number of domains with each state and status.
type domainCounts struct {
	byState  [DomainLost + 1]int
	byStatus [health.NumStatuses]int
}

// A counterKind says what a counter counts by, such as the domains of one tenant or of one pool.
type counterKind uint8

const (
	countByState counterKind = iota
	countByStatus
	countByTenant
	countNeverVerifiedByTenant
	countByPool
	countCNAMEByPool
	countByNameServer
	countByPlatformZone
	countKeysByKEK
	countByRotation
)

// A counter identifies one stored count, such as the number of domains in one pool. It consists of
// the kind of count, and the name or number of the object.
type counter struct {
	kind   counterKind
	number uint32
	name   string
}

// appendCounters appends to list each counter to which d contributes, such as those of its tenant
// and its pool. A counter to which d adds two, as for two keys, is appended twice. d may be nil. No
// other function defines what is counted, so storing a domain and loading a snapshot give the same
// counts.
func appendCounters(list []counter, d *Domain) []counter {
	if d == nil {
		return list
	}
	list = append(list,
		counter{kind: countByState, number: uint32(d.State)},
		counter{kind: countByStatus, number: uint32(d.Status())},
		counter{kind: countByTenant, name: d.Tenant},
		counter{kind: countByPool, name: d.Pool})
	if d.WasNeverVerified() {
		list = append(list, counter{kind: countNeverVerifiedByTenant, name: d.Tenant})
	}
	if d.Mode == zone.ModeCNAME {
		list = append(list, counter{kind: countCNAMEByPool, name: d.Pool})
	}
	for _, s := range d.Servers {
		list = append(list, counter{kind: countByNameServer, name: s.Server})
	}
	for _, number := range d.platformZoneNumbers() {
		list = append(list, counter{kind: countByPlatformZone, number: number})
	}
	for _, q := range d.requests {
		list = append(list, counter{kind: countByRotation, name: q.rotation.tableKey()})
		if d.awaitsOnlyCopies() {
			list = append(list, counter{kind: countByRotation, name: q.rotation.tableKey() + switchedSuffix})
		}
	}
	for s := range d.allSlots() {
		if sealed := s.Key.SealedPrivateKey; s.Stage != keys.Empty && len(sealed) > 0 {
			list = append(list, counter{kind: countKeysByKEK, number: uint32(keys.SealingKEKVersion(sealed))})
		}
	}
	return list
}

// switchedSuffix is appended to an emergency's ID to name a second counter. That counts the domains
// which have switched keys, and only wait for their customer to delete a pasted key; see
// [Domain.awaitsOnlyCopies].
const switchedSuffix = "s"

// typicalCounters is a capacity for appendCounters that suffices for most domains.
const typicalCounters = 16

// recount updates the counters for the change from old to d. Either may be nil.
func (w *writer) recount(old, d *Domain) {
	added := appendCounters(make([]counter, 0, typicalCounters), d)
	for _, c := range appendCounters(make([]counter, 0, typicalCounters), old) {
		if i := slices.Index(added, c); i >= 0 {
			added = slices.Delete(added, i, i+1)
		} else {
			w.adjustCounter(c, -1)
		}
	}
	for _, c := range added {
		w.adjustCounter(c, 1)
	}
}

func (w *writer) adjustCounter(c counter, n int) {
	switch c.kind {
	case countByState:
		w.domainCounts.byState[c.number] += n
	case countByStatus:
		w.domainCounts.byStatus[c.number] += n
	case countByTenant:
		w.accounts.AdjustDomainCount(c.name, n)
	case countNeverVerifiedByTenant:
		w.accounts.AdjustNeverVerifiedCount(c.name, n)
	case countByPool:
		w.platformConfig.AdjustPoolDomainCounts(c.name, n, 0)
	case countCNAMEByPool:
		w.platformConfig.AdjustPoolDomainCounts(c.name, 0, n)
	case countByNameServer:
		w.platformConfig.AdjustNameServerDomainCount(c.name, n)
	case countByPlatformZone:
		w.platformConfig.AdjustZoneDomainCount(c.number, n)
	case countKeysByKEK:
		w.keyCountsByKEK.add(uint16(c.number), n)
	case countByRotation:
		if old, _ := w.requestCounts.Get(c.name); old+n == 0 {
			cow.Delete(&w.requestCounts, c.name)
		} else {
			cow.Put(&w.requestCounts, c.name, old+n)
		}
	}
}
