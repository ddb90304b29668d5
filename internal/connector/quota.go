package connector

import (
	"time"

	"authd/cluster/fairqueue"
)

// A vendor account holds a limited number of domains, and the connector never deletes one. An
// attacker can verify thousands of names under one registered domain, so the capacity is divided
// among registered domains.

// assignLoadedArrivalOrder numbers the domains that were loaded from disk.
func (r *reconciler) assignLoadedArrivalOrder() {
	for _, d := range r.domains {
		r.assignArrivalOrder(d)
	}
}

// assignArrivalOrder assigns a new domain its position among all domains and within its registered
// domain.
func (r *reconciler) assignArrivalOrder(d *domainEntry) {
	d.indexInRegisteredDomain = r.numAddedByRegisteredDomain[d.RegisteredDomain]
	r.numAddedByRegisteredDomain[d.RegisteredDomain]++
	r.numDomainsAdded++
	d.arrivalSeq, d.indexInArrivalMinute = r.numDomainsAdded, r.addedThisMinute.add(time.Now())
}

// accountCapacity returns a semaphore that represents the account's domain limit, with its existing
// domains acquired. It returns nil if the limit is unknown. The caller must hold r.mu.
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

// failIfOverQuota reports whether d may not be created because its registered domain has used up
// its share of the account. If so, it marks d as failed so that authd learns the reason. The caller
// must hold r.mu.
func (r *reconciler) failIfOverQuota(d *domainEntry, capacity *fairqueue.Semaphore) bool {
	if capacity == nil || d.Managed || d.CurrentKey.Selector != "" || capacity.CanAcquire(d.RegisteredDomain, 1) {
		return false
	}
	if d.State != stateFailed {
		d.State, r.domainsToReport[d.Domain] = stateFailed, true
		d.Reason = "the vendor account has too many subdomains of " + d.RegisteredDomain + "; its remaining capacity is reserved for other domains"
	}
	return true
}
