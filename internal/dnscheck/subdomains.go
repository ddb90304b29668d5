package dnscheck

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// Delegating a name hides every existing name below it, and those names cannot be enumerated.
// However, a server answers NODATA instead of NXDOMAIN for an empty non-terminal (RFC 8020), which
// reveals that some exist.

// These labels are commonly used below a domain. They are tried only if subdomains exist that have
// not been identified.
var (
	commonSubdomainLabels = [...]string{
		"shop", "app", "api", "blog", "portal", "login", "m", "cdn", "img", "static", "help", "support", "status",
		"test", "dev",
	}
	commonSelectors = [...]string{
		"google", "selector1", "selector2", "s1", "s2", "k1", "k2", "default", "mail", "dkim",
	}
)

// detectSubdomains adds the names below the domain's that it can guess to the conflicts. It returns
// the code of a tip about further names, or "" if there are none.
func (c *checker) detectSubdomains(ctx context.Context) (code string) {
	const unknown = "preflight-subdomains-unknown"
	name := c.domain.Name
	switch {
	case c.isDelegated(name) && len(c.conflicts) > 0:
		return unknown // the child zone may have some
	case c.isDelegated(name), c.isNXDomain(name):
		return ""
	}
	randomLabel := strings.ToLower(rand.Text()[:16])
	sibling := childName(name.Parent(), randomLabel)
	child := childName(name, randomLabel)
	c.queryAdvice(ctx, false, conflictQuestions(sibling, child))
	c.addWildcardConflict(sibling, child)
	isBelow := func(e conflict) bool { return e.name != name.Host() }
	switch {
	case slices.ContainsFunc(c.conflicts, isBelow):
	case c.haveSameAnswers(name, sibling) && c.haveSameAnswers(child, sibling) && c.hasRecords(sibling):
		return "" // a wildcard matches all three, so the name does not exist
	case !c.hasRecords(name) && !c.haveSameAnswers(name, sibling): // an empty non-terminal
		c.probeCommonSubdomains(ctx)
		if !slices.ContainsFunc(c.conflicts, isBelow) {
			return "preflight-existing-subdomains"
		}
	}
	return unknown
}

// isDelegated reports whether the customer's zone delegates n.
func (c *checker) isDelegated(n zone.Name) bool {
	return slices.ContainsFunc(c.views(n, zone.TypeNS), func(v dnsprobe.ServerView) bool {
		return v.Outcome == dnsprobe.OutcomeRecords && len(v.Aliases) == 0
	})
}

// conflictQuestions returns the questions for the conflicting types at each name.
func conflictQuestions(names ...zone.Name) (questions []zone.Question) {
	for _, n := range names {
		for _, t := range conflictingRRTypes {
			questions = append(questions, zone.Question{Name: n, Type: t})
		}
	}
	return questions
}

// firstServerAnswer returns the first server's answer to an earlier query for n and t.
func (c *checker) firstServerAnswer(n zone.Name, t zone.Type) (v dnsprobe.ServerView, ok bool) {
	views := c.views(n, t)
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

// addWildcardConflict adds a wildcard record directly below the name to the conflicts. It ignores a
// wildcard higher up, which also matches randomSibling.
func (c *checker) addWildcardConflict(randomSibling, randomChild zone.Name) {
	e := conflict{name: "*." + c.domain.Name.Host()}
	for _, t := range conflictingRRTypes {
		inherited, _ := c.firstServerAnswer(randomSibling, t)
		v, _ := c.firstServerAnswer(randomChild, t)
		v = atOwner(v)
		text := describeView(v)
		isOwn := text != "" && !v.Equivalent(inherited) && describeView(inherited) != text
		if isOwn && !slices.Contains(e.records, text) {
			e.records = append(e.records, text)
		}
	}
	if len(e.records) > 0 {
		c.conflicts = append(c.conflicts, e)
	}
}

// probeCommonSubdomains adds to the conflicts the common subdomains and DKIM selectors that exist.
// Each costs a query, so it is called only if subdomains are known to exist.
func (c *checker) probeCommonSubdomains(ctx context.Context) {
	var questions []zone.Question
	for _, label := range commonSubdomainLabels {
		questions = append(questions, zone.Question{Name: childName(c.domain.Name, label), Type: zone.TypeA})
	}
	for _, label := range commonSelectors {
		questions = append(questions, zone.Question{
			Name: parseNameOrEmpty(label + "._domainkey." + c.domain.Name.Host()),
			Type: zone.TypeTXT,
		})
	}
	c.queryAdvice(ctx, false, questions)
	for _, q := range questions {
		v, _ := c.firstServerAnswer(q.Name, q.Type)
		v = atOwner(v)
		if text := describeView(v); text != "" {
			c.conflicts = append(c.conflicts, conflict{q.Name.Host(), []string{text}})
		}
	}
}
