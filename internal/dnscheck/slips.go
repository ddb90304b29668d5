package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// Customers enter the right records in wrong places. Each slip below is one that people really make, and costs a question or two.

// slip is a way in which names come out wrong.
type misplacement struct {
	// name is where a record is that should be at another name; empty: it cannot come out so.
	wrongName func(c *checker, correct zone.Name) zone.Name
	code      string // of the advice
}

var misplacements = [...]misplacement{
	{(*checker).withZoneAppended, "name-doubled"},
	{func(_ *checker, n zone.Name) zone.Name { return parseNameOrEmpty(withoutUnderscore(n.Host())) }, "name-without-underscore"},
	{func(c *checker, n zone.Name) zone.Name { return parseNameOrEmpty(c.withoutSubdomain(n)) }, "name-too-short"},
	{func(c *checker, n zone.Name) zone.Name {
		if short := c.withoutSubdomain(n); short != n.Host() {
			return parseNameOrEmpty(withoutUnderscore(short))
		}
		return ""
	}, "name-too-short"},
	{func(_ *checker, n zone.Name) zone.Name {
		if isDomainKeyName(n) {
			return "" // nobody takes that for a website
		}
		return childName(n, "www")
	}, "name-with-www"},
}

// doubled is what a DNS panel makes of a whole name.
func (c *checker) withZoneAppended(n zone.Name) zone.Name {
	if c.report.Zone == "" {
		return ""
	}
	return parseNameOrEmpty(n.Host() + "." + c.report.Zone.Host())
}

func withoutUnderscore(host string) string {
	return strings.Replace(host, "._domainkey.", ".domainkey.", 1)
}

// tooShort is a name without the part between the customer's DNS zone and the record's own part.
func (c *checker) withoutSubdomain(n zone.Name) string {
	return strings.TrimSuffix(n.Host(), c.d.Name.Host()) + c.report.Zone.Host()
}

func parseNameOrEmpty(host string) zone.Name {
	n, err := zone.ParseName(host)
	if err != nil {
		return ""
	}
	return n
}

// misplaced looks for records that are right, but stand at a wrong name. Who made a slip with one record mostly made it
// with others of its kind. So authd asks for the first of each kind, and for all only if that is found.
func (c *checker) findMisplacedRecords(ctx context.Context) {
	var unfixed, first []*Record
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if !r.needsFix() {
			continue
		}
		if !slices.ContainsFunc(unfixed, func(o *Record) bool { return o.Purpose == r.Purpose }) {
			first = append(first, r)
		}
		unfixed = append(unfixed, r)
	}
	if c.markMisplaced(ctx, first) {
		c.markMisplaced(ctx, unfixed)
	}
}

// leftOver notes the records with a wrong name that the customer can delete, because all are at their right names too. The name servers may
// be busy. So authd checks for the commonest slip alone, and with CNAME records, only as long as it finds any.
func (c *checker) noteLeftoverRecords(ctx context.Context) {
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if r.verdict.misplacementCode == "" && !c.existsWithZoneAppended(ctx, r) {
			if r.Purpose != state.PurposeDelegation { // all of those have one name, so the others cost no question
				return
			}
			continue
		}
		c.addNote("left-over", "type", r.Type, "name", r.verdict.misplacedAt.Host(), "value", formatTarget(r.Value, c.zoneServers()))
	}
}

// isDoubled asks whether a record is also there with the name that a DNS panel makes of a whole one.
func (c *checker) existsWithZoneAppended(ctx context.Context, r *Record) bool {
	moved, ok := c.misplacedRecord(r, misplacements[0])
	if !ok || c.traceNew(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{questionFor(moved)}, ServersPerZone: 1, DetectWildcards: true, ZoneHint: c.report.Zone}) != nil {
		return false
	}
	r.verdict.misplacedAt = moved.Owner
	return c.existsExactly(moved)
}

// slipped notes which records stand at the names where a slip puts them, and says whether any does.
func (c *checker) markMisplaced(ctx context.Context, records []*Record) (found bool) {
	var questions []zone.Question
	for _, r := range records {
		questions = append(questions, c.swappedQuestion(r))
		for _, s := range misplacements {
			if moved, ok := c.misplacedRecord(r, s); ok {
				questions = append(questions, questionFor(moved))
			}
		}
	}
	if err := c.traceNew(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: true, ZoneHint: c.report.Zone}); err != nil {
		return false
	}
	for _, r := range records {
		if c.hasNameAndValueSwapped(r) {
			r.verdict.misplacementCode, r.verdict.misplacedAt, found = "name-exchanged", c.swappedQuestion(r).Name, true
			continue
		}
		for _, s := range misplacements {
			if moved, ok := c.misplacedRecord(r, s); ok && c.existsExactly(moved) && !c.mayBelongToOtherDomain(r, moved) {
				r.verdict.misplacementCode, r.verdict.misplacedAt, found = s.code, moved.Owner, true
				break
			}
		}
	}
	return found
}

// stands says whether a record is at a name itself, and does not come from a wildcard.
func (c *checker) existsExactly(r state.CustomerRecord) bool {
	result := c.classifyRecord(r)
	return result.Observed.Status == state.StatusFound && (r.Purpose == state.PurposeWildcard || !result.verdict.wildcard)
}

// ofAnother says whether what stands in place of a record may belong to another domain of the customer: mail hosts and addresses are the same
// for all. At the right name with more behind it, it is this domain's.
func (c *checker) mayBelongToOtherDomain(r *Record, moved state.CustomerRecord) bool {
	hasRecords := func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }
	return (r.Purpose == state.PurposeBounce || r.Purpose == state.PurposeTracking) && !strings.HasPrefix(moved.Owner.String(), r.Owner.String()) &&
		slices.ContainsFunc(c.traces[questionFor(moved)].Views, hasRecords)
}

// moved is a record at the name where a slip puts it.
func (c *checker) misplacedRecord(r *Record, s misplacement) (misplacedRecord state.CustomerRecord, ok bool) {
	misplacedRecord = r.CustomerRecord
	misplacedRecord.Owner = s.wrongName(c, r.Owner)
	return misplacedRecord, misplacedRecord.Owner != "" && misplacedRecord.Owner != r.Owner
}

// exchanged asks for a record whose name and value the customer entered the wrong way round. Its name has the domain's ID, so
// nobody else has it.
func (c *checker) swappedQuestion(r *Record) zone.Question {
	q := zone.Question{Name: c.withZoneAppended(r.Target), Type: zone.TypeCNAME}
	if r.Purpose == state.PurposeDelegation {
		q.Type = zone.TypeNS
	}
	return q
}

// isExchanged says whether there is such a record. Some DNS panels take the short name in the value for a whole one.
func (c *checker) hasNameAndValueSwapped(r *Record) bool {
	return slices.ContainsFunc(c.traces[c.swappedQuestion(r)].Views, func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(v.Records, func(rr dnsprobe.RR) bool { return rr.Name == r.Owner || rr.Name.Host() == c.relativeName(r.Owner) })
	})
}

// unnamed finds an NS record that the customer added without a name. It is one of the whole zone then: our name server
// is asked for the zone, and knows nothing of it. While no record is at the right name, one without a name stands for all.
func (c *checker) detectNSAtApex(r *Record) {
	t := c.traces[questionFor(r.CustomerRecord)]
	isOurs := func(server string) bool {
		return strings.HasPrefix(server, r.Target.String()+"/") || len(r.verdict.ownServers) == 0 && c.isOwnServer(server)
	}
	if slices.ContainsFunc(t.Failures, isOurs) || slices.ContainsFunc(t.Views, func(v dnsprobe.ServerView) bool { return isOurs(v.Server) }) {
		r.verdict.misconfig, r.verdict.misplacementCode, r.verdict.misplacedAt = misconfigOther, "name-too-short", t.Zone
	}
}

// isServer says whether a server that was asked is one of the domain's own.
func (c *checker) isOwnServer(server string) bool {
	return slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return strings.HasPrefix(server, s.Name.String()+"/") })
}

// replaced finds out why nobody answers: the customer may have entered our name servers for the whole domain, where they
// registered it.
func (c *checker) detectReplacedNameServers(ctx context.Context) {
	if c.d.Mode != zone.ModeDelegated || c.d.VerifiedAt != 0 {
		return
	}
	traces, err := c.prober.Trace(ctx, dnsprobe.TraceRequest{
		Questions: []zone.Question{{Name: c.d.RegisteredDomain, Type: zone.TypeNS}}, OwnZones: c.platformZones, Requester: c.requester(), ServersPerZone: 1,
	})
	if err != nil {
		return
	}
	for _, v := range traces[0].Views {
		if slices.ContainsFunc(v.Records, func(rr dnsprobe.RR) bool {
			return slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return s.Name == rr.Name })
		}) {
			c.addNote("ns-replaced", "zone", c.d.RegisteredDomain.Host())
		}
	}
}
