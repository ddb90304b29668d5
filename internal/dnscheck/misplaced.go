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

// A misplacement is a wrong name at which customers commonly enter a record.
type misplacement struct {
	name       dnsdata.Name
	adviceCode string
}

// maxMistakesPerName limits the mistakes that are combined, because each wrong name costs a query.
const maxMistakesPerName = 2

// misplacements returns the wrong names at which the customer may have entered r by mistake, each
// with the code of its advice. A name that results from several mistakes gets the advice for the
// last one. That is enough, because every such advice gives the whole correct name.
func (c *checker) misplacements(r *record) []misplacement {
	// Each mistake returns its argument if it does not apply.
	mistakes := []struct {
		edit       func(host string) string
		adviceCode string
	}{
		{func(host string) string {
			return strings.Replace(host, "._domainkey.", ".domainkey.", 1)
		}, "name-without-underscore"},
		{func(host string) string { return strings.Replace(host, "._domainkey.", ".", 1) }, "name-too-short"},
		{func(host string) string {
			if r.Purpose == state.PurposeDKIM {
				return host // a DKIM name is not mistaken for a website
			}
			return "www." + host
		}, "name-with-www"},
		{func(host string) string { // without the labels between the record's own and the customer's zone
			return strings.TrimSuffix(host, c.domain.Name.Host()) + c.zone.Host()
		}, "name-too-short"},
		{func(host string) string { return host + "." + c.zone.Host() }, "name-has-zone-twice"},
	}
	var list []misplacement
	var combine func(host string, first, numLeft int)
	combine = func(host string, first, numLeft int) {
		for i := first; i < len(mistakes) && numLeft > 0; i++ {
			wrong := mistakes[i].edit(host)
			n := parseNameOrEmpty(wrong)
			if n == "" || wrong == host {
				continue
			}
			if !slices.ContainsFunc(c.records, func(o record) bool { return o.Owner == n }) {
				list = append(list, misplacement{n, mistakes[i].adviceCode})
			}
			combine(wrong, i+1, numLeft-1)
		}
	}
	if c.zone != "" {
		combine(r.Owner.Host(), 0, maxMistakesPerName)
	}
	return list
}

// withZoneAppended returns n followed by the customer's zone, as some control panels store a fully
// qualified name. It returns "" if either is unknown.
func (c *checker) withZoneAppended(n dnsdata.Name) dnsdata.Name {
	if c.zone == "" || n == "" {
		return ""
	}
	return parseNameOrEmpty(n.Host() + "." + c.zone.Host())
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
	moved := r.movedTo(c.withZoneAppended(r.Owner))
	c.queryAdvice(ctx, true, []zone.Question{questionFor(moved)})
	r.misplacedAt = moved.Owner
	found := c.classifyRecord(moved)
	return found.status == statusFound && !found.fromWildcard
}

// markMisplaced tests every misplacement for each of the records, and marks those that are
// misplaced.
func (c *checker) markMisplaced(ctx context.Context, records []*record) {
	var questions []zone.Question
	for _, r := range records {
		questions = append(questions, c.swappedNameValueQuestion(r))
		for _, m := range c.misplacements(r) {
			questions = append(questions, questionFor(r.movedTo(m.name)))
		}
	}
	c.queryAdvice(ctx, true, questions)
	for _, r := range records {
		if c.hasNameAndValueSwapped(r) {
			r.misplacementAdviceCode = "name-and-value-swapped"
			r.misplacedAt = c.swappedNameValueQuestion(r).Name
			continue
		}
		for _, m := range c.misplacements(r) {
			if moved := r.movedTo(m.name); c.wasEnteredAs(moved) && !c.mayBelongToOtherDomain(r, moved) {
				r.misplacementAdviceCode = m.adviceCode
				r.misplacedAt = m.name
				break
			}
		}
		if doubled := c.withZoneAppended(r.Owner); r.misplacedAt == "" && c.hasMistypedRecordAt(ctx, r, doubled) {
			r.misplacementAdviceCode = "name-has-zone-twice"
			r.misplacedAt = doubled
		}
	}
}

// hasMistypedRecordAt reports whether the customer has entered r at doubled, which is its name with
// the zone appended, even with a wrong value or type. If authd generated the name of r, nothing
// else would stand there, so almost any record counts. The name of a delegated domain is the
// tenant's choice, so there only an NS record counts, or a value with the domain's ID.
func (c *checker) hasMistypedRecordAt(ctx context.Context, r *record, doubled dnsdata.Name) bool {
	isDelegation := r.Purpose == state.PurposeDelegation
	lacksOnlyThisNS := isDelegation && len(r.foreignServers) == 0
	isAbsent := r.status == statusMissing || r.fromWildcard || lacksOnlyThisNS
	if doubled == "" || !isAbsent {
		return false
	}
	questions := []zone.Question{questionFor(r.movedTo(doubled))}
	if c.hasOutcome(questions[0], dnsprobe.OutcomeNoData) {
		questions = append(questions, zone.Question{Name: doubled, Type: dnsdata.TypeTXT})
		c.queryAdvice(ctx, true, slices.Clone(questions))
	}
	isAttempt := func(rr dnsprobe.RR) bool {
		isOtherRecord := slices.ContainsFunc(c.records, func(o record) bool {
			return o.Owner == r.Owner && o.Target != r.Target && strings.Contains(rr.Value, o.Target.Host())
		})
		switch {
		case isOtherRecord, rr.Type == dnsdata.TypeA, rr.Type == dnsdata.TypeAAAA: // nobody types our value as an address
			return false
		case isDelegation && rr.Type == dnsdata.TypeNS:
			return true
		}
		return c.st.HasGeneratedName(c.domain, r.CustomerRecord) || c.mentionsDomainID(rr.Value)
	}
	return slices.ContainsFunc(questions, func(q zone.Question) bool {
		v, _ := c.answerAtOwner(q.Name, q.Type)
		return !v.FromWildcardOrDNAME && slices.ContainsFunc(recordsOfView(v), isAttempt)
	})
}

// wasEnteredAs reports whether the customer has entered a required record at a wrong name. moved is
// that record, with the wrong name as its owner. It counts even if the value has a mistake too,
// such as an appended zone, or if its type is TXT.
func (c *checker) wasEnteredAs(moved state.CustomerRecord) bool {
	found := c.classifyRecord(moved)
	hasValue := len(found.observed) > 0 && strings.HasPrefix(strings.Trim(found.observed[0].Value, `"`), moved.Target.Host())
	return (found.status == statusFound || hasValue) && !found.fromWildcard
}

// mayBelongToOtherDomain reports whether records at the wrong name in moved, which look like a
// misplaced r, may in fact serve another of the customer's domains. That is possible for the MX and
// address records of a bounce or link host, which are the same for all domains. It is not possible
// if the wrong name is r's with extra labels appended.
func (c *checker) mayBelongToOtherDomain(r *record, moved state.CustomerRecord) bool {
	isShared := r.Purpose == state.PurposeBounce || r.Purpose == state.PurposeTracking
	hasExtraLabels := strings.HasPrefix(moved.Owner.String(), r.Owner.String())
	return isShared && !hasExtraLabels && c.hasOutcome(questionFor(moved), dnsprobe.OutcomeRecords)
}

// movedTo returns a copy of r with the name n.
func (r *record) movedTo(n dnsdata.Name) state.CustomerRecord {
	moved := r.CustomerRecord
	moved.Owner = n
	return moved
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
			(len(r.assignedServers) == 0 && c.isAssignedServer(server))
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

// zoneWithReplacedServers returns the zone above the domain for which the customer has entered authd's
// name servers, as at a registrar, or "" if there is none.
func (c *checker) zoneWithReplacedServers(ctx context.Context) dnsdata.Name {
	d := c.domain
	if d.Mode != zone.ModeDelegated || d.VerifiedAt != 0 || d.RegisteredDomain == "" {
		return ""
	}
	for _, n := range slices.Backward(slices.Collect(d.Name.Parent().SuffixesBelow(d.RegisteredDomain.Parent()))) {
		if c.hasAssignedNSAt(ctx, n) {
			return n
		}
	}
	return ""
}

// hasAssignedNSAt reports whether n is delegated to one of the domain's name servers.
func (c *checker) hasAssignedNSAt(ctx context.Context, n dnsdata.Name) bool {
	traces, err := c.prober.Trace(ctx, dnsprobe.TraceRequest{
		Questions:      []zone.Question{{Name: n, Type: dnsdata.TypeNS}},
		UnqueriedZones: c.platformZones,
		Requester:      c.requester(),
		ServersPerZone: 1,
	})
	return err == nil && slices.ContainsFunc(traces[0].Views, func(v dnsprobe.ServerView) bool {
		return slices.ContainsFunc(v.Records, c.isAssignedNS)
	})
}
