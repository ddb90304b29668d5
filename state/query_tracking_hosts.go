package state

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"

	"authd/zone"
	"authd/zone/dnsdata"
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
	// because anyone can make a web server ask for a certificate.
	maxTrackingHostScan = 20_000
)

// DomainOfTrackingHost returns the domain whose tracking host is host. The domain must have been
// verified, and the customer's DNS must still have the host's CNAME or the delegation. A deleted
// domain counts until it is purged, because the links in its mail still resolve. Of several domains,
// it returns the first to be allowed a certificate.
func (st State) DomainOfTrackingHost(host dnsdata.Name) (*Domain, bool) {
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

// TrackingCertAllowedAt returns the time, in Unix seconds, from which web servers may obtain a
// certificate for the tracking host of d, a verified domain. Domains that were verified later affect
// neither the result nor its cost.
func (st State) TrackingCertAllowedAt(d *Domain) int64 {
	return st.trackingCertTime(d, math.MaxInt64)
}

// trackingCertTime is like [State.TrackingCertAllowedAt], but if the result is after horizon, it may
// return any time after horizon. It reads no further than the first host that must wait so long, so
// a tenant cannot make each of its messages expensive by verifying many names.
func (st State) trackingCertTime(d *Domain, horizon int64) int64 {
	// Hosts take turns at the week's slots. Domains that are scheduled for deletion count too, because
	// they have had their certificates.
	var freeAt [maxWeeklyCertsPerRegisteredDomain]int64
	count := 0
	prefix := string(d.appendCertQuotaKey(nil))
	own := string(binary.BigEndian.AppendUint64([]byte(prefix), uint64(d.VerifiedAt))) + string(d.ID[:])
	st.indexes[indexByVerification].Ascend(prefix, func(key string, _ struct{}) bool {
		if key >= own {
			return false
		}
		verifiedAt := int64(binary.BigEndian.Uint64([]byte(key[len(prefix):])))
		slot := &freeAt[count%len(freeAt)]
		*slot = max(*slot, verifiedAt) + certRateLimitPeriod
		count++
		return count < maxTrackingHostScan && freeAt[count%len(freeAt)] <= horizon
	})
	return max(d.VerifiedAt, freeAt[count%len(freeAt)])
}

// appendCertQuotaKey appends a hash of the registered domain of d, which takes less memory than the
// name. Domains whose hashes collide merely share a quota.
func (d *Domain) appendCertQuotaKey(b []byte) []byte {
	sum := sha256.Sum256([]byte(cmp.Or(d.RegisteredDomain, d.Name)))
	return append(b, sum[:8]...)
}
