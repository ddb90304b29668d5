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
func (r *reconciler) step(ctx context.Context, d *domainRecord, entry *domainEntry) error {
	if r.recordVendor != nil {
		return r.syncVendorRecords(ctx, d, entry)
	}
	signing, err := keyclient.FetchMatching(ctx, r.fetchKeys, d.Domain, entry.feedFingerprint)
	if err != nil {
		return fmt.Errorf("asking authd: %w", err)
	}
	if r.adoptDomains[d.Domain] && d.Current.Selector == "" {
		if ok, err := r.mayAdopt(ctx, d); !ok || err != nil {
			return err
		}
	}
	k, err := r.desiredKey(d, signing)
	if err != nil {
		return err
	}
	in := decisionInput{domain: d, key: k, replaced: signing.Replaced, mayExist: len(entry.otherAccounts) > 0, mayAdopt: r.adoptDomains[d.Domain], now: time.Now()}
	if in.nextAction() == actionCreate {
		err := r.deliverKey(ctx, d, k, signing, callCreate)
		if err == nil {
			return r.syncBounceHost(ctx, d, signing.BounceHost, "")
		}
		if !errors.Is(err, errDomainExists) {
			return err
		}
		in.mayExist = true
	}
	if in.nextAction() == actionRead {
		err = r.readRemote(ctx, &in, entry.otherAccounts)
	}
	if err == nil {
		err = r.applyAction(ctx, in.nextAction(), &in, signing)
	}
	if errors.Is(err, errDomainNotFound) { // somebody deleted it
		d.Managed = false
		return r.deliverKey(ctx, d, k, signing, callCreate)
	}
	return err
}

// read asks what the vendor has for a domain.
func (r *reconciler) readRemote(ctx context.Context, in *decisionInput, otherAccounts []api.VendorKeys) error {
	d := in.domain
	var remote remoteDomain
	err := r.callVendor(ctx, callRead, func(ctx context.Context) (err error) {
		remote, err = r.keyVendor.getDomain(ctx, d.Domain, in.key)
		return err
	})
	if err != nil {
		return err
	}
	if in.remote, in.now = &remote, time.Now(); in.nextAction() == actionRejectForeign {
		return nil
	}
	d.Managed = true
	if accepted := d.Current.matches(in.key.PublicKey) && d.Current.Accepted; !accepted && vendorHasKey(d, in.key, remote, otherAccounts) {
		d.setCurrentKey(r.store.sealKey(d.Domain, in.key))
		d.Current.Accepted, d.WaitingSince = true, in.now
	}
	return nil
}

// do carries out what vendorFacts.next decided.
func (r *reconciler) applyAction(ctx context.Context, act action, in *decisionInput, signing api.SigningDocument) error {
	d := in.domain
	switch act {
	case actionNone:
		return nil
	case actionRejectForeign:
		d.Managed, d.Current, d.Previous = false, deliveredKey{}, nil
		d.markNotReady()
		return fmt.Errorf("%w: somebody else made this domain at the vendor, so authd does not change it", errRejected)
	case actionInstall:
		return r.deliverKey(ctx, d, in.key, signing, callInstall)
	}
	if len(d.Current.Sealed) == 0 { // the connector has it from authd, without its private key
		d.Current.PublicKey, d.Current.Sealed = in.key.PublicKey, r.store.sealKey(d.Domain, in.key).Sealed
	}
	if act == actionMarkReady {
		return r.markReady(ctx, d, in.remote, signing)
	}
	old := d.rollbackKey(in.replaced)
	if keepsSigning := r.spec.keepsSigningDuringSwitch && old != nil; d.isReady() && !keepsSigning {
		d.State, d.WaitingSince = stateWaiting, in.now
	}
	d.Reason = cmp.Or(in.remote.reason, reasonRecordNotFound)
	switch act {
	case actionRollBack:
		return r.rollBackKey(ctx, d, *old, signing)
	case actionRestartVerification:
		return r.restartVerification(ctx, d, in.key, signing)
	case actionFail:
		d.State = stateFailed
	}
	return nil
}

// finish notes that the vendor has found the key's record, and signs.
func (r *reconciler) markReady(ctx context.Context, d *domainRecord, remote *remoteDomain, signing api.SigningDocument) error {
	if d.State, d.Reason = stateReady, remote.reason; remote.sendingLimited {
		d.State = stateFailed
	}
	d.WasReady, d.Current.Verified, d.Previous, d.NextCheck, d.RestartedAt = true, true, nil, time.Time{}, time.Time{}
	return r.syncBounceHost(ctx, d, signing.BounceHost, remote.bounceHost)
}

// wanted is the key that the vendor should have.
func (r *reconciler) desiredKey(d *domainRecord, signing api.SigningDocument) (api.SigningKey, error) {
	if signing.Imported {
		return api.SigningKey{}, fmt.Errorf("%w: %s", errRejected, importedReason(d.Domain))
	}
	i := slices.IndexFunc(signing.Selectors, func(k api.SigningKey) bool { return k.Domain == d.Domain && k.Algorithm == "rsa" })
	if i < 0 {
		return api.SigningKey{}, fmt.Errorf("%w: authd has no RSA key that signs for the domain now", errRejected)
	}
	if d.staysRolledBack(signing.Replaced, signing.Selectors[i].PublicKey) {
		if old, err := r.store.unsealKey(d.Domain, d.Current); err == nil {
			return old, nil
		}
	}
	return signing.Selectors[i], nil
}

// has says whether a vendor has this very key, although the connector does not know that it gave it. If it got the key again, some
// vendors would stop signing until they have found the record again. The selector alone proves nothing, because selectors are used again.
func vendorHasKey(d *domainRecord, k api.SigningKey, remote remoteDomain, otherAccounts []api.VendorKeys) bool {
	switch {
	case remote.usesVendorKey || remote.selector != "" && remote.selector != k.Selector:
		return false
	case remote.keyConfirmed:
		return true
	case remote.selector != "" && remote.firstKeyChecksum == api.KeyChecksum(k.PublicKey): // the domain had no other key with this selector since
		return true
	}
	candidates := []api.SigningSelector{} // the keys that the vendor may have
	for _, key := range append(slices.Clone(d.Previous), d.Current) {
		if key.Selector != "" {
			candidates = append(candidates, api.SigningSelector{Selector: key.Selector, Checksum: key.checksum()})
		}
	}
	for _, account := range otherAccounts {
		if account.Name == remote.createdBy {
			candidates = append(candidates, account.Keys...)
		}
	}
	candidates = slices.DeleteFunc(candidates, func(s api.SigningSelector) bool { return remote.selector != "" && s.Selector != remote.selector })
	return len(candidates) == 1 && candidates[0].Checksum == api.KeyChecksum(k.PublicKey) && (remote.selector != "" || remote.isSigning)
}

// notFound is why most domains wait.
const reasonRecordNotFound = "the vendor has not found the key's record yet"

// startAgain has a vendor look for a key's record again. The vendor gave up, and starts again only if it gets a key. authd has found
// the customer's records, or it would not name a key that signs. So the domain waits, unless the vendor found nothing the last time
// either. If the vendor gives up again at once, next asks for help: somebody has to find out why.
func (r *reconciler) restartVerification(ctx context.Context, d *domainRecord, k api.SigningKey, signing api.SigningDocument) error {
	failed, reason := d.State == stateFailed, d.Reason
	err := r.deliverKey(ctx, d, k, signing, callInstall)
	if err == nil {
		d.RestartedAt = time.Now()
	}
	if failed {
		d.State, d.Reason = stateFailed, reason
	}
	return err
}

// hasGap says whether the vendor signs for a domain now, and would not while it looks for the record of another key.
func (r *reconciler) switchInterruptsSigning(d *domainRecord) bool {
	return d.isReady() && !r.spec.keepsSigningDuringSwitch
}

// give gives the vendor a key. Before that, it is written down that the vendor may have it, and authd hears it. If the vendor
// will not sign for a while, authd hears that some time before, unless the old key is stolen.
func (r *reconciler) deliverKey(ctx context.Context, d *domainRecord, k api.SigningKey, signing api.SigningDocument, call callKind) error {
	if err := r.account.checkBlocked(call, time.Now()); err != nil {
		return err
	}
	if compromised := d.Current.Selector != "" && !d.Current.isIn(signing.Replaced); r.switchInterruptsSigning(d) && !compromised {
		d.State, d.Reason, d.WaitingSince, d.NextCheck = stateAnnounced, reasonRecordNotFound, time.Now(), time.Now().Add(announcementPeriod)
		return nil
	}
	before := *d
	d.setCurrentKey(r.store.sealKey(d.Domain, k))
	if before.isReady() && r.spec.keepsSigningDuringSwitch && before.Current.isIn(signing.Replaced) {
		d.State = stateReady
	}
	if d.State != stateFailed && d.Managed {
		d.Reason = reasonRecordNotFound
	}
	if err := errors.Join(r.store.save(d), r.reportDomains(ctx, (&domainEntry{domainRecord: *d, listed: true}).usageReport())); err != nil {
		return err
	}
	send := r.keyVendor.installKey
	if call == callCreate {
		send = r.keyVendor.createDomain
	}
	err := r.callVendor(ctx, call, func(ctx context.Context) error { return send(ctx, d.Domain, k) })
	if _, isAccountErr := errors.AsType[*accountError](err); isAccountErr || errors.Is(err, errRejected) || errors.Is(err, errDomainExists) { // the vendor does not have the key
		*d = before
		d.KeyRejected = errors.Is(err, errRejected)
		if d.State == stateAnnounced {
			d.cancelAnnouncement()
			r.degraded = true
		}
		return err
	}
	if err != nil {
		return err
	}
	d.Managed, d.Current.Accepted, d.Current.DeliveredAt, d.WaitingSince = true, true, time.Now(), time.Now()
	d.KeyRejected, d.Reason, r.degraded = false, reasonRecordNotFound, false
	if !d.isReady() {
		d.State = stateWaiting
	}
	return nil
}

// giveBack gives the vendor the key that it had before.
func (r *reconciler) rollBackKey(ctx context.Context, d *domainRecord, old deliveredKey, signing api.SigningDocument) error {
	k, err := r.store.unsealKey(d.Domain, old)
	if err != nil {
		d.Previous = nil
		return fmt.Errorf("%w: the vendor does not find the new key's record, and the old key cannot be read: %w", errRejected, err)
	}
	r.logger.Warn("the mail vendor did not find the new key's record, so it gets the old key again", "domain", d.Domain, "selector", d.Current.Selector, "old", old.Selector)
	d.FailedKey, d.FailedKeyAt = d.Current.PublicKey, time.Now()
	return r.deliverKey(ctx, d, k, signing, callInstall)
}

// setBounce sets the host of bounce addresses, if it is below the domain and the vendor has another.
func (r *reconciler) syncBounceHost(ctx context.Context, d *domainRecord, want, current string) error {
	if want == current || !strings.HasSuffix(want, "."+d.Domain) {
		return nil
	}
	if err := r.account.checkBlocked(callSetBounce, time.Now()); err != nil {
		return err
	}
	return r.callVendor(ctx, callSetBounce, func(ctx context.Context) error { return r.keyVendor.setBounceHost(ctx, d.Domain, want) })
}

// call makes one call to the vendor, when it is time for it, and notes what it says of the account.
func (r *reconciler) callVendor(ctx context.Context, kind callKind, fn func(context.Context) error) error {
	select {
	case <-time.After(time.Until(r.lastCallAt.Add(r.spec.callInterval))):
	case <-ctx.Done():
		return ctx.Err()
	}
	callCtx, cancel := context.WithTimeout(ctx, vendorCallTimeout)
	defer cancel()
	err := fn(callCtx)
	if ctx.Err() != nil {
		return err
	}
	r.lastCallAt = time.Now() // the vendor may have counted it as late as that
	r.account.recordCall(kind, err, r.lastCallAt)
	if err == nil || errors.Is(err, errRejected) || errors.Is(err, errDomainNotFound) || errors.Is(err, errDomainExists) {
		r.recordCallDuration(r.lastCallAt)
	} else if _, isAccountErr := errors.AsType[*accountError](err); !isAccountErr {
		r.degraded = true
	}
	return err
}
