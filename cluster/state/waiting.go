package state

import (
	"iter"
	"slices"

	"authd/zone"
)

// Domains that wait for their customer's records have their own index, ordered by when they began
// to wait. The leader can thus find them, and the oldest one, without scanning all domains.

// A DomainAwaitingRecords identifies a domain that has been waiting for its customer's records
// since a time, in Unix seconds.
type DomainAwaitingRecords struct {
	Domain ID
	Since  int64
}

// DomainsAwaitingRecords iterates over the pending and lost domains, longest waiting first,
// starting at from. The ID in from may be zero.
func (st State) DomainsAwaitingRecords(from DomainAwaitingRecords) iter.Seq[DomainAwaitingRecords] {
	return func(yield func(DomainAwaitingRecords) bool) {
		st.tables().indexes[indexByWaitingSince].Ascend(timeIndexKey(max(from.Since, 0), from.Domain), func(key string, _ struct{}) bool {
			return yield(DomainAwaitingRecords{Domain: idFromTableKey(key[8:]), Since: timeFromIndexKey(key)})
		})
	}
}

// AwaitingRecordsSince returns when d began to wait for its customer's records. It returns 0 if d
// is nil, or is neither pending nor lost.
func (d *Domain) AwaitingRecordsSince() (since int64) {
	switch {
	case d == nil:
	case d.State == DomainPending:
		return max(1, d.DeleteAt-pendingDomainTimeout)
	case d.State == DomainLost:
		since = d.CreatedAt // a restore may have cleared the observations
		for _, s := range d.ownershipObservations() {
			since = max(since, s.Since)
		}
	}
	return since
}

// DomainIDsInNSNames returns the distinct domain IDs in those name server names that have the form
// ID.nsN.<platform zone>.
func (st State) DomainIDsInNSNames(ns []zone.Name) []ID {
	var ids []ID
	for _, n := range ns {
		id, err := ParseID(n.FirstLabel())
		if err != nil || slices.Contains(ids, id) {
			continue
		}
		if _, isPlatformZone := st.PlatformConfig().ZoneByApex(n.Parent().Parent()); isPlatformZone {
			ids = append(ids, id)
		}
	}
	return ids
}
