package state

import (
	"encoding/binary"
	"iter"
	"slices"

	"authd/zone"
)

// Domains that wait for their customer's records are kept in an index of their own, in order of when
// they began to wait. So the leader finds them, and the oldest one, at the same cost in any fleet.

// Waiting is a domain that waits for its customer's records, since a time.
type WaitingDomain struct {
	Domain ID
	Since  int64
}

// Waiting walks the pending and lost domains, those that wait longest first, from one of them on. Its ID may be zero.
func (st State) WaitingDomains(from WaitingDomain) iter.Seq[WaitingDomain] {
	return func(yield func(WaitingDomain) bool) {
		st.tables().indexes[byWaitingSince].Ascend(timeKey(max(from.Since, 0), from.Domain), func(key string, _ struct{}) bool {
			return yield(WaitingDomain{Domain: idFromKey(key[8:]), Since: int64(binary.BigEndian.Uint64([]byte(key[:8])))})
		})
	}
}

// WaitsSince is since when a domain waits for its customer's records; 0 for any other, and nil.
func (d *Domain) WaitingSince() (since int64) {
	switch {
	case d == nil:
	case d.State == DomainPending:
		return max(1, d.DeleteAt-pendingTimeout)
	case d.State == DomainLost:
		since = d.CreatedAt // after a restore, nobody knows more
		for _, s := range d.proofRecords() {
			since = max(since, s.Since)
		}
	}
	return since
}

// Delegated are the domains that an NS set names: T.nsN.P for a platform zone P.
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
