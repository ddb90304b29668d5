package state

import "authd/zone/dnsdata"

// AllNodesHideAcceptedOffer reports whether every node knows the tip with which a DNS check notes
// that a customer has added the offered DMARC record. A node that supports only storage version 6
// would show the customer its bare code.
func (st State) AllNodesHideAcceptedOffer() bool { return st.storageVersion() >= 7 }

// version6PlatformSigner returns the platform's domain in s that signs for an unlisted name before
// storage version 7, or nil. It must be the nearest domain above the name, so that it never stands
// in for a customer's. The raise replaces this rule by wildcards; see [writer.version6ListWildcards].
func (v Sending) version6PlatformSigner(from dnsdata.Name, s DomainFilter) (best *Domain) {
	if !v.st.version6SignsUnlistedNames() || len(v.listings(from)) > 0 {
		return nil
	}
	var nearest []ID
	for n := range from.Suffixes() {
		if nearest = v.st.indexes[indexOnceVerifiedByName].lookup(n); len(nearest) > 0 {
			break
		}
	}
	for _, d := range v.candidates(nearest, s) {
		isUsable := v.CanSign(d) && v.st.isPlatformTenant(d.Tenant)
		if isUsable && (best == nil || d.isBetterSigner(best, from)) {
			best = d
		}
	}
	return best
}
