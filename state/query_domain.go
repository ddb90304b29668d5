package state

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These questions concern the setup of a domain, its records and its DMARC reports.

// SlotOf returns the slot to which the key record r belongs, and reports whether there is one.
func (d *Domain) SlotOf(r CustomerRecord) (keys.Slot, bool) {
	for i := range d.Rings {
		for j, s := range d.Rings[i].Slots {
			if d.keySubject(&d.Rings[i], j) == r.Subject {
				return s, true
			}
		}
	}
	return keys.Slot{}, false
}

// IsKeyCopy reports whether a TXT record with the given key, found in place of the record r, counts
// as a pasted key of d. It does if it is the present key of r's slot, or a former key that a check
// has seen there before.
func (d *Domain) IsKeyCopy(r CustomerRecord, key health.KeyHash) bool {
	s, _ := d.SlotOf(r)
	return key != 0 && (key == health.HashKey(s.Key.Payload) || key == d.health.CopyAt(r.Subject))
}

// OfferedDMARCTarget returns the name to which a customer without a DMARC record can point a CNAME,
// or "" if no policy is offered. The name is specific to d, so that it can later get its own policy
// without another change by the customer. If an admin chose the domain's DMARC target, it returns
// the name of the policy that all domains share instead.
func (st State) OfferedDMARCTarget(d *Domain) dnsdata.Name {
	shared, _ := st.PlatformConfig().SharedDMARCPolicy()
	if own := d.dmarcTarget().Name; shared != "" && strings.Contains(own.Host(), d.ID.String()) {
		return own
	}
	return shared
}

// WorkingHostFor returns a name that resolves to the records of the bounce host or the link host of
// d, as p selects. If the customer's record was found, that is the customer's own name, and
// isCustomers is true. Otherwise it is the target in the platform zone, or "" for a delegated
// domain. To learn whether new mail may use the host, call [Sending.Route] instead.
func (d *Domain) WorkingHostFor(p RecordPurpose) (host string, isCustomers bool) {
	subject, name, target := health.Bounce, d.ReturnPathDomain, d.Targets.Bounce
	if p == PurposeTracking {
		subject, name, target = health.Tracking, d.TrackingDomain, d.Targets.Tracking
	}
	hasDelegation := d.Mode == zone.ModeDelegated && d.health.HasProof()
	if d.health.CountsAsWorking(subject) || hasDelegation {
		return name().Host(), true
	}
	if d.Mode == zone.ModeCNAME {
		return target.Name.Host(), false
	}
	return "", false
}

// RivalAtHost returns another domain than d that already uses the name n, as its own name or as its
// bounce or link host, or nil. A check needs this if it finds the pool's MX or address records at n
// in place of a CNAME. Those are the same for all domains of a pool, so they do not show for which
// domain the customer added them.
func (st State) RivalAtHost(d *Domain, n dnsdata.Name) *Domain {
	for _, other := range st.provenDomainsAtOrJustAbove(n) {
		isDelegated := other.Mode == zone.ModeDelegated
		holdsNames := isDelegated || other.State == DomainVerified
		if other.ID == d.ID || !holdsNames {
			continue
		}
		bounce, _ := other.WorkingHostFor(PurposeBounce)
		tracking, _ := other.WorkingHostFor(PurposeTracking)
		// A host of d must not take MAIL FROM from a domain of that name, but it may be an alias for it.
		hasName := other.Name == n && (isDelegated || n.Parent() == d.Name)
		if hasName || bounce == n.Host() || tracking == n.Host() {
			return other
		}
	}
	return nil
}

// IsFixedHost reports whether s is the bounce or link host of d, and [ChooseHosts] cannot rename
// it, because delivered mail may depend on its name.
func (st State) IsFixedHost(d *Domain, s health.Subject) bool {
	i := slices.Index(hostSubjects[:], s)
	return i >= 0 && !d.isHostUnused(i)
}

// CopiedHostCount returns the number of domains in a pool for which [Domain.HasCopiedHost] is true.
// It decodes none of them.
func (st State) CopiedHostCount(pool string, s health.Subject) (n int) {
	for range st.indexes[indexByCopiedHost].scan(copiedHostPrefix(pool, s), "") {
		n++
	}
	return n
}

// DomainOfTarget returns the domain that owns n, a name in a platform zone that authd generated for
// it or that an admin chose as its target.
func (st State) DomainOfTarget(n dnsdata.Name) (*Domain, bool) {
	if holders := st.indexes[indexByBoundTarget].lookup(n); len(holders) > 0 {
		return st.Domain(holders[0])
	}
	if id, ok := FindIDInName(n); ok {
		return st.Domain(id)
	}
	return nil, false
}

// FindIDInName returns the first label of n that is a valid domain ID.
func FindIDInName(n dnsdata.Name) (ID, bool) {
	for n := range n.Suffixes() {
		if len(n.FirstLabel()) != IDTextLength {
			continue // a name from a query may have 127 labels, and each error allocates
		}
		if id, err := ParseID(n.FirstLabel()); err == nil {
			return id, true
		}
	}
	return ID{}, false
}

// DomainIDsInNSNames returns the distinct domain IDs in those name server names that have the form
// ID.nsN.<platform zone>.
func (st State) DomainIDsInNSNames(ns []dnsdata.Name) []ID {
	var ids []ID
	for _, n := range ns {
		id, err := ParseID(n.FirstLabel())
		if err != nil || slices.Contains(ids, id) {
			continue
		}
		if _, isPlatformZone := st.PlatformConfig().ZoneByApex(n.Parent().Parent()); isPlatformZone {
			ids = append(ids, id)
		}
	}
	return ids
}

// ServedRRsets returns all RRsets that are served for d, including those from its pool.
func (st State) ServedRRsets(d *Domain) []dnsdata.RRset {
	pool, ok := st.platformConfig.Pool(d.Pool)
	if !ok {
		return nil // d belongs to another state
	}
	var zones []*zone.Platform
	for p := range st.platformConfig.AllZones() {
		zones = append(zones, p.Answers())
	}
	return zone.ServedRRsets(d.Answers, pool.Answers(), zones)
}

// SetupLinkEnd returns when a link to the setup page of d that expires at the given Unix time stops
// working. That is earlier if d is deleted first.
func (d *Domain) SetupLinkEnd(expiresAt int64) int64 {
	return min(expiresAt, cmp.Or(d.DeleteAt, expiresAt))
}

// AvailableModes returns the modes that a customer can choose for d, including its current one.
func (st State) AvailableModes(d *Domain) []zone.Mode {
	modes := make([]zone.Mode, 0, 2)
	for _, mode := range [...]zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		change := Entry{ActorKind: ActorSetupLink, Command: ChangeMode{d.ID, mode}}
		_, results, _ := st.Apply(st.Index()+1, []Entry{change})
		isAccepted := results[0].Rejection == nil
		if mode == d.Mode || (isAccepted && st.CheckNestingInMode(d, mode) == nil) {
			modes = append(modes, mode)
		}
	}
	return modes
}

// CheckNestingInMode calls [State.CheckNesting] for the domain into which a [ChangeMode] turns d.
func (st State) CheckNestingInMode(d *Domain, mode zone.Mode) *apply.Rejection {
	name, r := platform.DomainToSetUpFor(d.Name, d.RegisteredDomain, mode)
	if r != nil {
		return r
	}
	return st.CheckNesting(d.Tenant, name, mode)
}

// CheckNesting validates a new delegated domain that may be inside a zone of the same tenant. Such
// a domain is verified at once, without a check, so it is rejected unless the customer still
// delegates the outer zone. It is also rejected if it would hide the outer zone's bounce host, link
// host or an extra record, because authd answers from the closest zone.
//
// The API calls this function, and the state machine does not, so an admin's import is exempt.
func (st State) CheckNesting(tenant string, name dnsdata.Name, mode zone.Mode) *apply.Rejection {
	above := st.domainOwningEnclosingZone(name)
	if mode != zone.ModeDelegated || above == nil || above.Tenant != tenant || above.Name == name {
		return nil
	}
	// The checks of an inner zone notice later than those of an outer one that the delegation is gone.
	for outer := above; outer != nil; outer = st.domainOwningEnclosingZone(outer.Name.Parent()) {
		if outer.State == DomainVerified && !outer.health.HasProof() {
			return domainConflict(outer.ID, "domain",
				"%s is within %s, whose delegation is not confirmed: verify that domain, and repair it if necessary",
				apply.QuoteName(name), apply.QuoteName(outer.Name))
		}
	}
	if name == above.ReturnPathDomain() || name == above.TrackingDomain() {
		return domainConflict(above.ID, "domain", "%s is the bounce or link host of %s: choose another name",
			apply.QuoteName(name), apply.QuoteName(above.Name))
	}
	for _, set := range above.Records {
		isBelowCut := set.Type == dnsdata.TypeNS && name.In(set.Owner)
		if set.Owner.In(name) || isBelowCut {
			return domainConflict(above.ID, "domain",
				"%s would hide the extra record at %s: choose another name, or have the operator delete that record",
				apply.QuoteName(name), apply.QuoteName(set.Owner))
		}
	}
	return nil
}

// ZonesReachedThrough returns the names of up to limit verified zones inside that of d which resolvers
// reach only through the delegation of d. All belong to its tenant.
func (st State) ZonesReachedThrough(d *Domain, limit int) (names []dnsdata.Name) {
	above := st.domainOwningEnclosingZone(d.Name.Parent())
	isReachedFromAbove := above != nil && above.health.HasProof()
	if !d.ownsZone() || isReachedFromAbove {
		return nil
	}
	for id := range st.indexes[indexByOwnedZone].scan(d.Name.SortKey(), "") {
		if len(names) == limit {
			break
		}
		if below, _ := st.domains.basicFields(id); id != d.ID && below.State == DomainVerified {
			names = append(names, below.Name)
		}
	}
	return names
}

// HasCountedDMARCReport reports whether all domains in c have already counted the report.
func (st State) HasCountedDMARCReport(c *RecordDMARCReport) bool {
	return !slices.ContainsFunc(c.Domains, func(reported DMARCReportDomain) bool {
		d, ok := st.Domain(reported.Domain)
		if !ok {
			return false
		}
		totals := d.DMARCTotals
		return totals.markReportSeen(c, st.Time())
	})
}

// KeyWithFailingMail returns the active key of d whose mail fails at a large receiver, and whether
// the failure began with that key. If no mail fails, ok is false.
func (st State) KeyWithFailingMail(d *Domain) (key keys.Slot, isNew, ok bool) {
	key, ok = d.keyWithFailingMail()
	if !ok || d.DMARCTotals.LastFailingDay < startOfDay(st.Time())-mailFailureTTL {
		return keys.Slot{}, false, false
	}
	return key, d.DMARCTotals.FailingKeyIsNew, true
}

// DomainsWithFailingMail iterates over the domains whose mail fails in order of ID, starting at
// from. It includes failures that have expired; [State.KeyWithFailingMail] filters those out.
func (st State) DomainsWithFailingMail(from ID) iter.Seq[*Domain] {
	return st.indexedDomains(indexByFailingMail, failingMailPrefixByID, from.tableKey())
}

// CountDomainsWithFailingMail returns the number of domains whose mail fails, up to limit. It
// counts either the failures that began with a new key, or the others.
func (st State) CountDomainsWithFailingMail(isNew bool, limit int) (n int) {
	kind := failingMailPrefixOldKey
	if isNew {
		kind = failingMailPrefixNewKey
	}
	from := failingIndexPrefix("", max(0, startOfDay(st.Time())-mailFailureTTL))
	for range st.indexes[indexByFailingMail].scan(kind, from) {
		if n == limit {
			break
		}
		n++
	}
	return n
}
