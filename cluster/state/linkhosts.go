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
	weeklyLinkHosts = 50
	linkHostWeek    = 7 * 24 * 3600 // seconds
	// maxLinkHosts bounds the proven domains below one registered domain that are counted, which takes some milliseconds.
	maxLinkHosts = 20_000
)

// LinkHost is the domain whose host for links a name is, if the customer's DNS proved the domain once, and still has the
// record of the host. In a delegated zone this record is the delegation. A domain that was removed has no such host.
func (m State) DomainOfTrackingHost(host zone.Name) (*Domain, bool) {
	t := m.tables()
	for _, id := range t.indexes[byName].at(host.Parent()) { // the host has one label more than the domain
		d, ok := t.find(id)
		if !ok || d.State == DomainDeleting || d.VerifiedAt == 0 || d.Mode == zone.ModeDelegated && !d.owns() {
			continue
		}
		if used, customers := d.EffectiveHost(PurposeTracking); customers && used == host.Host() {
			return d, true
		}
	}
	return nil, false
}

// CertificateFrom is from when on web servers get a certificate for the link host of a domain that was proven.
func (m State) CertificateAllowedAt(d *Domain) int64 {
	t, below := m.tables(), d.RegisteredDomain
	if below == "" {
		below = d.Name
	}
	var proven []int64 // also removed ones, as long as they are here: they had their certificates
	prefix, left := below.SortKey(), maxLinkHosts
	t.indexes[byName].Ascend(prefix, func(pair string, _ struct{}) bool {
		if !strings.HasPrefix(pair, prefix) {
			return false
		}
		id := idIn(pair)
		r, ok := t.domains.Get(id.key())
		if !ok {
			return true
		}
		at := r.provenAt()
		if at == 0 {
			return true // claims must not hide the domains behind them
		}
		if at < d.VerifiedAt || at == d.VerifiedAt && id.key() < d.ID.key() {
			proven = append(proven, at)
		}
		left--
		return left > 0
	})
	slices.Sort(proven)
	proven = append(proven, d.VerifiedAt)
	for i := weeklyLinkHosts; i < len(proven); i++ {
		proven[i] = max(proven[i], proven[i-weeklyLinkHosts]+linkHostWeek)
	}
	return proven[len(proven)-1]
}
