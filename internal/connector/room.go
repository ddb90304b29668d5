package connector

import (
	"time"

	"authd/cluster/fairqueue"
)

// An account at a vendor has room for so many domains, and the connector deletes nothing there. But anybody can prove thousands of
// names below one registered domain. So registered domains share the room.

// countLoaded counts the domains that the connector knew before it started.
func (q *vendorQueue) countLoaded() {
	for _, d := range q.all {
		q.count(d)
	}
}

// count gives a new domain its number among those of its registered domain, and among all.
func (q *vendorQueue) count(d *queued) {
	d.nth = q.below[d.RegisteredDomain]
	q.below[d.RegisteredDomain]++
	q.came++
	d.came, d.crowd = q.came, q.crowd.next(time.Now())
}

// places are those of the account, with the domains that it has; nil: nobody knows how many there are. Call it with the mutex.
func (q *vendorQueue) places() *fairqueue.Semaphore {
	if q.kind.room == 0 {
		return nil
	}
	room := fairqueue.NewSemaphore(int64(q.kind.room))
	for _, d := range q.all {
		if d.Managed {
			room.ForceAcquire(d.RegisteredDomain, 1)
		}
	}
	return room
}

// noPlace says whether a domain has to leave the other places to others. Then authd hears why. Call it with the mutex.
func (q *vendorQueue) noPlace(d *queued, in *fairqueue.Semaphore) bool {
	if in == nil || d.Managed || d.Current.Selector != "" || in.CanAcquire(d.RegisteredDomain, 1) {
		return false
	}
	if d.State != stateFailed {
		d.State, q.changed[d.Domain] = stateFailed, true
		d.Reason = "the account at the vendor has so many names below " + d.RegisteredDomain + " that the remaining room is kept for other domains"
	}
	return true
}
