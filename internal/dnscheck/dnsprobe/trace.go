package dnsprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/miekg/dns"

	"authd/internal/parallel"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A TraceRequest holds the parameters of [Prober.Trace].
type TraceRequest struct {
	// Questions lists at most 32 questions. NS and DS questions go to the parent zone, so they show
	// the delegation, unless its servers also host the child (see [ServerView.Authoritative]). For
	// these two types an alias at the name is reported but not followed.
	Questions []zone.Question
	// UnqueriedZones lists zones that are not queried. An alias chain ends where it enters one of
	// them.
	UnqueriedZones []dnsdata.Name
	// Requester identifies on whose behalf the queries are sent, for fair queuing at busy servers.
	Requester
	// ServersPerZone is how many servers of each zone should answer. Zero means every address.
	ServersPerZone int
	// DetectWildcards also queries a random sibling of each name, so that
	// [ServerView.FromWildcardOrDNAME] reveals wildcards. That costs one more query for each
	// combination of server, type and parent name.
	DetectWildcards bool
	// ZoneHint, if not empty, is the likely apex of the zone that contains the names. It saves
	// queries to the resolvers.
	ZoneHint dnsdata.Name
}

// A Trace is the result of resolving one question at authoritative servers.
type Trace struct {
	Question zone.Question
	// Zone is the zone that contains or delegates the name, or "" if none was found. If the name
	// exists and the parent's servers also host a child zone that contains it, Zone may be the
	// parent; [Prober.ZoneCuts] detects that case.
	Zone dnsdata.Name
	// ReferredTo is the last zone to which all servers that answered referred the question, or "".
	ReferredTo dnsdata.Name
	// Views has at least one entry for each server that returned a usable answer, and several if
	// the servers of a zone later in the chain disagree. It is empty if no server answered.
	Views []ServerView
	// ServerFailures describes up to 8 servers that returned no usable answer, with the reasons.
	ServerFailures []string
}

// A ServerView is the result that a mail receiver gets when it resolves a name through one
// particular server of the zone.
type ServerView struct {
	Server string // "name/address"
	// Aliases lists the targets of the CNAME and DNAME records in the chain, in order, up to 8.
	Aliases []dnsdata.Name
	Outcome Outcome
	// Records holds up to 16 records at the end of the alias chain, sorted.
	Records []RR
	// Authoritative is set if Records were an answer, and not the NS records of a referral.
	Authoritative bool
	// Apex and Primary are the owner and the MNAME of the SOA record in a negative answer, or "".
	Apex, Primary dnsdata.Name
	// TTL is how many seconds caches keep the records at the query name, or the negative answer
	// (RFC 2308, section 5).
	TTL uint32
	// FromWildcardOrDNAME is set if the answer came from a DNAME record or a wildcard, not from a
	// record at the name itself. Wildcards are recognized only with [TraceRequest.DetectWildcards].
	FromWildcardOrDNAME bool
}

// Equivalent reports whether two views have the same outcome, aliases and records. TTLs may differ.
func (v ServerView) Equivalent(other ServerView) bool {
	return v.Outcome == other.Outcome && slices.Equal(v.Aliases, other.Aliases) &&
		slices.EqualFunc(v.Records, other.Records, RR.equal)
}

// FinalName returns the last name in the alias chain, or qname if there are no aliases.
func (v ServerView) FinalName(qname dnsdata.Name) dnsdata.Name {
	if len(v.Aliases) == 0 {
		return qname
	}
	return v.Aliases[len(v.Aliases)-1]
}

// chainWithoutFinalName returns the names in the alias chain that starts at qname, without the
// final name.
func (v ServerView) chainWithoutFinalName(qname dnsdata.Name) []dnsdata.Name {
	if len(v.Aliases) == 0 {
		return nil
	}
	return slices.Concat([]dnsdata.Name{qname}, v.Aliases[:len(v.Aliases)-1])
}

// An Outcome classifies the result at the end of an alias chain.
type Outcome uint8

const (
	// OutcomeUnknown means that the rest of the chain could not be resolved.
	OutcomeUnknown Outcome = iota
	// OutcomeRecords means that records of the requested type exist.
	OutcomeRecords
	// OutcomeNoData means that the name exists but has no records of the requested type.
	OutcomeNoData
	// OutcomeNXDomain means that the name does not exist.
	OutcomeNXDomain
	// OutcomeUnqueriedZone means that the last alias points into one of
	// [TraceRequest.UnqueriedZones].
	OutcomeUnqueriedZone
	// OutcomeAliasLoop means that the aliases form a loop or number more than 8, so resolvers give
	// up.
	OutcomeAliasLoop
)

func (o Outcome) String() string {
	return [...]string{"unknown", "records", "no data", "NXDOMAIN", "ours", "CNAME loop"}[o]
}

// These limits bound the work that a hostile zone can cause in one call of [Prober.Trace].
const (
	maxAliases            = 8
	maxReferrals          = 8
	maxViewsPerServer     = 8 // more are reported as OutcomeUnknown
	maxReportedFailures   = 8
	maxQueriesPerQuestion = 100
)

// MaxQuestionsPerTrace is the most questions that [Prober.Trace] accepts.
const MaxQuestionsPerTrace = 32

// Trace resolves each question as a resolver would, but queries the authoritative servers directly
// so that no cache affects the result. It returns one [Trace] per question, in order. Resolution
// failures are recorded in the traces; an error means that the request is invalid.
func (p *Prober) Trace(ctx context.Context, r TraceRequest) ([]Trace, error) {
	if len(r.Questions) > MaxQuestionsPerTrace {
		return nil, fmt.Errorf("trace names: %d questions exceed the limit of %d", len(r.Questions),
			MaxQuestionsPerTrace)
	}
	for _, q := range r.Questions {
		if err := validateQuestion(q); err != nil {
			return nil, fmt.Errorf("trace names: %w", err)
		}
	}
	ctx, _, release := ensureBudget(ctx)
	defer release()
	s := &traceSession{
		prober:           p,
		TraceRequest:     r,
		failuresByServer: map[netip.Addr]int{},
		wildcardProbes:   map[wildcardProbeKey]*wildcardProbe{},
	}
	if len(r.Questions) > 1 {
		_, _ = s.zoneToQuery(ctx, r.Questions[0]) // warm the cache; most questions share a zone
	}
	return parallel.MapLimit(r.Questions, maxParallelQueries, func(q zone.Question) Trace {
		tr := &questionTracer{traceSession: s}
		tr.queriesLeft.Store(maxQueriesPerQuestion)
		return tr.trace(ctx, q)
	}), nil
}

// validateQuestion returns an error if q is incomplete or asks for the delegation of the root.
func validateQuestion(q zone.Question) error {
	asksParentOfRoot := q.Name == dnsdata.Root && isParentSideType(q.Type)
	if q.Name == "" || q.Type == 0 || asksParentOfRoot {
		return fmt.Errorf("invalid question %s", q)
	}
	return nil
}

// isParentSideType reports whether records of type t are queried at the parent side of a zone cut.
func isParentSideType(t dnsdata.Type) bool { return t == dnsdata.TypeNS || t == dnsdata.TypeDS }

// A traceSession holds the state shared by all questions in one call of [Prober.Trace].
type traceSession struct {
	prober *Prober
	TraceRequest

	mu               sync.Mutex         // guards the fields below
	failuresByServer map[netip.Addr]int // unanswered queries, by server address
	wildcardProbes   map[wildcardProbeKey]*wildcardProbe
}

// zoneToQuery is like [Prober.zoneToQuery], but uses the request's ZoneHint where it applies.
func (s *traceSession) zoneToQuery(ctx context.Context, q zone.Question) (*zoneServers, error) {
	isInHint := s.ZoneHint != "" && q.Name.In(s.ZoneHint) && !isParentSideType(q.Type)
	if isInHint && !isPrivateQuestion(q) && startZone(ctx, q) == nil {
		return s.prober.enclosingZone(ctx, s.ZoneHint) // its servers refer to any child zone
	}
	return s.prober.zoneToQuery(ctx, q)
}

// maxFailuresPerServer is the number of unanswered queries after which a trace skips a server. One
// failure is not enough, because some servers drop queries for unknown types.
const maxFailuresPerServer = 2

// A questionTracer resolves one question of a [traceSession].
type questionTracer struct {
	*traceSession
	queriesLeft atomic.Int32
}

func (tr *questionTracer) trace(ctx context.Context, q zone.Question) Trace {
	z, err := tr.zoneToQuery(ctx, q)
	if err != nil {
		return Trace{Question: q, ServerFailures: []string{redactLookupError(err)}}
	}
	return tr.traceAt(ctx, z, q, nil, 0)
}

// traceAt resolves q starting at the servers of z. The visited names are those that precede q in
// the alias chain.
func (tr *questionTracer) traceAt(
	ctx context.Context, z *zoneServers, q zone.Question, visited []dnsdata.Name, referrals int,
) Trace {
	t := Trace{Question: q, Zone: z.apex}
	answers := tr.queryServers(ctx, z, q, visited)
	if !slices.ContainsFunc(answers, answer.isUsable) && z.fromCache {
		// The zone's servers may have changed since they were cached.
		tr.prober.evictZone(ctx, z)
		if refreshed, err := tr.prober.zoneToQuery(ctx, q); err == nil {
			t.Zone, answers = refreshed.apex, tr.queryServers(ctx, refreshed, q, visited)
		}
	}
	if child := commonReferral(answers); child != nil && referrals < maxReferrals {
		if z, err := tr.prober.resolveServers(ctx, child); err == nil {
			t = tr.traceAt(ctx, z, q, visited, referrals+1)
			t.ReferredTo = cmp.Or(t.ReferredTo, z.apex)
			return t
		}
	}
	answered := slices.ContainsFunc(answers, answer.isUsable)
	public := slices.ContainsFunc(answers, answer.hasPublicServer)
	followedHops := map[string][]ServerView{} // so that a hop shared by several servers is followed once
	for _, a := range answers {
		if !a.isUsable() {
			reason := a.failureReason()
			isHarmless := answered && errors.Is(a.err, errNoRoute)
			if !isHarmless && a.hasPublicServer() == public && !slices.Contains(t.ServerFailures, reason) {
				t.ServerFailures = append(t.ServerFailures, reason)
			}
			continue
		}
		if a.enclosingZone != "" && a.enclosingZone.In(t.Zone) {
			t.Zone = a.enclosingZone
		}
		if a.nextHop == nil {
			t.Views = append(t.Views, a.view)
			continue
		}
		key := a.nextHop.equivalenceKey()
		rest, followed := followedHops[key]
		if !followed {
			rest = tr.followHop(ctx, a.nextHop, q.Type, slices.Concat(visited, a.view.chainWithoutFinalName(q.Name)),
				referrals)
			followedHops[key] = rest
		}
		for _, v := range rest {
			v.Server = a.view.Server
			v.Aliases = slices.Concat(a.view.Aliases, v.Aliases)
			if len(a.view.Aliases) > 0 { // otherwise this is a referral, and the child zone describes the name itself
				v.TTL, v.FromWildcardOrDNAME = a.view.TTL, a.view.FromWildcardOrDNAME
			}
			t.Views = append(t.Views, v)
		}
	}
	t.ServerFailures = t.ServerFailures[:min(len(t.ServerFailures), maxReportedFailures)]
	return t
}

// followHop continues resolution at h and returns the distinct views, at least one. If there are
// too many, it returns a single unknown view instead of truncating, which would let the zone's
// owner choose the views that are reported.
func (tr *questionTracer) followHop(
	ctx context.Context, h *nextHop, t dnsdata.Type, visited []dnsdata.Name, referrals int,
) []ServerView {
	var z *zoneServers
	var err error
	q := zone.Question{Name: h.name, Type: t}
	switch {
	case referrals >= maxReferrals:
		err = errors.New("too many referrals")
	case h.childZone != "":
		z, err = tr.prober.resolveServers(ctx, h)
	default:
		z, err = tr.prober.zoneToQuery(ctx, q)
	}
	if err != nil {
		return []ServerView{{Outcome: OutcomeUnknown}}
	}
	var distinct []ServerView
	for _, v := range tr.traceAt(ctx, z, q, visited, referrals+1).Views {
		if !slices.ContainsFunc(distinct, v.Equivalent) {
			distinct = append(distinct, v)
		}
	}
	if len(distinct) == 0 || len(distinct) > maxViewsPerServer {
		return []ServerView{{Outcome: OutcomeUnknown}}
	}
	return distinct
}

// commonReferral returns the referral that all usable answers agree on, or nil if there is none.
func commonReferral(answers []answer) (child *nextHop) {
	for _, a := range answers {
		switch {
		case !a.isUsable():
		case a.nextHop == nil || a.nextHop.childZone == "" || len(a.view.Aliases) > 0:
			return nil
		case child == nil:
			child = a.nextHop
		case child.equivalenceKey() != a.nextHop.equivalenceKey():
			return nil
		}
	}
	return child
}

// queryServers queries the servers of z until ServersPerZone of them have answered or none are
// left.
func (tr *questionTracer) queryServers(
	ctx context.Context, z *zoneServers, q zone.Question, visited []dnsdata.Name,
) []answer {
	var answers []answer
	servers, wanted := z.servers, tr.ServersPerZone
	if wanted <= 0 {
		wanted = len(servers)
	}
	if wanted < len(servers) {
		servers = tr.prober.pickServers(servers, len(servers))
	}
	for wanted > 0 && len(servers) > 0 {
		batch := servers[:min(wanted, len(servers))]
		servers = servers[len(batch):]
		results := parallel.MapLimit(batch, maxParallelQueries, func(s server) answer {
			return tr.queryAndDetectWildcard(ctx, s, z.apex, q, visited)
		})
		for _, a := range results {
			if a.isUsable() {
				wanted--
			}
		}
		answers = append(answers, results...)
	}
	return answers
}

// queryAndDetectWildcard queries one server. If the request asks for wildcard detection, it also
// checks whether the server returns the same answer for a random sibling name.
func (tr *questionTracer) queryAndDetectWildcard(
	ctx context.Context, s server, apex dnsdata.Name, q zone.Question, visited []dnsdata.Name,
) answer {
	m, err := tr.exchange(ctx, s, q)
	if err != nil {
		return answer{server: s, err: err}
	}
	a := responseParser{q, apex, visited, tr.UnqueriedZones, tr.prober}.parse(m)
	a.server, a.view.Server = s, s.String()
	mayBeWildcard := a.isUsable() && a.hasRecords() && !a.view.FromWildcardOrDNAME && q.Name != apex
	if tr.DetectWildcards && len(visited) == 0 && mayBeWildcard {
		b := tr.probeWildcard(ctx, s, apex, q)
		if b.queryErr != nil {
			return answer{server: s, err: fmt.Errorf("wildcard probe: %w", b.queryErr)}
		}
		a.view.FromWildcardOrDNAME = b.isUsable() && b.view.Equivalent(a.view) &&
			b.nextHop.equivalenceKey() == a.nextHop.equivalenceKey()
	}
	return a
}

// A wildcardProbeKey identifies a wildcard probe, so that each is sent only once per trace.
type wildcardProbeKey struct {
	server netip.Addr
	parent dnsdata.Name
	qtype  dnsdata.Type
}

// A wildcardProbe holds a server's answer for a random name, which only a wildcard can match.
type wildcardProbe struct {
	done     chan struct{} // closed when the probe has finished
	queryErr error         // set if no response arrived
	answer
}

// probeWildcard queries s for a random sibling of q's name, or waits for an equivalent probe that
// is already running.
func (tr *questionTracer) probeWildcard(
	ctx context.Context, s server, apex dnsdata.Name, q zone.Question,
) *wildcardProbe {
	key := wildcardProbeKey{s.address, q.Name.Parent(), q.Type}
	tr.mu.Lock()
	b, started := tr.wildcardProbes[key]
	if !started {
		b = &wildcardProbe{done: make(chan struct{})}
		tr.wildcardProbes[key] = b
	}
	tr.mu.Unlock()
	if started {
		<-b.done
		return b
	}
	defer close(b.done)
	if q.Name, b.err = randomSibling(q.Name); b.err != nil {
		return b // the sibling name would be too long
	}
	var m *dns.Msg
	m, b.queryErr = tr.exchange(ctx, s, q)
	if b.queryErr == nil {
		b.answer = responseParser{q, apex, nil, tr.UnqueriedZones, tr.prober}.parse(m)
	}
	return b
}

var errUnresponsive = errors.New("query not sent: server did not answer earlier queries")

// exchange sends q to s, unless s has been unresponsive or the question's query limit is reached.
func (tr *questionTracer) exchange(ctx context.Context, s server, q zone.Question) (*dns.Msg, error) {
	// This comes first, because any other error is reported with the server's name and address.
	if s.port == 0 && tr.prober.isForbiddenAddr(s.address) {
		return nil, errNotPublic
	}
	tr.mu.Lock()
	unresponsive := tr.failuresByServer[s.address] >= maxFailuresPerServer
	tr.mu.Unlock()
	if unresponsive {
		return nil, errUnresponsive
	}
	if tr.queriesLeft.Add(-1) < 0 {
		return nil, errors.New("query not sent: query budget exhausted")
	}
	m, err := tr.prober.queryServer(ctx, s, tr.Requester, q)
	if err != nil && ctx.Err() == nil && !isNotSent(err) {
		tr.mu.Lock()
		tr.failuresByServer[s.address]++
		tr.mu.Unlock()
	}
	return m, err
}

// queryServer sends q to s, or returns errNotPublic if the address of s may not be queried. It
// skips a server that has ignored all queries of the check, which would otherwise use up its time.
func (p *Prober) queryServer(ctx context.Context, s server, requester Requester, q zone.Question) (*dns.Msg, error) {
	if s.port == 0 && p.isForbiddenAddr(s.address) {
		return nil, errNotPublic
	}
	ctx, budget, release := ensureBudget(ctx)
	defer release()
	if budget.isSilent(s.address) {
		return nil, errUnresponsive
	}
	to := netip.AddrPortFrom(s.address, cmp.Or(s.port, p.config.ServerPort))
	c := query{serverAddr: to, name: q.Name, qtype: uint16(q.Type), requester: requester, needsUDP: true}
	m, _, err := p.exchange(ctx, c)
	if !isNotSent(err) {
		budget.countQuery(s.address, err == nil)
	}
	if err == nil && !m.Authoritative && m.RecursionAvailable && ctx.Value(distrustContextKey{}) != nil {
		return nil, errIntercepted
	}
	return m, err
}

// A nextHop is where resolution continues: at an alias target, or at the servers of a child zone.
type nextHop struct {
	name             dnsdata.Name
	childZone        dnsdata.Name   // the child zone of a referral; empty for an alias
	childServerNames []dnsdata.Name // the child zone's servers, according to the parent
	glue             []zone.Glue
}

// equivalenceKey returns a string that is equal for equivalent hops. It returns "" if h is nil.
func (h *nextHop) equivalenceKey() string {
	if h == nil {
		return ""
	}
	return fmt.Sprintln(h.name, h.childZone, h.childServerNames)
}
