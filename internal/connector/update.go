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
func (r *reconciler) applyChanges(_ context.Context, page api.SigningChanges) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if page.First {
		r.listing = map[string]bool{}
	}
	for _, item := range page.Items {
		if item.Tenant != "" {
			return keyclient.ErrTokenRequiresTenant
		}
		r.applyFeedItem(item)
	}
	if r.listing != nil && page.Complete {
		for name, d := range r.domains {
			if (d.listed || d.imported) && !r.listing[name] {
				d.listed, d.imported = false, false
				r.changed[name] = true
			}
		}
		r.listing, r.listComplete = nil, true
	}
	select {
	case r.wake <- struct{}{}:
	default:
	}
	return nil
}

// update notes what authd says of a domain. A vendor signs only for the domain itself and for names below it.
func (r *reconciler) applyFeedItem(item api.FromDomainKeys) {
	d := r.domains[item.From]
	imported := item.Imported && r.keyVendor != nil // a vendor with its own keys needs none of authd's
	if item.Domain != item.From || len(item.Selectors) == 0 && !imported {
		if d != nil {
			d.listed, d.imported = false, false
			r.changed[item.From] = true
		}
		return
	}
	if d == nil {
		d = &domainEntry{domainRecord: domainRecord{Domain: item.From, RegisteredDomain: cmp.Or(item.RegisteredDomain, item.From)}}
		r.recordArrival(d)
		r.domains[item.From] = d
		d.restoreFromReports(r.name, item.VendorKeys)
	}
	if r.listing != nil {
		r.listing[item.From] = true
	}
	if d.imported = imported; imported {
		d.listed, d.otherAccounts = false, nil
		r.changed[item.From] = true
		return
	}
	if d.Reason == importedReason(d.Domain) { // remember took over an earlier report
		d.State, d.Reason = stateWaiting, ""
	}
	if r.listComplete && !d.listed { // it was away, and nobody knows what the vendor did meanwhile
		d.markNotReady()
		d.NextCheck = time.Time{}
	}
	if d.version == 0 && !slices.ContainsFunc(item.VendorKeys, func(report api.VendorKeys) bool { return report.Name == r.name }) {
		d.resetForRecheck()
	}
	d.listed, d.delegated, d.adoptable, r.changed[item.From] = true, item.Delegated, r.adoptDomains[item.From], true
	d.version++
	d.needsAttention, d.feedFingerprint = true, keyclient.FeedFingerprint(item)
	switch {
	case r.recordVendor != nil || slices.ContainsFunc(item.Selectors, func(s api.SigningSelector) bool { return s.Domain == item.Domain && s.Checksum == d.Current.checksum() }):
		d.need = needNothing
	case d.Current.Selector == "" || d.Current.isIn(item.Replaced):
		d.need = needKey
	default:
		d.need = needEmergencyKey
	}
}

// remember takes over what authd knows of a domain of which the connector has no file. If the connector lost its disk, authd has what the
// connector said before. Otherwise, it has what other connectors said, and one of them may work for the same account.
func (d *domainEntry) restoreFromReports(name string, reports []api.VendorKeys) {
	i := slices.IndexFunc(reports, func(report api.VendorKeys) bool { return report.Name == name })
	if i < 0 {
		d.otherAccounts = reports
		return
	}
	report := reports[i]
	d.Reason, d.WaitingSince, d.WasReady = report.Reason, time.Now(), report.State == api.VendorReady
	for _, k := range report.Keys {
		d.Managed = true
		d.setCurrentKey(deliveredKey{Selector: k.Selector, PublicKey: k.Checksum, DeliveredAt: d.WaitingSince, Accepted: d.WasReady && len(report.Keys) == 1, Verified: d.WasReady})
	}
	d.State = map[string]domainState{api.VendorReady: stateReady, api.VendorFailed: stateFailed}[report.State]
}

// comesBack notes that authd knows nothing of a domain at this vendor. If the connector has a file of it, the platform left the vendor, and had authd
// forget it. Since then, somebody may have deleted the domain there, or the vendor's own records are gone from DNS. So the connector looks first.
func (d *domainEntry) resetForRecheck() {
	d.markNotReady()
	d.NextCheck, d.Current.Verified, d.Published = time.Time{}, false, false
}

// crowd counts the domains that were new within a minute.
type arrivalCounter struct {
	since time.Time
	size  int
}

// next is the number of the next one.
func (c *arrivalCounter) add(now time.Time) int {
	if now.Sub(c.since) >= time.Minute {
		*c = arrivalCounter{since: now}
	}
	c.size++
	return c.size
}
