// Package dnsprobe asks other people's name servers: where does the resolution of a name lead?
//
// It only asks. What an answer means for a domain is decided by its callers.
//
//   - Trace asks a zone's own servers for names, and follows aliases to their end.
//   - Cuts finds the zones between two names, from above.
//   - Parent and Delegation tell what the zone above another has.
//   - Find and Host follow a name from above. Health says how one server answers over each protocol.
//   - Lookup asks the resolvers, as a receiver of mail does.
//   - Bogus and Validates ask the resolvers about DNSSEC. Otherwise these only find servers
//     and their addresses, and nothing that a resolver says is given to a caller.
//
// With Config.Roots, all of this begins at the root servers, and no resolver is asked.
//
// Whoever has a zone decides whom we are sent to ask. So only public addresses are asked, each
// at most ten times a second, and everything is bounded: Begin counts what one check costs.
package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
)

// Config is what New needs.
type Config struct {
	// Resolvers find the servers of zones. Empty: those that /etc/resolv.conf has at the time.
	Resolvers []netip.AddrPort
	// Roots are servers of the root zone. If there are any, no resolver is asked: every zone is found from the root, by
	// the delegations and their glue, as a receiver's resolver finds it that remembers nothing.
	Roots []netip.Addr
	// Timeout bounds one question; 0 means 2 s.
	Timeout time.Duration
	// ServerPort is the port on which these are asked; 0 means 53.
	ServerPort uint16
	// Allow are networks that are asked although their addresses are not public.
	AllowedNetworks []netip.Prefix
	// Signed is a name in a signed zone; empty means the root. Validates asks the resolvers for
	// it.
	DNSSECTestName zone.Name
	// Exchange sends a question over "udp" or "tcp", and gives the answer; nil: over the network, within Timeout.
	Exchange func(ctx context.Context, proto string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error)
	// Stub has zones that nobody has to find. Questions there need no turns.
	Stub Stub
	// Turns bound how often each server is asked; nil: those of this Prober alone.
	RateLimiter *RateLimiter
}

// Stub says that each name directly below one is a zone, and where their one name server is, at any address and
// port; the zero value has none. authd dev has customers there, to try things with.
type Stub struct {
	Parent, Server zone.Name
	Address        netip.AddrPort
}

// zone is the one that a name lies in; empty: none of these.
func (s Stub) zoneOf(n zone.Name) zone.Name {
	if s.Parent == "" || n == s.Parent || !n.In(s.Parent) {
		return ""
	}
	for n.Parent() != s.Parent {
		n = n.Parent()
	}
	return n
}

// What the operator of a zone publishes decides how much we ask, and anybody may have a zone.
const (
	defaultTimeout     = 2 * time.Second
	maxTimeout         = 10 * time.Second
	maxResolvers       = 3 // as resolv.conf(5)
	maxServersPerZone  = 13
	maxAddrsPerServer  = 4 // a server
	maxNSRecords       = 32
	maxParallelQueries = 8
	maxJoinedErrors    = 4 // told of in one error
	dnsPort            = 53
	resolvConfPath     = "/etc/resolv.conf"
)

// Prober asks. It is safe for concurrent use.
type Prober struct {
	config Config
	cache  serverCache
	// resolver is the one that answered last: it is asked first.
	lastResolver atomic.Int32
	// noIPv4 and noIPv6 are what Paths found out about this machine.
	noIPv4, noIPv6 atomic.Bool
}

// New checks the configuration.
func New(c Config) (*Prober, error) {
	if c.Timeout == 0 {
		c.Timeout = defaultTimeout
	}
	if c.Timeout < 0 || c.Timeout > maxTimeout {
		return nil, fmt.Errorf("checking prober configuration: Timeout %s is not between 0 and %s", c.Timeout, maxTimeout)
	}
	if c.ServerPort == 0 {
		c.ServerPort = dnsPort
	}
	for _, r := range c.Resolvers {
		if !r.IsValid() || r.Port() == 0 {
			return nil, fmt.Errorf("checking prober configuration: %s in Resolvers is not an address with a port", r)
		}
	}
	c.Resolvers = slices.Clone(c.Resolvers[:min(len(c.Resolvers), maxResolvers)])
	if c.DNSSECTestName == "" {
		c.DNSSECTestName = zone.Root
	}
	if c.RateLimiter == nil {
		c.RateLimiter = new(RateLimiter)
	}
	if c.Exchange == nil {
		c.Exchange = func(ctx context.Context, proto string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
			client := dns.Client{Net: proto, Timeout: c.Timeout}
			m, _, err := client.ExchangeContext(ctx, question, to.String())
			return m, err
		}
	}
	return &Prober{config: c}, nil
}

// Resolvers are the configured ones, or those that /etc/resolv.conf has now. The file may come, go and change while the
// program runs, for example when the network does.
func (p *Prober) Resolvers() ([]netip.AddrPort, error) {
	if len(p.config.Resolvers) > 0 || len(p.config.Roots) > 0 {
		return p.config.Resolvers, nil
	}
	list, err := systemResolvers()
	if err != nil {
		return nil, fmt.Errorf("reading the resolvers of this machine: %w", err)
	}
	return list[:min(len(list), maxResolvers)], nil
}

func systemResolvers() ([]netip.AddrPort, error) {
	file, err := dns.ClientConfigFromFile(resolvConfPath)
	if err != nil {
		return nil, err
	}
	var resolvers []netip.AddrPort
	for _, text := range file.Servers {
		if addr, err := netip.ParseAddr(text); err == nil {
			resolvers = append(resolvers, netip.AddrPortFrom(addr, dnsPort))
		}
	}
	if len(resolvers) == 0 {
		return nil, fmt.Errorf("%s names no server", resolvConfPath)
	}
	return resolvers, nil
}

// server is one address of one of a zone's servers.
type server struct {
	name    zone.Name
	address netip.Addr
	port    uint16 // 0: that of the configuration
}

func (s server) String() string { return s.name.String() + "/" + s.address.String() }

// resolve finds servers and their addresses. An answer is NOERROR or NXDOMAIN.
func (p *Prober) resolve(ctx context.Context, name zone.Name, t uint16) (*dns.Msg, error) {
	ctx, budget, release := ensureBudget(ctx)
	defer release()
	if budget.resolverQueriesLeft.Add(-1) < 0 {
		return nil, errBudgetExhausted
	}
	if len(p.config.Roots) > 0 {
		_, a := p.resolveIteratively(ctx, zone.Question{Name: name, Type: zone.Type(t)})
		return a.message, a.err
	}
	// Where the signatures are wrong, the servers are to be found all the same.
	m, err := p.queryResolvers(ctx, query{name: name, qtype: t, checkingDisabled: true})
	if err != nil {
		return nil, fmt.Errorf("%w: resolving %s %s: %w", errResolversFailed, name, dns.TypeToString[t], err)
	}
	return m, nil
}

// askResolvers asks the resolvers in turn, beginning with the one that answered last.
func (p *Prober) queryResolvers(ctx context.Context, c query) (*dns.Msg, error) {
	resolvers, err := p.Resolvers()
	if err != nil {
		return nil, err
	}
	c.recursionDesired = true
	var errs []error
	last := int(p.lastResolver.Load())
	for i := range resolvers {
		i = (i + last) % len(resolvers)
		c.to = resolvers[i]
		m, err := p.exchange(ctx, c)
		if err == nil && m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
			err = fmt.Errorf("answers %s", rcodeName(m.Rcode))
		}
		if err == nil {
			p.lastResolver.Store(int32(i))
			return m, nil
		}
		errs = append(errs, fmt.Errorf("resolver %d: %w", i+1, err))
	}
	return nil, joinFirstErrors(errs)
}

// targets are the targets of the NS records of one owner.
func nsTargets(records []dns.RR, owner zone.Name) []zone.Name {
	var names []zone.Name
	for _, rr := range records {
		ns, ok := rr.(*dns.NS)
		if !ok || len(names) == maxNSRecords {
			continue
		}
		if at, err := zone.ParseName(ns.Hdr.Name); err != nil || at != owner {
			continue
		}
		if name, err := zone.ParseName(ns.Ns); err == nil {
			names = append(names, name)
		}
	}
	return names
}

// call is one question to one server.
type query struct {
	to        netip.AddrPort
	name      zone.Name
	qtype     uint16
	requester Requester // whose turn it is, at a server that is not a resolver
	// recurse is set for resolvers alone, and unchecked where they are to answer although
	// the signatures are wrong (the CD bit, RFC 4035 section 3.2.2).
	recursionDesired, checkingDisabled bool
	noEDNS                             bool // without EDNS
	dnssecOK                           bool // with signatures (the DO bit, RFC 3225)
}

func (c query) message() *dns.Msg {
	m := new(dns.Msg)
	m.SetQuestion(c.name.String(), c.qtype)
	m.RecursionDesired, m.CheckingDisabled = c.recursionDesired, c.checkingDisabled
	m.AuthenticatedData = c.recursionDesired // tell us whether you validated (RFC 6840 section 5.7)
	if !c.noEDNS {
		m.SetEdns0(zone.MaxUDPSize, c.dnssecOK)
	}
	return m
}

// exchange asks one question: over UDP, and over TCP where the answer was cut
// off or did not come.
func (p *Prober) exchange(ctx context.Context, c query) (*dns.Msg, error) {
	var errs [2]error
	for i, proto := range [...]string{"udp", "tcp"} {
		m, _, err := p.sendOnce(ctx, proto, c)
		if err == nil && m.Truncated {
			err = errors.New("answer cut off")
		}
		if err == nil {
			return m, nil
		}
		if isNotSent(err) {
			return nil, err
		}
		errs[i] = err
	}
	return nil, fmt.Errorf("UDP: %w; TCP: %w", errs[0], errs[1])
}

// unsentError is why a question did not leave this machine.
type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

// unsent says whether the server has no part in an error.
func isNotSent(err error) bool {
	_, ok := errors.AsType[notSentError](err)
	return ok || errors.Is(err, errNoRoute)
}

// send asks one question over "udp" or "tcp", when it is this server's turn. It says how long the server took.
func (p *Prober) sendOnce(ctx context.Context, proto string, c query) (*dns.Msg, time.Duration, error) {
	if p.isFamilyUnreachable(c.to.Addr()) {
		return nil, 0, errNoRoute
	}
	ctx, budget, release := ensureBudget(ctx)
	defer release()
	if !c.recursionDesired && c.to != p.config.Stub.Address {
		if err := p.config.RateLimiter.wait(ctx, c.to.Addr(), c.requester, budget); err != nil {
			return nil, 0, notSentError{fmt.Errorf("waiting for a turn: %w", err)}
		}
	}
	done, err := budget.startQuery()
	if err != nil {
		return nil, 0, notSentError{err}
	}
	question := c.message()
	sent := time.Now()
	m, err := p.config.Exchange(ctx, proto, question, c.to)
	rtt := time.Since(sent)
	done()
	if err == nil {
		err = validateResponse(m, question)
	}
	if errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EADDRNOTAVAIL) {
		return nil, 0, errNoRoute
	}
	return m, rtt, redactLocalAddress(err)
}

// errNoRoute is what a node without IPv6 says of IPv6 addresses.
var errNoRoute = errors.New("this node has no route to the server")

// withoutAddress leaves out what an error of the network says of this machine's own
// addresses: customers read why their servers gave no answer.
func redactLocalAddress(err error) error {
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return errors.New("no answer in time")
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err
	}
	return err
}

// join tells the first causes; the rest are like them.
func joinFirstErrors(errs []error) error {
	var kept []error
	for _, err := range errs {
		if err != nil && len(kept) < maxJoinedErrors {
			kept = append(kept, err)
		}
	}
	return errors.Join(kept...)
}

// matches checks that a message replies to the question; the client has checked
// the id. An error may come without the question (RFC 1035 section 4.1.1).
func validateResponse(m, question *dns.Msg) error {
	switch {
	case !m.Response:
		return errors.New("got a query for an answer")
	case len(m.Question) == 0 && m.Rcode != dns.RcodeSuccess:
		return nil
	case len(m.Question) != 1:
		return fmt.Errorf("got an answer to %d questions", len(m.Question))
	}
	got, want := m.Question[0], question.Question[0]
	if got.Qtype != want.Qtype || got.Qclass != want.Qclass || !strings.EqualFold(got.Name, want.Name) {
		return errors.New("got an answer to another question")
	}
	return nil
}

// rcodeText names a response code.
func rcodeName(rcode int) string {
	if text, ok := dns.RcodeToString[rcode]; ok {
		return text
	}
	return fmt.Sprintf("RCODE%d", rcode)
}
