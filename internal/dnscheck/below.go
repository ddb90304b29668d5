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

// A delegation ends all names below it, such as the shop at shop.news.customer.example. Nobody can ask a server for all names.
// But a server that knows a name below another says that the other exists, although it has no records (RFC 8020).

// Below says whether there are names below one that would be delegated. The API has the same words.
type SubdomainPresence string

// The answers; empty: the name would not be delegated.
const (
	SubdomainsNone    SubdomainPresence = "none"
	SubdomainsExist   SubdomainPresence = "some"    // at least one, and perhaps only a record of an unusual type at the name itself
	SubdomainsUnknown SubdomainPresence = "unknown" // the servers don't show it
)

// Labels that many people use below a name. They are tried only if something is there that was not found yet.
var (
	commonLabels    = [...]string{"shop", "app", "api", "blog", "portal", "login", "m", "cdn", "img", "static", "help", "support", "status", "test", "dev"}
	commonSelectors = [...]string{"google", "selector1", "selector2", "s1", "s2", "k1", "k2", "default", "mail", "dkim"}
)

// below finds out whether there are names below the one that would be delegated, and notes those that can be guessed.
func (c *checker) detectSubdomains(ctx context.Context, p *PreflightResult) error {
	name := c.d.Name
	switch {
	case c.isDelegated(name): // the customer's own zone has nothing there that counts
		if p.Subdomains = SubdomainsNone; len(p.Conflicts) > 0 {
			p.Subdomains = SubdomainsUnknown // and another one has
		}
		return nil
	case c.isNXDomain(name):
		p.Subdomains = SubdomainsNone
		return nil
	}
	randomLabel := strings.ToLower(rand.Text()[:16])
	randomSibling, randomChild := childName(name.Parent(), randomLabel), childName(name, randomLabel)
	if err := c.queryConflictingTypes(ctx, randomSibling, randomChild); err != nil {
		return err
	}
	c.recordWildcardBelow(p, randomSibling, randomChild)
	p.Subdomains = SubdomainsUnknown
	ownsRecords := c.hasRecords(name) // then the name exists also without others below it
	switch {
	case slices.ContainsFunc(p.Conflicts, func(e ExistingRecords) bool { return e.Name != p.Name }):
		p.Subdomains = SubdomainsExist
	case c.haveSameAnswers(name, randomSibling) && c.haveSameAnswers(randomChild, randomSibling):
		if c.hasRecords(randomSibling) {
			p.Subdomains = SubdomainsNone // a wildcard answers for all three, so the name itself does not exist
		}
	case !ownsRecords && !c.haveSameAnswers(name, randomSibling):
		p.Subdomains = SubdomainsExist
		return c.probeCommonSubdomains(ctx, p)
	}
	return nil
}

// delegated says whether the customer's zone delegates a name.
func (c *checker) isDelegated(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeNS}].Views, func(v dnsprobe.ServerView) bool {
		return v.Outcome == dnsprobe.OutcomeRecords && len(v.Aliases) == 0
	})
}

// askTypes asks one server for the usual types at names.
func (c *checker) queryConflictingTypes(ctx context.Context, names ...zone.Name) error {
	var questions []zone.Question
	for _, n := range names {
		for _, t := range conflictingTypes {
			questions = append(questions, zone.Question{Name: n, Type: t})
		}
	}
	return c.traceNew(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1})
}

// first is what one server says of a name.
func (c *checker) firstView(n zone.Name, t zone.Type) (v dnsprobe.ServerView, ok bool) {
	views := c.traces[zone.Question{Name: n, Type: t}].Views
	if len(views) == 0 {
		return v, false
	}
	return views[0], true
}

// alike says whether the servers answer the same for two names. No answer says nothing.
func (c *checker) haveSameAnswers(a, b zone.Name) bool {
	return !slices.ContainsFunc(conflictingTypes[:], func(t zone.Type) bool {
		viewA, ok := c.firstView(a, t)
		viewB, okB := c.firstView(b, t)
		return ok && okB && !viewA.Equivalent(viewB)
	})
}

// shows says whether there are records at a name.
func (c *checker) hasRecords(n zone.Name) bool {
	return slices.ContainsFunc(conflictingTypes[:], func(t zone.Type) bool {
		v, _ := c.firstView(n, t)
		return describeView(v) != ""
	})
}

// wildcard notes a wildcard record below the name. One above it answers for a made-up name beside it, too.
func (c *checker) recordWildcardBelow(p *PreflightResult, randomSibling, randomChild zone.Name) {
	e := ExistingRecords{Name: "*." + p.Name}
	for _, t := range conflictingTypes {
		inherited, _ := c.firstView(randomSibling, t)
		v, _ := c.firstView(randomChild, t)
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

// guess tries names that many people have. It costs a question for each, so it is for names below which something is.
func (c *checker) probeCommonSubdomains(ctx context.Context, p *PreflightResult) error {
	var questions []zone.Question
	for _, label := range commonLabels {
		questions = append(questions, zone.Question{Name: childName(c.d.Name, label), Type: zone.TypeA})
	}
	for _, label := range commonSelectors {
		questions = append(questions, zone.Question{Name: parseNameOrEmpty(label + "._domainkey." + c.d.Name.Host()), Type: zone.TypeTXT})
	}
	if err := c.traceNew(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1}); err != nil {
		return err
	}
	for _, q := range questions {
		v, _ := c.firstView(q.Name, q.Type)
		if len(v.Aliases) > 0 {
			v.Aliases, v.Records = v.Aliases[:1], nil
		}
		if text := describeView(v); text != "" {
			p.Conflicts = append(p.Conflicts, ExistingRecords{Name: q.Name.Host(), Records: []string{text}})
		}
	}
	return nil
}

// adviseBelow says what may end that the survey does not name.
func (p *PreflightResult) addSubdomainNote() {
	listed := slices.ContainsFunc(p.Conflicts, func(e ExistingRecords) bool { return e.Name != p.Name })
	switch {
	case p.Subdomains == SubdomainsExist && !listed:
		p.Notes = append(p.Notes, i18n.NewMessage("before-below", "name", p.Name))
	case p.Subdomains == SubdomainsExist, p.Subdomains == SubdomainsUnknown:
		p.Notes = append(p.Notes, i18n.NewMessage("before-unseen", "name", p.Name))
	}
}
