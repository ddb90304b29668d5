package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A misplacement is a common way in which customers enter a correct record at the wrong name.
// Testing for one costs one or two queries.
type misplacement struct {
	// wrongName returns the name at which the record would end up, or "" if this misplacement
	// cannot affect it.
	wrongName  func(c *checker, correct dnsdata.Name) dnsdata.Name
	adviceCode string
}

var commonMisplacements = [...]misplacement{
	{(*checker).withZoneAppended, "name-has-zone-twice"},
	{
		func(_ *checker, n dnsdata.Name) dnsdata.Name { return parseNameOrEmpty(withoutUnderscore(n.Host())) },
		"name-without-underscore",
	},
	{func(c *checker, n dnsdata.Name) dnsdata.Name { return parseNameOrEmpty(c.withoutSubdomain(n)) }, "name-too-short"},
	{func(c *checker, n dnsdata.Name) dnsdata.Name {
		if short := c.withoutSubdomain(n); short != n.Host() {
			return parseNameOrEmpty(withoutUnderscore(short))
		}
		return ""
	}, "name-too-short"},
	{func(_ *checker, n dnsdata.Name) dnsdata.Name {
		if isDomainKeyName(n) {
			return "" // a DKIM name is not mistaken for a website
		}
		return childName(n, "www")
	}, "name-with-www"},
}

// withZoneAppended returns n followed by the customer's zone, as some control panels store a fully
// qualified name. It returns "" if either is unknown.
func (c *checker) withZoneAppended(n dnsdata.Name) dnsdata.Name {
	if c.zone == "" || n == "" {
		return ""
	}
	return parseNameOrEmpty(n.Host() + "." + c.zone.Host())
}

func withoutUnderscore(host string) string {
	return strings.Replace(host, "._domainkey.", ".domainkey.", 1)
}

// withoutSubdomain returns n without the labels between the record's own labels and the customer's
// zone.
func (c *checker) withoutSubdomain(n dnsdata.Name) string {
	return strings.TrimSuffix(n.Host(), c.domain.Name.Host()) + c.zone.Host()
}

// parseNameOrEmpty parses host as a domain name, or returns "" if it is invalid.
func parseNameOrEmpty(host string) dnsdata.Name {
	n, err := dnsdata.ParseName(host)
	if err != nil {
		return ""
	}
	return n
}

// findMisplacedRecords looks for correct records at wrong names. It tests every record that needs a
// fix, because a customer may make a different mistake in each.
func (c *checker) findMisplacedRecords(ctx context.Context) {
	var unfixed []*record
	for i := range c.records {
		if r := &c.records[i]; r.needsFix() && r.Value != "" {
			unfixed = append(unfixed, r)
		}
	}
	c.markMisplaced(ctx, unfixed)
}

// noteLeftoverRecords adds a tip for each misplaced record that can be deleted now that all
// records also exist at their correct names. To spare the name servers, it tests only the most
// common misplacement, and in CNAME mode stops at the first record that has no leftover.
func (c *checker) noteLeftoverRecords(ctx context.Context) {
	for i := range c.records {
		r := &c.records[i]
		if r.misplacementAdviceCode == "" && !c.existsWithZoneAppended(ctx, r) {
			if r.Purpose != state.PurposeDelegation { // NS records share one name, so the rest need no more queries
				return
			}
			continue
		}
		c.addTip("record-obsolete", "type", r.Type, "name", r.misplacedAt.Host(),
			"value", formatTargetForProvider(r.Value, c.zoneServers()))
	}
}

// existsWithZoneAppended reports whether r also exists at its name with the zone appended. It sends
// a query.
func (c *checker) existsWithZoneAppended(ctx context.Context, r *record) bool {
	moved, ok := c.withMisplacedName(r, commonMisplacements[0])
	if !ok {
		return false
	}
	c.queryAdvice(ctx, true, []zone.Question{questionFor(moved)})
	r.misplacedAt = moved.Owner
	return c.existsWithoutWildcard(moved)
}

// markMisplaced tests every misplacement for each of the records, and marks those that are
// misplaced.
func (c *checker) markMisplaced(ctx context.Context, records []*record) {
	var questions []zone.Question
	for _, r := range records {
		questions = append(questions, c.swappedNameValueQuestion(r))
		for _, s := range commonMisplacements {
			if moved, ok := c.withMisplacedName(r, s); ok {
				questions = append(questions, questionFor(moved))
			}
		}
	}
	c.queryAdvice(ctx, true, questions)
	for _, r := range records {
		if c.hasNameAndValueSwapped(r) {
			r.misplacementAdviceCode = "name-and-value-swapped"
			r.misplacedAt = c.swappedNameValueQuestion(r).Name
			continue
		}
		for _, s := range commonMisplacements {
			moved, ok := c.withMisplacedName(r, s)
			if ok && c.existsWithoutWildcard(moved) && !c.mayBelongToOtherDomain(r, moved) {
				r.misplacementAdviceCode = s.adviceCode
				r.misplacedAt = moved.Owner
				break
			}
		}
	}
}

// existsWithoutWildcard reports whether r was found at its own name instead of being synthesized
// from a wildcard.
func (c *checker) existsWithoutWildcard(r state.CustomerRecord) bool {
	result := c.classifyRecord(r)
	return result.status == statusFound && !result.fromWildcard
}

// mayBelongToOtherDomain reports whether the records at the misplaced name may serve another of the
// customer's domains, since MX and address records are the same for all domains. A name that merely
// has extra labels appended always belongs to this domain.
func (c *checker) mayBelongToOtherDomain(r *record, moved state.CustomerRecord) bool {
	isShared := r.Purpose == state.PurposeBounce || r.Purpose == state.PurposeTracking
	hasExtraLabels := strings.HasPrefix(moved.Owner.String(), r.Owner.String())
	return isShared && !hasExtraLabels && c.hasOutcome(questionFor(moved), dnsprobe.OutcomeRecords)
}

// withMisplacedName returns a copy of r at the name that s would produce, and reports whether that
// name is valid and different.
func (c *checker) withMisplacedName(r *record, s misplacement) (moved state.CustomerRecord, ok bool) {
	moved = r.CustomerRecord
	moved.Owner = s.wrongName(c, r.Owner)
	return moved, moved.Owner != "" && moved.Owner != r.Owner
}

// swappedNameValueQuestion returns the question that finds r if the customer swapped its name and
// value. The resulting name contains the domain's ID, so it cannot exist for another reason.
func (c *checker) swappedNameValueQuestion(r *record) zone.Question {
	q := zone.Question{Name: c.withZoneAppended(r.Target), Type: dnsdata.TypeCNAME}
	if r.Purpose == state.PurposeDelegation {
		q.Type = dnsdata.TypeNS
	}
	return q
}

// hasNameAndValueSwapped reports whether r was entered with its name and value swapped. Some
// control panels treat the relative name in the value as fully qualified.
func (c *checker) hasNameAndValueSwapped(r *record) bool {
	return slices.ContainsFunc(c.traces[c.swappedNameValueQuestion(r)].Views, func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(v.Records, func(rr dnsprobe.RR) bool {
			return rr.TargetName == r.Owner || rr.TargetName.Host() == c.relativeToCustomerZone(r.Owner)
		})
	})
}

// detectNSAtApex marks r as misplaced if the customer added it with an empty name. It then applies
// to the whole zone, so authd's name server is queried for a zone that it does not serve. While no
// NS record is at the correct name, one at the apex marks all of them.
func (c *checker) detectNSAtApex(r *record) {
	t := c.traces[r.question()]
	isOurs := func(server string) bool {
		return strings.HasPrefix(server, r.Target.String()+"/") ||
			len(r.assignedServers) == 0 && c.isAssignedServer(server)
	}
	isOurView := func(v dnsprobe.ServerView) bool { return isOurs(v.Server) }
	if slices.ContainsFunc(t.ServerFailures, isOurs) || slices.ContainsFunc(t.Views, isOurView) {
		if r.status != statusFound {
			r.misconfig = misconfigUnrelatedOrAbsent
		}
		r.misplacementAdviceCode = "name-too-short"
		r.misplacedAt = t.Zone
	}
}

// isAssignedServer reports whether server, in "name/address" form, is one of the name servers that
// authd has assigned to the domain.
func (c *checker) isAssignedServer(server string) bool {
	return slices.ContainsFunc(c.domain.Servers, func(s zone.ServerName) bool {
		return strings.HasPrefix(server, s.Name.String()+"/")
	})
}

// hasReplacedNameServers reports whether the customer entered authd's name servers at the registrar,
// for the whole registered domain.
func (c *checker) hasReplacedNameServers(ctx context.Context) bool {
	if c.domain.Mode != zone.ModeDelegated || c.domain.VerifiedAt != 0 {
		return false
	}
	traces, err := c.prober.Trace(ctx, dnsprobe.TraceRequest{
		Questions:      []zone.Question{{Name: c.domain.RegisteredDomain, Type: dnsdata.TypeNS}},
		UnqueriedZones: c.platformZones,
		Requester:      c.requester(),
		ServersPerZone: 1,
	})
	return err == nil && slices.ContainsFunc(traces[0].Views, func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(v.Records, c.isAssignedNS)
	})
}
