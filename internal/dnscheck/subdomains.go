package dnscheck

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// Delegating a name hides every existing name below it, and those names cannot be enumerated.
// However, a server answers NODATA instead of NXDOMAIN for an empty non-terminal (RFC 8020), which
// reveals that some exist.

// A SubdomainPresence indicates whether names exist below a name that would be delegated. The API
// uses the same values.
type SubdomainPresence string

// These are the values of [SubdomainPresence]. It is empty if the name would not be delegated.
const (
	SubdomainsNone    SubdomainPresence = "none"
	SubdomainsExist   SubdomainPresence = "some"    // or the name itself has a record of an unusual type
	SubdomainsUnknown SubdomainPresence = "unknown" // the answers are inconclusive
)

// These labels are commonly used below a domain. They are tried only if subdomains exist that have
// not been identified.
var (
	commonSubdomainLabels = [...]string{"shop", "app", "api", "blog", "portal", "login", "m", "cdn", "img", "static", "help", "support", "status", "test", "dev"}
	commonSelectors       = [...]string{"google", "selector1", "selector2", "s1", "s2", "k1", "k2", "default", "mail", "dkim"}
)

// detectSubdomains determines whether names exist below the name that would be delegated, and
// records in p those that it can guess.
func (c *checker) detectSubdomains(ctx context.Context, p *PreflightResult) error {
	name := c.domain.Name
	switch {
	case c.isDelegated(name): // records in the customer's own zone have no effect there
		p.Subdomains = SubdomainsNone
		if len(p.Conflicts) > 0 {
			p.Subdomains = SubdomainsUnknown // the child zone may have some
		}
		return nil
	case c.isNXDomain(name):
		p.Subdomains = SubdomainsNone
		return nil
	}
	randomLabel := strings.ToLower(rand.Text()[:16])
	randomSibling := childName(name.Parent(), randomLabel)
	randomChild := childName(name, randomLabel)
	if err := c.queryConflictingTypes(ctx, randomSibling, randomChild); err != nil {
		return err
	}
	c.addWildcardConflict(p, randomSibling, randomChild)
	p.Subdomains = SubdomainsUnknown
	ownsRecords := c.hasRecords(name) // if so, the name exists even without subdomains
	switch {
	case slices.ContainsFunc(p.Conflicts, func(e ExistingRecords) bool { return e.Name != p.Name }):
		p.Subdomains = SubdomainsExist
	case c.haveSameAnswers(name, randomSibling) && c.haveSameAnswers(randomChild, randomSibling):
		if c.hasRecords(randomSibling) {
			p.Subdomains = SubdomainsNone // a wildcard matches all three, so the name does not exist
		}
	case !ownsRecords && !c.haveSameAnswers(name, randomSibling):
		p.Subdomains = SubdomainsExist
		return c.probeCommonSubdomains(ctx, p)
	}
	return nil
}

// isDelegated reports whether the customer's zone delegates n.
func (c *checker) isDelegated(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeNS}].Views, func(v dnsprobe.ServerView) bool {
		return v.Outcome == dnsprobe.OutcomeRecords && len(v.Aliases) == 0
	})
}

// queryConflictingTypes queries one server for the conflicting types at each name.
func (c *checker) queryConflictingTypes(ctx context.Context, names ...zone.Name) error {
	var questions []zone.Question
	for _, n := range names {
		for _, t := range conflictingRRTypes {
			questions = append(questions, zone.Question{Name: n, Type: t})
		}
	}
	return c.traceUnresolvedQuestions(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1})
}

// firstServerAnswer returns the first server's answer to an earlier query for n and t.
func (c *checker) firstServerAnswer(n zone.Name, t zone.Type) (v dnsprobe.ServerView, ok bool) {
	views := c.traces[zone.Question{Name: n, Type: t}].Views
	if len(views) == 0 {
		return v, false
	}
	return views[0], true
}

// haveSameAnswers reports whether a and b have the same answers for all conflicting types.
// Unanswered queries are ignored.
func (c *checker) haveSameAnswers(a, b zone.Name) bool {
	return !slices.ContainsFunc(conflictingRRTypes[:], func(t zone.Type) bool {
		viewA, ok := c.firstServerAnswer(a, t)
		viewB, okB := c.firstServerAnswer(b, t)
		return ok && okB && !viewA.Equivalent(viewB)
	})
}

// hasRecords reports whether earlier queries found records of a conflicting type at n.
func (c *checker) hasRecords(n zone.Name) bool {
	return slices.ContainsFunc(conflictingRRTypes[:], func(t zone.Type) bool {
		v, _ := c.firstServerAnswer(n, t)
		return describeView(v) != ""
	})
}

// addWildcardConflict adds a wildcard record directly below the name to p's conflicts. It ignores a
// wildcard higher up, which also matches randomSibling.
func (c *checker) addWildcardConflict(p *PreflightResult, randomSibling, randomChild zone.Name) {
	e := ExistingRecords{Name: "*." + p.Name}
	for _, t := range conflictingRRTypes {
		inherited, _ := c.firstServerAnswer(randomSibling, t)
		v, _ := c.firstServerAnswer(randomChild, t)
		if len(v.Aliases) > 0 {
			v.Aliases, v.Records = v.Aliases[:1], nil
		}
		if text := describeView(v); text != "" && !v.Equivalent(inherited) && describeView(inherited) != text && !slices.Contains(e.Records, text) {
			e.Records = append(e.Records, text)
		}
	}
	if len(e.Records) > 0 {
		p.Conflicts = append(p.Conflicts, e)
	}
}

// probeCommonSubdomains adds to p's conflicts the common subdomains and DKIM selectors that exist.
// Each costs a query, so it is called only if subdomains are known to exist.
func (c *checker) probeCommonSubdomains(ctx context.Context, p *PreflightResult) error {
	var questions []zone.Question
	for _, label := range commonSubdomainLabels {
		questions = append(questions, zone.Question{Name: childName(c.domain.Name, label), Type: zone.TypeA})
	}
	for _, label := range commonSelectors {
		questions = append(questions, zone.Question{Name: parseNameOrEmpty(label + "._domainkey." + c.domain.Name.Host()), Type: zone.TypeTXT})
	}
	if err := c.traceUnresolvedQuestions(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1}); err != nil {
		return err
	}
	for _, q := range questions {
		v, _ := c.firstServerAnswer(q.Name, q.Type)
		if len(v.Aliases) > 0 {
			v.Aliases, v.Records = v.Aliases[:1], nil
		}
		if text := describeView(v); text != "" {
			p.Conflicts = append(p.Conflicts, ExistingRecords{Name: q.Name.Host(), Records: []string{text}})
		}
	}
	return nil
}

// addSubdomainNote warns that the delegation may hide names that the result does not list.
func (p *PreflightResult) addSubdomainNote() {
	listed := slices.ContainsFunc(p.Conflicts, func(e ExistingRecords) bool { return e.Name != p.Name })
	switch {
	case p.Subdomains == SubdomainsExist && !listed:
		p.Notes = append(p.Notes, i18n.NewMessage("preflight-existing-subdomains", "name", p.Name))
	case p.Subdomains == SubdomainsExist, p.Subdomains == SubdomainsUnknown:
		p.Notes = append(p.Notes, i18n.NewMessage("preflight-subdomains-unknown", "name", p.Name))
	}
}
