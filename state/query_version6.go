package state

import "authd/zone/dnsdata"

// AllNodesHideAcceptedOffer reports whether every node knows the tip with which a DNS check notes
// that a customer has added the offered DMARC record. A node that supports only storage version 6
// would show the customer its bare code.
func (st State) AllNodesHideAcceptedOffer() bool { return st.storageVersion() >= 7 }

// version6PlatformSigner applies the rule of storage versions before 7, by which a domain of the
// platform's own tenants signs for the names below it without listing them. It returns such a
// domain in s for from, or nil. The domain must be the nearest one above the name, so that it never
// signs in place of a customer's. Version 7 uses wildcards instead; see
// [writer.version6ListWildcards].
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
