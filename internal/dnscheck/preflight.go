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

// Survey is what a name's DNS has before somebody adds the name. It tells nothing of whether somebody
// did.
type PreflightResult struct {
	Name string
	// Zone is where the customer adds records.
	Zone        string
	NameServers []string
	// Provider runs these servers; nil: it is not among the commonest.
	Provider *Provider
	// InTheWay are records at and below a name that would be delegated.
	Conflicts []ExistingRecords
	// Below says whether there are names below the one that would be delegated, also such as nobody can guess.
	Subdomains SubdomainPresence
	// Wildcard lists the records at *._domainkey. It is set only in CNAME mode.
	Wildcard []string
	// CAA are the CAs that may issue certificates for the name; empty: all.
	CAA []string
	// DMARC is the record that counts for the name; empty: there is none.
	DMARC string
	// Notes are for the customer, the most important one first.
	Notes []i18n.Message
}

// Existing is what stands at a name.
type ExistingRecords struct {
	Name    string
	Records []string
}

// mail says whether people receive mail at the name.
func (e ExistingRecords) hasMX() bool { return strings.HasPrefix(e.Records[0], "MX ") }

// usualPool is the pool whose CAA records are looked for.
const defaultPoolID = "default"

// commonNames are what people have below a name. Nobody can ask for all names that there are.
var commonMailAndWebLabels = [...]string{"www", "mail", "smtp", "webmail", "autodiscover", "_dmarc"}

// Preflight checks a name before a domain is added: what is in the way, and what the customer has to know. Its questions take
// the turns of the tenant who asks.
func Preflight(ctx context.Context, prober Prober, st state.State, tenant string, name zone.Name, mode zone.Mode) (*PreflightResult, error) {
	c := newChecker(prober, st, &state.Domain{Name: name, Mode: mode, Tenant: tenant, Pool: defaultPoolID})
	first := zone.Question{Name: name, Type: zone.TypeNS}
	if mode == zone.ModeCNAME {
		first = zone.Question{Name: childName(name, "links"), Type: zone.TypeMX} // below _domainkey, another company may answer
	}
	if err := c.trace(ctx, 0, first); err != nil {
		return nil, err
	}
	if len(c.report.Servers) == 0 {
		return nil, fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(c.report.Failures, "; "))
	}
	loc := c.defaultLocation(name)
	p := &PreflightResult{Name: name.Host(), Zone: loc.Zone.Host(), NameServers: loc.Servers, Provider: detectProvider(loc.Servers), Conflicts: []ExistingRecords{}, CAA: []string{}}
	if mode == zone.ModeDelegated {
		for _, v := range c.traces[first].Views[:1] {
			v.Records = slices.DeleteFunc(slices.Clone(v.Records), c.isOwnDelegation)
			if len(v.Records) > 0 && len(v.Aliases) == 0 { // an alias counts below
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
	p.addNotes(mode)
	if pool, ok := st.PlatformConfig().Pool(defaultPoolID); len(p.CAA) > 0 && !(ok && len(pool.CAA) > 0) { // the pool's CAA records go before
		p.addNote("before-caa", "name", p.Name, "others", strings.Join(p.CAA, ", "))
	}
	return p, nil
}

// ownDelegation says whether an NS record is one that the tenant's customer has added already, perhaps with a slip.
func (c *checker) isOwnDelegation(r dnsprobe.RR) bool {
	d, ok := c.st.DomainOfTarget(r.Name)
	return c.isPlatformName(r.Name) && !ok || ok && d.Tenant == c.d.Tenant
}

// existing finds records that are in the way.
func (c *checker) findConflicts(ctx context.Context, p *PreflightResult) error {
	if c.d.Mode == zone.ModeCNAME { // Only the wildcard's name can be in use.
		return c.findDomainKeyWildcard(ctx, p)
	}
	if err := c.recordConflictsAt(ctx, []zone.Name{c.d.Name}, p); err != nil {
		return err
	}
	if !c.isNXDomain(c.d.Name) {
		var names []zone.Name
		for _, label := range commonMailAndWebLabels {
			names = append(names, childName(c.d.Name, label))
		}
		if err := c.recordConflictsAt(ctx, names, p); err != nil {
			return err
		}
	}
	return c.detectSubdomains(ctx, p)
}

// missing says whether a name does not exist. Then there is nothing below it either (RFC 8020).
func (c *checker) isNXDomain(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeMX}].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeNXDomain && len(v.Aliases) == 0 })
}

// standing notes what stands at names. Wildcards do not count, because a record of the name itself takes their
// place, and neither does what the customer made of our records.
func (c *checker) recordConflictsAt(ctx context.Context, names []zone.Name, p *PreflightResult) error {
	var questions []zone.Question
	for _, n := range names {
		for _, t := range conflictingTypes {
			questions = append(questions, zone.Question{Name: n, Type: t})
		}
	}
	if err := c.traceNew(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: true}); err != nil {
		return err
	}
	for _, n := range names {
		e := ExistingRecords{Name: n.Host()}
		for _, t := range conflictingTypes {
			for _, v := range c.traces[zone.Question{Name: n, Type: t}].Views {
				if v.Synthesized || v.Outcome == dnsprobe.OutcomeOwnZone || c.isSetupAttempt(n, v) {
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

// policies finds the CAA and DMARC records that count for the name: the closest ones, from the name up.
func (c *checker) findCAAAndDMARC(ctx context.Context, p *PreflightResult) error {
	var ancestors []zone.Name
	for n := c.d.Name; n.NumLabels() > 1 && len(ancestors) < maxTreeWalkQueries; n = n.Parent() {
		ancestors = append(ancestors, n)
	}
	var questions []zone.Question
	for _, n := range ancestors {
		questions = append(questions, zone.Question{Name: n, Type: zone.TypeCAA}, dmarcQuestion(n))
	}
	if err := c.trace(ctx, 1, questions...); err != nil {
		return err
	}
	for _, n := range ancestors {
		if policy, count := c.dmarcRecord(n); count == 1 && p.DMARC == "" {
			p.DMARC = policy
		}
		if len(p.CAA) > 0 {
			continue
		}
		for _, v := range c.traces[zone.Question{Name: n, Type: zone.TypeCAA}].Views {
			for _, r := range v.Records {
				if fields := strings.Fields(r.Value); len(fields) > 2 && strings.HasPrefix(fields[1], "issue") {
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

// advise writes the notes.
func (p *PreflightResult) addNotes(mode zone.Mode) {
	var mailNames, others []string
	for _, e := range p.Conflicts {
		switch {
		case e.hasMX():
			mailNames = append(mailNames, e.Name)
		case strings.HasPrefix(e.Records[0], "NS "):
			p.addNote("before-ns", "name", p.Name)
		default:
			others = append(others, e.Name)
		}
	}
	if len(mailNames) > 0 {
		p.addNote("before-mail", "name", strings.Join(mailNames, ", "))
	}
	if len(others) > 0 {
		p.addNote("before-others", "name", strings.Join(others, ", "))
	}
	p.addSubdomainNote()
	if p.Provider != nil {
		p.Provider.addPanelNotes(p.addNote, mode)
	}
	if tagValue(p.DMARC, "adkim") == "s" && mode == zone.ModeDelegated {
		p.addNote("before-strict", "name", p.Name)
	}
}

// advise says what is special in the provider's panel.
func (p *Provider) addPanelNotes(note func(code string, pairs ...string), mode zone.Mode) {
	if p.NoDelegation && mode == zone.ModeDelegated {
		note("panel-no-ns", "provider", p.Name)
	}
	if p.AppendsZoneName {
		note("panel-adds-zone", "provider", p.Name)
	}
	if p.NeedsTrailingDot {
		note("panel-dot", "provider", p.Name)
	}
	if p.ProxiesCNAMEs && mode == zone.ModeCNAME {
		note("panel-proxy", "provider", p.Name)
	}
}
