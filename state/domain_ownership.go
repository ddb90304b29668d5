package state

import (
	"slices"

	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file decides which tenant gets a delegated zone. Any tenant can add send.shop.example, but
// authd can serve only one zone of that name. A verified delegated domain therefore owns its name
// and all names below it: no other tenant can own a zone there. A domain in CNAME mode owns no
// zone, and can be verified inside another tenant's.
//
// Ownership follows the customer's DNS. Suppose that tenant A owns send.shop.example, and a check
// finds the NS records of a domain of tenant B:
//
//   - If that has the same name or one above it, B wins at once. A's verified domains at or below
//     B's name become lost, and authd stops serving their zones.
//   - If it is news.send.shop.example, it stays pending while A's delegation exists. Once that is
//     gone, or A's domain is scheduled for deletion, B wins here too.
//
// A delegated domain that is verified without a check, as by an import, has no such evidence. It is
// rejected if it overlaps a zone that another tenant owns.
//
// All this is decided when a command is applied, because concurrent requests are ordered only
// there.

// unverifyDisproved is called when a check has found the delegation of d. The customer's DNS then
// no longer leads to the following three sets of other domains, so it removes their verification:
//
//  1. Zones that other tenants own above or below d.
//  2. Other tenants' domains at or below d's name that are in neither set 1 nor 3, such as
//     news.send.shop.example in CNAME mode, if d is send.shop.example.
//  3. Delegated domains with d's name, even its own tenant's.
//
// The caller must have set d.VerifiedAt, because takeOverZone needs it to raise the serial of d
// past those of set 3. The sets exclude d, so the caller may be in the middle of editing it.
// editDomain cannot reject d afterward, because a check changes no settings.
func (w *writer) unverifyDisproved(d *Domain) {
	aboveOrBelow, _ := w.zonesDisplacedBy(d) // acceptsProof has checked the second result
	w.unverifyDomains(aboveOrBelow)
	w.unverifyOtherTenantsInZone(d)
	sameName := w.takeOverZone(d)
	w.unverifyDomains(sameName)
}

// takeOverZone prepares d, a newly verified delegated domain, to serve its zone. It returns the
// domains that served the zone until now, which the caller must unverify, and raises the serial of
// d past theirs.
func (w *writer) takeOverZone(d *Domain) (displaced []*Domain) {
	if !d.ownsZone() {
		return nil
	}
	for _, other := range w.OnceVerifiedDomainsNamed(d.Name) {
		if other.ID == d.ID || other.Mode != zone.ModeDelegated || other.VerifiedAt == 0 {
			continue
		}
		displaced = append(displaced, other)
		// A secondary that has the former zone transfers the new one only if its serial is later.
		// Serials wrap around (RFC 1982).
		if behind := w.delegatedZoneSerial(other) - w.delegatedZoneSerial(d); int32(behind) >= 0 {
			d.Serial += behind + 1
		}
	}
	return displaced
}

// zonesDisplacedBy returns the zones of other tenants that lose their verification because a DNS
// check found the delegation of d.
//
// Zones below d are superseded, because the parent now delegates the whole subtree to d. A zone
// above d is superseded if its own delegation is gone or it is scheduled for deletion, since its
// tenant could otherwise block the name indefinitely. Any other zone above d makes ok false.
//
// The list has no limit. With one, the other tenant could add zones faster than checks supersede
// them. The work is still bounded, because adding each zone took a command that cost as much as
// superseding it does.
func (st State) zonesDisplacedBy(d *Domain) (list []*Domain, ok bool) {
	for n := range d.Name.Parent().Suffixes() {
		other := st.domainOwningZone(n)
		if other == nil {
			continue
		}
		if other.Tenant == d.Tenant {
			break // no other tenant can own a zone above this one
		}
		if other.State != DomainDeleting && other.health.HasProof() {
			return nil, false
		}
		list = append(list, other)
	}
	for top := range st.topZonesBelow(d.Name) {
		if top.Tenant != d.Tenant {
			list = append(list, st.findDomains(st.indexes[indexByOwnedZone].inSubtree(top.Name, maxDomains))...)
		}
	}
	return list, true
}

// unverifyOtherTenantsInZone removes the verification of other tenants' domains inside the zone of
// d, except for those that own a zone themselves.
//
// It is called when the tenant of d gets the zone. authd then answers for all names in it, so the
// records that verified those domains no longer exist. Without this step, authd would keep serving
// the zone of a lost domain, and a domain in CNAME mode would stay verified for three more days. A
// DNS check can verify the domains again.
func (w *writer) unverifyOtherTenantsInZone(d *Domain) {
	var list []*Domain
	for id := range w.indexes[indexOnceVerifiedByName].scan(d.Name.SortKey(), "") {
		r, _ := w.domains.Get(id.tableKey())
		if id == d.ID || r.decodeBasicFields().Tenant == d.Tenant || r.verifiedAt() == 0 {
			continue
		}
		other := w.decodeDomain(r)
		// zonesDisplacedBy and takeOverZone handle the rivals.
		isRival := other.Mode == zone.ModeDelegated && (other.ownsZone() || other.Name == d.Name)
		if !isRival {
			list = append(list, other)
		}
	}
	w.unverifyDomains(list)
}

// acceptsProof reports whether d may become verified, now that a check has found its records. It
// may not if it was never verified and too many other domains of its name have been, or if it is
// delegated and another tenant keeps a zone above it.
func (st State) acceptsProof(d *Domain) bool {
	if d.WasNeverVerified() && st.isNameFull(d.Name) {
		return false
	}
	if d.Mode != zone.ModeDelegated {
		return true
	}
	_, ok := st.zonesDisplacedBy(d)
	return ok
}

// checkZoneOwnershipConflict rejects d if another tenant owns a zone at, above or below its name,
// so that no name is in the zones of two tenants. An application may show the rejection to its
// tenant, so it names the conflicting domain but not its tenant.
func (st State) checkZoneOwnershipConflict(d *Domain) *apply.Rejection {
	conflict := func(relation string, other *Domain) *apply.Rejection {
		return domainConflict(other.ID, "domain", "%s is %s %s, which another tenant has verified (domain %s)",
			apply.QuoteName(d.Name), relation, apply.QuoteName(other.Name), other.ID)
	}
	above := st.domainOwningEnclosingZone(d.Name)
	if above != nil && above.Tenant != d.Tenant {
		return conflict("within", above)
	}
	for below := range st.topZonesBelow(d.Name) {
		if below.Tenant != d.Tenant {
			return conflict("a parent of", below)
		}
	}
	return nil
}

// ownsZone reports whether d is the verified owner of a delegated zone. A domain that is scheduled
// for deletion stays the owner until it is deleted or the parent delegates to another domain. A
// lost domain owns nothing.
func (d *Domain) ownsZone() bool {
	return d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 && d.State != DomainLost
}

// domainOwningZone returns the domain that owns the zone n, or nil.
func (st State) domainOwningZone(n dnsdata.Name) *Domain {
	owner := st.findDomains(st.indexes[indexByOwnedZone].lookup(n))
	if len(owner) == 0 {
		return nil
	}
	return owner[0]
}

// domainOwningEnclosingZone returns the domain that owns the closest zone at or above n, or nil.
func (st State) domainOwningEnclosingZone(n dnsdata.Name) *Domain {
	for n := range n.Suffixes() {
		if d := st.domainOwningZone(n); d != nil {
			return d
		}
	}
	return nil
}

// delegatedZoneSerial returns the SOA serial of the delegated zone of d.
func (st State) delegatedZoneSerial(d *Domain) uint32 {
	pool, _ := st.platformConfig.Pool(d.Pool)
	return d.Serial + pool.Serial
}

// unverifyDomains calls unverifyDomain for each domain. The events omit the actor, because the
// domains may belong to other tenants.
func (w *writer) unverifyDomains(displaced []*Domain) {
	w.withoutActor(func() {
		for _, other := range displaced {
			w.emitScopeChange(w.editDomain(other.ID, w.unverifyDomain))
		}
	})
}

// unverifyDomain removes the verification of a domain to which DNS no longer points, and stops
// serving its zone if it is delegated. Unless it is scheduled for deletion, the domain is lost
// until a DNS check verifies it again.
func (w *writer) unverifyDomain(_, d *Domain) Result {
	d.VerifiedAt, d.SigningScopeLabelCount = 0, 0
	if d.State != DomainDeleting {
		d.State = DomainLost
	}
	// Another domain's check or creation has displaced d, so d may still show its records as found.
	// We record them as missing, which needs no confirmation because d is no longer verified.
	env := w.healthEnv(d, w.time)
	var check health.Check
	for _, item := range env.Items {
		if d.health.CountsAsWorking(item.Subject) && item.Subject.IsRecord() {
			check.Findings = append(check.Findings, health.Finding{
				Subject: item.Subject,
				Result:  health.Bad,
				Advice:  health.Advice{Code: health.CodeRecordMissing},
				TTL:     zone.TTLNS,
			})
		}
	}
	d.health.Record(&check, env)
	return resultChanged
}

// Anyone can add any name from any number of accounts. So a domain whose records have never been
// found in the customer's DNS never affects or blocks other tenants' domains.

// WasNeverVerified reports whether d has never been verified, not even before it was lost or
// deleted. A domain from a backup may lack the field wasVerified, so an active or retired key also
// counts as evidence of a verification. Storing the domain then sets wasVerified.
func (d *Domain) WasNeverVerified() bool {
	return d.VerifiedAt == 0 && d.State != DomainLost && !d.wasVerified &&
		!slices.ContainsFunc(d.Rings, Ring.mayHaveMailInTransit)
}

// isNameFull reports whether so many domains with the name n have been verified that no further one
// may be.
func (st State) isNameFull(n dnsdata.Name) bool {
	return len(st.indexes[indexOnceVerifiedByName].lookup(n)) >= maxDomainsPerName
}

// withoutActor calls fn, and omits the actor, source and reason from the events that it emits. It
// is for side effects that the actor did not ask for, as on another tenant's domains.
func (w *writer) withoutActor(fn func()) {
	saved := w.entry
	w.entry.Actor = clusterActorName
	w.entry.Source = ""
	w.entry.Reason = ""
	fn()
	w.entry = saved
}

// clusterActorName is the actor of events whose real actor is withheld.
const clusterActorName = "cluster"
