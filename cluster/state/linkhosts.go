package state

import (
	"slices"
	"strings"

	"authd/zone"
)

// Web servers get certificates for customers' link hosts, because visitors come there. A CA limits how many it issues for
// one registered domain in a week, and how many orders one account makes, which is the platform's. So somebody with a
// thousand names below one domain could use up what all customers share.
//
// The pace follows from when domains were first verified. So all nodes say the same, a restart forgets nothing, and a
// host that may have a certificate keeps it.

const (
	// weeklyLinkHosts is how many new link hosts below one registered domain get certificates in a week: as many as Let's
	// Encrypt issues.
	maxCertsPerWeek     = 50
	certRateLimitPeriod = 7 * 24 * 3600 // seconds
	// maxLinkHosts bounds the proven domains below one registered domain that are counted, which takes some milliseconds.
	maxTrackingHostScan = 20_000
)

// LinkHost is the domain whose host for links a name is, if the customer's DNS proved the domain once, and still has the
// record of the host. In a delegated zone this record is the delegation. A domain that was removed has no such host.
func (st State) DomainOfTrackingHost(host zone.Name) (*Domain, bool) {
	t := st.tables()
	for _, id := range t.indexes[byName].lookup(host.Parent()) { // the host has one label more than the domain
		d, ok := t.find(id)
		if !ok || d.State == DomainDeleting || d.VerifiedAt == 0 || d.Mode == zone.ModeDelegated && !d.ownsZone() {
			continue
		}
		if used, isCustomers := d.EffectiveHost(PurposeTracking); isCustomers && used == host.Host() {
			return d, true
		}
	}
	return nil, false
}

// CertificateFrom is from when on web servers get a certificate for the link host of a domain that was proven.
func (st State) CertificateAllowedAt(d *Domain) int64 {
	t, registered := st.tables(), d.RegisteredDomain
	if registered == "" {
		registered = d.Name
	}
	var times []int64 // also removed ones, as long as they are here: they had their certificates
	prefix, remaining := registered.SortKey(), maxTrackingHostScan
	t.indexes[byName].Ascend(prefix, func(key string, _ struct{}) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		id := idAtEndOfKey(key)
		r, ok := t.domains.Get(id.key())
		if !ok {
			return true
		}
		at := r.verifiedAt()
		if at == 0 {
			return true // claims must not hide the domains behind them
		}
		if at < d.VerifiedAt || at == d.VerifiedAt && id.key() < d.ID.key() {
			times = append(times, at)
		}
		remaining--
		return remaining > 0
	})
	slices.Sort(times)
	times = append(times, d.VerifiedAt)
	for i := maxCertsPerWeek; i < len(times); i++ {
		times[i] = max(times[i], times[i-maxCertsPerWeek]+certRateLimitPeriod)
	}
	return times[len(times)-1]
}
