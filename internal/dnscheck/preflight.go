package dnscheck

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// A PreflightResult describes the DNS of a name that is about to be added as a domain. It does not
// reveal whether the name has already been added.
type PreflightResult struct {
	Name string
	// Zone is the zone in which the customer adds records.
	Zone        string
	NameServers []string
	// Provider is the operator of the name servers, or nil if it is not recognized.
	Provider *Provider
	// Conflicts lists the records at and below the name that a delegation would hide.
	Conflicts []ExistingRecords
	// Inherited lists the names that a wildcard would stop matching, with its records.
	Inherited []ExistingRecords
	// Subdomains indicates whether names exist below a name that would be delegated, including
	// names that cannot be guessed.
	Subdomains SubdomainPresence
	// CAA lists the CAs that may issue certificates for the name. Empty means any CA.
	CAA []string
	// DMARC is the DMARC Policy Record that applies to the name, or "" if there is none.
	DMARC string
	// Notes are messages for the customer, most important first.
	Notes []i18n.Message

	strictDKIM bool // DMARC has adkim=s
}

// ExistingRecords describes the records that already exist at one name.
type ExistingRecords struct {
	Name    string
	Records []string
}

// hasMX reports whether the name receives mail.
func (e ExistingRecords) hasMX() bool { return strings.HasPrefix(e.Records[0], "MX ") }

// defaultPoolID is the pool whose settings a preflight check assumes.
const defaultPoolID = "default"

// commonMailAndWebLabels lists the subdomains that are always probed, because a zone's names cannot
// be enumerated.
var commonMailAndWebLabels = [...]string{"www", "mail", "smtp", "webmail", "autodiscover", "_dmarc"}

// Preflight inspects a name before it is added as a domain, and reports conflicting records and
// anything else that the customer should know. Its queries count against the rate limit of tenant.
func Preflight(ctx context.Context, prober Prober, st state.State, tenant string, name zone.Name, mode zone.Mode) (*PreflightResult, error) {
	c := newChecker(prober, st, &state.Domain{Name: name, Mode: mode, Tenant: tenant, Pool: defaultPoolID})
	first := zone.Question{Name: name, Type: zone.TypeNS}
	if mode == zone.ModeCNAME {
		first = zone.Question{Name: childName(name, "links"), Type: zone.TypeMX} // avoid _domainkey, which may be delegated
	}
	if err := c.trace(ctx, 0, first); err != nil {
		return nil, err
	}
	if len(c.report.Servers) == 0 {
		if err := c.detectInternalView(ctx, first); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
	}
	loc := c.defaultLocation(name)
	p := &PreflightResult{Name: name.Host(), Zone: loc.Zone.Host(), NameServers: loc.Servers, Provider: detectProvider(loc.Servers), Conflicts: []ExistingRecords{}, CAA: []string{}}
	if mode == zone.ModeDelegated {
		for _, v := range c.traces[first].Views[:1] {
			v.Records = slices.DeleteFunc(slices.Clone(v.Records), c.isOwnDelegation)
			if len(v.Records) > 0 && len(v.Aliases) == 0 { // findConflicts reports an alias
				p.Conflicts = append(p.Conflicts, ExistingRecords{Name: name.Host(), Records: []string{describeView(v)}})
			}
		}
	}
	if err := c.findConflicts(ctx, p); err != nil {
		return nil, err
	}
	if err := c.findCAAAndDMARC(ctx, p); err != nil {
		return nil, err
	}
	if err := c.findInheritedRecords(ctx, p); err != nil {
		return nil, err
	}
	p.deriveNotes(mode)
	if pool, ok := st.PlatformConfig().Pool(defaultPoolID); len(p.CAA) > 0 && !(ok && len(pool.CAA) > 0) { // the pool's CAA records take precedence
		p.addNote("preflight-caa-restricted", "name", p.Name, "others", strings.Join(p.CAA, ", "))
	}
	return p, nil
}

// isOwnDelegation reports whether r is an NS record that the tenant's customer has already added
// for authd, possibly with a typo.
func (c *checker) isOwnDelegation(r dnsprobe.RR) bool {
	d, ok := c.st.DomainOfTarget(r.TargetName)
	return c.isPlatformName(r.TargetName) && !ok || ok && d.Tenant == c.domain.Tenant
}

// findConflicts records in p the existing records that conflict with the domain.
func (c *checker) findConflicts(ctx context.Context, p *PreflightResult) error {
	if c.domain.Mode == zone.ModeCNAME { // the records get unique names
		return nil
	}
	if err := c.addConflictsAt(ctx, []zone.Name{c.domain.Name}, p); err != nil {
		return err
	}
	if !c.isNXDomain(c.domain.Name) {
		var names []zone.Name
		for _, label := range commonMailAndWebLabels {
			names = append(names, childName(c.domain.Name, label))
		}
		if err := c.addConflictsAt(ctx, names, p); err != nil {
			return err
		}
	}
	return c.detectSubdomains(ctx, p)
}

// isNXDomain reports whether n does not exist, which means that no name below it exists either (RFC
// 8020).
func (c *checker) isNXDomain(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeMX}].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeNXDomain && len(v.Aliases) == 0 })
}

// addConflictsAt adds the records at names to p's conflicts, with mail hosts first. It ignores
// wildcard matches, which an explicit record overrides, and the customer's attempts to publish
// authd's records.
func (c *checker) addConflictsAt(ctx context.Context, names []zone.Name, p *PreflightResult) error {
	var questions []zone.Question
	for _, n := range names {
		for _, t := range conflictingRRTypes {
			questions = append(questions, zone.Question{Name: n, Type: t})
		}
	}
	if err := c.traceUnresolvedQuestions(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: true}); err != nil {
		return err
	}
	for _, n := range names {
		e := ExistingRecords{Name: n.Host()}
		for _, t := range conflictingRRTypes {
			for _, v := range c.traces[zone.Question{Name: n, Type: t}].Views {
				if v.FromWildcardOrDNAME || v.Outcome == dnsprobe.OutcomeOwnZone || c.isSetupAttempt(n, v) {
					continue
				}
				if len(v.Aliases) > 0 {
					v.Aliases, v.Records = v.Aliases[:1], nil
				}
				if text := describeView(v); text != "" && !slices.Contains(e.Records, text) {
					e.Records = append(e.Records, text)
				}
			}
		}
		if len(e.Records) > 0 {
			p.Conflicts = append(p.Conflicts, e)
		}
	}
	slices.SortStableFunc(p.Conflicts, func(a, b ExistingRecords) int {
		switch {
		case a.hasMX() == b.hasMX():
			return 0
		case a.hasMX():
			return -1
		}
		return 1
	})
	return nil
}

// maxCAAAncestors limits the names at which CAA records are looked for.
const maxCAAAncestors = 8

// findCAAAndDMARC records in p the CAA records and the DMARC Policy Record that apply to the name.
func (c *checker) findCAAAndDMARC(ctx context.Context, p *PreflightResult) error {
	tld := c.domain.Name.Suffix(1)
	ancestors := firstSuffixesBelow(c.domain.Name, tld, maxCAAAncestors)
	var questions []zone.Question
	for _, n := range ancestors {
		questions = append(questions, zone.Question{Name: n, Type: zone.TypeCAA}, dmarcQuestion(n))
	}
	if err := c.trace(ctx, 1, questions...); err != nil {
		return err
	}
	if policy, err := c.discoverCustomerDMARC(ctx); err == nil {
		p.DMARC = quoteRecord(policy.Text)
		p.strictDKIM = policy.StrictDKIM
	}
	foundCAA := false // the closest RRset applies even without an "issue" (RFC 8659, section 3)
	for _, n := range ancestors {
		if foundCAA {
			continue
		}
		for _, v := range c.traces[zone.Question{Name: n, Type: zone.TypeCAA}].Views {
			for _, r := range v.Records {
				foundCAA = true
				if fields := strings.Fields(r.Value); len(fields) > 2 && strings.EqualFold(fields[1], "issue") {
					p.CAA = append(p.CAA, strings.Trim(fields[2], `";`))
				}
			}
		}
	}
	slices.Sort(p.CAA)
	p.CAA = slices.Compact(p.CAA)
	return nil
}

func (p *PreflightResult) addNote(code string, pairs ...string) {
	p.Notes = append(p.Notes, i18n.NewMessage(code, pairs...))
}

// deriveNotes derives the notes for the customer from the other fields of p.
func (p *PreflightResult) deriveNotes(mode zone.Mode) {
	var mailNames, others []string
	for _, e := range p.Conflicts {
		switch {
		case e.hasMX():
			mailNames = append(mailNames, e.Name)
		case strings.HasPrefix(e.Records[0], "NS "):
			p.addNote("preflight-existing-delegation", "name", p.Name)
		default:
			others = append(others, e.Name)
		}
	}
	if len(mailNames) > 0 {
		p.addNote("preflight-existing-mx", "name", strings.Join(mailNames, ", "))
	}
	if len(others) > 0 {
		p.addNote("preflight-existing-records", "name", strings.Join(others, ", "))
	}
	p.addSubdomainNote()
	if p.Provider != nil {
		p.Provider.addPanelNotes(p.addNote, mode)
	}
	if p.strictDKIM && mode == zone.ModeDelegated {
		p.addNote("preflight-strict-alignment", "name", p.Name)
	}
}

// addPanelNotes calls note for each quirk of the provider's control panel that matters in mode.
func (p *Provider) addPanelNotes(note func(code string, pairs ...string), mode zone.Mode) {
	if p.DelegationUnsupported && mode == zone.ModeDelegated {
		note("provider-no-ns-support", "provider", p.Name)
	}
	if p.AppendsZoneName {
		note("provider-appends-zone", "provider", p.Name)
	}
	if p.NeedsTrailingDot {
		note("provider-needs-trailing-dot", "provider", p.Name)
	}
	if p.ProxiesCNAMEs && mode == zone.ModeCNAME {
		note("provider-has-proxy", "provider", p.Name)
	}
}
