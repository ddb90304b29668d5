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
func (c Config) WithSharedRateLimiter() Config {
	c.Prober.RateLimiter = new(dnsprobe.RateLimiter)
	return c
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
	maxTime = 25 * time.Second
	// maxAliases is how many may follow each other. Resolvers take few more.
	maxAliases = 6
	// maxAsked is how many questions one check asks, or some hundred more: whoever has a zone decides what there is to ask.
	maxAsked = 1000
	// settle is how long servers may differ: a change reaches them one after the other.
	settle = 4 * time.Second
)

// walk is one check under way.
type walk struct {
	ctx     context.Context // ends when the check must
	ask     *dnsprobe.Prober
	private bool                        // the root is not that of the Internet
	open    map[dnsprobe.Transport]bool // ways on which this machine gets answers
	found   []finding
	steps   []Step
	notes   []string
	// zones are those that were judged. True: a customer's, which authd answers.
	zones map[zone.Name]bool
	asked int
	spent bool // something was not asked, because there was too much
}

// part does a part of the check, and counts what it costs.
func (w *walk) part(ctx context.Context, do func(context.Context)) {
	if w.asked > maxAsked {
		w.spent = true
		return
	}
	ctx, effort := dnsprobe.WithQueryBudget(ctx, dnsprobe.PriorityProven)
	defer effort.Release()
	do(ctx)
	w.asked += effort.QueriesUsed()
	w.spent = w.spent || effort.Exhausted()
}

// Check follows a name from the root. It asks at most a few hundred questions, and ends within half a minute. An error
// says that the configuration is wrong.
func Check(ctx context.Context, c Config, name zone.Name) (Report, error) {
	c.Prober.Roots = c.Roots
	if len(c.Roots) == 0 {
		c.Prober.Roots = dnsprobe.RootServers()
	} else {
		c.Prober.AllowedNetworks = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}
	}
	ask, err := dnsprobe.New(c.Prober)
	if err != nil {
		return Report{}, err
	}
	limited, cancel := context.WithTimeout(ctx, maxTime)
	defer cancel()
	w := &walk{ctx: limited, ask: ask, private: len(c.Roots) > 0, zones: map[zone.Name]bool{}}
	problem := w.begin(limited)
	if problem == nil {
		w.follow(limited, name)
	}
	if ctx.Err() != nil {
		return Report{}, ctx.Err()
	}
	if problem != nil {
		return Report{Name: name.Host(), Result: ResultUnknown, Steps: []Step{}, Notes: []string{}, Problem: problem}, nil
	}
	return w.report(name), nil
}

// begin finds out what this machine can ask.
func (w *walk) begin(ctx context.Context) *Diagnosis {
	var instead string
	w.part(ctx, func(ctx context.Context) { w.open, instead = w.ask.ProbeTransports(ctx) })
	open := w.open
	four, six := open[dnsprobe.Transport{}], open[dnsprobe.Transport{IPv6: true}]
	switch {
	case !four && !six && instead != "" && w.private:
		return &Diagnosis{"no_network", fmt.Sprintf("The server that you named as a root server does not have the root zone (%s).", instead), ResponsibleUser, "", "Name another one.", false}
	case !four && !six && instead != "":
		return &Diagnosis{"dns_intercepted", fmt.Sprintf("Something answers in place of the root servers (%s), so nobody can see from here what receivers see.", instead),
			ResponsibleUser, "", "Run the command on a machine whose DNS queries leave its network unchanged.", false}
	case !four && !six:
		return &Diagnosis{"no_network", "No root server answers this machine over UDP.", ResponsibleUser, "", "Let this machine send DNS queries to port 53 of the Internet, or use another machine.", false}
	}
	for _, way := range []struct {
		dnsprobe.Transport
		name string
	}{{dnsprobe.Transport{}, "IPv4"}, {dnsprobe.Transport{IPv6: true}, "IPv6"}} {
		tcp := way.Transport
		tcp.TCP = true
		switch {
		case !open[way.Transport]:
			w.notes = append(w.notes, "This machine has no "+way.name+", so nothing was asked over it.")
		case !open[tcp]:
			w.notes = append(w.notes, "This machine gets no answers over TCP with "+way.name+", so nobody is blamed for that.")
		}
	}
	return nil
}

// follow judges the zone of a name, and then that of its alias's target.
func (w *walk) follow(ctx context.Context, name zone.Name) {
	passed := []zone.Name{name}
	for {
		next, more := w.at(ctx, passed)
		if !more {
			return
		}
		if slices.Contains(passed, next) || len(passed) == maxAliases {
			w.add(everybody, "alias_endless", ResponsibleOwner, name, "Make it point to the name that the platform gave.",
				"The alias %s leads in a circle, or through more than %d others.", name.Host(), maxAliases)
			return
		}
		passed = append(passed, next)
	}
}

// at judges the last name of a way and its zone. It gives the target of an alias.
func (w *walk) at(ctx context.Context, passed []zone.Name) (next zone.Name, more bool) {
	name := passed[len(passed)-1]
	var place dnsprobe.Location
	w.part(ctx, func(ctx context.Context) { place = w.ask.Locate(ctx, name) })
	if place.Zone == "" {
		return "", false // there was too much to ask
	}
	if place.NXDomain && place.Zone.NumLabels() < 2 { // the registry says so
		w.missing(place, passed)
		return "", false
	}
	if !w.zone(ctx, place) {
		return "", false // nobody there says more
	}
	if place.Failure != "" {
		return "", false
	}
	w.part(ctx, func(ctx context.Context) { next, more = w.records(ctx, place, passed) })
	return next, more
}

// zone judges a zone, unless that was done, and says whether any of its servers answers.
func (w *walk) zone(ctx context.Context, place dnsprobe.Location) bool {
	if _, judged := w.zones[place.Zone]; judged {
		return true
	}
	w.zones[place.Zone] = false
	z := &judged{apex: place.Zone, dead: place.Failure != "", walk: w}
	w.part(ctx, func(ctx context.Context) {
		if z.above(ctx); len(z.hosts) > 0 {
			z.servers(ctx)
		}
	})
	w.zones[place.Zone] = slices.ContainsFunc(z.names, customers)
	// The name servers of a customer's zone are names in platform zones, so these must be found, too.
	for _, n := range z.names {
		if customers(n) {
			var of dnsprobe.Location
			w.part(ctx, func(ctx context.Context) { of = w.ask.Locate(ctx, n) })
			if of.Zone != "" { // there was room to ask
				w.zone(ctx, of)
			}
		}
	}
	return slices.ContainsFunc(z.health, working)
}

// customers says whether a name server is one that authd gives to a customer: ID.ns1 in a platform zone.
func customers(n zone.Name) bool {
	return n.NumLabels() > 3 && len(n.FirstLabel()) == idLength && strings.HasPrefix(n.Parent().FirstLabel(), "ns")
}

const idLength = 26

// ok notes a step without a fault.
func (w *walk) ok(z zone.Name, format string, about ...any) {
	w.steps = append(w.steps, Step{z.Host(), true, fmt.Sprintf(format, about...)})
}

// report takes the worst of what was found.
func (w *walk) report(name zone.Name) Report {
	r := Report{Name: name.Host(), Result: ResultOK, Steps: append([]Step{}, w.steps...), Notes: append([]string{}, w.notes...)}
	if len(w.found) == 0 {
		switch {
		case w.ctx.Err() != nil:
			r.Result, r.Problem = ResultUnknown, &Diagnosis{"no_time", fmt.Sprintf("The name servers answer so slowly that the check did not end within %s.", maxTime), ResponsibleNone, "", "Try again.", false}
		case w.spent:
			r.Result, r.Problem = ResultUnknown, &Diagnosis{"too_much_to_ask", "There are so many name servers on the way that the check did not ask them all.", ResponsibleNone, "", "Check the zones on the way one by one.", false}
		}
		return r
	}
	worst := slices.MinFunc(w.found, func(a, b finding) int { return int(a.weight) - int(b.weight) })
	r.Result, r.Problem = ResultFailed, &worst.Diagnosis
	r.Steps = append(r.Steps[:min(worst.after, len(r.Steps))], Step{worst.Zone, false, worst.Message})
	return r
}
