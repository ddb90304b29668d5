package leader

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
)

// The customers' DNS decides which key signs, and for whom. So the leader does DNS checks all the time:
//
//   - of each domain once a day, and once an hour of those whose key a mail server asked for within a
//     day (dns_checks_walk.go). Most of these checks ask one server and find what was known;
//   - of each domain that waits for its customer's records, and of each where something is wrong, in a
//     queue (dns_checks_queue.go). The first check of a new domain asks three questions at most, and verifies it if its
//     first key is there. The rest follows once no first check waits.
//
// Records that are found count at once. Records that are gone count after a second check by another
// node, ten minutes later, and not while too many domains lose theirs (self_preservation.go): one false
// alarm must not stop a customer's mail.
//
// Nothing is written down that changes nothing, so a million quiet domains cost no log. A new leader
// begins with the replicated state and the time of day.

const (
	// checkTick is the time between two rounds.
	checkTick = time.Second
	// checkTime bounds another node's check for the leader. For the leader's own checks see dnsprobe.Effort.
	checkTime = time.Minute
	// confirmAfter is the time between bad news and the check that confirms it.
	confirmAfter = 10 * time.Minute
	// silentAfter is how long nobody can be asked about a domain until that is bad news.
	silentAfter = time.Hour
	// helpers is how many members are tried for a second check, until this node takes it.
	helpers = 2
	// elsewhereEvery says that another node repeats every fourth check of a domain that is not verified.
	elsewhereEvery = 4
	// maxHelps is how many checks a node takes for the leader at a time.
	maxHelps = 64
)

// DNSCheckCounts count the DNS checks since this node started, by what they found.
type DNSCheckCounts struct {
	Unchanged uint64 // what was known
	Improved  uint64 // records that were not there before
	Regressed uint64 // records that are gone, confirmed by a second check
	Refuted   uint64 // bad news that the second check did not confirm
	Unknown   uint64 // nothing: nobody answered
	Busy      uint64 // nothing: too many questions waited for the customer's name servers, so it is taken later
	// preserved is how many domains keep their state in spite of bad news, because too many had some at once.
	preserved int
	// Late is for how long the oldest waiting check has been overdue.
	Lag time.Duration
}

// result is what a check is counted as.
type result uint8

const (
	resultSame result = iota
	resultBetter
	resultWorse
	resultRefuted
	resultUnknown
	resultBusy
)

func (c *DNSCheckCounts) add(r result) {
	*[...]*uint64{&c.Unchanged, &c.Improved, &c.Regressed, &c.Refuted, &c.Unknown, &c.Busy}[r]++
}

// finding is what one check came to.
type finding struct {
	result result
	state  state.DomainState // of the domain, afterwards
	found  *DNSCheckStatus   // nil: nothing new to tell
	bad    *badNews          // bad news that has to be confirmed
	silent bool              // nobody answered
	rest   bool              // only the first key's record was checked
}

// badNews is what one check found worse than before.
type badNews struct {
	news      state.RecordDNSCheck
	since     int64 // of the first check
	preserved bool  // it waits, because too many domains have some
	// confirmer is set if this node reaches nobody, and another one saw the bad news. Then a third node has to confirm it, and this is its
	// turn in AskHelper. 0: any other node may.
	confirmer int
}

// dnsChecks is how the leader watches all customers' DNS.
type dnsChecks struct {
	term             *term
	hosts            hosts
	selfPreservation selfPreservation
	// resolvers is what is wrong with this node's resolvers; nil: not known yet.
	resolvers atomic.Pointer[string]

	mu sync.Mutex // guards what follows
	watch
	walks
}

func newDNSChecks(t *term) *dnsChecks {
	l := &dnsChecks{term: t, hosts: hosts{Prober: t.Prober, now: t.Now}}
	l.selfPreservation.logger = t.Logger
	return l
}

// run is the goroutine that starts the checks.
func (c *dnsChecks) run() {
	for round := 0; ; round++ {
		m, now := c.term.Node.State(), c.term.Now()
		switch s := m.Settings(); {
		case !s.VerificationDisabled:
			c.selfPreservation.weigh(m, now.Unix())
			c.askActive(now)
			for _, v := range c.round(m, now) {
				c.term.wg.Go(func() { c.check(v) })
			}
		default:
			c.demo(m, round)
		}
		if !c.term.sleep(max(checkTick, c.term.MinRoundInterval)) {
			return
		}
	}
}

// round says which domains to check now.
func (c *dnsChecks) round(m state.State, now time.Time) []visit {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.takeIn(m, now)
	return append(c.queued(m, now), c.walked(m, now, func(id state.ID) bool { return c.known[id] != nil })...)
}

// visit is one check to be done.
type visit struct {
	domain *state.Domain
	// watched is nil where the domain is visited on a walk.
	watched *watched
	// first: only what proves the domain is asked. quick: one server is enough, if it says what is known.
	first, quick bool
	rank         dnsprobe.Priority
	effort       *dnsprobe.QueryBudget
	// bad is the news to be confirmed, and turn chooses the member that does.
	bad    *badNews
	turn   int
	silent int64 // since when nobody answers; 0: somebody did
	number int   // counts the checks of a domain in the queue, from 1
}

// check does one DNS check, and has what it found committed where that counts.
func (c *dnsChecks) check(v visit) {
	ctx, effort := dnsprobe.WithQueryBudget(c.term.ctx, v.rank)
	defer effort.Release()
	v.effort = effort
	var f finding
	switch {
	case v.bad != nil:
		f = c.confirm(ctx, v)
	case v.first:
		f = c.first(ctx, v)
	case v.quick:
		f = c.quick(ctx, v)
	default:
		f = c.full(ctx, v)
	}
	if f.state != state.DomainVerified && f.result != resultBusy && c.verifiedElsewhere(v) {
		f = finding{result: resultBetter, state: state.DomainVerified}
	}
	if f.state == state.DomainVerified {
		c.remind(v.domain.ID)
	}
	if c.term.ctx.Err() == nil {
		c.settle(v, f)
	}
}

// verifiedElsewhere has a domain verified if other nodes find its records: this node's resolver may name the wrong servers. For a pending
// domain, one node is enough. It asks one now and then, and all in the domain's last minutes. For a domain whose records two nodes found
// gone, it takes two: one node's resolver may still name the customer's old DNS host.
func (c *dnsChecks) verifiedElsewhere(v visit) bool {
	asks, needed := 0, 1
	switch d := v.domain; {
	case d.State == state.DomainPending && time.Unix(d.DeleteAt, 0).Sub(c.term.Now()) <= freshFor:
		asks = len(c.term.Serving.List())
	case d.State == state.DomainVerified || v.number == 0 || v.number%elsewhereEvery != 0:
	case d.State == state.DomainPending:
		asks = 1
	default:
		asks, needed = 2, 2
	}
	for i := 0; asks-i >= needed; i++ {
		news, saw := c.askHelper(c.term.ctx, v, v.number/elsewhereEvery+i)
		d, ok := c.term.Node.State().Domain(v.domain.ID)
		if !ok || !saw {
			continue
		}
		if good, any := dnscheck.KeepOnlyImprovements(d, news); any && d.StateAfterCheck(good, c.term.Now().Unix()) == state.DomainVerified {
			if needed--; needed == 0 {
				_, done := c.propose(c.term.ctx, good)
				return done
			}
		}
	}
	return false
}

// remind has the platform told if the next key is due soon and its customer has to add a record before.
func (c *dnsChecks) remind(id state.ID) {
	m := c.term.Node.State()
	if d, ok := m.Domain(id); ok && m.NeedsRecordReminder(d, c.term.Now().Unix()) {
		c.propose(c.term.ctx, dnscheck.EmptyResult(d))
	}
}

// first asks only for the record of a new domain's first key. If it is there, the domain is verified.
func (c *dnsChecks) first(ctx context.Context, v visit) finding {
	m := c.term.Node.State()
	d, ok := m.Domain(v.domain.ID)
	if !ok {
		return finding{}
	}
	news, found, err := dnscheck.CheckInitial(ctx, &c.hosts, m, d)
	f := finding{state: d.State}
	switch {
	case v.effort.ServerBusy():
		f.result = resultBusy
	case err != nil:
		return c.full(ctx, v) // another node may have an answer
	case found:
		refusal, done := c.propose(ctx, news)
		if refusal != "" {
			return f // the next check tells why
		}
		if f.result = resultUnknown; done {
			f.result, f.rest = resultBetter, true
		}
		if d, ok = c.term.Node.State().Domain(d.ID); ok {
			f.state = d.State
		}
	}
	return f
}

// quick asks one server. If that says something new, it does a full check.
func (c *dnsChecks) quick(ctx context.Context, v visit) finding {
	m := c.term.Node.State()
	d, ok := m.Domain(v.domain.ID)
	if !ok {
		return finding{}
	}
	is, err := dnscheck.CheckQuick(ctx, &c.hosts, m, d)
	switch {
	case v.effort.ServerBusy():
		return finding{result: resultBusy, state: d.State}
	case err != nil:
		return finding{result: resultUnknown, state: d.State, silent: true}
	case is && d.UnreachableSince == 0 && !d.IsChangedByCheck(dnscheck.EmptyResult(d), c.term.Now().Unix()):
		return finding{state: d.State}
	}
	return c.full(ctx, v)
}

// full checks all of a domain's records. Good news is committed.
func (c *dnsChecks) full(ctx context.Context, v visit) finding {
	m := c.term.Node.State()
	d, ok := m.Domain(v.domain.ID)
	if !ok {
		return finding{}
	}
	report, err := dnscheck.CheckFull(ctx, &c.hosts, m, d)
	if v.effort.ServerBusy() {
		return finding{result: resultBusy, state: d.State}
	}
	now := c.term.Now().Unix()
	f := finding{state: d.State, found: NewDNSCheckStatus(report, err, now)}
	news := report.Command()
	if err != nil && len(report.Servers) > 0 {
		f.result = resultUnknown
		return f
	}
	if err != nil { // perhaps only this node reaches nobody. Then another one's good news counts, and two others' bad news
		other, turn, saw := c.elsewhere(ctx, v)
		if saw {
			c.hosts.answersElsewhere()
		}
		better, any := dnscheck.KeepOnlyImprovements(d, other)
		if !any {
			f.result, f.silent, f.bad = resultUnknown, true, c.silence(d, report, v.silent, now)
			if saw && len(c.term.Serving.List()) > 2 && !waits(d) && d.IsChangedByCheck(other, now) { // a third node can confirm it
				f.bad = c.unconfirmed(d, other, now)
				f.bad.confirmer = turn + 1
			}
			return f
		}
		news = better
	}
	good, any := dnscheck.KeepOnlyImprovements(d, news)
	if waits(d) {
		good = news // there is nothing to lose
	}
	if (any || waits(d)) && d.IsChangedByCheck(good, now) {
		refusal, done := c.propose(ctx, good)
		if refusal != "" {
			f.found.Notes = append(f.found.Notes, i18n.Message{Text: refusal})
		}
		if !done {
			if refusal == "" {
				f.result = resultUnknown // so that the leader checks again
			}
			return f
		}
		if any {
			f.result = resultBetter
		}
		m = c.term.Node.State()
		if d, ok = m.Domain(d.ID); !ok {
			return f
		}
		f.state, f.found.CheckedAt = d.State, max(now, m.Time()) // what it saw is no older than the domain's state
	}
	if !waits(d) && d.IsChangedByCheck(news, now) {
		f.bad = c.unconfirmed(d, news, now)
	}
	return f
}

// waits says whether a domain waits for its customer's records.
func waits(d *state.Domain) bool {
	return d.State == state.DomainPending || d.State == state.DomainLost
}

// ActorDNSChecks stands in the audit for what customers' DNS shows, whoever had authd check it.
const ActorDNSChecks = "dns-checks"

// propose commits what a check found. done is false if that was not possible; refusal is why the domain
// does not get what its records ask for.
func (c *dnsChecks) propose(ctx context.Context, news state.RecordDNSCheck) (refusal string, done bool) {
	results, _, err := c.term.Node.Propose(ctx, cluster.Actor{ID: ActorDNSChecks}, news)
	switch {
	case err != nil:
		if c.term.ctx.Err() == nil {
			c.term.Logger.Info("what a customer's DNS holds is not committed; the leader will check again", "id", news.ID, "error", err)
		}
		return "", false
	case results[0].Rejection != nil:
		return results[0].Rejection.Message, false
	}
	return "", true
}
