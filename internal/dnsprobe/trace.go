package dnsprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"authd/zone"
)

// Request is what Trace is to find out.
type TraceRequest struct {
	// Questions are names and types, at most 32. NS and DS are asked of the zone above the
	// name: they say where it is delegated to, whatever the name's own servers say. An alias
	// that stands there instead is shown, and not followed.
	Questions []zone.Question
	// Ours are zones that are not asked: where an alias leads into one, the way ends.
	OwnZones []zone.Name
	// Party is for whom the questions are. At a busy server, parties take turns.
	Requester
	// Servers is how many answers are wanted of each zone's servers; 0 means each address's.
	ServersPerZone int
	// Wildcards asks for a random name beside the names too, so that Synthesized shows wildcards.
	// It costs one question more for each server, type, and name above those of the questions.
	DetectWildcards bool
	// Near is a name at or above the questions' where their zone most likely begins; empty: nobody
	// knows. It saves questions to the resolvers.
	ZoneHint zone.Name
}

// Trace is where the resolution of one name leads.
type Trace struct {
	Question zone.Question
	// Zone is the zone that the name is in, or that delegates it; empty: none was found. If the name exists, a zone that begins
	// there may not show, because the servers of the zone above have it too: Cuts finds it.
	Zone zone.Name
	// Views has at least one for each server that gave an answer that counts. A server has
	// several where the servers of a zone further along do not agree. None: nobody could be asked.
	Views []ServerView
	// Silent are the servers that gave no such answer, and why. At most 8.
	Failures []string
}

// View is what a receiver gets that resolves through one of a zone's servers.
type ServerView struct {
	Server string // "name/address"
	// Aliases are the names to which CNAME and DNAME records lead, in their order, at most 8.
	Aliases []zone.Name
	Outcome Outcome
	// Records are at the end of the way, sorted, at most 16.
	Records []RR
	// TTL is for how many seconds caches keep what stands at the name itself, or that nothing
	// does (RFC 2308 section 5).
	TTL uint32
	// Synthesized: a DNAME above the name gave the answer, or a wildcard (if the request asked
	// for Wildcards): it says nothing of that very name.
	Synthesized bool
}

// Same says whether two servers send receivers to the same place. TTLs may differ.
func (v ServerView) Equivalent(other ServerView) bool {
	return v.Outcome == other.Outcome && slices.Equal(v.Aliases, other.Aliases) && slices.EqualFunc(v.Records, other.Records, RR.equal)
}

// End is the name at the end of the way: the last alias, or the name that was asked for.
func (v ServerView) FinalName(qname zone.Name) zone.Name {
	if len(v.Aliases) == 0 {
		return qname
	}
	return v.Aliases[len(v.Aliases)-1]
}

// passed are the names before the end of the way.
func (v ServerView) chainBeforeEnd(qname zone.Name) []zone.Name {
	if len(v.Aliases) == 0 {
		return nil
	}
	return slices.Concat([]zone.Name{qname}, v.Aliases[:len(v.Aliases)-1])
}

// Outcome is what is at the end of the way.
type Outcome uint8

const (
	// Unknown: nobody could be asked about the rest of the way.
	OutcomeUnknown Outcome = iota
	// Records: there are records of the type.
	OutcomeRecords
	// NoData: the name exists, without records of the type.
	OutcomeNoData
	// NXDomain: the name does not exist.
	OutcomeNXDomain
	// Ours: an alias leads into one of the zones given as ours. It is the last of Aliases.
	OutcomeOwnZone
	// Endless: the aliases lead in a circle, or there are more than 8. Resolvers give up.
	OutcomeAliasLoop
)

func (o Outcome) String() string {
	return [...]string{"unknown", "records", "no data", "NXDOMAIN", "ours", "endless aliases"}[o]
}

// Bounds of one Trace. Whoever has a zone decides how much we are sent to ask.
const (
	maxQuestions          = 32
	maxAliases            = 8
	maxReferrals          = 8 // zone cuts that servers point out on the way
	maxViewsPerServer     = 8 // to which one server leads; of more, nobody knows where that is
	maxReportedFailures   = 8
	maxQueriesPerQuestion = 100 // questions to servers for one of the request's
)

// Trace follows names as a resolver would, but at the zones' own servers and without
// recursion, so that no cache speaks. Traces are in the order of the questions. What could not
// be found out is in them; an error says that the request cannot be answered by anybody.
func (p *Prober) Trace(ctx context.Context, r TraceRequest) ([]Trace, error) {
	if len(r.Questions) > maxQuestions {
		return nil, fmt.Errorf("tracing names: %d questions, at most %d", len(r.Questions), maxQuestions)
	}
	for _, q := range r.Questions {
		if err := validateQuestion(q); err != nil {
			return nil, fmt.Errorf("tracing names: %w", err)
		}
	}
	ctx, _, release := ensureBudget(ctx)
	defer release()
	w := &traceSession{p: p, TraceRequest: r, failureCounts: map[netip.Addr]int{}, wildcardProbes: map[wildcardProbeKey]*wildcardProbe{}}
	traces := make([]Trace, len(r.Questions))
	if len(r.Questions) > 1 {
		_, _ = w.zoneToQuery(ctx, r.Questions[0]) // most of the others are in the same zone: they find it remembered
	}
	var group errgroup.Group
	group.SetLimit(maxParallelQueries)
	for i, q := range r.Questions {
		group.Go(func() error {
			tr := &tracer{traceSession: w}
			tr.queriesLeft.Store(maxQueriesPerQuestion)
			traces[i] = tr.trace(ctx, q)
			return nil
		})
	}
	_ = group.Wait() // none fails
	return traces, nil
}

// senseless is why a question has no answer anywhere.
func validateQuestion(q zone.Question) error {
	if q.Name == "" || q.Type == 0 || q.Name == zone.Root && isParentSideType(q.Type) {
		return fmt.Errorf("nobody can be asked for %s", q)
	}
	return nil
}

// delegates says whether records of a type are the parent's to give.
func isParentSideType(t zone.Type) bool { return t == zone.TypeNS || t == zone.TypeDS }

// walk is one Trace under way.
type traceSession struct {
	p *Prober
	TraceRequest

	mu             sync.Mutex         // guards what follows
	failureCounts  map[netip.Addr]int // how many questions an address did not answer at all
	wildcardProbes map[wildcardProbeKey]*wildcardProbe
}

// find gives the zone to ask.
func (w *traceSession) zoneToQuery(ctx context.Context, q zone.Question) (*zoneServers, error) {
	if w.ZoneHint != "" && q.Name.In(w.ZoneHint) && !isParentSideType(q.Type) && !w.p.isPrivateQuestion(q) {
		return w.p.enclosingZone(ctx, w.ZoneHint) // its servers refer to the right one
	}
	return w.p.zoneToQuery(ctx, q)
}

// maxGone is after how many such questions a server is left alone: some do not answer for a
// type that they do not know.
const maxFailuresPerServer = 2

// tracer follows one question of it.
type tracer struct {
	*traceSession
	queriesLeft atomic.Int32 // how much may still be asked
}

func (tr *tracer) trace(ctx context.Context, q zone.Question) Trace {
	t := Trace{Question: q}
	z, err := tr.zoneToQuery(ctx, q)
	if err != nil {
		t.Failures = []string{redactLookupError(err)}
		return t
	}
	return tr.traceAt(ctx, z, q, nil, 0)
}

// traceAt asks a zone's servers. Passed are the names that the way had before.
func (tr *tracer) traceAt(ctx context.Context, z *zoneServers, q zone.Question, visited []zone.Name, referrals int) Trace {
	t := Trace{Question: q, Zone: z.apex}
	answers := tr.queryServers(ctx, z, q, visited)
	if !slices.ContainsFunc(answers, answer.isUsable) && z.fromCache {
		// The servers may be others now.
		tr.p.evictZone(z)
		if refreshed, err := tr.p.zoneToQuery(ctx, q); err == nil {
			t.Zone, answers = refreshed.apex, tr.queryServers(ctx, refreshed, q, visited)
		}
	}
	if child := commonReferral(answers); child != nil && referrals < maxReferrals {
		if z, err := tr.p.resolveServers(ctx, child); err == nil {
			return tr.traceAt(ctx, z, q, visited, referrals+1)
		}
	}
	answered, public := slices.ContainsFunc(answers, answer.isUsable), slices.ContainsFunc(answers, answer.hasPublicServer)
	followedHops := map[string][]ServerView{} // where several servers lead, one is followed
	for _, a := range answers {
		if !a.isUsable() {
			if reason := a.failureReason(); !slices.Contains(t.Failures, reason) && !(answered && errors.Is(a.err, errNoRoute)) && a.hasPublicServer() == public {
				t.Failures = append(t.Failures, reason)
			}
			continue
		}
		if a.enclosingZone != "" && a.enclosingZone.In(t.Zone) {
			t.Zone = a.enclosingZone
		}
		if a.next == nil {
			t.Views = append(t.Views, a.view)
			continue
		}
		key := a.next.key()
		rest, followed := followedHops[key]
		if !followed {
			rest = tr.followHop(ctx, a.next, q.Type, slices.Concat(visited, a.view.chainBeforeEnd(q.Name)), referrals)
			followedHops[key] = rest
		}
		for _, r := range rest {
			v := a.view
			v.Aliases = slices.Concat(v.Aliases, r.Aliases)
			v.Outcome, v.Records = r.Outcome, r.Records
			if len(a.view.Aliases) == 0 { // a referral: what stands at the name is told there
				v.TTL, v.Synthesized = r.TTL, r.Synthesized
			}
			t.Views = append(t.Views, v)
		}
	}
	t.Failures = t.Failures[:min(len(t.Failures), maxReportedFailures)]
	return t
}

// follow looks where the rest of a way leads: views that differ, at least one. They are never cut short: whoever has
// the zone there could otherwise choose what is seen.
func (tr *tracer) followHop(ctx context.Context, h *nextHop, t zone.Type, visited []zone.Name, referrals int) []ServerView {
	var z *zoneServers
	var err error
	q := zone.Question{Name: h.name, Type: t}
	switch {
	case referrals >= maxReferrals:
		err = errors.New("too many referrals")
	case h.zone != "":
		z, err = tr.p.resolveServers(ctx, h)
	default:
		z, err = tr.p.zoneToQuery(ctx, q)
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

// below gives the zone that all answering servers refer to, if they do.
func commonReferral(answers []answer) (child *nextHop) {
	for _, a := range answers {
		switch {
		case !a.isUsable():
		case a.next == nil || a.next.zone == "" || len(a.view.Aliases) > 0:
			return nil
		case child == nil:
			child = a.next
		case child.key() != a.next.key():
			return nil
		}
	}
	return child
}

// askAll asks servers until enough have answered.
func (tr *tracer) queryServers(ctx context.Context, z *zoneServers, q zone.Question, visited []zone.Name) []answer {
	var answers []answer
	servers, wanted := z.servers, tr.ServersPerZone
	if wanted <= 0 {
		wanted = len(servers)
	}
	if wanted < len(servers) {
		servers = tr.p.pickServers(servers, len(servers))
	}
	for wanted > 0 && len(servers) > 0 {
		batch := servers[:min(wanted, len(servers))]
		servers = servers[len(batch):]
		results := ParallelMap(batch, func(s server) answer { return tr.queryAndDetectWildcard(ctx, s, z.apex, q, visited) })
		for _, a := range results {
			if a.isUsable() {
				wanted--
			}
		}
		answers = append(answers, results...)
	}
	return answers
}

// ask asks one server, and whether it says the same of a name that nobody has.
func (tr *tracer) queryAndDetectWildcard(ctx context.Context, s server, apex zone.Name, q zone.Question, visited []zone.Name) answer {
	m, err := tr.exchange(ctx, s, q)
	if err != nil {
		return answer{server: s, err: err}
	}
	a := responseParser{q, apex, visited, tr.OwnZones, tr.p}.parse(m)
	a.server, a.view.Server = s, s.String()
	if tr.DetectWildcards && a.isUsable() && len(visited) == 0 && a.hasRecords() && !a.view.Synthesized && q.Name != apex {
		b := tr.probeWildcard(ctx, s, apex, q)
		if b.queryErr != nil {
			return answer{server: s, err: fmt.Errorf("asked for a wildcard: %w", b.queryErr)}
		}
		a.view.Synthesized = b.isUsable() && b.view.Equivalent(a.view) && b.next.key() == a.next.key()
	}
	return a
}

// besideKey is what a server is asked once for, to find wildcards.
type wildcardProbeKey struct {
	server netip.Addr
	parent zone.Name
	qtype  zone.Type
}

// beside is what it says.
type wildcardProbe struct {
	done     chan struct{} // closed once it did
	queryErr error         // why it says nothing
	answer
}

// beside asks a server for a name that nobody has, beside another.
func (tr *tracer) probeWildcard(ctx context.Context, s server, apex zone.Name, q zone.Question) *wildcardProbe {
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
		return b // there is no room for another name
	}
	var m *dns.Msg
	if m, b.queryErr = tr.exchange(ctx, s, q); b.queryErr == nil {
		b.answer = responseParser{q, apex, nil, tr.OwnZones, tr.p}.parse(m)
	}
	return b
}

var errUnresponsive = errors.New("not asked: it did not answer other questions")

// exchange asks a server, unless it was silent before.
func (tr *tracer) exchange(ctx context.Context, s server, q zone.Question) (*dns.Msg, error) {
	// This comes first, because any other error is reported with the server's name and address.
	if s.port == 0 && tr.p.isForbiddenAddr(s.address) {
		return nil, errNotPublic
	}
	tr.mu.Lock()
	unresponsive := tr.failureCounts[s.address] >= maxFailuresPerServer
	tr.mu.Unlock()
	if unresponsive {
		return nil, errUnresponsive
	}
	if tr.queriesLeft.Add(-1) < 0 {
		return nil, errors.New("not asked: there is too much to ask on the way")
	}
	m, err := tr.p.queryServer(ctx, s, tr.Requester, q)
	if err != nil && ctx.Err() == nil {
		tr.mu.Lock()
		tr.failureCounts[s.address]++
		tr.mu.Unlock()
	}
	return m, err
}

// askFor asks one server, if everybody can reach it.
func (p *Prober) queryServer(ctx context.Context, s server, requester Requester, q zone.Question) (*dns.Msg, error) {
	if s.port == 0 && p.isForbiddenAddr(s.address) {
		return nil, errNotPublic
	}
	return p.exchange(ctx, query{to: netip.AddrPortFrom(s.address, cmp.Or(s.port, p.config.ServerPort)), name: q.Name, qtype: uint16(q.Type), requester: requester})
}

// hop is where a server sends us on: to another name, or to the servers of a zone below.
type nextHop struct {
	name zone.Name
	zone zone.Name   // empty: the name's own
	ns   []zone.Name // its servers, as the zone above has them
	glue []zone.Glue
}

// key tells hops apart.
func (h *nextHop) key() string {
	if h == nil {
		return ""
	}
	var b strings.Builder
	b.WriteString(string(h.name))
	b.WriteString(string(h.zone))
	for _, n := range h.ns {
		b.WriteString(string(n))
	}
	return b.String()
}
