package state

import (
	"strings"

	"authd/cluster/state/apply"
	"authd/cluster/state/health"
	"authd/zone"
)

// Ownership of names is decided when a command is applied, because concurrent requests are ordered
// only there. A verified delegated domain owns its name and all names below it.

// takeOverZone prepares d, a newly verified delegated domain, to serve its zone. It returns the
// domains that served the zone until now, which the caller must unverify, and raises the serial of
// d past theirs.
func (w *writer) takeOverZone(d *Domain) (displaced []*Domain) {
	if !d.ownsZone() {
		return nil
	}
	for _, other := range w.domainsNamed(d.Name) {
		if other.ID == d.ID || other.Mode != zone.ModeDelegated || other.VerifiedAt == 0 {
			continue
		}
		displaced = append(displaced, other)
		if newSerial, oldSerial := w.delegatedZoneSerial(d), w.delegatedZoneSerial(other); int32(oldSerial-newSerial) >= 0 {
			d.Serial += oldSerial - newSerial + 1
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
// The list is not limited, because the other tenant could then add zones faster than they are
// superseded. Each was added by a command that cost as much as superseding it does.
func (t *tables) zonesDisplacedBy(d *Domain) (list []*Domain, ok bool) {
	for n := range d.Name.Parent().Suffixes() {
		other := t.domainOwningZone(n)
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
	prefix := d.Name.SortKey()
	for from := prefix + subtreeSep; ; {
		below := t.indexes[indexByOwnedZone].firstFrom(from, prefix)
		if len(below) == 0 {
			return list, true
		}
		other, _ := t.findDomain(below[0])
		from = other.Name.SortKey() + subtreeSep
		if other.Tenant == d.Tenant {
			from = indexKeyAfterSubtree(other.Name)
			continue
		}
		list = append(list, other)
	}
}

// unverifyOtherTenantsInZone removes the verification of other tenants' domains inside the zone of
// d, except for those that own a zone themselves.
//
// It is called when a tenant gets the zone, or when the zone's records are removed. Such domains
// were verified by records that no longer exist, but authd would keep serving a lost zone, and
// would let a domain in CNAME mode sign for three more days. A DNS check can verify them again.
func (w *writer) unverifyOtherTenantsInZone(d *Domain) {
	var list []*Domain
	prefix := d.Name.SortKey()
	w.indexes[indexByName].Ascend(prefix, func(key string, _ struct{}) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		r, _ := w.domains.Get(idAtEndOfKey(key).tableKey())
		if head := r.decodeBasicFields(); head.ID == d.ID || head.Tenant == d.Tenant || r.verifiedAt() == 0 {
			return true
		}
		other := w.decodeDomain(r)
		if other.Mode == zone.ModeDelegated && (other.ownsZone() || other.Name == d.Name) {
			// These are handled by zonesDisplacedBy and takeOverZone.
			return true
		}
		list = append(list, other)
		return true
	})
	w.unverifyDomains(list)
}

// acceptsProof reports whether the records of d verify it at the Unix time now.
func (t *tables) acceptsProof(d *Domain, now int64) bool {
	if d.Mode == zone.ModeDelegated {
		_, ok := t.zonesDisplacedBy(d)
		return ok
	}
	return now >= t.proofCountsAt(d)
}

// proofCountsAt returns the Unix time until which a check of d may see compromised records that
// were removed from another tenant's zone around it, or 0.
func (t *tables) proofCountsAt(d *Domain) int64 {
	owner := t.domainOwningEnclosingZone(d.Name)
	if owner == nil || owner.Tenant == d.Tenant {
		return 0
	}
	return owner.LeakCachedUntil
}

// checkZoneOwnershipConflict rejects d if another tenant owns a zone at, above or below its name,
// so that every subtree has one owner. If owner is not nil, it is the current owner of the name
// itself, which is about to be displaced and is ignored.
//
// The search below d skips the subtree of each zone that it finds, where the invariant already
// holds. Its cost is thus bounded by the tenant's own zones directly below d. Tenants see the
// rejection, so it names the conflicting domain but not its tenant.
func (t *tables) checkZoneOwnershipConflict(d *Domain, owner *Domain) *apply.Rejection {
	if other := t.domainOwningEnclosingZone(d.Name); other != nil && other.Tenant != d.Tenant && (owner == nil || other.ID != owner.ID) {
		return domainConflict([]ID{other.ID}, "domain", "%s is within %s, which another tenant has verified (domain %s)", apply.QuoteName(d.Name), apply.QuoteName(other.Name), other.ID)
	}
	if owner != nil {
		// The displaced owner hides the zones above it, so search again from the parent.
		if other := t.domainOwningEnclosingZone(d.Name.Parent()); other != nil && other.Tenant != d.Tenant {
			return domainConflict([]ID{other.ID}, "domain", "%s is within %s, which another tenant has verified (domain %s)", apply.QuoteName(d.Name), apply.QuoteName(other.Name), other.ID)
		}
	}
	prefix := d.Name.SortKey()
	for from := prefix + subtreeSep; ; {
		below := t.indexes[indexByOwnedZone].firstFrom(from, prefix)
		if len(below) == 0 {
			return nil
		}
		r, _ := t.domains.Get(below[0].tableKey())
		other := r.decodeBasicFields()
		if other.Tenant != d.Tenant {
			return domainConflict([]ID{other.ID}, "domain", "%s is a parent of %s, which another tenant has verified (domain %s)", apply.QuoteName(d.Name), apply.QuoteName(other.Name), other.ID)
		}
		from = indexKeyAfterSubtree(other.Name)
	}
}

// ownsZone reports whether d is the verified owner of a delegated zone. A domain that is scheduled
// for deletion stays the owner until it is deleted or the parent delegates to another domain. A
// lost domain owns nothing.
func (d *Domain) ownsZone() bool {
	return d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 && d.State != DomainLost
}

// domainOwningZone returns the domain that owns the zone n, or nil.
func (t *tables) domainOwningZone(n zone.Name) *Domain {
	owner := t.findDomains(t.indexes[indexByOwnedZone].lookup(n))
	if len(owner) == 0 {
		return nil
	}
	return owner[0]
}

// domainOwningEnclosingZone returns the domain that owns the closest zone at or above n, or nil.
func (t *tables) domainOwningEnclosingZone(n zone.Name) *Domain {
	for n := range n.Suffixes() {
		if d := t.domainOwningZone(n); d != nil {
			return d
		}
	}
	return nil
}

// delegatedZoneSerial returns the SOA serial of the delegated zone of d.
func (t *tables) delegatedZoneSerial(d *Domain) uint32 {
	pool, _ := t.platformConfig.Pool(d.Pool)
	return d.Serial + pool.Serial
}

// unverifyDomains calls unverifyDomain for each domain. The events omit the actor, because the
// domains may belong to other tenants.
func (w *writer) unverifyDomains(displaced []*Domain) {
	w.withoutActor(func() {
		for _, other := range displaced {
			w.unverifyDomain(other)
		}
	})
}

// unverifyDomain removes the verification of a domain to which DNS no longer points, and stops
// serving its zone if it is delegated. Unless it is scheduled for deletion, the domain is lost
// until a DNS check verifies it again.
func (w *writer) unverifyDomain(old *Domain) {
	d := old.clone()
	d.VerifiedAt, d.SigningScopeLabelCount = 0, 0
	if d.State != DomainDeleting {
		d.State = DomainLost
	}
	env := w.healthEnv(d, w.time)
	var check health.Check
	for _, item := range env.Items {
		_, isFromName := item.Subject.FromIndex()
		if _, isPresent := d.health.Present(item.Subject); isPresent && !isFromName {
			check.Findings = append(check.Findings, health.Finding{
				Subject: item.Subject,
				Result:  health.Bad,
				Advice:  health.Advice{Code: health.CodeRecordMissing},
				TTL:     zone.TTLNS,
			})
		}
	}
	d.health.Record(&check, env)
	w.storeDomain(old, d)
}
