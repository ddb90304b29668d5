package connector

import (
	"time"

	"authd/cluster/fairqueue"
)

// An account at a vendor has room for so many domains, and the connector deletes nothing there. But anybody can prove thousands of
// names below one registered domain. So registered domains share the room.

// countLoaded counts the domains that the connector knew before it started.
func (r *reconciler) recordLoadedArrivals() {
	for _, d := range r.domains {
		r.recordArrival(d)
	}
}

// count gives a new domain its number among those of its registered domain, and among all.
func (r *reconciler) recordArrival(d *domainEntry) {
	d.siblingIndex = r.arrivalsByRegistered[d.RegisteredDomain]
	r.arrivalsByRegistered[d.RegisteredDomain]++
	r.numArrivals++
	d.arrivalSeq, d.burstIndex = r.numArrivals, r.recentArrivals.add(time.Now())
}

// places are those of the account, with the domains that it has; nil: nobody knows how many there are. Call it with the mutex.
func (r *reconciler) accountCapacity() *fairqueue.Semaphore {
	if r.spec.maxDomains == 0 {
		return nil
	}
	capacity := fairqueue.NewSemaphore(int64(r.spec.maxDomains))
	for _, d := range r.domains {
		if d.Managed {
			capacity.ForceAcquire(d.RegisteredDomain, 1)
		}
	}
	return capacity
}

// noPlace says whether a domain has to leave the other places to others. Then authd hears why. Call it with the mutex.
func (r *reconciler) failIfOverQuota(d *domainEntry, capacity *fairqueue.Semaphore) bool {
	if capacity == nil || d.Managed || d.Current.Selector != "" || capacity.CanAcquire(d.RegisteredDomain, 1) {
		return false
	}
	if d.State != stateFailed {
		d.State, r.changed[d.Domain] = stateFailed, true
		d.Reason = "the account at the vendor has so many names below " + d.RegisteredDomain + " that the remaining room is kept for other domains"
	}
	return true
}
