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
func (q *vendorQueue) mayAdopt(ctx context.Context, d *vendorDomain) (bool, error) {
	if time.Since(d.WaitingSince) >= readyCheck {
		var have atVendor
		err := q.call(ctx, callRead, func(ctx context.Context) (err error) {
			have, err = q.keys.read(ctx, d.Domain, api.SigningKey{})
			return err
		})
		if errors.Is(err, errUnknown) { // so authd makes it there
			d.Managed = false
			return true, nil
		}
		if err != nil {
			return false, err
		}
		if d.State = stateReady; !have.signs {
			d.State = stateFailed
		}
		d.Managed, d.WasReady, d.Reason, d.WaitingSince = true, true, have.reason, time.Now()
	}
	if q.triesAnother(d.Domain) {
		d.NextCheck = time.Now().Add(busyCheck)
		return false, nil
	}
	return true, nil
}

// triesAnother says whether the first domain that is taken over is still waiting for the vendor. If the vendor refused its key,
// the others would most likely lose their signatures for nothing.
func (q *vendorQueue) triesAnother(domain string) (tries bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for name := range q.adopt {
		d := q.all[name]
		switch {
		case d == nil:
		case d.Current.Verified:
			return false
		case name != domain && (d.listed && d.KeyRejected || (d.State == stateAnnounced || d.Current.Selector != "") && d.State != stateFailed):
			tries = true
		}
	}
	return tries
}
