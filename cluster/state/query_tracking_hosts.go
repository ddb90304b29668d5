package state

import (
	"cmp"
	"slices"

	"authd/zone"
)

// Web servers obtain certificates for customers' tracking hosts. A CA limits the certificates per
// week for one registered domain, and the orders of one account, which is the platform's. Without a
// rate limit, a tenant with a thousand names under one domain could exhaust a quota that all
// customers share.
//
// The schedule is derived from the times at which domains were first verified. All nodes therefore
// agree, it survives restarts, and a host that is allowed a certificate stays allowed.

const (
	// maxWeeklyCertsPerRegisteredDomain limits the new tracking hosts under one registered domain
	// that get certificates in a week. It matches the limit of Let's Encrypt.
	maxWeeklyCertsPerRegisteredDomain = 50
	certRateLimitPeriod               = 7 * 24 * 3600 // in seconds
	// maxTrackingHostScan limits the verified domains under one registered domain that are counted,
	// so that the scan takes a few milliseconds.
	maxTrackingHostScan = 20_000
	// maxTrackingHostScanPerMessage is the lower limit for answers that each message needs. The CA
	// takes 20 weeks to admit that many hosts.
	maxTrackingHostScanPerMessage = 1000
)

// DomainOfTrackingHost returns the domain whose tracking host is host. The domain must have been
// verified, and the customer's DNS must still have the host's CNAME or the delegation. A deleted
// domain counts until it is purged, because the links in its mail still resolve. Of several domains,
// it returns the first to be allowed a certificate.
func (st State) DomainOfTrackingHost(host zone.Name) (*Domain, bool) {
	var first *Domain
	for _, id := range st.indexes[indexOnceVerifiedByName].lookup(host.Parent()) {
		// The host is one label below its domain.
		d, ok := st.Domain(id)
		if !ok || d.VerifiedAt == 0 || d.Mode == zone.ModeDelegated && !d.ownsZone() {
			continue
		}
		used, isCustomers := d.WorkingHostFor(PurposeTracking)
		if isCustomers && used == host.Host() && (first == nil || d.VerifiedAt < first.VerifiedAt) {
			first = d
		}
	}
	return first, first != nil
}

// isTrackingCertAssured reports whether the tracking host of d, a verified domain, is allowed a
// certificate at the Unix time now. It reports false if finding out would take too long.
func (st State) isTrackingCertAssured(d *Domain, now int64) bool {
	count := 0
	for range st.indexes[indexOnceVerifiedByName].scan(cmp.Or(d.RegisteredDomain, d.Name).SortKey(), "") {
		if count++; count > maxTrackingHostScanPerMessage {
			return false
		}
	}
	return count <= maxWeeklyCertsPerRegisteredDomain || st.TrackingCertAllowedAt(d) <= now
}

// TrackingCertAllowedAt returns the time, in Unix seconds, from which web servers may obtain a
// certificate for the tracking host of d, a verified domain.
func (st State) TrackingCertAllowedAt(d *Domain) int64 {
	// Domains that are scheduled for deletion count too, because they have had their certificates.
	var times []int64
	remaining := maxTrackingHostScan
	for id := range st.indexes[indexOnceVerifiedByName].scan(cmp.Or(d.RegisteredDomain, d.Name).SortKey(), "") {
		r, _ := st.domains.Get(id.tableKey())
		at := r.verifiedAt()
		if at == 0 {
			continue // it must be verified again
		}
		if cmp.Or(cmp.Compare(at, d.VerifiedAt), compareIDs(id, d.ID)) < 0 {
			times = append(times, at)
		}
		if remaining--; remaining == 0 {
			break
		}
	}
	slices.Sort(times)
	times = append(times, d.VerifiedAt)
	for i := maxWeeklyCertsPerRegisteredDomain; i < len(times); i++ {
		times[i] = max(times[i], times[i-maxWeeklyCertsPerRegisteredDomain]+certRateLimitPeriod)
	}
	return times[len(times)-1]
}
