package dnscheck

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/dnscheck/dnsprovider"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// preflight adds tips about what the records would break that the customer is about to add for a
// domain that was never verified. They precede all other tips, because the customer must read them
// first.
func (c *checker) preflight(ctx context.Context, fromFindings []health.Finding) {
	later := c.tips
	c.tips = nil
	name := c.domain.Name.Host()
	if c.domain.Mode == zone.ModeDelegated { // CNAME records get unique names, and hide nothing
		c.noteHiddenRecords(ctx)
	}
	if c.noteInheritedRecords(ctx) != nil {
		c.addTip("preflight-wildcard-unchecked", "name", name)
	}
	isStrict := func(f health.Finding) bool { return f.Advice.Code == "dmarc-strict-alignment" }
	if slices.ContainsFunc(fromFindings, isStrict) {
		c.addTip("preflight-strict-alignment", "name", name)
	}
	c.noteCAA(ctx)
	if p := dnsprovider.Detect(c.zoneServers()); p != nil {
		c.notePanelQuirks(p)
	}
	c.tips = append(c.tips, later...)
}

// notePanelQuirks adds a tip for each quirk of the provider's control panel that affects the domain.
func (c *checker) notePanelQuirks(p *dnsprovider.Provider) {
	if p.DelegationUnsupported && c.domain.Mode == zone.ModeDelegated {
		c.addTip("provider-no-ns-support", "provider", p.Name)
	}
	if p.AppendsZoneName {
		c.addTip("provider-appends-zone", "provider", p.Name)
	}
	if p.NeedsTrailingDot {
		c.addTip("provider-needs-trailing-dot", "provider", p.Name)
	}
	if p.ProxiesCNAMEs && c.domain.Mode == zone.ModeCNAME {
		c.addTip("provider-has-proxy", "provider", p.Name)
	}
}

// A conflict describes the records at one name that a delegation would hide.
type conflict struct {
	name    string
	records []string
}

// commonMailAndWebLabels lists the subdomains that are always probed, because a zone's names cannot
// be enumerated.
var commonMailAndWebLabels = [...]string{"www", "mail", "smtp", "webmail", "autodiscover", "_dmarc"}

// noteHiddenRecords adds tips about the records that delegating the domain's name would hide.
func (c *checker) noteHiddenRecords(ctx context.Context) {
	name := c.domain.Name
	v, _ := c.firstServerAnswer(name, dnsdata.TypeNS)
	if c.isDelegated(name) && len(v.Records) > 0 {
		v.Records = slices.DeleteFunc(slices.Clone(v.Records), c.isReplaceableNS)
		if len(v.Records) == 0 {
			return // all that can answer there is a zone that the customer has left, such as a deleted domain's
		}
		c.conflicts = append(c.conflicts, conflict{name.Host(), []string{describeView(v)}})
	}
	c.addConflictsAt(ctx, name)
	if !c.isNXDomain(name) {
		var names []dnsdata.Name
		for _, label := range commonMailAndWebLabels {
			names = append(names, childName(name, label))
		}
		c.addConflictsAt(ctx, names...)
	}
	subdomainsCode := c.detectSubdomains(ctx)
	for _, e := range c.conflicts {
		code := "preflight-existing-records"
		switch {
		case strings.HasPrefix(e.records[0], "MX "):
			code = "preflight-existing-mx"
		case strings.HasPrefix(e.records[0], "NS "):
			code = "preflight-existing-delegation"
		}
		c.addTip(code, "name", e.name, "records", strings.Join(e.records, "\n"))
	}
	if subdomainsCode != "" {
		c.addTip(subdomainsCode, "name", name.Host())
	}
}

// isReplaceableNS reports whether r is an NS record that the customer has added for authd, possibly
// with a typo, and on which no other tenant relies.
func (c *checker) isReplaceableNS(r dnsprobe.RR) bool {
	if d, ok := c.st.DomainOfTarget(r.TargetName); ok {
		return !c.isForeignDomain(d)
	}
	return c.isPlatformName(r.TargetName)
}

// isNXDomain reports whether n does not exist, which means that no name below it exists either (RFC
// 8020).
func (c *checker) isNXDomain(n dnsdata.Name) bool {
	return slices.ContainsFunc(c.views(n, dnsdata.TypeMX), func(v dnsprobe.ServerView) bool {
		return v.Outcome == dnsprobe.OutcomeNXDomain && len(v.Aliases) == 0
	})
}

// addConflictsAt adds the records at names to the conflicts. It ignores wildcard matches, which an
// explicit record overrides, and the customer's attempts to publish authd's records.
func (c *checker) addConflictsAt(ctx context.Context, names ...dnsdata.Name) {
	c.queryAdvice(ctx, true, conflictQuestions(names...))
	for _, n := range names {
		e := conflict{name: n.Host()}
		for _, t := range conflictingRRTypes {
			for _, v := range c.views(n, t) {
				if v.FromWildcardOrDNAME || v.Outcome == dnsprobe.OutcomeUnqueriedZone || c.isSetupAttempt(n, v) {
					continue
				}
				v = atOwner(v)
				if text := describeView(v); text != "" && !slices.Contains(e.records, text) {
					e.records = append(e.records, text)
				}
			}
		}
		if len(e.records) > 0 {
			c.conflicts = append(c.conflicts, e)
		}
	}
}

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

// detectSubdomains looks for existing names below the domain's name, which a delegation would hide.
// A zone's names cannot be listed, so it guesses, and adds those that it finds to c.conflicts. It
// returns the code of a tip that warns of further such names, or "" if there are none.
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
func (c *checker) isDelegated(n dnsdata.Name) bool {
	return slices.ContainsFunc(c.views(n, dnsdata.TypeNS), func(v dnsprobe.ServerView) bool {
		return v.Outcome == dnsprobe.OutcomeRecords && len(v.Aliases) == 0
	})
}

// conflictQuestions returns the questions for the conflicting types at each name.
func conflictQuestions(names ...dnsdata.Name) (questions []zone.Question) {
	for _, n := range names {
		for _, t := range conflictingRRTypes {
			questions = append(questions, zone.Question{Name: n, Type: t})
		}
	}
	return questions
}

// firstServerAnswer returns the first server's answer to an earlier query for n and t.
func (c *checker) firstServerAnswer(n dnsdata.Name, t dnsdata.Type) (v dnsprobe.ServerView, ok bool) {
	views := c.views(n, t)
	if len(views) == 0 {
		return v, false
	}
	return views[0], true
}

// haveSameAnswers reports whether a and b have the same answers for all conflicting types.
// Unanswered queries are ignored.
func (c *checker) haveSameAnswers(a, b dnsdata.Name) bool {
	return !slices.ContainsFunc(conflictingRRTypes[:], func(t dnsdata.Type) bool {
		viewA, ok := c.answerAtOwner(a, t)
		viewB, okB := c.answerAtOwner(b, t)
		return ok && okB && !viewA.Equivalent(viewB)
	})
}

// hasRecords reports whether earlier queries found records of a conflicting type at n.
func (c *checker) hasRecords(n dnsdata.Name) bool {
	return slices.ContainsFunc(conflictingRRTypes[:], func(t dnsdata.Type) bool {
		v, _ := c.firstServerAnswer(n, t)
		return describeView(v) != ""
	})
}

// addWildcardConflict adds to c.conflicts a wildcard directly below the domain's name, which a
// delegation would hide. It detects one by the earlier answers for two random names: one below the
// domain's name, and one beside it. If both are the same, the wildcard is higher up, and is
// ignored.
func (c *checker) addWildcardConflict(randomSibling, randomChild dnsdata.Name) {
	e := conflict{name: "*." + c.domain.Name.Host()}
	for _, t := range conflictingRRTypes {
		inherited, _ := c.answerAtOwner(randomSibling, t)
		v, _ := c.answerAtOwner(randomChild, t)
		text := describeView(v)
		if text != "" && text != describeView(inherited) && !slices.Contains(e.records, text) {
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
		questions = append(questions, zone.Question{Name: childName(c.domain.Name, label), Type: dnsdata.TypeA})
	}
	for _, label := range commonSelectors {
		questions = append(questions, zone.Question{
			Name: parseNameOrEmpty(label + "._domainkey." + c.domain.Name.Host()),
			Type: dnsdata.TypeTXT,
		})
	}
	c.queryAdvice(ctx, true, questions)
	for _, q := range questions {
		v, _ := c.answerAtOwner(q.Name, q.Type)
		if text := describeView(v); text != "" && !v.FromWildcardOrDNAME {
			c.conflicts = append(c.conflicts, conflict{q.Name.Host(), []string{text}})
		}
	}
}
