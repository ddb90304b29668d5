// Package dnsprobe queries third-party name servers to find out how names resolve. It only reports
// what the servers return; its callers decide what that means for a domain.
//
// Start with [Prober], whose main methods are:
//
//   - [Prober.Trace] queries a zone's authoritative servers and follows alias chains to their end.
//   - [Prober.StartAtTLD] makes traces independent of what the resolvers know about a domain.
//   - [Prober.ZoneCuts] finds the zone cuts between two names.
//   - [Prober.CheckDelegation] reports the parent side of a delegation.
//   - [Prober.IsBogus] and [Prober.ProbeResolvers] query the resolvers about DNSSEC.
//   - [Prober.ResolveTXT] asks them for a record whose servers do not answer this node.
//   - [Prober.ResolversCannotReach] asks them whether a zone's servers answer.
//
// Apart from the last three items, resolvers are used only to find name servers and their
// addresses.
//
// The owner of a zone controls which servers the package is directed to. It therefore queries only
// public addresses, and bounds the work of each check ([QueryBudget]). An address gets ten queries a
// second, or [Config.QueriesPerSecond] while it answers authoritatively. A query that fails at that
// higher rate is repeated at the low one, so that a provider's rate limit never looks like a broken
// zone. At a busy address, queries go by [Priority].
package dnsprobe

import (
	"cmp"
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
	"authd/zone/dnsdata"
)

// A Config configures a [Prober].
type Config struct {
	// Resolvers are the recursive resolvers used to find name servers. If it is empty,
	// /etc/resolv.conf is read on each use.
	Resolvers []netip.AddrPort
	// Timeout limits each query. Zero means 2 seconds.
	Timeout time.Duration
	// QueriesPerSecond limits the queries to an address that has recently answered authoritatively.
	// Zero means 100.
	QueriesPerSecond uint16
	// ServerPort is the port of authoritative servers. Zero means 53.
	ServerPort uint16
	// AllowedNetworks lists non-public networks that may be queried.
	AllowedNetworks []netip.Prefix
	// DNSSECTestName is a name in a signed zone, with which the prober tests its resolvers.
	// Empty means the root.
	DNSSECTestName dnsdata.Name
	// Exchange sends a query over "udp" or "tcp" and returns the response. If it is nil, queries go
	// over the network, subject to Timeout.
	Exchange func(ctx context.Context, proto string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error)
	// Stub configures zones whose server is known in advance. Queries to it are not rate limited.
	Stub Stub
}

// A Stub declares that every child of Parent is a zone whose only name server is Server, at
// Address. The zero value declares no zones. "authd dev" uses a Stub for its simulated customers.
type Stub struct {
	Parent, Server dnsdata.Name
	Address        netip.AddrPort
}

// zoneOf returns the apex of the stub zone that contains n, or "" if there is none.
func (s Stub) zoneOf(n dnsdata.Name) dnsdata.Name {
	if s.Parent == "" || n == s.Parent || !n.In(s.Parent) {
		return ""
	}
	return n.Suffix(s.Parent.NumLabels() + 1)
}

// These limits bound the work that a hostile zone can cause.
const (
	defaultTimeout     = 2 * time.Second
	maxTimeout         = 10 * time.Second
	maxResolvers       = 3 // as in resolv.conf(5)
	maxServersPerZone  = 13
	maxAddrsPerServer  = 4
	maxNSRecords       = 32
	maxParallelQueries = 8
	maxJoinedErrors    = 4
	dnsPort            = 53
	resolvConfPath     = "/etc/resolv.conf"
)

// A Prober queries name servers and resolvers. It is safe for concurrent use.
type Prober struct {
	config  Config
	cache   serverCache
	limiter rateLimiter
	// lastGoodResolverIndex is the index of the resolver that answered most recently, which is
	// tried first.
	lastGoodResolverIndex atomic.Int32
	// silentResolvers is true for those that did not respond to [Prober.ProbeResolvers]. No other query
	// may mark one, because the owner of a zone can make any resolver time out.
	silentResolvers ttlCache[netip.AddrPort, bool]
}

// New returns a Prober, or an error if c is invalid.
func New(c Config) (*Prober, error) {
	c.Timeout = cmp.Or(c.Timeout, defaultTimeout)
	if c.Timeout < 0 || c.Timeout > maxTimeout {
		return nil, fmt.Errorf("invalid prober configuration: Timeout %s is not between 0 and %s", c.Timeout,
			maxTimeout)
	}
	c.ServerPort = cmp.Or(c.ServerPort, dnsPort)
	for _, r := range c.Resolvers {
		if !r.IsValid() || r.Port() == 0 {
			return nil, fmt.Errorf("invalid prober configuration: resolver %s is not an address with a port", r)
		}
	}
	c.Resolvers = slices.Clone(c.Resolvers[:min(len(c.Resolvers), maxResolvers)])
	c.DNSSECTestName = cmp.Or(c.DNSSECTestName, dnsdata.Root)
	if c.Exchange == nil {
		c.Exchange = func(ctx context.Context, proto string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
			client := dns.Client{Net: proto, Timeout: c.Timeout}
			m, _, err := client.ExchangeContext(ctx, question, to.String())
			return m, err
		}
	}
	p := &Prober{config: c}
	p.limiter.interval = time.Second / time.Duration(cmp.Or(c.QueriesPerSecond, defaultHighRate))
	p.limiter.queues = map[netip.Addr]*serverQueue{}
	return p, nil
}

// Resolvers returns the configured resolvers, or those currently in /etc/resolv.conf. The file is
// read on each call because it can appear, disappear or change while the program runs.
func (p *Prober) Resolvers() ([]netip.AddrPort, error) {
	if len(p.config.Resolvers) > 0 {
		return p.config.Resolvers, nil
	}
	list, err := systemResolvers()
	if err != nil {
		return nil, fmt.Errorf("read system resolvers: %w", err)
	}
	return list[:min(len(list), maxResolvers)], nil
}

// responsiveResolvers is like [Prober.Resolvers], but omits the silent ones, unless all are silent.
func (p *Prober) responsiveResolvers() ([]netip.AddrPort, error) {
	all, err := p.Resolvers()
	responsive := slices.DeleteFunc(slices.Clone(all), func(r netip.AddrPort) bool {
		isSilent, _ := p.silentResolvers.get(r)
		return isSilent
	})
	if len(responsive) == 0 {
		return all, err
	}
	return responsive, nil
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
		return nil, fmt.Errorf("%s lists no name server", resolvConfPath)
	}
	return resolvers, nil
}

// A server is one address of an authoritative name server.
type server struct {
	name    dnsdata.Name
	address netip.Addr
	port    uint16 // 0 means Config.ServerPort
}

func (s server) String() string { return s.name.String() + "/" + s.address.String() }

// resolve looks up the records needed to find name servers and their addresses. Any RCODE other
// than NOERROR and NXDOMAIN is an error.
func (p *Prober) resolve(ctx context.Context, name dnsdata.Name, t uint16) (*dns.Msg, error) {
	ctx, budget, release := ensureBudget(ctx)
	defer release()
	if budget.resolverQueriesLeft.Add(-1) < 0 {
		return nil, ErrBudgetExhausted
	}
	// Disable DNSSEC validation, so that the servers of a bogus zone are still found.
	m, err := p.queryResolvers(ctx, query{name: name, qtype: t, checkingDisabled: true})
	if err != nil {
		return nil, fmt.Errorf("%w: resolve %s %s: %w", errResolversFailed, name, dns.TypeToString[t], err)
	}
	return m, nil
}

// resolveTXTTimeout limits [Prober.ResolveTXT].
const resolveTXTTimeout = 4 * time.Second

// ResolveTXT returns the TXT records that a resolver finds for name, with DNSSEC validation and
// through any aliases. It returns nil if the lookup fails. The records may come from a private
// network, so the caller must not disclose them.
//
// It has a small budget of its own, because silent servers may have used up that of the check.
func (p *Prober) ResolveTXT(ctx context.Context, name dnsdata.Name) []RR {
	isCanceled := ctx.Err() != nil && !errors.Is(context.Cause(ctx), ErrBudgetExhausted)
	if isCanceled || isPrivateName(name) || p.config.Stub.zoneOf(name) != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), resolveTXTTimeout)
	defer cancel()
	m, err := p.queryResolvers(ctx, query{name: name, qtype: dns.TypeTXT})
	if err != nil {
		return nil
	}
	for range maxAliases {
		target, _, _ := aliasTarget(m.Answer, name)
		name = cmp.Or(target, name)
	}
	parser := responseParser{Question: zone.Question{Name: name, Type: dnsdata.TypeTXT}, prober: p}
	records, _ := parser.matchingRecords(m.Answer, name)
	return records
}

// queryResolvers tries each resolver until one answers, starting with the one that answered last.
func (p *Prober) queryResolvers(ctx context.Context, c query) (*dns.Msg, error) {
	resolvers, err := p.responsiveResolvers()
	if err != nil {
		return nil, err
	}
	c.recursionDesired = true
	var errs []error
	last := int(p.lastGoodResolverIndex.Load())
	for i := range resolvers {
		i = (i + last) % len(resolvers)
		c.serverAddr = resolvers[i]
		m, _, err := p.exchange(ctx, c)
		if err == nil {
			err = checkRcode(m)
		}
		if err == nil {
			p.lastGoodResolverIndex.Store(int32(i))
			return m, nil
		}
		errs = append(errs, fmt.Errorf("resolver: %w", err))
	}
	return nil, joinFirstErrors(errs)
}

// nsTargets returns the targets of owner's NS records in records.
func nsTargets(records []dns.RR, owner dnsdata.Name) []dnsdata.Name {
	var names []dnsdata.Name
	for _, rr := range records {
		ns, ok := rr.(*dns.NS)
		if !ok || len(names) == maxNSRecords || ownerOf(rr) != owner {
			continue
		}
		if name, err := dnsdata.ParseName(ns.Ns); err == nil {
			names = append(names, name)
		}
	}
	return names
}

// A query describes one DNS query to one server.
type query struct {
	serverAddr netip.AddrPort
	name       dnsdata.Name
	qtype      uint16
	requester  Requester // used for rate limiting, except at resolvers
	// recursionDesired is the RD bit, which is set only for resolvers. checkingDisabled is the CD
	// bit, which makes a resolver answer even if validation fails (RFC 4035, section 3.2.2).
	recursionDesired, checkingDisabled bool
	dnssecOK                           bool // the DO bit, which requests signatures (RFC 3225)
	// needsUDP is set for a server that receivers must reach. Their resolvers use TCP only after a
	// truncated response.
	needsUDP  bool
	omitsEDNS bool
}

func (q query) message() *dns.Msg {
	m := new(dns.Msg)
	m.SetQuestion(q.name.String(), q.qtype)
	m.RecursionDesired = q.recursionDesired
	m.CheckingDisabled = q.checkingDisabled
	m.AuthenticatedData = q.recursionDesired // request the AD bit (RFC 6840, section 5.7)
	if !q.omitsEDNS {
		// The stub of systemd-resolved passes CD on only together with DO.
		m.SetEdns0(zone.MaxUDPSize, q.dnssecOK || q.checkingDisabled)
	}
	return m
}

// exchange sends c over UDP, and retries over TCP if the response is truncated or does not arrive.
// If c.needsUDP is set, it retries a lost query over UDP instead. lostUDP reports whether no
// response arrived over UDP, not even a truncated one.
func (p *Prober) exchange(ctx context.Context, c query) (m *dns.Msg, lostUDP bool, err error) {
	var errs [2]error
	for i, proto := range [...]string{"udp", "tcp"} {
		m, err = p.send(ctx, proto, c)
		if wasLost := err != nil && !isNotSent(err); wasLost && c.needsUDP && proto == "udp" {
			if m, err = p.send(ctx, proto, c); err != nil {
				return nil, true, fmt.Errorf("UDP: %w", err)
			}
		}
		if proto == "udp" {
			lostUDP = err != nil
		}
		if err == nil && m.Truncated {
			err = errors.New("response truncated")
		}
		if err == nil {
			return m, lostUDP, nil
		}
		if isNotSent(err) {
			return nil, lostUDP, err
		}
		errs[i] = err
	}
	return nil, lostUDP, fmt.Errorf("UDP: %w; TCP: %w", errs[0], errs[1])
}

// A notSentError is an error that prevented a query from leaving this host.
type notSentError struct{ error }

func (e notSentError) Unwrap() error { return e.error }

// isNotSent reports whether err means that the query was never sent, so the server is not at fault.
func isNotSent(err error) bool {
	_, ok := errors.AsType[notSentError](err)
	return ok || errors.Is(err, errNoRoute)
}

// send waits for the rate limiter and sends c over "udp" or "tcp". If the server is silent or refuses
// at the high rate, send repeats c at the low rate. If a name server answers FORMERR, send repeats
// c without EDNS, as resolvers do (RFC 6891, section 7).
func (p *Prober) send(ctx context.Context, proto string, c query) (*dns.Msg, error) {
	ctx, budget, release := ensureBudget(ctx)
	defer release()
	if c.recursionDesired || c.serverAddr == p.config.Stub.Address {
		return p.sendNow(ctx, proto, c, budget)
	}
	to := c.serverAddr.Addr()
	c.omitsEDNS = c.omitsEDNS || (!c.dnssecOK && budget.lacksEDNS(to))
	for needsLowRate := budget.needsLowRate(to); ; needsLowRate = true {
		isLowRate, err := p.limiter.wait(ctx, c, budget, needsLowRate)
		if err != nil {
			return nil, notSentError{fmt.Errorf("wait for rate limiter: %w", err)}
		}
		m, err := p.sendNow(ctx, proto, c, budget)
		if err == nil && m.Rcode == dns.RcodeFormatError && !c.omitsEDNS {
			c.omitsEDNS = true
			return p.send(ctx, proto, c)
		}
		failed := err != nil || checkRcode(m) != nil
		if !failed && c.omitsEDNS {
			budget.setLacksEDNS(to)
		}
		// A parent is the authority for its delegations, although it does not set the AA bit.
		if !failed && (m.Authoritative || (!m.RecursionAvailable && len(nsTargets(m.Ns, c.name)) > 0)) {
			p.limiter.recordAnswer(to)
		}
		if isNotSent(err) || !budget.recordResult(to, failed, isLowRate) {
			return m, err
		}
	}
}

// sendNow sends c once, and charges it to budget.
func (p *Prober) sendNow(ctx context.Context, proto string, c query, budget *QueryBudget) (*dns.Msg, error) {
	done, err := budget.startQuery()
	if err != nil {
		return nil, notSentError{err}
	}
	question := c.message()
	m, err := p.config.Exchange(ctx, proto, question, c.serverAddr)
	done()
	if err == nil {
		err = validateResponse(m, question)
	}
	if errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EADDRNOTAVAIL) {
		return nil, errNoRoute
	}
	return m, redactLocalAddress(err)
}

// errNoRoute is returned for an unreachable network, such as IPv6 on an IPv4-only node.
var errNoRoute = errors.New("this node has no route to the server")

// redactLocalAddress removes this host's addresses from a network error, because customers see
// these errors.
func redactLocalAddress(err error) error {
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return errors.New("query timed out")
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err
	}
	return err
}

// joinFirstErrors joins the first few non-nil errors. The rest are usually similar.
func joinFirstErrors(errs []error) error {
	var kept []error
	for _, err := range errs {
		if err != nil && len(kept) < maxJoinedErrors {
			kept = append(kept, err)
		}
	}
	return errors.Join(kept...)
}

// validateResponse checks that m is a response to question. The client has already checked the
// message ID. An error response may omit the question section (RFC 1035, section 4.1.1).
func validateResponse(m, question *dns.Msg) error {
	switch {
	case !m.Response:
		return errors.New("received a query instead of a response")
	case len(m.Question) == 0 && m.Rcode != dns.RcodeSuccess:
		return nil
	case len(m.Question) != 1:
		return fmt.Errorf("response has %d questions", len(m.Question))
	}
	got, want := m.Question[0], question.Question[0]
	if got.Qtype != want.Qtype || got.Qclass != want.Qclass || !strings.EqualFold(got.Name, want.Name) {
		return errors.New("response does not match the query")
	}
	return nil
}

// rcodeName returns the mnemonic of a response code, such as "NXDOMAIN".
func rcodeName(rcode int) string {
	if text, ok := dns.RcodeToString[rcode]; ok {
		return text
	}
	return fmt.Sprintf("RCODE%d", rcode)
}

// checkRcode returns an error for any RCODE other than NOERROR and NXDOMAIN.
func checkRcode(m *dns.Msg) error {
	if m.Rcode == dns.RcodeSuccess || m.Rcode == dns.RcodeNameError {
		return nil
	}
	return fmt.Errorf("answers %s", rcodeName(m.Rcode))
}
