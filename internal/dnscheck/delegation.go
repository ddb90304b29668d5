package dnscheck

import (
	"cmp"
	"context"
	"slices"

	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file tells a customer's NS records from authd's own.
//
// A customer delegates send.shop.example by adding NS records to shop.example. Their targets, such
// as ID.ns1.p-dns.test, contain the domain's ID, which shows the customer's consent. A check asks
// for them, and normally gets a referral, which it can believe. But authd's zone send.shop.example
// has the same NS records, even after the customer has deleted theirs. If we took those for the
// customer's, a former tenant could go on sending.
//
// They come as an authoritative answer, but we cannot reject all such answers. Three working
// arrangements give them too:
//
//   - A secondary, which copies authd's zones, also hosts shop.example. It answers from the copy.
//   - The domain in.send.shop.example is nested in send.shop.example. The customer adds no records
//     for it, because the outer delegation already leads to authd.
//   - A faulty DNS provider answers with the customer's NS records, instead of referring.
//
// The invariant: an authoritative answer counts only if the customer's closest NS records, at or
// above the domain's name, contain the ID of an existing domain of the same tenant. A deleted
// domain exists until it is purged.
//
// To learn whose NS records an answer has, we ask for DS at the same name. A server with both zones
// answers that from the parent (RFC 4035, section 3.1.4.1). The reply shows whether the name exists
// there, and its SOA record shows whose zone that is: authd's have an ID in the MNAME.
//
// For example, take in.send.shop.example. authd answers for its NS records. The reply for DS has
// authd's SOA record, so we ignore them, and go up one label. For send.shop.example, the customer's
// servers give a referral. The ID in that referral decides, as in rows 6 to 8:
//
//	    Domain   Host of shop.example  Its records at send         Verdict
//	 1  send     a secondary           NS with the tenant's ID     counts
//	 2  send     a secondary           none: NXDOMAIN for DS       missing
//	 3  send     a secondary           other NS records, or TXT    counts, wrongly
//	 4  send     faulty: fails for DS  NS with the tenant's ID     counts
//	 5  send     faulty: lies for DS   NS with the tenant's ID     counts
//	 6  in.send  an ordinary provider  NS with the tenant's ID     counts, even beside other IDs
//	 7  in.send  an ordinary provider  NS with another tenant's    wrong
//	 8  in.send  an ordinary provider  NS to authd, without an ID  missing
//
// Once confirmed, "missing" and "wrong" both end approval of the domain's mail. The domain is lost
// at once for "wrong", and after three days for "missing". Row 3 is a known limit: the name exists,
// and no query reveals the parent's records there. A wildcard or a record below the name has the
// same effect, and so has a server that never denies the name. The guarantees therefore tell
// operators to keep customers' zones off such secondaries.
//
// TestApprovalFollowsCustomersNSRecords runs all rows but 3 against real servers. Quicker tests are
// TestSecondaryMayHostCustomersZone (1, 2), TestUnansweredDSQueryDoesNotStopMail (4) and
// TestInnerZoneIsLostWithItsDelegation (6 to 8).
//
// These designs failed:
//
//   - Recognizing authd and its secondaries by name and address let a former tenant keep sending. A
//     customer can lead queries to them under any name and address.
//   - Refusing nested domains breaks documented recipes, such as a second domain for marketing.
//   - Taking a failed DS query for a missing record stops good mail (row 4).
//   - Asking only at authd's outermost zone let one lost query stop good mail. It also missed
//     another tenant below a purged domain.
//
// The code reads traces. c.trace asks a question once, and keeps the result in c.traces. A trace
// has at least one view for each server that gave a usable answer. Silence is not an error: it
// gives a trace without views. So do SERVFAIL and running out of queries. These fields matter:
//
//   - A trace's Zone contains or delegates the name. ReferredTo is the last zone to which all
//     answering servers referred the query. Either may be "".
//   - A view is Authoritative if its Records are an answer, and not a referral. It then has at
//     least one record. Unlike the AA bit, the field is false for a negative answer.
//   - A view's Apex and Primary are the owner and MNAME of a negative answer's SOA record, or "".

// confirmDelegation makes sure that the NS records which the check has found are the customer's.
// authd's own zone for the domain has the same records, even after the customer has deleted theirs.
// So if they came in an authoritative answer, the customer's closest delegation must have the ID of
// one of the tenant's domains. If it does not, confirmDelegation marks c.records, which are already
// classified, as missing or wrong. If silent servers stop the search, it returns errNoResponse, and
// [Check] reports silence instead.
func (c *checker) confirmDelegation(ctx context.Context) error {
	mayBeFromAuthdsZone := func(v dnsprobe.ServerView) bool {
		return v.Authoritative && slices.ContainsFunc(v.Records, c.isAssignedNS)
	}
	if !slices.ContainsFunc(c.views(c.domain.Name, dnsdata.TypeNS), mayBeFromAuthdsZone) {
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

// findDelegation returns the result of [checker.closestDelegation] for the domain. It only chooses
// at which name that upward search starts, and which servers it asks.
//
// A full check starts each query at the servers of the registered domain, shop.example. So
// findDelegation first walks down the names strictly between that and the domain. At each name n:
//
//   - If a server has authd's zone at n, and none can show a closer delegation, the search starts
//     at n. For c.b.a.send.shop.example, with authd's zones at each name from send down, n is
//     a.send if the query for send gets the customer's referral. This saves the queries for b,
//     whose answers could only be authd's.
//   - If a server refers to n, but skipped that referral when it answered for the domain, the walk
//     goes on with the servers of n. Only they have the customer's records.
//
// Otherwise the search starts at the domain, as it does in all cases of the table at the top of
// this file, and in every quick check (serversPerZone != 0).
//
// The walk and the search both cost queries for each label. They stay within the check's budget
// only because the API limits new names to ten labels (maxNameLabels).
func (c *checker) findDelegation(ctx context.Context) ([]dnsdata.Name, error) {
	d := c.domain
	if c.serversPerZone != 0 || d.RegisteredDomain == "" {
		return c.closestDelegation(ctx, d.Name)
	}
	// atDomain holds the answers in doubt, and is not refreshed when the loop replaces c. In the
	// closures, v is a server's view of n, and w is a view of the domain.
	atDomain := c.views(d.Name, dnsdata.TypeNS)
	showsAuthdsZone := func(v dnsprobe.ServerView) bool {
		return v.Authoritative && c.hasDomainID(v.Records[0].TargetName)
	}
	isSkippedReferral := func(v dnsprobe.ServerView) bool {
		answeredBelow := func(w dnsprobe.ServerView) bool { return w.Authoritative && w.Server == v.Server }
		return !v.Authoritative && len(v.Records) > 0 && slices.ContainsFunc(atDomain, answeredBelow)
	}
	for _, n := range slices.Backward(slices.Collect(d.Name.Parent().SuffixesBelow(d.RegisteredDomain))) {
		// A server may know a delegation of the customer's between n and the domain, which would be
		// closer (TestLaggingServerDoesNotHideInnerDelegation). That is ruled out if it has authd's
		// zone at n, or if its negative answer for the domain came from a zone above n.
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
			// The zone at n is authd's, and no server can show a closer delegation, so skip the
			// names below n. Otherwise a former tenant could nest zones until the check runs out of
			// queries, and keep the deepest (TestDeepNestingCostsNoMoreQueries).
			return c.closestDelegation(ctx, n)
		case slices.ContainsFunc(t.Views, isSkippedReferral):
			// A server refers to n, but has itself answered for the domain below n. Suppose that a
			// secondary hosts shop.example, and that n is branch.shop.example, hosted elsewhere.
			// For send.branch.shop.example, the secondary answers from its copy of authd's zone.
			// Only the servers of n have the customer's records. The new ctx starts further queries
			// there, and the new c forgets the cached answers. The caller sees neither change.
			if ctx, err = c.prober.StartAtTLD(ctx, c.requester(), n); err != nil {
				return nil, errNoResponse
			}
			c = newChecker(c.prober, c.st, d)
			c.traces[q] = t
		}
	}
	return c.closestDelegation(ctx, d.Name)
}

// closestDelegation returns the targets of the customer's closest NS records at or above name, or
// nil if there are none. It believes every referral, but an authoritative answer only if the name
// is in a zone of the customer's. It joins the targets from all servers, without a vote. So the
// delegation is confirmed if even one server lists the tenant's ID. If none does, and one lists
// another tenant's ID, the delegation is wrong.
func (c *checker) closestDelegation(ctx context.Context, name dnsdata.Name) ([]dnsdata.Name, error) {
	var servers []dnsdata.Name
	for n := name; len(servers) == 0 && n.NumLabels() > 1; n = n.Parent() {
		q := zone.Question{Name: n, Type: dnsdata.TypeNS}
		if err := c.trace(ctx, c.serversPerZone, q); err != nil {
			return nil, err
		}
		t := c.traces[q]
		// If the customer's servers are silent, we cannot tell, and report that instead of a
		// missing record (TestSilenceAboveInnerZoneOnlyWarns). Other silence is no outage, so the
		// search goes on: authd itself refuses the names between a purged zone and its inner ones.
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
// that name in a zone of the customer's. If so, its NS records count as the customer's. The reply
// for DS at the same name decides: it must show that the name exists, in a zone other than authd's.
// Without a usable reply, the zones in which the two queries ended decide. Accepting too much lets
// a former tenant send, and accepting too little stops good mail. The rows below refer to the table
// at the top of this file.
//
//	Reply for DS                          Typical server              Result
//	NODATA, with the SOA of shop.example  secondary (rows 1, 3)       true
//	NODATA, with an SOA of authd's        authd (rows 6 to 8)         false
//	NXDOMAIN, or an SOA at the name       secondary (as in row 2)     false
//	the same, but it refers names below   faulty provider (row 5)     true
//	silence or SERVFAIL from all servers  faulty provider (row 4)     true in the customer's zone
//
// The caller must have traced DS. Here, isCustomersZone and isReferredAt may send more queries. To
// handle another provider's fault, add it to faultyProviders in the tests, and its exception here.
func (c *checker) isInCustomersZone(ctx context.Context, ns dnsprobe.Trace, server string) bool {
	ds := c.traces[zone.Question{Name: ns.Question.Name, Type: dnsdata.TypeDS}]
	if len(ds.Views) == 0 {
		// Some providers fail for DS, which must not stop mail (row 4). But either query may have
		// been referred to authd, so both must have ended in a zone of the customer's.
		return c.isCustomersZone(ctx, ns.Zone) && c.isCustomersZone(ctx, ds.Zone)
	}
	answeredNS := func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(ns.Views, func(w dnsprobe.ServerView) bool { return w.Server == v.Server })
	}
	// Normally, only the same server's reply for DS is relevant. But the two queries may have no
	// server in common: a quick check picks one for each query, and the DS query alone may be
	// referred to a subzone. Then any server's reply will do.
	hasOtherServers := !slices.ContainsFunc(ds.Views, answeredNS)
	return slices.ContainsFunc(ds.Views, func(v dnsprobe.ServerView) bool {
		isRelevant := v.Server == server || hasOtherServers
		// NXDOMAIN means that the customer has removed the name (row 2). But some providers give it
		// for a name that they do delegate (row 5).
		exists := v.Outcome == dnsprobe.OutcomeNoData || v.Outcome == dnsprobe.OutcomeRecords ||
			(v.Outcome == dnsprobe.OutcomeNXDomain && c.isReferredAt(ctx, ns.Question.Name))
		// An ID in the MNAME marks authd's zone, but a secondary may replace it
		// (TestSecondaryMayRewriteMNAME). An SOA record at the name itself also shows that the
		// reply is not the parent's, unless a provider has invented that record (row 5).
		isAuthds := c.hasDomainID(v.Primary) ||
			(v.Apex == ns.Question.Name && !c.isReferredAt(ctx, v.Apex))
		return isRelevant && exists && len(v.Aliases) == 0 && !isAuthds // a CNAME is no delegation
	})
}

// isReferredAt reports whether the servers above name refer queries to a zone there. That tells a
// faulty provider from a secondary, which would answer from its copy of the zone instead. All
// servers that answer must refer, or one could vouch for another's copy
// (TestReferralDoesNotVouchForAnotherServer).
//
// One lost packet is harmless, because the prober retries. But if no server above name answers, the
// result is false, and a faulty provider's delegation can look missing. Applications are then told
// to stop sending if a later check confirms it, or at once if a user requested the check.
func (c *checker) isReferredAt(ctx context.Context, name dnsdata.Name) bool {
	// Some providers refer only for names below the delegation, which is all that receivers need.
	q := zone.Question{Name: childName(name, "_domainkey"), Type: dnsdata.TypeSOA}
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
