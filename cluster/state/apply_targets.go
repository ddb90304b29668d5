package state

import (
	"cmp"
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// assignNameServers chooses the NS names of a delegated domain, which never change afterward. There
// is one for each name server, distributed over the platform zones, which ideally are under
// different TLDs.
func (w *writer) assignNameServers(d *Domain, c AddDomain) *apply.Rejection {
	zones := w.platformConfig.ZonesForCustomers()
	servers := slices.Collect(w.platformConfig.NameServers())
	if len(servers) == 0 || len(zones) == 0 {
		return apply.Conflict("domain", "a delegated domain needs a name server and a platform zone: add them first")
	}
	id := d.ID.label()
	for i, s := range servers {
		p := w.zoneOfExistingTarget(c, s.Label)
		if p == nil && len(c.RecoveredTargets) > 1 {
			continue // the name server is newer than the customer's records
		}
		p = cmp.Or(p, zones[i%len(zones)])
		n, err := id.generatedName(p.Apex, s.Label)
		if err != nil {
			return apply.Invalid("domain", "%v", err)
		}
		d.Servers = append(d.Servers, zone.ServerName{Name: n, Platform: p.Number, Server: s.Label})
		if len(d.Servers) == maxCustomerNSRecords {
			break
		}
	}
	if len(d.Servers) == 0 {
		return apply.Conflict("existing_target_names",
			"the customer's records point to name servers that do not exist in this cluster: add them first")
	}
	return nil
}

// zoneOfExistingTarget returns the platform zone in which the name generated from c.ID and labels
// is one of c.RecoveredTargets, or nil.
func (w *writer) zoneOfExistingTarget(c AddDomain, labels ...string) *platform.Zone {
	if len(c.RecoveredTargets) == 0 {
		return nil
	}
	id := c.ID.label()
	for p := range w.platformConfig.AllZones() {
		if n, err := id.generatedName(p.Apex, labels...); err == nil && slices.Contains(c.RecoveredTargets, n) {
			return p
		}
	}
	return nil
}

// assignCNAMETargets chooses the names of a domain in CNAME mode: the owners of the customer's
// CNAME records, and their targets in the platform zones. An admin may bind existing names as
// targets.
//
// Slots 1 and 3 and the bounce host are in the first platform zone, and slot 2 and the tracking
// host in the second. If one zone stops resolving, signing can switch to the other.
func (w *writer) assignCNAMETargets(d *Domain, c AddDomain) *apply.Rejection {
	zones := w.platformConfig.ZonesForCustomers()
	if len(zones) == 0 {
		return apply.Conflict("domain", "a domain in CNAME mode needs a platform zone: add one first")
	}
	b := c.BoundTargets
	slots := platform.DefaultSlotCount
	for _, list := range []struct {
		field string
		count int
	}{{"cname_targets.dkim", len(b.Keys)}, {"cname_labels.dkim", len(c.CustomerNames.DKIMSelectors)}} {
		if list.count == 0 {
			continue
		}
		slots = list.count / len(d.Rings)
		if slots*len(d.Rings) != list.count || slots != 2 && slots != platform.DefaultSlotCount {
			return apply.Invalid(list.field, "got %s, but 2 or 3 are required per key algorithm, and the pool uses %s",
				apply.Pluralize(list.count, "name"), apply.Pluralize(len(d.Rings), "algorithm"))
		}
	}
	if n := len(c.CustomerNames.DKIMSelectors); n > 0 && len(b.Keys) > 0 && n != len(b.Keys) {
		return apply.Invalid("cname_labels.dkim",
			"the number of selectors (%d) must match the number of DKIM targets (%d)", n, len(b.Keys))
	}
	var r *apply.Rejection
	d.CustomerNames, r = w.chooseCustomerNames(d, c, slots)
	if r != nil {
		return r
	}
	var taken []zone.Name
	id := d.ID.label()
	assign := func(field string, bound zone.Name, nth int, labels ...string) (zone.Target, *apply.Rejection) {
		if bound == "" {
			p := cmp.Or(w.zoneOfExistingTarget(c, labels...), zones[nth%min(len(zones), 2)])
			n, err := id.generatedName(p.Apex, labels...)
			if err != nil {
				return zone.Target{}, apply.Invalid("domain", "%v", err)
			}
			return zone.Target{Name: n, Platform: p.Number}, nil
		}
		p, r := w.checkBindable(field, bound)
		if r != nil {
			return zone.Target{}, r
		}
		if slices.Contains(taken, bound) {
			return zone.Target{}, apply.Invalid(field, "%s is listed twice", apply.QuoteName(bound))
		}
		taken = append(taken, bound)
		return zone.Target{Name: bound, Platform: p.Number}, nil
	}
	for i := range slots * len(d.Rings) {
		var bound zone.Name
		if len(b.Keys) > 0 {
			bound = b.Keys[i]
		}
		t, r := assign(apply.IndexedFieldName("cname_targets.dkim", i), bound, i%slots, d.slotLabelAt(i),
			platform.DKIMSubtreeLabel)
		if r != nil {
			return r
		}
		d.Targets.Keys = append(d.Targets.Keys, t)
	}
	d.Targets.Bounce, r = assign("cname_targets.bounce", b.Bounce, 0, platform.BounceSubtreeLabel)
	if r != nil {
		return r
	}
	d.Targets.Tracking, r = assign("cname_targets.tracking", b.Tracking, 1, platform.TrackingSubtreeLabel)
	if r != nil {
		return r
	}
	d.Targets.DMARC, r = assign("cname_targets.dmarc", b.DMARC, 0, platform.DMARCSubtreeLabel)
	return r
}

// checkBindable verifies that an admin may bind n to a domain as a target, and returns the platform
// zone that contains it.
func (w *writer) checkBindable(field string, n zone.Name) (*platform.Zone, *apply.Rejection) {
	if !apply.IsCanonicalName(n) {
		return nil, apply.Invalid(field, "%s is not a domain name", apply.Quote(string(n)))
	}
	p := w.platformConfig.EnclosingZone(n)
	if p == nil || p.Apex == n {
		return nil, apply.Invalid(field, "%s is not below a platform zone", apply.QuoteName(n))
	}
	if !platform.IsBindableAsTarget(n, p.Apex) {
		return nil, apply.Invalid(field,
			"%s is managed by authd, which reserves ns1 to ns99, dkim, bounce, click, dmarc, "+
				"spf and the names below spf", apply.QuoteName(n))
	}
	serial, _ := zone.SerialName(p.Apex)
	reports := w.settings().DMARCReportHost
	isForReports := reports != "" && n.In(reports)
	if n == serial || isForReports || slices.ContainsFunc(platform.SetupAndAPIHosts(p.Apex), n.In) {
		return nil, apply.Conflict(field,
			"%s is reserved for authd's own records: choose another name", apply.QuoteName(n))
	}
	if s := w.platformConfig.SecondaryOwningName(n, p.Apex); s != nil {
		return nil, apply.Conflict(field, "%s belongs to the secondary %s", apply.QuoteName(n), s.Name)
	}
	for rest := range n.SuffixesBelow(p.Apex) {
		// A label that looks like an ID would be mistaken for a generated name.
		if w.IsDomainID(rest.FirstLabel()) || rest.FirstLabel() == "*" {
			return nil, apply.Invalid(field,
				"%s cannot be a CNAME target: it must not contain a wildcard or a label that looks like a "+
					"domain ID (%d base32 characters)", apply.QuoteName(n), IDTextLength)
		}
	}
	if holders := w.indexes[indexByBoundTarget].lookup(n); holders != nil {
		return nil, domainConflict(holders[0], field,
			"%s is a CNAME target of domain %s", apply.QuoteName(n), holders[0])
	}
	if w.WasBound(n) {
		return nil, apply.Conflict(field,
			"%s was a CNAME target of a deleted domain and cannot be reused", apply.QuoteName(n))
	}
	for i := range p.Records {
		s := &p.Records[i]
		if s.Owner == n {
			return nil, apply.Conflict(field,
				"%s has %s records in the platform zone: delete them first, "+
					"or omit this target if other customers' CNAMEs also point there", apply.QuoteName(n), s.Type)
		}
		if s.Type == zone.TypeNS && n.In(s.Owner) {
			return nil, apply.Conflict(field,
				"%s is below the delegation (%s records) at %s", apply.QuoteName(n), s.Type, apply.QuoteName(s.Owner))
		}
	}
	return p, nil
}
