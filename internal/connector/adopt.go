package connector

import (
	"context"
	"errors"
	"time"

	"authd/api"
)

// mayAdopt says whether authd's key can take the place of a key that the vendor made, for a domain that the operator lets the
// connector take over. The vendor must have found the record of the first such domain. So what nobody could know before hits one
// customer, and not all. Until then, the connector checks once a day whether the vendor signs.
func (q *reconciler) mayAdopt(ctx context.Context, d *domainRecord) (bool, error) {
	if time.Since(d.WaitingSince) >= maxReadyInterval {
		var remote remoteDomain
		err := q.callVendor(ctx, callRead, func(ctx context.Context) (err error) {
			remote, err = q.keyVendor.getDomain(ctx, d.Domain, api.SigningKey{})
			return err
		})
		if errors.Is(err, errDomainNotFound) { // so authd makes it there
			d.Managed = false
			return true, nil
		}
		if err != nil {
			return false, err
		}
		if d.State = stateReady; !remote.isSigning {
			d.State = stateFailed
		}
		d.Managed, d.WasReady, d.Reason, d.WaitingSince = true, true, remote.reason, time.Now()
	}
	if q.isOtherAdoptionPending(d.Domain) {
		d.NextCheck = time.Now().Add(busyCheckDelay)
		return false, nil
	}
	return true, nil
}

// triesAnother says whether the first domain that is taken over is still waiting for the vendor. If the vendor refused its key,
// the others would most likely lose their signatures for nothing.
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
