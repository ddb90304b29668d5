package dnscheck

import (
	"cmp"
	"context"
	"slices"

	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
	"authd/zone/dnsdata"
)

// confirmDelegation corrects the records of a domain whose NS records may have come from its own
// zone. authd and its secondaries give that answer however a query reached them, so it counts only
// if the customer's closest delegation at or above the name has an ID of the tenant.
func (c *checker) confirmDelegation(ctx context.Context) error {
	mayBeFromOwnZone := func(v dnsprobe.ServerView) bool {
		return v.Authoritative && slices.ContainsFunc(v.Records, c.isOwnNS)
	}
	if !slices.ContainsFunc(c.views(c.domain.Name, dnsdata.TypeNS), mayBeFromOwnZone) {
		return nil
	}
	servers, err := c.findDelegation(ctx)
	if err != nil {
		return err
	}
	actual := classification{status: statusMissing}
	for _, id := range c.st.DomainIDsInNSNames(servers) {
		d, ok := c.st.Domain(id)
		if !ok {
			continue
		}
		if d.Tenant == c.domain.Tenant {
			return nil
		}
		actual = classification{status: statusWrong, misconfig: misconfigOtherDomain, pointsToDomainID: id}
	}
	for i, r := range c.records {
		// A record that has already failed keeps its diagnosis, unless another tenant has the name.
		if r.works() || actual.misconfig == misconfigOtherDomain {
			c.records[i].classification = actual
		}
	}
	return nil
}

// findDelegation calls closestDelegation for the domain. A full check starts each query at the
// registered domain's servers, so it first walks down from there to find a better start.
func (c *checker) findDelegation(ctx context.Context) ([]dnsdata.Name, error) {
	d := c.domain
	if c.serversPerZone != 0 || d.RegisteredDomain == "" {
		return c.closestDelegation(ctx, d.Name)
	}
	atDomain := c.views(d.Name, dnsdata.TypeNS)
	showsAuthdsZone := func(v dnsprobe.ServerView) bool {
		return v.Authoritative && c.hasDomainID(v.Records[0].TargetName)
	}
	isSkippedReferral := func(v dnsprobe.ServerView) bool {
		answeredBelow := func(w dnsprobe.ServerView) bool { return w.Authoritative && w.Server == v.Server }
		return !v.Authoritative && len(v.Records) > 0 && slices.ContainsFunc(atDomain, answeredBelow)
	}
	for _, n := range slices.Backward(slices.Collect(d.Name.Parent().SuffixesBelow(d.RegisteredDomain))) {
		mayDelegateBelow := func(v dnsprobe.ServerView) bool {
			deniedFromAbove := func(w dnsprobe.ServerView) bool { return w.Server == v.Server && n.Parent().In(w.Apex) }
			return !showsAuthdsZone(v) && !slices.ContainsFunc(atDomain, deniedFromAbove)
		}
		q := zone.Question{Name: n, Type: dnsdata.TypeNS}
		err := c.trace(ctx, 0, q)
		switch t := c.traces[q]; {
		case err != nil:
			return nil, err
		case slices.ContainsFunc(t.Views, showsAuthdsZone) && !slices.ContainsFunc(t.Views, mayDelegateBelow):
			// No server can show a closer delegation, and a tenant can nest zones to use up the queries.
			return c.closestDelegation(ctx, n)
		case slices.ContainsFunc(t.Views, isSkippedReferral):
			// A secondary hosts the zone above the subzone n, and has answered in place of its servers.
			if ctx, err = c.prober.StartAtTLD(ctx, c.requester(), n); err != nil {
				return nil, errNoResponse
			}
			c = newChecker(c.prober, c.st, d) // without those answers
			c.traces[q] = t
		}
	}
	return c.closestDelegation(ctx, d.Name)
}

// closestDelegation returns the targets of the customer's closest NS records at or above name.
// It returns errNoResponse if the customer's servers leave that open.
func (c *checker) closestDelegation(ctx context.Context, name dnsdata.Name) ([]dnsdata.Name, error) {
	var servers []dnsdata.Name
	for n := name; len(servers) == 0 && n.NumLabels() > 1; n = n.Parent() {
		q := zone.Question{Name: n, Type: dnsdata.TypeNS}
		if err := c.trace(ctx, c.serversPerZone, q); err != nil {
			return nil, err
		}
		t := c.traces[q]
		// authd refuses the names between a purged zone and its inner ones, which is no outage.
		if len(t.Views) == 0 && c.isCustomersZone(ctx, t.Zone) {
			return nil, errNoResponse
		}
		for _, v := range t.Views {
			if v.Authoritative {
				if err := c.trace(ctx, c.serversPerZone, zone.Question{Name: n, Type: dnsdata.TypeDS}); err != nil {
					return nil, err
				}
				if !c.isInCustomersZone(ctx, t, v.Server) {
					continue
				}
			}
			for _, rr := range v.Records {
				servers = append(servers, rr.TargetName)
			}
		}
	}
	return servers, nil
}

// isInCustomersZone reports whether server, which gave an authoritative answer in the trace ns, has
// that name in a zone of the customer's. A server that hosts both sides of a delegation never shows
// the parent's NS records, but it does answer for DS from the parent (RFC 4035, section 3.1.4.1).
// The caller must have traced that question too.
func (c *checker) isInCustomersZone(ctx context.Context, ns dnsprobe.Trace, server string) bool {
	ds := c.traces[zone.Question{Name: ns.Question.Name, Type: dnsdata.TypeDS}]
	if len(ds.Views) == 0 {
		// Some providers fail for DS, which must not stop mail. But either query may have been
		// referred out of the customer's zone.
		return c.isCustomersZone(ctx, ns.Zone) && c.isCustomersZone(ctx, ds.Zone)
	}
	answeredNS := func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(ns.Views, func(w dnsprobe.ServerView) bool { return w.Server == v.Server })
	}
	// A quick check picks a server for each query, and a referral leads to the servers of a subzone.
	hasOtherServers := !slices.ContainsFunc(ds.Views, answeredNS)
	return slices.ContainsFunc(ds.Views, func(v dnsprobe.ServerView) bool {
		isRelevant := v.Server == server || hasOtherServers
		exists := v.Outcome == dnsprobe.OutcomeNoData || v.Outcome == dnsprobe.OutcomeRecords ||
			v.Outcome == dnsprobe.OutcomeNXDomain && c.isReferredAt(ctx, ns.Question.Name)
		isAuthds := c.hasDomainID(v.Primary) ||
			v.Apex == ns.Question.Name && !c.isReferredAt(ctx, v.Apex) // a secondary may rewrite the MNAME
		return isRelevant && exists && len(v.Aliases) == 0 && !isAuthds
	})
}

// isReferredAt reports whether the servers above name refer queries to a zone there. That disproves
// a provider's faulty answer for DS. A secondary would answer from its copy of the zone instead.
func (c *checker) isReferredAt(ctx context.Context, name dnsdata.Name) bool {
	q := zone.Question{Name: childName(name, "_domainkey"), Type: dnsdata.TypeSOA} // some refer only below the cut
	r := dnsprobe.TraceRequest{Questions: []zone.Question{q}, ServersPerZone: c.serversPerZone, ZoneHint: name.Parent()}
	return c.traceUnresolvedQuestions(ctx, r) == nil && c.traces[q].ReferredTo == name
}

// isCustomersZone reports whether the zone at apex is neither one of authd's nor a lame delegation.
// If its SOA record is unavailable, only the registered domain and the zones above it count. An
// empty apex stands for the registered domain.
func (c *checker) isCustomersZone(ctx context.Context, apex dnsdata.Name) bool {
	apex = cmp.Or(apex, c.domain.RegisteredDomain)
	if soa, _ := c.lookup(ctx, zone.Question{Name: apex, Type: dnsdata.TypeSOA}); len(soa) > 0 {
		return !c.hasDomainID(soa[0].TargetName)
	}
	return c.domain.RegisteredDomain.In(apex)
}

// hasDomainID reports whether server is the name that a delegated domain has for one of authd's
// name servers. The SOA record of each delegated zone has such a name.
func (c *checker) hasDomainID(server dnsdata.Name) bool {
	return len(c.st.DomainIDsInNSNames([]dnsdata.Name{server})) > 0
}
