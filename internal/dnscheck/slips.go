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
type slip struct {
	// name is where a record is that should be at another name; empty: it cannot come out so.
	name func(l *checker, right zone.Name) zone.Name
	code string // of the advice
}

var slips = [...]slip{
	{(*checker).doubled, "name-doubled"},
	{func(_ *checker, n zone.Name) zone.Name { return parsed(noUnderscore(n.Host())) }, "name-without-underscore"},
	{func(c *checker, n zone.Name) zone.Name { return parsed(c.tooShort(n)) }, "name-too-short"},
	{func(c *checker, n zone.Name) zone.Name {
		if short := c.tooShort(n); short != n.Host() {
			return parsed(noUnderscore(short))
		}
		return ""
	}, "name-too-short"},
	{func(_ *checker, n zone.Name) zone.Name {
		if forKey(n) {
			return "" // nobody takes that for a website
		}
		return child(n, "www")
	}, "name-with-www"},
}

// doubled is what a DNS panel makes of a whole name.
func (c *checker) doubled(n zone.Name) zone.Name {
	if c.report.Zone == "" {
		return ""
	}
	return parsed(n.Host() + "." + c.report.Zone.Host())
}

func noUnderscore(host string) string { return strings.Replace(host, "._domainkey.", ".domainkey.", 1) }

// tooShort is a name without the part between the customer's DNS zone and the record's own part.
func (c *checker) tooShort(n zone.Name) string {
	return strings.TrimSuffix(n.Host(), c.d.Name.Host()) + c.report.Zone.Host()
}

func parsed(host string) zone.Name {
	n, err := zone.ParseName(host)
	if err != nil {
		return ""
	}
	return n
}

// misplaced looks for records that are right, but stand at a wrong name. Who made a slip with one record mostly made it
// with others of its kind. So authd asks for the first of each kind, and for all only if that is found.
func (c *checker) misplaced(ctx context.Context) {
	var wanting, first []*Record
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if !r.wanting() {
			continue
		}
		if !slices.ContainsFunc(wanting, func(o *Record) bool { return o.Purpose == r.Purpose }) {
			first = append(first, r)
		}
		wanting = append(wanting, r)
	}
	if c.slipped(ctx, first) {
		c.slipped(ctx, wanting)
	}
}

// leftOver notes the records with a wrong name that the customer can delete, because all are at their right names too. The name servers may
// be busy. So authd checks for the commonest slip alone, and with CNAME records, only as long as it finds any.
func (c *checker) leftOver(ctx context.Context) {
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if r.found.slip == "" && !c.isDoubled(ctx, r) {
			if r.Purpose != state.PurposeDelegation { // all of those have one name, so the others cost no question
				return
			}
			continue
		}
		c.note("left-over", "type", r.Type, "name", r.found.at.Host(), "value", entered(r.Value, c.servers()))
	}
}

// isDoubled asks whether a record is also there with the name that a DNS panel makes of a whole one.
func (c *checker) isDoubled(ctx context.Context, r *Record) bool {
	moved, ok := c.moved(r, slips[0])
	if !ok || c.request(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{questionFor(moved)}, ServersPerZone: 1, DetectWildcards: true, ZoneHint: c.report.Zone}) != nil {
		return false
	}
	r.found.at = moved.Owner
	return c.stands(moved)
}

// slipped notes which records stand at the names where a slip puts them, and says whether any does.
func (c *checker) slipped(ctx context.Context, records []*Record) (found bool) {
	var questions []zone.Question
	for _, r := range records {
		questions = append(questions, c.exchanged(r))
		for _, s := range slips {
			if moved, ok := c.moved(r, s); ok {
				questions = append(questions, questionFor(moved))
			}
		}
	}
	if err := c.request(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: true, ZoneHint: c.report.Zone}); err != nil {
		return false
	}
	for _, r := range records {
		if c.isExchanged(r) {
			r.found.slip, r.found.at, found = "name-exchanged", c.exchanged(r).Name, true
			continue
		}
		for _, s := range slips {
			if moved, ok := c.moved(r, s); ok && c.stands(moved) && !c.ofAnother(r, moved) {
				r.found.slip, r.found.at, found = s.code, moved.Owner, true
				break
			}
		}
	}
	return found
}

// stands says whether a record is at a name itself, and does not come from a wildcard.
func (c *checker) stands(r state.CustomerRecord) bool {
	there := c.judge(r)
	return there.Observed.Status == state.StatusFound && (r.Purpose == state.PurposeWildcard || !there.found.wildcard)
}

// ofAnother says whether what stands in place of a record may belong to another domain of the customer: mail hosts and addresses are the same
// for all. At the right name with more behind it, it is this domain's.
func (c *checker) ofAnother(r *Record, moved state.CustomerRecord) bool {
	copied := func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeRecords }
	return (r.Purpose == state.PurposeBounce || r.Purpose == state.PurposeTracking) && !strings.HasPrefix(moved.Owner.String(), r.Owner.String()) &&
		slices.ContainsFunc(c.traces[questionFor(moved)].Views, copied)
}

// moved is a record at the name where a slip puts it.
func (c *checker) moved(r *Record, s slip) (moved state.CustomerRecord, ok bool) {
	moved = r.CustomerRecord
	moved.Owner = s.name(c, r.Owner)
	return moved, moved.Owner != "" && moved.Owner != r.Owner
}

// exchanged asks for a record whose name and value the customer entered the wrong way round. Its name has the domain's ID, so
// nobody else has it.
func (c *checker) exchanged(r *Record) zone.Question {
	q := zone.Question{Name: c.doubled(r.Target), Type: zone.TypeCNAME}
	if r.Purpose == state.PurposeDelegation {
		q.Type = zone.TypeNS
	}
	return q
}

// isExchanged says whether there is such a record. Some DNS panels take the short name in the value for a whole one.
func (c *checker) isExchanged(r *Record) bool {
	return slices.ContainsFunc(c.traces[c.exchanged(r)].Views, func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(v.Records, func(one dnsprobe.RR) bool { return one.Name == r.Owner || one.Name.Host() == c.short(r.Owner) })
	})
}

// unnamed finds an NS record that the customer added without a name. It is one of the whole zone then: our name server
// is asked for the zone, and knows nothing of it. While no record is at the right name, one without a name stands for all.
func (c *checker) unnamed(r *Record) {
	t := c.traces[questionFor(r.CustomerRecord)]
	is := func(server string) bool {
		return strings.HasPrefix(server, r.Target.String()+"/") || len(r.found.ours) == 0 && c.isServer(server)
	}
	if slices.ContainsFunc(t.Failures, is) || slices.ContainsFunc(t.Views, func(v dnsprobe.ServerView) bool { return is(v.Server) }) {
		r.found.mistake, r.found.slip, r.found.at = mistakeOther, "name-too-short", t.Zone
	}
}

// isServer says whether a server that was asked is one of the domain's own.
func (c *checker) isServer(server string) bool {
	return slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return strings.HasPrefix(server, s.Name.String()+"/") })
}

// replaced finds out why nobody answers: the customer may have entered our name servers for the whole domain, where they
// registered it.
func (c *checker) replaced(ctx context.Context) {
	if c.d.Mode != zone.ModeDelegated || c.d.VerifiedAt != 0 {
		return
	}
	traces, err := c.ask.Trace(ctx, dnsprobe.TraceRequest{
		Questions: []zone.Question{{Name: c.d.RegisteredDomain, Type: zone.TypeNS}}, OwnZones: c.ours, Requester: c.party(), ServersPerZone: 1,
	})
	if err != nil {
		return
	}
	for _, v := range traces[0].Views {
		if slices.ContainsFunc(v.Records, func(one dnsprobe.RR) bool {
			return slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return s.Name == one.Name })
		}) {
			c.note("ns-replaced", "zone", c.d.RegisteredDomain.Host())
		}
	}
}
