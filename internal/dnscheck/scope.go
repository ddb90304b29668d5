package dnscheck

import (
	"cmp"
	"context"
	"slices"

	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// findHighestSignableName determines the highest name that the domain may sign for. That name must
// be in the same zone as the records that prove ownership, because only that zone's editor has
// authorized the tenant. It must also have the same Organizational Domain, according to both the
// public suffix list and the DNS Tree Walk of RFC 9989.
//
// Only a complete answer widens the scope, but any evidence narrows it: the holder of a child zone
// decides which queries fail.
func (c *checker) findHighestSignableName(ctx context.Context) {
	d := c.domain
	i := slices.IndexFunc(c.records, func(r record) bool { return c.showsOwnership(r) && !r.fromWildcard })
	if i < 0 {
		i = slices.IndexFunc(c.records, func(r record) bool {
			return r.Subject.LeadsToKey() && r.status == statusFound
		})
	}
	if i < 0 && d.State == state.DomainVerified {
		i = slices.IndexFunc(c.records, func(r record) bool { return r.Subject.LeadsToKey() })
	}
	if i < 0 {
		return
	}
	r := c.records[i]
	isComplete := c.showsOwnership(r)
	top := cmp.Or(d.RegisteredDomain, d.Name)
	if r.fromWildcard && r.status == statusFound {
		top = d.Name // the record was not created for this domain, so it grants no rights above it
	}
	if top != d.Name {
		cuts, err := c.prober.ZoneCuts(ctx, c.requester(), r.Owner, top)
		if d.Mode == zone.ModeDelegated { // the delegation itself is a record in the parent zone
			cuts = slices.DeleteFunc(cuts, func(cut dnsdata.Name) bool { return cut == d.Name })
		}
		if err != nil {
			cuts = append(cuts, c.traces[r.question()].Zone)
		}
		orgDomain := c.organizationalDomain(ctx)
		isComplete = isComplete && err == nil && orgDomain != ""
		for _, limit := range append(cuts, orgDomain) {
			if limit != "" && limit.In(top) {
				top = limit
			}
		}
	}
	if !d.Name.In(top) {
		top = d.Name
	}
	isNarrower := d.SigningScopeLabelCount != 0 && top.NumLabels() > int(d.SigningScopeLabelCount)
	if isComplete || isNarrower {
		c.signingScope = top
	}
}

// organizationalDomain returns the Organizational Domain found by the DNS Tree Walk (RFC 9989,
// section 4.10), or "" if a query went unanswered. If no name has a DMARC Policy Record, the public
// suffix list decides.
func (c *checker) organizationalDomain(ctx context.Context) dnsdata.Name {
	policy, err := c.discoverCustomerDMARC(ctx)
	switch {
	case err != nil:
		return ""
	case policy.Domain == "":
		return c.domain.RegisteredDomain
	}
	return parseNameOrEmpty(policy.OrgDomain)
}
