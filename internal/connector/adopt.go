package connector

import (
	"context"
	"errors"
	"time"

	"authd/api"
)

// mayAdopt reports whether authd's key may now replace the vendor's own key, for a domain that the
// configuration lets the connector adopt. The first adopted domain is a canary: the others wait
// until the vendor has found its record, so that an unforeseen failure affects only one customer.
// While a domain waits, mayAdopt checks once a day whether the vendor signs for it.
func (q *reconciler) mayAdopt(ctx context.Context, d *domainRecord) (bool, error) {
	if time.Since(d.WaitingSince) >= maxReadyInterval {
		var remote remoteDomain
		err := q.callVendor(ctx, callRead, func(ctx context.Context) (err error) {
			remote, err = q.keyVendor.getDomain(ctx, d.Domain, api.SigningKey{})
			return err
		})
		if errors.Is(err, errDomainNotFound) {
			// There is nothing to adopt, so the connector creates the domain.
			d.Managed = false
			return true, nil
		}
		if err != nil {
			return false, err
		}
		d.State = stateReady
		if !remote.isSigning {
			d.State = stateFailed
		}
		d.Managed = true
		d.WasReady = true
		d.Reason = remote.reason
		d.WaitingSince = time.Now()
	}
	if q.isOtherAdoptionPending(d.Domain) {
		d.NextCheck = time.Now().Add(busyCheckDelay)
		return false, nil
	}
	return true, nil
}

// isOtherAdoptionPending reports whether no adoption has succeeded yet and another domain's attempt
// is in progress or was rejected. If the vendor rejected that key, further attempts would most
// likely interrupt signing for nothing.
func (q *reconciler) isOtherAdoptionPending(domain string) (pending bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for name := range q.adoptDomains {
		d := q.domains[name]
		switch {
		case d == nil:
		case d.Current.Verified:
			return false
		case name != domain && (d.listed && d.KeyRejected || (d.State == stateAnnounced || d.Current.Selector != "") && d.State != stateFailed):
			pending = true
		}
	}
	return pending
}
