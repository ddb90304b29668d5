package connector

import (
	"cmp"
	"context"
	"slices"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// applyChanges records a page of the change feed and wakes the reconciler.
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

// applyFeedItem records the feed's data for one domain. It ignores From: domains that another
// domain signs for, because a vendor signs with a domain's key only for that domain and its
// subdomains.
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
	d.imported = imported
	if imported {
		d.listed, d.otherAccounts = false, nil
		r.changed[item.From] = true
		return
	}
	if d.Reason == importedReason(d.Domain) {
		// restoreFromReports copied this reason from an earlier report.
		d.State, d.Reason = stateWaiting, ""
	}
	if r.listComplete && !d.listed {
		// The domain was absent from the feed, and may have changed at the vendor in the meantime.
		d.markNotReady()
		d.NextCheck = time.Time{}
	}
	if d.version == 0 && !slices.ContainsFunc(item.VendorKeys, func(report api.VendorKeys) bool { return report.Name == r.name }) {
		d.resetForRecheck()
	}
	d.listed = true
	d.delegated = item.Delegated
	d.adoptable = r.adoptDomains[item.From]
	r.changed[item.From] = true
	d.version++
	d.needsAttention = true
	d.feedFingerprint = keyclient.FeedFingerprint(item)
	switch {
	case r.recordVendor != nil || slices.ContainsFunc(item.Selectors, func(s api.SigningSelector) bool { return s.Domain == item.Domain && s.Checksum == d.Current.checksum() }):
		d.need = needNothing
	case d.Current.Selector == "" || d.Current.isIn(item.Replaced):
		d.need = needKey
	default:
		d.need = needEmergencyKey
	}
}

// restoreFromReports initializes a domain that has no file from the reports that authd has stored.
// If one is from the account called name, the connector has lost its files and resumes from that
// report. Otherwise the reports are from other connectors, one of which may use the same vendor
// account.
func (d *domainEntry) restoreFromReports(name string, reports []api.VendorKeys) {
	i := slices.IndexFunc(reports, func(report api.VendorKeys) bool { return report.Name == name })
	if i < 0 {
		d.otherAccounts = reports
		return
	}
	report := reports[i]
	d.Reason = report.Reason
	d.WaitingSince = time.Now()
	d.WasReady = report.State == api.VendorReady
	for _, k := range report.Keys {
		d.Managed = true
		d.setCurrentKey(deliveredKey{Selector: k.Selector, PublicKey: k.Checksum, DeliveredAt: d.WaitingSince, Accepted: d.WasReady && len(report.Keys) == 1, Verified: d.WasReady})
	}
	d.State = map[api.VendorState]domainState{api.VendorReady: stateReady, api.VendorFailed: stateFailed}[report.State]
}

// resetForRecheck forces a fresh check of a domain for which authd has no report from this account.
// If the connector has a file for the domain, the platform once left the vendor and had authd
// forget it. The domain may since have been deleted there, or the vendor's records removed from
// DNS.
func (d *domainEntry) resetForRecheck() {
	d.markNotReady()
	d.NextCheck = time.Time{}
	d.Current.Verified = false
	d.Published = false
}

// An arrivalCounter counts the domains that were added within one minute.
type arrivalCounter struct {
	since time.Time
	size  int
}

// add counts one more domain, and returns its position within the current minute.
func (c *arrivalCounter) add(now time.Time) int {
	if now.Sub(c.since) >= time.Minute {
		*c = arrivalCounter{since: now}
	}
	c.size++
	return c.size
}
