package state

import (
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Ownership of names is decided where commands are applied, because only there do simultaneous
// requests have an order. A delegated domain that is verified owns its name and all names below it.

// takeZone gives a delegated domain that is verified now its zone, and returns the domains that answered
// the zone until now: disown them. The zone goes on with other answers, so its serial must not fall.
func (w *writer) takeOverZone(d *Domain) (displaced []*Domain) {
	if !d.ownsZone() {
		return nil
	}
	for _, other := range w.domainsNamed(d.Name) {
		if other.ID == d.ID || other.Mode != zone.ModeDelegated || other.VerifiedAt == 0 {
			continue
		}
		displaced = append(displaced, other)
		if newSerial, oldSerial := w.zoneSerial(d), w.zoneSerial(other); int32(oldSerial-newSerial) >= 0 {
			d.Serial += oldSerial - newSerial + 1
		}
	}
	return displaced
}

// overruled are the zones of other tenants that end because a DNS check has found a domain's delegation.
//
// The zone above delegates the domain's name. So no delegation of a name below it is in DNS any more, and authd itself
// would be the only one to answer for it. A zone of a name above ends if its own delegation is gone, or if it is
// leaving: else its tenant would block the name for as long as it likes.
//
// One command ends all of them. If it ended only some, their tenant could add new ones faster.
// Each was added by a command of its own, which cost as much as ending it does.
func (w domainRules) supersededZones(d *Domain) (list []*Domain, r *apply.Rejection) {
	for n := d.Name.Parent(); n != zone.Root; n = n.Parent() {
		other := w.ownerOf(n)
		if other == nil {
			continue
		}
		if other.Tenant == d.Tenant {
			break // nobody else's is above it
		}
		if other.State != DomainDeleting && other.hasOwnershipProof() {
			return nil, w.checkOwnership(d, w.ownerOf(d.Name))
		}
		list = append(list, other)
	}
	prefix := d.Name.SortKey()
	for from := prefix + subtreeSep; ; {
		below := w.indexes[byOwnedZone].firstFrom(from, prefix)
		if len(below) == 0 {
			return list, nil
		}
		other, _ := w.find(below[0])
		if from = other.Name.SortKey() + subtreeSep; other.Tenant == d.Tenant {
			from = afterSubtree(other.Name)
			continue
		}
		list = append(list, other)
	}
}

// disownForeign takes the proof from the domains of other tenants that lie in the zone of d. It
// leaves alone those that own a zone.
//
// It is called when a tenant gets the zone, or when the zone's records end. Such a domain was proven
// by records that no longer exist. Yet authd would go on serving it, if it is a lost zone, or let
// its tenant send for three days, if it is in CNAME mode. A DNS check can prove it again.
func (w *writer) unverifyForeignDomains(d *Domain) {
	var list []*Domain
	prefix := d.Name.SortKey()
	w.indexes[byName].Ascend(prefix, func(key string, _ struct{}) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		r, _ := w.domains.Get(idAtEndOfKey(key).key())
		if head := r.decodeHead(); head.ID == d.ID || head.Tenant == d.Tenant || r.verifiedAt() == 0 {
			return true
		}
		other := w.decodeDomain(r)
		if other.Mode == zone.ModeDelegated && (other.ownsZone() || other.Name == d.Name) { // See overruled and takeZone.
			return true
		}
		list = append(list, other)
		return true
	})
	w.unverifyAll(list)
}

// checkFreshProof rejects the proof of a CNAME domain inside another tenant's zone while records
// that ended in that zone may be cached. The DNS check may have started before they ended.
func (w domainRules) checkProofNotCached(d *Domain) *apply.Rejection {
	owner := w.ownerAbove(d.Name)
	if owner == nil || owner.Tenant == d.Tenant {
		return nil
	}
	if until := owner.Ring().DroppedCachedUntil; w.time < until {
		return apply.TooEarly("domain", until, "%s cannot be verified yet, because compromised records were removed from its DNS zone", apply.QuoteName(d.Name))
	}
	return nil
}

// checkOwnership keeps one owner over every subtree: no other tenant may own a
// name above or below. owner is the present owner of the name itself, where it
// is about to lose it; otherwise an owner there is in the way too.
//
// Above, it looks at each label. Below, it looks at the owned names in turn and
// at each one's own subtree not at all, because the same rule held there; so the
// cost is bounded by the zones that the same tenant has proven directly below.
// Tenants read what it says, so it names no other: an admin finds it by the domain.
func (t *tables) checkOwnership(d *Domain, owner *Domain) *apply.Rejection {
	if other := t.ownerAbove(d.Name); other != nil && other.Tenant != d.Tenant && (owner == nil || other.ID != owner.ID) {
		return domainConflict([]ID{other.ID}, "domain", "%s lies within %s, which another tenant has proven: domain %s", apply.QuoteName(d.Name), apply.QuoteName(other.Name), other.ID)
	}
	if owner != nil {
		// It hides what is above it: look from the parent on.
		if other := t.ownerAbove(d.Name.Parent()); other != nil && other.Tenant != d.Tenant {
			return domainConflict([]ID{other.ID}, "domain", "%s lies within %s, which another tenant has proven: domain %s", apply.QuoteName(d.Name), apply.QuoteName(other.Name), other.ID)
		}
	}
	prefix := d.Name.SortKey()
	for from := prefix + subtreeSep; ; {
		below := t.indexes[byOwnedZone].firstFrom(from, prefix)
		if len(below) == 0 {
			return nil
		}
		r, _ := t.domains.Get(below[0].key())
		other := r.decodeHead()
		if other.Tenant != d.Tenant {
			return domainConflict([]ID{other.ID}, "domain", "%s lies above %s, which another tenant has proven: domain %s", apply.QuoteName(d.Name), apply.QuoteName(other.Name), other.ID)
		}
		from = afterSubtree(other.Name)
	}
}

// owns says whether the domain is the proven owner of its name. A leaving domain stays the owner
// until it is gone, or until the parent zone delegates to another. A lost one is in nobody's way.
func (d *Domain) ownsZone() bool {
	return d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 && d.State != DomainLost
}

// ownerOf is the proven domain with exactly a name.
func (t *tables) ownerOf(n zone.Name) *Domain {
	owner := t.findAll(t.indexes[byOwnedZone].lookup(n))
	if len(owner) == 0 {
		return nil
	}
	return owner[0]
}

// ownerAbove is the nearest proven domain with a name or one above it.
func (t *tables) ownerAbove(n zone.Name) *Domain {
	for ; n != zone.Root; n = n.Parent() {
		if d := t.ownerOf(n); d != nil {
			return d
		}
	}
	return nil
}

// zoneSerial is what the SOA of a delegated zone says.
func (t *tables) zoneSerial(d *Domain) uint32 {
	pool, _ := t.platformConfig.Pool(d.Pool)
	return d.Serial + pool.Serial
}

// disownAll is disown for domains that are perhaps other tenants'.
func (w *writer) unverifyAll(displaced []*Domain) {
	w.withoutActor(func() {
		for _, other := range displaced {
			w.unverify(other)
		}
	})
}

// disown takes the proof from a domain to which DNS no longer leads, and with it the zone of a
// delegated domain. The domain is lost until a DNS check proves it again, unless it is leaving.
func (w *writer) unverify(old *Domain) {
	d := *old
	d.VerifiedAt, d.ScopeLabels = 0, 0
	d.Observed = []ObservedRecord{{Status: StatusWrong, CacheTTL: zone.TTLNS, Since: w.time}}
	if d.State != DomainDeleting {
		d.State = DomainLost
	}
	if d.Mode == zone.ModeCNAME { // Its targets are served whether or not it is proven.
		d.Observed = slices.Repeat([]ObservedRecord{{Status: StatusMissing, CacheTTL: zone.TTLNS, Since: w.time}}, d.ObservedCount())
	} else {
		bumpSerial(&d)
		answers, err := w.renderWithKeys(&d)
		if err != nil {
			panic("domain " + d.ID.String() + " does not render without its zone: " + err.Error() + ": this is a defect: stop this node and report it")
		}
		d.Answers = answers
	}
	ring := d.Ring()
	w.updatePastedCounts(old, &d, old.Ring(), ring)
	w.updateRotationCounts(old.Ring(), ring)
	w.scheduleAndStore(old, &d, ring)
	switch old.State {
	case DomainLost: // its own DNS check was first, and told of it
	case DomainDeleting:
		w.emitDomainEvent("domain.dns_changed", &d) // somebody removed it, and expects to lose the name
	default:
		w.emitDomainEvent("domain.lost", &d)
	}
}
