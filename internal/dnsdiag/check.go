// Package dnsdiag diagnoses from the outside whether mail receivers can resolve a name and, if not,
// who must fix what. It uses only public DNS data: it knows nothing of tenants or the cluster, and
// needs no token.
//
// Start with [Check] and its [Report]. Check resolves the name from the root servers. For the zone
// that contains it, it examines the parent's delegation and glue, and how each name server answers
// over UDP and TCP on IPv4 and IPv6. If the name is an alias, it continues at the target. Package
// internal/dnsprobe sends the queries; this package only interprets the results.
//
// A transport that does not work from this host at all, such as IPv6, is never reported as a
// server's fault.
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

// A Config configures [Check].
type Config struct {
	// Roots lists the root servers of a private network, whose name servers may have any address.
	// If it is empty, the Internet's root servers are used.
	Roots []netip.Addr
	// Prober configures how queries are sent. Check overwrites its Roots.
	Prober dnsprobe.Config
}

// WithSharedRateLimiter returns a copy of cfg for repeated use. All checks that use the copy share
// one per-server rate limit.
func (cfg Config) WithSharedRateLimiter() Config {
	cfg.Prober.RateLimiter = new(dnsprobe.RateLimiter)
	return cfg
}

// A Result is the overall outcome of a check.
type Result string

const (
	ResultOK      Result = "good"
	ResultFailed  Result = "wrong"
	ResultUnknown Result = "unknown" // this host could not find out; Report.Problem explains why
)

// A Report holds the results of [Check].
type Report struct {
	Name   string `json:"name"`
	Result Result `json:"result"`
	// Steps lists what was checked, up to and including the problem.
	Steps   []Step     `json:"steps"`
	Problem *Diagnosis `json:"problem"` // the most severe problem, or nil if there is none
	// Notes describe harmless irregularities and what could not be checked from this host.
	Notes []string `json:"notes"`
}

// A Step is the result of one stage of a check, such as a zone's delegation.
type Step struct {
	Zone    string `json:"zone"`
	OK      bool   `json:"ok"`
	Message string `json:"message"`
}

const (
	// checkTimeout limits one check, which must finish within a Prometheus scrape.
	checkTimeout = 25 * time.Second
	// maxAliases limits the length of an alias chain. Resolvers allow only a few more.
	maxAliases = 6
	// maxQueries limits the queries of one check, because a hostile zone could cause any number.
	// The stage that crosses the limit may add a few hundred.
	maxQueries = 1000
	// propagationGracePeriod is how long servers may disagree while a change propagates.
	propagationGracePeriod = 4 * time.Second
)

// A checker holds the state of one running check.
type checker struct {
	ctx               context.Context // canceled after checkTimeout
	prober            *dnsprobe.Prober
	usesPrivateRoots  bool                        // Config.Roots is set
	workingTransports map[dnsprobe.Transport]bool // transports that work from this host
	findings          []finding
	steps             []Step
	notes             []string
	// checkedZones has an entry for each zone that has been checked. The value reports whether it
	// is a customer's zone that authd serves.
	checkedZones    map[zone.Name]bool
	numQueries      int
	budgetExhausted bool // queries were skipped because a limit was reached
}

// runWithBudget calls f with a fresh query budget and adds its usage to the total. It skips f once
// the total exceeds maxQueries.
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

// Check resolves name from the root and reports the most severe problem on the way. It sends a
// bounded number of queries and finishes within half a minute. It returns an error only if cfg is
// invalid or ctx is done.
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
	c := &checker{ctx: limited, prober: prober, usesPrivateRoots: len(cfg.Roots) > 0, checkedZones: map[zone.Name]bool{}}
	problem := c.detectWorkingTransports(limited)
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

// detectWorkingTransports determines which transports work from this host. It returns a diagnosis
// if no check is possible, and nil otherwise.
func (c *checker) detectWorkingTransports(ctx context.Context) *Diagnosis {
	var intercepted string
	c.runWithBudget(ctx, func(ctx context.Context) { c.workingTransports, intercepted = c.prober.ProbeTransports(ctx) })
	transports := c.workingTransports
	hasIPv4 := transports[dnsprobe.Transport{}]
	hasIPv6 := transports[dnsprobe.Transport{IPv6: true}]
	switch {
	case !hasIPv4 && !hasIPv6 && intercepted != "" && c.usesPrivateRoots:
		return &Diagnosis{"no_network", fmt.Sprintf("The specified root server does not serve the root zone (%s).", intercepted), ResponsibleUser, "", "Specify a different root server.", false}
	case !hasIPv4 && !hasIPv6 && intercepted != "":
		return &Diagnosis{"dns_intercepted", fmt.Sprintf("This network intercepts DNS queries to the root servers (%s), so results from this machine may differ from those of mail receivers.", intercepted),
			ResponsibleUser, "", "Run the command from a network that does not intercept DNS queries.", false}
	case !hasIPv4 && !hasIPv6:
		return &Diagnosis{"no_network", "No root server is reachable from this machine over UDP.", ResponsibleUser, "", "Allow outbound DNS queries to port 53, or use another machine.", false}
	}
	for _, family := range []struct {
		dnsprobe.Transport
		name string
	}{{dnsprobe.Transport{}, "IPv4"}, {dnsprobe.Transport{IPv6: true}, "IPv6"}} {
		tcp := family.Transport
		tcp.TCP = true
		switch {
		case !transports[family.Transport]:
			c.notes = append(c.notes, "This machine has no "+family.name+" connectivity, so those addresses were not checked.")
		case !transports[tcp]:
			c.notes = append(c.notes, "This machine cannot query DNS over TCP on "+family.name+", so those TCP failures are ignored.")
		}
	}
	return nil
}

// followAliases checks name and then each target in its alias chain.
func (c *checker) followAliases(ctx context.Context, name zone.Name) {
	chain := []zone.Name{name}
	for {
		next, more := c.checkName(ctx, chain)
		if !more {
			return
		}
		if slices.Contains(chain, next) || len(chain) == maxAliases {
			c.addFinding(impactAllReceivers, "cname_loop", ResponsibleZoneOwner, name, "Point it to the target that the platform provided.",
				"The CNAME chain at %s loops or has more than %d links.", name.Host(), maxAliases)
			return
		}
		chain = append(chain, next)
	}
}

// checkName checks the last name in chain and the zone that contains it. If the name is an alias,
// it returns the target and true.
func (c *checker) checkName(ctx context.Context, chain []zone.Name) (next zone.Name, more bool) {
	name := chain[len(chain)-1]
	var loc dnsprobe.Location
	c.runWithBudget(ctx, func(ctx context.Context) { loc = c.prober.Locate(ctx, name) })
	if loc.Zone == "" {
		return "", false // the query limit was reached
	}
	if loc.NXDomain && loc.Zone.NumLabels() < 2 { // NXDOMAIN from the root or a top-level domain
		c.reportMissingName(loc, chain)
		return "", false
	}
	if !c.checkZone(ctx, loc) {
		return "", false // none of the zone's servers answers
	}
	if loc.Failure != "" {
		return "", false
	}
	c.runWithBudget(ctx, func(ctx context.Context) { next, more = c.checkRecords(ctx, loc, chain) })
	return next, more
}

// checkZone checks the delegation and servers of a zone, and reports whether any server answers. It
// returns true for a zone that was checked before.
func (c *checker) checkZone(ctx context.Context, loc dnsprobe.Location) bool {
	if _, checked := c.checkedZones[loc.Zone]; checked {
		return true
	}
	c.checkedZones[loc.Zone] = false
	z := &zoneChecker{apex: loc.Zone, noServerAnswered: loc.Failure != "", checker: c}
	c.runWithBudget(ctx, func(ctx context.Context) {
		z.checkDelegation(ctx)
		if len(z.serverAddrs) > 0 {
			z.checkServers(ctx)
		}
	})
	c.checkedZones[loc.Zone] = slices.ContainsFunc(z.serverNames, isAuthdServerName)
	// The name servers of a customer's zone have names in platform zones, so those zones must work
	// too.
	for _, n := range z.serverNames {
		if isAuthdServerName(n) {
			var serverLoc dnsprobe.Location
			c.runWithBudget(ctx, func(ctx context.Context) { serverLoc = c.prober.Locate(ctx, n) })
			if serverLoc.Zone != "" { // empty if the query limit was reached
				c.checkZone(ctx, serverLoc)
			}
		}
	}
	return slices.ContainsFunc(z.serverHealth, servesZone)
}

// isAuthdServerName reports whether n looks like a name server name that authd assigns to a
// customer's domain, such as ID.ns1 in a platform zone.
func isAuthdServerName(n zone.Name) bool {
	return n.NumLabels() > 3 && len(n.FirstLabel()) == domainIDLen && strings.HasPrefix(n.Parent().FirstLabel(), "ns")
}

const domainIDLen = 26

// addSuccessfulStep records a successful step.
func (c *checker) addSuccessfulStep(z zone.Name, format string, args ...any) {
	c.steps = append(c.steps, Step{z.Host(), true, fmt.Sprintf(format, args...)})
}

// buildReport returns the report, with the most severe finding as its problem.
func (c *checker) buildReport(name zone.Name) Report {
	r := Report{Name: name.Host(), Result: ResultOK, Steps: append([]Step{}, c.steps...), Notes: append([]string{}, c.notes...)}
	if len(c.findings) == 0 {
		switch {
		case c.ctx.Err() != nil:
			r.Result = ResultUnknown
			r.Problem = &Diagnosis{"check_timed_out", fmt.Sprintf("The check timed out after %s because the name servers respond too slowly.", checkTimeout), ResponsibleNone, "", "Try again.", false}
		case c.budgetExhausted:
			r.Result = ResultUnknown
			r.Problem = &Diagnosis{"query_limit_exceeded", "The check reached its query limit because the delegation chain has too many name servers.", ResponsibleNone, "", "Check each zone in the chain separately.", false}
		}
		return r
	}
	worst := slices.MinFunc(c.findings, func(a, b finding) int { return int(a.impact) - int(b.impact) })
	r.Result = ResultFailed
	r.Problem = &worst.Diagnosis
	r.Steps = append(r.Steps[:min(worst.numPrecedingSteps, len(r.Steps))], Step{worst.ResponsibleZone, false, worst.Message})
	return r
}
