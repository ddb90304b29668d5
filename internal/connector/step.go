package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// step does the next thing that makes a domain at the vendor match what authd says. It notes in d what is known of the domain, also if
// there is an error. in is the domain as it is in the queue.
func (q *vendorQueue) step(ctx context.Context, d *vendorDomain, in *queued) error {
	if q.records != nil {
		return q.bring(ctx, d, in)
	}
	now, err := keyclient.FetchMatching(ctx, q.signing, d.Domain, in.named)
	if err != nil {
		return fmt.Errorf("asking authd: %w", err)
	}
	if q.adopt[d.Domain] && d.Current.Selector == "" {
		if may, err := q.mayAdopt(ctx, d); !may || err != nil {
			return err
		}
	}
	k, err := q.wanted(d, now)
	if err != nil {
		return err
	}
	f := vendorFacts{domain: d, key: k, replaced: now.Replaced, exists: len(in.others) > 0, adopt: q.adopt[d.Domain], now: time.Now()}
	if f.next() == doCreate {
		err := q.give(ctx, d, k, now, callCreate)
		if err == nil {
			return q.setBounce(ctx, d, now.BounceHost, "")
		}
		if !errors.Is(err, errExists) {
			return err
		}
		f.exists = true
	}
	if f.next() == doRead {
		err = q.read(ctx, &f, in.others)
	}
	if err == nil {
		err = q.do(ctx, f.next(), &f, now)
	}
	if errors.Is(err, errUnknown) { // somebody deleted it
		d.Managed = false
		return q.give(ctx, d, k, now, callCreate)
	}
	return err
}

// read asks what the vendor has for a domain.
func (q *vendorQueue) read(ctx context.Context, f *vendorFacts, others []api.VendorKeys) error {
	d := f.domain
	var have atVendor
	err := q.call(ctx, callRead, func(ctx context.Context) (err error) { have, err = q.keys.read(ctx, d.Domain, f.key); return err })
	if err != nil {
		return err
	}
	if f.have, f.now = &have, time.Now(); f.next() == doRefuse {
		return nil
	}
	d.Managed = true
	if same := d.Current.is(f.key.PublicKey) && d.Current.Accepted; !same && has(d, f.key, have, others) {
		d.replace(q.disk.given(d.Domain, f.key))
		d.Current.Accepted, d.WaitingSince = true, f.now
	}
	return nil
}

// do carries out what vendorFacts.next decided.
func (q *vendorQueue) do(ctx context.Context, action vendorAction, f *vendorFacts, now api.SigningDocument) error {
	d := f.domain
	switch action {
	case doNothing:
		return nil
	case doRefuse:
		d.Managed, d.Current, d.Previous = false, givenToVendor{}, nil
		d.notReady()
		return fmt.Errorf("%w: somebody else made this domain at the vendor, so authd does not change it", errRefused)
	case doInstall:
		return q.give(ctx, d, f.key, now, callInstall)
	}
	if len(d.Current.Sealed) == 0 { // the connector has it from authd, without its private key
		d.Current.PublicKey, d.Current.Sealed = f.key.PublicKey, q.disk.given(d.Domain, f.key).Sealed
	}
	if action == doFinish {
		return q.finish(ctx, d, f.have, now)
	}
	old := d.wayBack(f.replaced)
	if stays := q.kind.oldSigns && old != nil; d.ready() && !stays {
		d.State, d.WaitingSince = stateWaiting, f.now
	}
	d.Reason = cmp.Or(f.have.reason, notFound)
	switch action {
	case doGiveBack:
		return q.giveBack(ctx, d, *old, now)
	case doRestart:
		return q.startAgain(ctx, d, f.key, now)
	case doFail:
		d.State = stateFailed
	}
	return nil
}

// finish notes that the vendor has found the key's record, and signs.
func (q *vendorQueue) finish(ctx context.Context, d *vendorDomain, have *atVendor, now api.SigningDocument) error {
	if d.State, d.Reason = stateReady, have.reason; have.limited {
		d.State = stateFailed
	}
	d.WasReady, d.Current.Verified, d.Previous, d.NextCheck, d.RestartedAt = true, true, nil, time.Time{}, time.Time{}
	return q.setBounce(ctx, d, now.BounceHost, have.bounce)
}

// wanted is the key that the vendor should have.
func (q *vendorQueue) wanted(d *vendorDomain, now api.SigningDocument) (api.SigningKey, error) {
	if now.Imported {
		return api.SigningKey{}, fmt.Errorf("%w: %s", errRefused, importedReason(d.Domain))
	}
	i := slices.IndexFunc(now.Selectors, func(k api.SigningKey) bool { return k.Domain == d.Domain && k.Algorithm == "rsa" })
	if i < 0 {
		return api.SigningKey{}, fmt.Errorf("%w: authd has no RSA key that signs for the domain now", errRefused)
	}
	if d.keepsOld(now.Replaced, now.Selectors[i].PublicKey) {
		if old, err := q.disk.open(d.Domain, d.Current); err == nil {
			return old, nil
		}
	}
	return now.Selectors[i], nil
}

// has says whether a vendor has this very key, although the connector does not know that it gave it. If it got the key again, some
// vendors would stop signing until they have found the record again. The selector alone proves nothing, because selectors are used again.
func has(d *vendorDomain, k api.SigningKey, have atVendor, others []api.VendorKeys) bool {
	switch {
	case have.own || have.selector != "" && have.selector != k.Selector:
		return false
	case have.exact:
		return true
	case have.selector != "" && have.first == api.KeyChecksum(k.PublicKey): // the domain had no other key with this selector since
		return true
	}
	may := []api.SigningSelector{} // the keys that the vendor may have
	for _, one := range append(slices.Clone(d.Previous), d.Current) {
		if one.Selector != "" {
			may = append(may, api.SigningSelector{Selector: one.Selector, Checksum: one.sum()})
		}
	}
	for _, at := range others {
		if at.Name == have.connector {
			may = append(may, at.Keys...)
		}
	}
	may = slices.DeleteFunc(may, func(s api.SigningSelector) bool { return have.selector != "" && s.Selector != have.selector })
	return len(may) == 1 && may[0].Checksum == api.KeyChecksum(k.PublicKey) && (have.selector != "" || have.signs)
}

// notFound is why most domains wait.
const notFound = "the vendor has not found the key's record yet"

// startAgain has a vendor look for a key's record again. The vendor gave up, and starts again only if it gets a key. authd has found
// the customer's records, or it would not name a key that signs. So the domain waits, unless the vendor found nothing the last time
// either. If the vendor gives up again at once, next asks for help: somebody has to find out why.
func (q *vendorQueue) startAgain(ctx context.Context, d *vendorDomain, k api.SigningKey, now api.SigningDocument) error {
	failed, reason := d.State == stateFailed, d.Reason
	err := q.give(ctx, d, k, now, callInstall)
	if err == nil {
		d.RestartedAt = time.Now()
	}
	if failed {
		d.State, d.Reason = stateFailed, reason
	}
	return err
}

// hasGap says whether the vendor signs for a domain now, and would not while it looks for the record of another key.
func (q *vendorQueue) hasGap(d *vendorDomain) bool { return d.ready() && !q.kind.oldSigns }

// give gives the vendor a key. Before that, it is written down that the vendor may have it, and authd hears it. If the vendor
// will not sign for a while, authd hears that some time before, unless the old key is stolen.
func (q *vendorQueue) give(ctx context.Context, d *vendorDomain, k api.SigningKey, now api.SigningDocument, call vendorCall) error {
	if err := q.account.bars(call, time.Now()); err != nil {
		return err
	}
	if stolen := d.Current.Selector != "" && !d.Current.in(now.Replaced); q.hasGap(d) && !stolen {
		d.State, d.Reason, d.WaitingSince, d.NextCheck = stateAnnounced, notFound, time.Now(), time.Now().Add(noticeTime)
		return nil
	}
	before := *d
	d.replace(q.disk.given(d.Domain, k))
	if before.ready() && q.kind.oldSigns && before.Current.in(now.Replaced) {
		d.State = stateReady
	}
	if d.State != stateFailed && d.Managed {
		d.Reason = notFound
	}
	if err := errors.Join(q.disk.save(d), q.reportDomains(ctx, (&queued{vendorDomain: *d, listed: true}).report())); err != nil {
		return err
	}
	how := q.keys.install
	if call == callCreate {
		how = q.keys.create
	}
	err := q.call(ctx, call, func(ctx context.Context) error { return how(ctx, d.Domain, k) })
	if _, ofAccount := errors.AsType[*accountError](err); ofAccount || errors.Is(err, errRefused) || errors.Is(err, errExists) { // the vendor does not have the key
		*d = before
		d.KeyRejected = errors.Is(err, errRefused)
		if d.State == stateAnnounced {
			d.goOn()
			q.doubts = true
		}
		return err
	}
	if err != nil {
		return err
	}
	d.Managed, d.Current.Accepted, d.Current.DeliveredAt, d.WaitingSince = true, true, time.Now(), time.Now()
	d.KeyRejected, d.Reason, q.doubts = false, notFound, false
	if !d.ready() {
		d.State = stateWaiting
	}
	return nil
}

// giveBack gives the vendor the key that it had before.
func (q *vendorQueue) giveBack(ctx context.Context, d *vendorDomain, old givenToVendor, now api.SigningDocument) error {
	k, err := q.disk.open(d.Domain, old)
	if err != nil {
		d.Previous = nil
		return fmt.Errorf("%w: the vendor does not find the new key's record, and the old key cannot be read: %w", errRefused, err)
	}
	q.logger.Warn("the mail vendor did not find the new key's record, so it gets the old key again", "domain", d.Domain, "selector", d.Current.Selector, "old", old.Selector)
	d.FailedKey, d.FailedKeyAt = d.Current.PublicKey, time.Now()
	return q.give(ctx, d, k, now, callInstall)
}

// setBounce sets the host of bounce addresses, if it is below the domain and the vendor has another.
func (q *vendorQueue) setBounce(ctx context.Context, d *vendorDomain, want, have string) error {
	if want == have || !strings.HasSuffix(want, "."+d.Domain) {
		return nil
	}
	if err := q.account.bars(callBounce, time.Now()); err != nil {
		return err
	}
	return q.call(ctx, callBounce, func(ctx context.Context) error { return q.keys.bounce(ctx, d.Domain, want) })
}

// call makes one call to the vendor, when it is time for it, and notes what it says of the account.
func (q *vendorQueue) call(ctx context.Context, what vendorCall, do func(context.Context) error) error {
	select {
	case <-time.After(time.Until(q.called.Add(q.kind.pace))):
	case <-ctx.Done():
		return ctx.Err()
	}
	limited, cancel := context.WithTimeout(ctx, vendorTime)
	defer cancel()
	err := do(limited)
	if ctx.Err() != nil {
		return err
	}
	q.called = time.Now() // the vendor may have counted it as late as that
	q.account.noteCall(what, err, q.called)
	if err == nil || errors.Is(err, errRefused) || errors.Is(err, errUnknown) || errors.Is(err, errExists) {
		q.measure(q.called)
	} else if _, ofAccount := errors.AsType[*accountError](err); !ofAccount {
		q.doubts = true
	}
	return err
}
