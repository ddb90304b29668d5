package connector

import (
	"context"
	"errors"
	"fmt"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// bring makes a domain known to a vendor that signs with its own keys, has authd publish the records that the vendor wants, and then has the
// vendor look for them. It begins with what the vendor says now. So it makes no difference whether the connector has lost its disk, or whether
// somebody else added the domain or changed its key there.
func (q *vendorQueue) bring(ctx context.Context, d *vendorDomain, in *queued) error {
	now, err := q.wants(ctx, d.Domain, in.delegated)
	if err != nil {
		return err
	}
	d.Managed = true
	if d.ready() && !now.signs { // also if authd does not publish the records yet
		d.State, d.WaitingSince = stateWaiting, time.Now()
	}
	if err := q.publishFor(ctx, d.Domain, &now); err != nil {
		return err
	}
	d.Published = true
	if now.missing != "" {
		err := q.call(ctx, callRead, func(ctx context.Context) (err error) { now, err = q.records.check(ctx, d.Domain); return err })
		if err != nil {
			return err
		}
	}
	if d.WaitingSince.IsZero() || d.ready() && !now.signs {
		d.WaitingSince = time.Now()
	}
	d.Reason = ""
	if now.missing != "" {
		d.Reason = "the vendor has not found " + now.missing + " yet"
	}
	switch {
	case now.signs:
		d.State, d.WasReady, d.Current.Verified = stateReady, true, true
	case time.Since(d.WaitingSince) > confirmTime:
		d.State = stateFailed
	default:
		d.State = stateWaiting
	}
	return nil
}

// wants asks which records the vendor wants for a domain, and adds the domain there if the vendor does not know it.
func (q *vendorQueue) wants(ctx context.Context, domain string, delegated bool) (out wantedByVendor, err error) {
	ask := func(ctx context.Context) (err error) { out, err = q.records.wants(ctx, domain); return err }
	if err = q.call(ctx, callRead, ask); !errors.Is(err, errUnknown) {
		return out, err
	}
	err = q.call(ctx, callCreate, func(ctx context.Context) error { return q.records.add(ctx, domain, delegated) })
	if err != nil && !errors.Is(err, errExists) {
		return out, err
	}
	err = q.call(ctx, callRead, ask)
	return out, err
}

// publishFor has authd publish records. If the vendor will look for one, it returns when all nodes answer with them. If authd has too many new
// keys to publish, they wait for staff, and that is a problem of the whole account.
func (q *vendorQueue) publishFor(ctx context.Context, domain string, wanted *wantedByVendor) error {
	var options []api.Option
	if wanted.missing != "" || !wanted.signs {
		options = append(options, api.WaitForPropagation())
	}
	err := q.publish(ctx, domain, api.VendorRecords{Items: wanted.records}, options...)
	p, _ := errors.AsType[*api.Problem](err)
	switch {
	case p != nil && p.Code == api.CodeConfirmCountRequired:
		err = &accountError{api.AccountTooManyKeys, ""}
	case p != nil && keyclient.IsRejected(err) && !keyclient.IsAuthError(err):
		err = fmt.Errorf("%w: authd does not publish the records: %s", errRefused, p.Detail)
	case err != nil:
		return fmt.Errorf("asking authd: %w", err)
	}
	q.account.noteCall(callPublish, err, time.Now())
	return err
}
