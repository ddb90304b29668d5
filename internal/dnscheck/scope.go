package dnscheck

import (
	"cmp"
	"context"
	"slices"

	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file finds a domain's signing scope: the highest name that it may sign for.
//
// The domain news.eu.shop.example may want to send from shop.example. But its records show only the
// consent of the person who edits their zone. If they are in the zone shop.example, that is the
// scope. If eu.shop.example is a separate zone, it may have another owner, so the scope ends there.
// The scope also ends at the Organizational Domain, according to both the public suffix list and
// the DNS Tree Walk of RFC 9989.
//
// The owner of eu.shop.example decides which queries in that zone fail, and must gain nothing by
// that. So only complete evidence sets the first scope or widens it, but any evidence narrows it
// (TestChildZoneCannotKeepParentsName).

// findHighestSignableName sets c.signingScope to the highest name that the domain may sign for,
// such as shop.example for send.shop.example. If the evidence is incomplete, and does not call for
// a lower name than the stored one, it leaves the field empty, and the stored name remains.
func (c *checker) findHighestSignableName(ctx context.Context) {
	d := c.domain
	// Choose the key or NS record whose zone decides, in this order:
	//
	//  1. One that shows ownership, and is not from a wildcard. Only this can grant a name above
	//     the domain's own.
	//  2. One that was found, if only through a wildcard or at some of the servers.
	//  3. For a verified domain, even a missing or unanswered one. Otherwise the owner of a new
	//     child zone could keep the old scope by hiding the records from authd.
	i := slices.IndexFunc(c.records, func(r record) bool { return c.showsOwnership(r) && !r.fromWildcard })
	if i < 0 {
		i = slices.IndexFunc(c.records, func(r record) bool {
			return r.Subject.IsKeyOrNSRecord() && r.status == statusFound
		})
	}
	if i < 0 && d.State == state.DomainVerified {
		i = slices.IndexFunc(c.records, func(r record) bool { return r.Subject.IsKeyOrNSRecord() })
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
			// The search may have missed a cut, but the record's own query may have revealed it.
			cuts = append(cuts, c.traces[r.question()].Zone)
		}
		orgDomain := c.organizationalDomain(ctx)
		isComplete = isComplete && err == nil && orgDomain != ""
		// The lowest limit wins.
		for _, limit := range append(cuts, orgDomain) {
			if limit != "" && limit.In(top) {
				top = limit
			}
		}
	}
	if !d.Name.In(top) {
		// The record is in a zone below the domain, such as one for _domainkey.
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
