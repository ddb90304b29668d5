package connector

import (
	"cmp"
	"context"
	"slices"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// take notes what a part of the feed says.
func (q *vendorQueue) take(_ context.Context, part api.SigningChanges) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if part.First {
		q.listing = map[string]bool{}
	}
	for _, item := range part.Items {
		if item.Tenant != "" {
			return keyclient.ErrTokenRequiresTenant
		}
		q.update(item)
	}
	if q.listing != nil && part.Complete {
		for name, d := range q.all {
			if (d.listed || d.imported) && !q.listing[name] {
				d.listed, d.imported = false, false
				q.changed[name] = true
			}
		}
		q.listing, q.whole = nil, true
	}
	select {
	case q.news <- struct{}{}:
	default:
	}
	return nil
}

// update notes what authd says of a domain. A vendor signs only for the domain itself and for names below it.
func (q *vendorQueue) update(item api.FromDomainKeys) {
	d := q.all[item.From]
	imported := item.Imported && q.keys != nil // a vendor with its own keys needs none of authd's
	if item.Domain != item.From || len(item.Selectors) == 0 && !imported {
		if d != nil {
			d.listed, d.imported = false, false
			q.changed[item.From] = true
		}
		return
	}
	if d == nil {
		d = &queued{vendorDomain: vendorDomain{Domain: item.From, RegisteredDomain: cmp.Or(item.RegisteredDomain, item.From)}}
		q.count(d)
		q.all[item.From] = d
		d.remember(q.name, item.VendorKeys)
	}
	if q.listing != nil {
		q.listing[item.From] = true
	}
	if d.imported = imported; imported {
		d.listed, d.others = false, nil
		q.changed[item.From] = true
		return
	}
	if d.Reason == importedReason(d.Domain) { // remember took over an earlier report
		d.State, d.Reason = stateWaiting, ""
	}
	if q.whole && !d.listed { // it was away, and nobody knows what the vendor did meanwhile
		d.notReady()
		d.NextCheck = time.Time{}
	}
	if d.news == 0 && !slices.ContainsFunc(item.VendorKeys, func(at api.VendorKeys) bool { return at.Name == q.name }) {
		d.comesBack()
	}
	d.listed, d.delegated, d.adopt, q.changed[item.From] = true, item.Delegated, q.adopt[item.From], true
	d.news++
	d.woken, d.named = true, keyclient.FeedFingerprint(item)
	switch {
	case q.records != nil || slices.ContainsFunc(item.Selectors, func(s api.SigningSelector) bool { return s.Domain == item.Domain && s.Checksum == d.Current.sum() }):
		d.need = needNothing
	case d.Current.Selector == "" || d.Current.in(item.Replaced):
		d.need = needKey
	default:
		d.need = needSafeKey
	}
}

// remember takes over what authd knows of a domain of which the connector has no file. If the connector lost its disk, authd has what the
// connector said before. Otherwise, it has what other connectors said, and one of them may work for the same account.
func (d *queued) remember(name string, all []api.VendorKeys) {
	i := slices.IndexFunc(all, func(at api.VendorKeys) bool { return at.Name == name })
	if i < 0 {
		d.others = all
		return
	}
	at := all[i]
	d.Reason, d.WaitingSince, d.WasReady = at.Reason, time.Now(), at.State == api.VendorReady
	for _, k := range at.Keys {
		d.Managed = true
		d.replace(givenToVendor{Selector: k.Selector, PublicKey: k.Checksum, DeliveredAt: d.WaitingSince, Accepted: d.WasReady && len(at.Keys) == 1, Verified: d.WasReady})
	}
	d.State = map[string]vendorState{api.VendorReady: stateReady, api.VendorFailed: stateFailed}[at.State]
}

// comesBack notes that authd knows nothing of a domain at this vendor. If the connector has a file of it, the platform left the vendor, and had authd
// forget it. Since then, somebody may have deleted the domain there, or the vendor's own records are gone from DNS. So the connector looks first.
func (d *queued) comesBack() {
	d.notReady()
	d.NextCheck, d.Current.Verified, d.Published = time.Time{}, false, false
}

// crowd counts the domains that were new within a minute.
type crowd struct {
	since time.Time
	size  int
}

// next is the number of the next one.
func (c *crowd) next(now time.Time) int {
	if now.Sub(c.since) >= time.Minute {
		*c = crowd{since: now}
	}
	c.size++
	return c.size
}
