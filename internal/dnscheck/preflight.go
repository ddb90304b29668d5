package dnscheck

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"authd/cluster/state/health"
	"authd/internal/dnsprobe"
	"authd/internal/dnsprovider"
	"authd/zone"
)

// preflight adds tips about what the records of an unproven domain would break. They precede all
// other tips, because the customer must read them first.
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
	if pool, ok := c.st.PlatformConfig().Pool(c.domain.Pool); ok && len(pool.CAA) == 0 {
		c.noteCAA(ctx) // the pool's CAA records would take precedence
	}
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
	v, _ := c.firstServerAnswer(name, zone.TypeNS)
	v.Records = slices.DeleteFunc(slices.Clone(v.Records), c.isOwnDelegation)
	if len(v.Records) > 0 && len(v.Aliases) == 0 {
		c.conflicts = append(c.conflicts, conflict{name.Host(), []string{describeView(v)}})
	}
	c.addConflictsAt(ctx, name)
	if !c.isNXDomain(name) {
		var names []zone.Name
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

// isOwnDelegation reports whether r is an NS record that the tenant's customer has already added
// for authd, possibly with a typo.
func (c *checker) isOwnDelegation(r dnsprobe.RR) bool {
	d, ok := c.st.DomainOfTarget(r.TargetName)
	return c.isPlatformName(r.TargetName) && !ok || ok && d.Tenant == c.domain.Tenant
}

// isNXDomain reports whether n does not exist, which means that no name below it exists either (RFC
// 8020).
func (c *checker) isNXDomain(n zone.Name) bool {
	return slices.ContainsFunc(c.views(n, zone.TypeMX), func(v dnsprobe.ServerView) bool {
		return v.Outcome == dnsprobe.OutcomeNXDomain && len(v.Aliases) == 0
	})
}

// addConflictsAt adds the records at names to the conflicts. It ignores wildcard matches, which an
// explicit record overrides, and the customer's attempts to publish authd's records.
func (c *checker) addConflictsAt(ctx context.Context, names ...zone.Name) {
	c.queryAdvice(ctx, true, conflictQuestions(names...))
	for _, n := range names {
		e := conflict{name: n.Host()}
		for _, t := range conflictingRRTypes {
			for _, v := range c.views(n, t) {
				if v.FromWildcardOrDNAME || v.Outcome == dnsprobe.OutcomeOwnZone || c.isSetupAttempt(n, v) {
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

// maxCAAAncestors limits the names at which CAA records are looked for.
const maxCAAAncestors = 8

// noteCAA adds a tip if CAA records restrict the certificates for the domain's name.
func (c *checker) noteCAA(ctx context.Context) {
	name := c.domain.Name
	var records []dnsprobe.RR
	for _, n := range firstSuffixesBelow(name, cmp.Or(c.domain.RegisteredDomain, name).Parent(), maxCAAAncestors) {
		records, _ = c.lookup(ctx, zone.Question{Name: n, Type: zone.TypeCAA})
		if len(records) > 0 {
			break // the closest RRset applies even without an "issue" (RFC 8659, section 3)
		}
	}
	var issuers []string
	for _, r := range records {
		if fields := strings.Fields(r.Value); len(fields) > 2 && strings.EqualFold(fields[1], "issue") {
			issuers = append(issuers, strings.Trim(fields[2], `";`))
		}
	}
	if len(issuers) > 0 {
		c.addTip("preflight-caa-restricted", "name", name.Host(), "others", describeHosts(issuers))
	}
}
