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
func (e ExistingRecords) mail() bool { return strings.HasPrefix(e.Records[0], "MX ") }

// usualPool is the pool whose CAA records are looked for.
const usualPool = "default"

// commonNames are what people have below a name. Nobody can ask for all names that there are.
var commonNames = [...]string{"www", "mail", "smtp", "webmail", "autodiscover", "_dmarc"}

// Preflight checks a name before a domain is added: what is in the way, and what the customer has to know. Its questions take
// the turns of the tenant who asks.
func Preflight(ctx context.Context, ask Prober, m state.State, tenant string, name zone.Name, mode zone.Mode) (*PreflightResult, error) {
	l := newChecker(ask, m, &state.Domain{Name: name, Mode: mode, Tenant: tenant, Pool: usualPool})
	first := zone.Question{Name: name, Type: zone.TypeNS}
	if mode == zone.ModeCNAME {
		first = zone.Question{Name: child(name, "links"), Type: zone.TypeMX} // below _domainkey, another company may answer
	}
	if err := l.trace(ctx, 0, first); err != nil {
		return nil, err
	}
	if len(l.report.Servers) == 0 {
		return nil, fmt.Errorf("%w: %s", ErrNoResponse, strings.Join(l.report.Failures, "; "))
	}
	at := l.usual(name)
	p := &PreflightResult{Name: name.Host(), Zone: at.Zone.Host(), NameServers: at.Servers, Provider: providerOf(at.Servers), Conflicts: []ExistingRecords{}, CAA: []string{}}
	if mode == zone.ModeDelegated {
		for _, v := range l.traces[first].Views[:1] {
			v.Records = slices.DeleteFunc(slices.Clone(v.Records), l.ownDelegation)
			if len(v.Records) > 0 && len(v.Aliases) == 0 { // an alias counts below
				p.Conflicts = append(p.Conflicts, ExistingRecords{Name: name.Host(), Records: []string{describe(v)}})
			}
		}
	}
	if err := l.existing(ctx, p); err != nil {
		return nil, err
	}
	if err := l.policies(ctx, p); err != nil {
		return nil, err
	}
	p.advise(mode)
	if pool, ok := m.PlatformConfig().Pool(usualPool); len(p.CAA) > 0 && !(ok && len(pool.CAA) > 0) { // the pool's CAA records go before
		p.note("before-caa", "name", p.Name, "others", strings.Join(p.CAA, ", "))
	}
	return p, nil
}

// ownDelegation says whether an NS record is one that the tenant's customer has added already, perhaps with a slip.
func (c *checker) ownDelegation(r dnsprobe.RR) bool {
	d, ok := c.m.DomainOfTarget(r.Name)
	return c.isOurs(r.Name) && !ok || ok && d.Tenant == c.d.Tenant
}

// existing finds records that are in the way.
func (c *checker) existing(ctx context.Context, p *PreflightResult) error {
	if c.d.Mode == zone.ModeCNAME { // Only the wildcard's name can be in use.
		return c.surveyWildcard(ctx, p)
	}
	if err := c.standing(ctx, []zone.Name{c.d.Name}, p); err != nil {
		return err
	}
	if !c.missing(c.d.Name) {
		var names []zone.Name
		for _, label := range commonNames {
			names = append(names, child(c.d.Name, label))
		}
		if err := c.standing(ctx, names, p); err != nil {
			return err
		}
	}
	return c.below(ctx, p)
}

// missing says whether a name does not exist. Then there is nothing below it either (RFC 8020).
func (c *checker) missing(n zone.Name) bool {
	return slices.ContainsFunc(c.traces[zone.Question{Name: n, Type: zone.TypeMX}].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeNXDomain && len(v.Aliases) == 0 })
}

// standing notes what stands at names. Wildcards do not count, because a record of the name itself takes their
// place, and neither does what the customer made of our records.
func (c *checker) standing(ctx context.Context, names []zone.Name, p *PreflightResult) error {
	var questions []zone.Question
	for _, n := range names {
		for _, t := range inTheWay {
			questions = append(questions, zone.Question{Name: n, Type: t})
		}
	}
	if err := c.request(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: true}); err != nil {
		return err
	}
	for _, n := range names {
		e := ExistingRecords{Name: n.Host()}
		for _, t := range inTheWay {
			for _, v := range c.traces[zone.Question{Name: n, Type: t}].Views {
				if v.Synthesized || v.Outcome == dnsprobe.OutcomeOwnZone || c.attempt(n, v) {
					continue
				}
				if len(v.Aliases) > 0 {
					v.Aliases, v.Records = v.Aliases[:1], nil
				}
				if text := describe(v); text != "" && !slices.Contains(e.Records, text) {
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
		case a.mail() == b.mail():
			return 0
		case a.mail():
			return -1
		}
		return 1
	})
	return nil
}

// policies finds the CAA and DMARC records that count for the name: the closest ones, from the name up.
func (c *checker) policies(ctx context.Context, p *PreflightResult) error {
	var above []zone.Name
	for n := c.d.Name; n.NumLabels() > 1 && len(above) < maxWalk; n = n.Parent() {
		above = append(above, n)
	}
	var questions []zone.Question
	for _, n := range above {
		questions = append(questions, zone.Question{Name: n, Type: zone.TypeCAA}, policyOf(n))
	}
	if err := c.trace(ctx, 1, questions...); err != nil {
		return err
	}
	for _, n := range above {
		if policy, count := c.policy(n); count == 1 && p.DMARC == "" {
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

func (p *PreflightResult) note(code string, pairs ...string) {
	p.Notes = append(p.Notes, i18n.NewMessage(code, pairs...))
}

// advise writes the notes.
func (p *PreflightResult) advise(mode zone.Mode) {
	var mail, others []string
	for _, e := range p.Conflicts {
		switch {
		case e.mail():
			mail = append(mail, e.Name)
		case strings.HasPrefix(e.Records[0], "NS "):
			p.note("before-ns", "name", p.Name)
		default:
			others = append(others, e.Name)
		}
	}
	if len(mail) > 0 {
		p.note("before-mail", "name", strings.Join(mail, ", "))
	}
	if len(others) > 0 {
		p.note("before-others", "name", strings.Join(others, ", "))
	}
	p.adviseBelow()
	if p.Provider != nil {
		p.Provider.advise(p.note, mode)
	}
	if tag(p.DMARC, "adkim") == "s" && mode == zone.ModeDelegated {
		p.note("before-strict", "name", p.Name)
	}
}

// advise says what is special in the provider's panel.
func (p *Provider) advise(note func(code string, pairs ...string), mode zone.Mode) {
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
