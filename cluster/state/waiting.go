package state

import (
	"iter"
	"slices"

	"authd/zone"
)

// Domains that wait for their customer's records have their own index, ordered by when they began
// to wait. The leader can thus find them, and the oldest one, without scanning all domains.

// A WaitingDomain identifies a domain that has been waiting for its customer's records since a
// time, in Unix seconds.
type WaitingDomain struct {
	Domain ID
	Since  int64
}

// WaitingDomains iterates over the pending and lost domains, longest waiting first, starting at
// from. The ID in from may be zero.
func (st State) WaitingDomains(from WaitingDomain) iter.Seq[WaitingDomain] {
	return func(yield func(WaitingDomain) bool) {
		st.tables().indexes[byWaitingSince].Ascend(timeKey(max(from.Since, 0), from.Domain), func(key string, _ struct{}) bool {
			return yield(WaitingDomain{Domain: idFromKey(key[8:]), Since: timeOfKey(key)})
		})
	}
}

// WaitingSince returns when d began to wait for its customer's records. It returns 0 if d is nil,
// or is neither pending nor lost.
func (d *Domain) WaitingSince() (since int64) {
	switch {
	case d == nil:
	case d.State == DomainPending:
		return max(1, d.DeleteAt-pendingTimeout)
	case d.State == DomainLost:
		since = d.CreatedAt // a restore may have cleared the observations
		for _, s := range d.proofRecords() {
			since = max(since, s.Since)
		}
	}
	return since
}

// IDsInNSRecords returns the distinct domain IDs in those name server names that have the form
// ID.nsN.<platform zone>.
func (st State) IDsInNSRecords(ns []zone.Name) []ID {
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
