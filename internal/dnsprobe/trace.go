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
func (v ServerView) Equivalent(as ServerView) bool {
	return v.Outcome == as.Outcome && slices.Equal(v.Aliases, as.Aliases) && slices.EqualFunc(v.Records, as.Records, RR.equal)
}

// End is the name at the end of the way: the last alias, or the name that was asked for.
func (v ServerView) FinalName(asked zone.Name) zone.Name {
	if len(v.Aliases) == 0 {
		return asked
	}
	return v.Aliases[len(v.Aliases)-1]
}

// passed are the names before the end of the way.
func (v ServerView) passed(asked zone.Name) []zone.Name {
	if len(v.Aliases) == 0 {
		return nil
	}
	return slices.Concat([]zone.Name{asked}, v.Aliases[:len(v.Aliases)-1])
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
	maxQuestions = 32
	maxAliases   = 8
	maxReferred  = 8 // zone cuts that servers point out on the way
	maxViews     = 8 // to which one server leads; of more, nobody knows where that is
	maxSilent    = 8
	maxAsked     = 100 // questions to servers for one of the request's
)

// Trace follows names as a resolver would, but at the zones' own servers and without
// recursion, so that no cache speaks. Traces are in the order of the questions. What could not
// be found out is in them; an error says that the request cannot be answered by anybody.
func (p *Prober) Trace(ctx context.Context, r TraceRequest) ([]Trace, error) {
	if len(r.Questions) > maxQuestions {
		return nil, fmt.Errorf("tracing names: %d questions, at most %d", len(r.Questions), maxQuestions)
	}
	for _, q := range r.Questions {
		if err := senseless(q); err != nil {
			return nil, fmt.Errorf("tracing names: %w", err)
		}
	}
	ctx, _, end := effortOf(ctx)
	defer end()
	w := &walk{p: p, TraceRequest: r, gone: map[netip.Addr]int{}, siblings: map[besideKey]*beside{}}
	traces := make([]Trace, len(r.Questions))
	if len(r.Questions) > 1 {
		_, _ = w.find(ctx, r.Questions[0]) // most of the others are in the same zone: they find it remembered
	}
	var group errgroup.Group
	group.SetLimit(parallel)
	for i, q := range r.Questions {
		group.Go(func() error {
			l := &tracer{walk: w}
			l.left.Store(maxAsked)
			traces[i] = l.trace(ctx, q)
			return nil
		})
	}
	_ = group.Wait() // none fails
	return traces, nil
}

// senseless is why a question has no answer anywhere.
func senseless(q zone.Question) error {
	if q.Name == "" || q.Type == 0 || q.Name == zone.Root && delegates(q.Type) {
		return fmt.Errorf("nobody can be asked for %s", q)
	}
	return nil
}

// delegates says whether records of a type are the parent's to give.
func delegates(t zone.Type) bool { return t == zone.TypeNS || t == zone.TypeDS }

// walk is one Trace under way.
type walk struct {
	p *Prober
	TraceRequest

	mu       sync.Mutex         // guards what follows
	gone     map[netip.Addr]int // how many questions an address did not answer at all
	siblings map[besideKey]*beside
}

// find gives the zone to ask.
func (w *walk) find(ctx context.Context, q zone.Question) (*cut, error) {
	if w.ZoneHint != "" && q.Name.In(w.ZoneHint) && !delegates(q.Type) && !w.p.hidden(q) {
		return w.p.zoneOf(ctx, w.ZoneHint) // its servers refer to the right one
	}
	return w.p.find(ctx, q)
}

// maxGone is after how many such questions a server is left alone: some do not answer for a
// type that they do not know.
const maxGone = 2

// tracer follows one question of it.
type tracer struct {
	*walk
	left atomic.Int32 // how much may still be asked
}

func (l *tracer) trace(ctx context.Context, q zone.Question) Trace {
	t := Trace{Question: q}
	z, err := l.find(ctx, q)
	if err != nil {
		t.Failures = []string{unfound(err)}
		return t
	}
	return l.traceAt(ctx, z, q, nil, 0)
}

// traceAt asks a zone's servers. Passed are the names that the way had before.
func (l *tracer) traceAt(ctx context.Context, z *cut, q zone.Question, passed []zone.Name, referred int) Trace {
	t := Trace{Question: q, Zone: z.apex}
	answers := l.askAll(ctx, z, q, passed)
	if !slices.ContainsFunc(answers, answer.counts) && z.remembered {
		// The servers may be others now.
		l.p.forget(z)
		if again, err := l.p.find(ctx, q); err == nil {
			t.Zone, answers = again.apex, l.askAll(ctx, again, q, passed)
		}
	}
	if lower := below(answers); lower != nil && referred < maxReferred {
		if z, err := l.p.referred(ctx, lower); err == nil {
			return l.traceAt(ctx, z, q, passed, referred+1)
		}
	}
	answered, public := slices.ContainsFunc(answers, answer.counts), slices.ContainsFunc(answers, answer.public)
	ends := map[string][]ServerView{} // where several servers lead, one is followed
	for _, a := range answers {
		if !a.counts() {
			if why := a.silent(); !slices.Contains(t.Failures, why) && !(answered && errors.Is(a.err, errNoRoute)) && a.public() == public {
				t.Failures = append(t.Failures, why)
			}
			continue
		}
		if a.in != "" && a.in.In(t.Zone) {
			t.Zone = a.in
		}
		if a.next == nil {
			t.Views = append(t.Views, a.view)
			continue
		}
		key := a.next.key()
		rest, followed := ends[key]
		if !followed {
			rest = l.follow(ctx, a.next, q.Type, slices.Concat(passed, a.view.passed(q.Name)), referred)
			ends[key] = rest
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
	t.Failures = t.Failures[:min(len(t.Failures), maxSilent)]
	return t
}

// follow looks where the rest of a way leads: views that differ, at least one. They are never cut short: whoever has
// the zone there could otherwise choose what is seen.
func (l *tracer) follow(ctx context.Context, h *hop, t zone.Type, passed []zone.Name, referred int) []ServerView {
	var z *cut
	var err error
	q := zone.Question{Name: h.name, Type: t}
	switch {
	case referred >= maxReferred:
		err = errors.New("too many referrals")
	case h.zone != "":
		z, err = l.p.referred(ctx, h)
	default:
		z, err = l.p.find(ctx, q)
	}
	if err != nil {
		return []ServerView{{Outcome: OutcomeUnknown}}
	}
	var distinct []ServerView
	for _, v := range l.traceAt(ctx, z, q, passed, referred+1).Views {
		if !slices.ContainsFunc(distinct, v.Equivalent) {
			distinct = append(distinct, v)
		}
	}
	if len(distinct) == 0 || len(distinct) > maxViews {
		return []ServerView{{Outcome: OutcomeUnknown}}
	}
	return distinct
}

// below gives the zone that all answering servers refer to, if they do.
func below(answers []answer) (lower *hop) {
	for _, a := range answers {
		switch {
		case !a.counts():
		case a.next == nil || a.next.zone == "" || len(a.view.Aliases) > 0:
			return nil
		case lower == nil:
			lower = a.next
		case lower.key() != a.next.key():
			return nil
		}
	}
	return lower
}

// askAll asks servers until enough have answered.
func (l *tracer) askAll(ctx context.Context, z *cut, q zone.Question, passed []zone.Name) []answer {
	var answers []answer
	servers, wanted := z.servers, l.ServersPerZone
	if wanted <= 0 {
		wanted = len(servers)
	}
	if wanted < len(servers) {
		servers = l.p.some(servers, len(servers))
	}
	for wanted > 0 && len(servers) > 0 {
		now := servers[:min(wanted, len(servers))]
		servers = servers[len(now):]
		some := ParallelMap(now, func(s server) answer { return l.ask(ctx, s, z.apex, q, passed) })
		for _, a := range some {
			if a.counts() {
				wanted--
			}
		}
		answers = append(answers, some...)
	}
	return answers
}

// ask asks one server, and whether it says the same of a name that nobody has.
func (l *tracer) ask(ctx context.Context, s server, apex zone.Name, q zone.Question, passed []zone.Name) answer {
	m, err := l.exchange(ctx, s, q)
	if err != nil {
		return answer{server: s, err: err}
	}
	a := reading{q, apex, passed, l.OwnZones, l.p}.read(m)
	a.server, a.view.Server = s, s.String()
	if l.DetectWildcards && a.counts() && len(passed) == 0 && a.shows() && !a.view.Synthesized && q.Name != apex {
		b := l.beside(ctx, s, apex, q)
		if b.silent != nil {
			return answer{server: s, err: fmt.Errorf("asked for a wildcard: %w", b.silent)}
		}
		a.view.Synthesized = b.counts() && b.view.Equivalent(a.view) && b.next.key() == a.next.key()
	}
	return a
}

// besideKey is what a server is asked once for, to find wildcards.
type besideKey struct {
	server netip.Addr
	above  zone.Name
	kind   zone.Type
}

// beside is what it says.
type beside struct {
	done   chan struct{} // closed once it did
	silent error         // why it says nothing
	answer
}

// beside asks a server for a name that nobody has, beside another.
func (l *tracer) beside(ctx context.Context, s server, apex zone.Name, q zone.Question) *beside {
	key := besideKey{s.address, q.Name.Parent(), q.Type}
	l.mu.Lock()
	b, asked := l.siblings[key]
	if !asked {
		b = &beside{done: make(chan struct{})}
		l.siblings[key] = b
	}
	l.mu.Unlock()
	if asked {
		<-b.done
		return b
	}
	defer close(b.done)
	if q.Name, b.err = sibling(q.Name); b.err != nil {
		return b // there is no room for another name
	}
	var m *dns.Msg
	if m, b.silent = l.exchange(ctx, s, q); b.silent == nil {
		b.answer = reading{q, apex, nil, l.OwnZones, l.p}.read(m)
	}
	return b
}

var errGone = errors.New("not asked: it did not answer other questions")

// exchange asks a server, unless it was silent before.
func (l *tracer) exchange(ctx context.Context, s server, q zone.Question) (*dns.Msg, error) {
	// This comes first, because any other error is reported with the server's name and address.
	if s.port == 0 && l.p.refuses(s.address) {
		return nil, errNotPublic
	}
	l.mu.Lock()
	gone := l.gone[s.address] >= maxGone
	l.mu.Unlock()
	if gone {
		return nil, errGone
	}
	if l.left.Add(-1) < 0 {
		return nil, errors.New("not asked: there is too much to ask on the way")
	}
	m, err := l.p.askFor(ctx, s, l.Requester, q)
	if err != nil && ctx.Err() == nil {
		l.mu.Lock()
		l.gone[s.address]++
		l.mu.Unlock()
	}
	return m, err
}

// askFor asks one server, if everybody can reach it.
func (p *Prober) askFor(ctx context.Context, s server, by Requester, q zone.Question) (*dns.Msg, error) {
	if s.port == 0 && p.refuses(s.address) {
		return nil, errNotPublic
	}
	return p.exchange(ctx, call{to: netip.AddrPortFrom(s.address, cmp.Or(s.port, p.config.ServerPort)), name: q.Name, kind: uint16(q.Type), party: by})
}

// hop is where a server sends us on: to another name, or to the servers of a zone below.
type hop struct {
	name zone.Name
	zone zone.Name   // empty: the name's own
	ns   []zone.Name // its servers, as the zone above has them
	glue []zone.Glue
}

// key tells hops apart.
func (h *hop) key() string {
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
