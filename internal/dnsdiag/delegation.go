// Package dnsdiag says whether receivers of mail find a name in DNS, and who must fix what if they do not. It sees
// what everybody sees: it knows no tenant and no cluster, and needs no token.
//
// It follows the name from the root servers. On the way it judges each zone: what the zone above delegates, with which
// addresses, and how every name server answers over UDP and TCP, IPv4 and IPv6. If the name is an alias, it goes on at
// the alias's target. Package internal/dnsprobe asks; this one only judges.
//
//   - delegation.go is the walk. causes.go puts what is wrong in order, the worst first.
//   - above.go judges what the zone above has. servers.go judges the name servers. records.go judges the answers.
//
// What this machine cannot reach at all, such as IPv6, is never called somebody's fault.
package dnsdiag

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/internal/dnsprobe"
	"authd/zone"
)

// Config is what Check needs.
type Config struct {
	// Roots are the root servers of a private network, whose servers may have any address; none: those of the Internet.
	Roots []netip.Addr
	// Prober is how the network is asked. Check sets its Roots.
	Prober dnsprobe.Config
}

// Repeated is for many checks. Together they ask no server more often than one check would.
func (cfg Config) WithSharedRateLimiter() Config {
	cfg.Prober.RateLimiter = new(dnsprobe.RateLimiter)
	return cfg
}

// Result is what a check came to.
type Result string

const (
	ResultOK      Result = "good"
	ResultFailed  Result = "wrong"
	ResultUnknown Result = "unknown" // this machine could not find out; the problem says why
)

// Report is what a check found.
type Report struct {
	Name   string `json:"name"`
	Result Result `json:"result"`
	// Steps are what was looked at, up to the problem.
	Steps   []Step     `json:"steps"`
	Problem *Diagnosis `json:"problem"` // nil: nothing is wrong
	// Notes are what could not be looked at from this machine, and what keeps nobody from an answer.
	Notes []string `json:"notes"`
}

// Step is one part of the way.
type Step struct {
	Zone    string `json:"zone"`
	OK      bool   `json:"ok"`
	Message string `json:"message"`
}

const (
	// maxTime bounds one check. Prometheus has to wait for it.
	checkTimeout = 25 * time.Second
	// maxAliases is how many may follow each other. Resolvers take few more.
	maxAliases = 6
	// maxAsked is how many questions one check asks, or some hundred more: whoever has a zone decides what there is to ask.
	maxQueries = 1000
	// settle is how long servers may differ: a change reaches them one after the other.
	settleDelay = 4 * time.Second
)

// walk is one check under way.
type checker struct {
	ctx         context.Context // ends when the check must
	prober      *dnsprobe.Prober
	privateRoot bool                        // the root is not that of the Internet
	transports  map[dnsprobe.Transport]bool // ways on which this machine gets answers
	findings    []finding
	steps       []Step
	notes       []string
	// zones are those that were judged. True: a customer's, which authd answers.
	zones           map[zone.Name]bool
	numQueries      int
	budgetExhausted bool // something was not asked, because there was too much
}

// part does a part of the check, and counts what it costs.
func (c *checker) runWithBudget(ctx context.Context, f func(context.Context)) {
	if c.numQueries > maxQueries {
		c.budgetExhausted = true
		return
	}
	ctx, budget := dnsprobe.WithQueryBudget(ctx, dnsprobe.PriorityProven)
	defer budget.Release()
	f(ctx)
	c.numQueries += budget.QueriesUsed()
	c.budgetExhausted = c.budgetExhausted || budget.Exhausted()
}

// Check follows a name from the root. It asks at most a few hundred questions, and ends within half a minute. An error
// says that the configuration is wrong.
func Check(ctx context.Context, cfg Config, name zone.Name) (Report, error) {
	cfg.Prober.Roots = cfg.Roots
	if len(cfg.Roots) == 0 {
		cfg.Prober.Roots = dnsprobe.RootServers()
	} else {
		cfg.Prober.AllowedNetworks = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
	}
	prober, err := dnsprobe.New(cfg.Prober)
	if err != nil {
		return Report{}, err
	}
	limited, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	c := &checker{ctx: limited, prober: prober, privateRoot: len(cfg.Roots) > 0, zones: map[zone.Name]bool{}}
	problem := c.probeNetwork(limited)
	if problem == nil {
		c.followAliases(limited, name)
	}
	if ctx.Err() != nil {
		return Report{}, ctx.Err()
	}
	if problem != nil {
		return Report{Name: name.Host(), Result: ResultUnknown, Steps: []Step{}, Notes: []string{}, Problem: problem}, nil
	}
	return c.buildReport(name), nil
}

// begin finds out what this machine can ask.
func (c *checker) probeNetwork(ctx context.Context) *Diagnosis {
	var intercepted string
	c.runWithBudget(ctx, func(ctx context.Context) { c.transports, intercepted = c.prober.ProbeTransports(ctx) })
	transports := c.transports
	hasIPv4, hasIPv6 := transports[dnsprobe.Transport{}], transports[dnsprobe.Transport{IPv6: true}]
	switch {
	case !hasIPv4 && !hasIPv6 && intercepted != "" && c.privateRoot:
		return &Diagnosis{"no_network", fmt.Sprintf("The server that you named as a root server does not have the root zone (%s).", intercepted), ResponsibleUser, "", "Name another one.", false}
	case !hasIPv4 && !hasIPv6 && intercepted != "":
		return &Diagnosis{"dns_intercepted", fmt.Sprintf("Something answers in place of the root servers (%s), so nobody can see from here what receivers see.", intercepted),
			ResponsibleUser, "", "Run the command on a machine whose DNS queries leave its network unchanged.", false}
	case !hasIPv4 && !hasIPv6:
		return &Diagnosis{"no_network", "No root server answers this machine over UDP.", ResponsibleUser, "", "Let this machine send DNS queries to port 53 of the Internet, or use another machine.", false}
	}
	for _, family := range []struct {
		dnsprobe.Transport
		name string
	}{{dnsprobe.Transport{}, "IPv4"}, {dnsprobe.Transport{IPv6: true}, "IPv6"}} {
		tcp := family.Transport
		tcp.TCP = true
		switch {
		case !transports[family.Transport]:
			c.notes = append(c.notes, "This machine has no "+family.name+", so nothing was asked over it.")
		case !transports[tcp]:
			c.notes = append(c.notes, "This machine gets no answers over TCP with "+family.name+", so nobody is blamed for that.")
		}
	}
	return nil
}

// follow judges the zone of a name, and then that of its alias's target.
func (c *checker) followAliases(ctx context.Context, name zone.Name) {
	chain := []zone.Name{name}
	for {
		next, more := c.checkName(ctx, chain)
		if !more {
			return
		}
		if slices.Contains(chain, next) || len(chain) == maxAliases {
			c.addFinding(impactAllReceivers, "alias_endless", ResponsibleOwner, name, "Make it point to the name that the platform gave.",
				"The alias %s leads in a circle, or through more than %d others.", name.Host(), maxAliases)
			return
		}
		chain = append(chain, next)
	}
}

// at judges the last name of a way and its zone. It gives the target of an alias.
func (c *checker) checkName(ctx context.Context, chain []zone.Name) (next zone.Name, more bool) {
	name := chain[len(chain)-1]
	var loc dnsprobe.Location
	c.runWithBudget(ctx, func(ctx context.Context) { loc = c.prober.Locate(ctx, name) })
	if loc.Zone == "" {
		return "", false // there was too much to ask
	}
	if loc.NXDomain && loc.Zone.NumLabels() < 2 { // the registry says so
		c.reportMissingName(loc, chain)
		return "", false
	}
	if !c.checkZone(ctx, loc) {
		return "", false // nobody there says more
	}
	if loc.Failure != "" {
		return "", false
	}
	c.runWithBudget(ctx, func(ctx context.Context) { next, more = c.checkRecords(ctx, loc, chain) })
	return next, more
}

// zone judges a zone, unless that was done, and says whether any of its servers answers.
func (c *checker) checkZone(ctx context.Context, loc dnsprobe.Location) bool {
	if _, checked := c.zones[loc.Zone]; checked {
		return true
	}
	c.zones[loc.Zone] = false
	z := &zoneChecker{apex: loc.Zone, unresponsive: loc.Failure != "", checker: c}
	c.runWithBudget(ctx, func(ctx context.Context) {
		if z.checkDelegation(ctx); len(z.serverAddrs) > 0 {
			z.checkServers(ctx)
		}
	})
	c.zones[loc.Zone] = slices.ContainsFunc(z.serverNames, isAuthdServerName)
	// The name servers of a customer's zone are names in platform zones, so these must be found, too.
	for _, n := range z.serverNames {
		if isAuthdServerName(n) {
			var serverLoc dnsprobe.Location
			c.runWithBudget(ctx, func(ctx context.Context) { serverLoc = c.prober.Locate(ctx, n) })
			if serverLoc.Zone != "" { // there was room to ask
				c.checkZone(ctx, serverLoc)
			}
		}
	}
	return slices.ContainsFunc(z.health, servesZone)
}

// customers says whether a name server is one that authd gives to a customer: ID.ns1 in a platform zone.
func isAuthdServerName(n zone.Name) bool {
	return n.NumLabels() > 3 && len(n.FirstLabel()) == domainIDLen && strings.HasPrefix(n.Parent().FirstLabel(), "ns")
}

const domainIDLen = 26

// ok notes a step without a fault.
func (c *checker) addStep(z zone.Name, format string, args ...any) {
	c.steps = append(c.steps, Step{z.Host(), true, fmt.Sprintf(format, args...)})
}

// report takes the worst of what was found.
func (c *checker) buildReport(name zone.Name) Report {
	r := Report{Name: name.Host(), Result: ResultOK, Steps: append([]Step{}, c.steps...), Notes: append([]string{}, c.notes...)}
	if len(c.findings) == 0 {
		switch {
		case c.ctx.Err() != nil:
			r.Result, r.Problem = ResultUnknown, &Diagnosis{"no_time", fmt.Sprintf("The name servers answer so slowly that the check did not end within %s.", checkTimeout), ResponsibleNone, "", "Try again.", false}
		case c.budgetExhausted:
			r.Result, r.Problem = ResultUnknown, &Diagnosis{"too_much_to_ask", "There are so many name servers on the way that the check did not ask them all.", ResponsibleNone, "", "Check the zones on the way one by one.", false}
		}
		return r
	}
	worst := slices.MinFunc(c.findings, func(a, b finding) int { return int(a.impact) - int(b.impact) })
	r.Result, r.Problem = ResultFailed, &worst.Diagnosis
	r.Steps = append(r.Steps[:min(worst.numSteps, len(r.Steps))], Step{worst.Zone, false, worst.Message})
	return r
}
