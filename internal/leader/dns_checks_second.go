package leader

import (
	"context"
	"errors"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/zone"
)

// Bad news counts once a second node has found the same. Here the leader asks for that check, and the other node does it.

// silence is the bad news that nobody answers for a domain. It is the domain's own fault if the same
// servers answer for others. silent is since when this leader gets no answer. That is committed after an
// hour, so another leader goes on counting the day after which the domain is degraded.
func (c *dnsChecks) silence(d *state.Domain, report *dnscheck.Report, silent, now int64) *badNews {
	servers := addressesIn(report.Failures)
	c.hosts.want(servers)
	news := dnscheck.EmptyResult(d)
	if news.UnreachableSince = d.UnreachableSince; news.UnreachableSince == 0 {
		news.UnreachableSince = silent
	}
	if waits(d) || news.UnreachableSince == 0 || now-news.UnreachableSince < int64(silentAfter/time.Second) || !d.IsChangedByCheck(news, now) {
		return nil
	}
	if !c.hosts.answer(servers, c.term.over(d.Name.Host(), silentHost, news.UnreachableSince), now) {
		return nil
	}
	return c.unconfirmed(d, news, now)
}

// unconfirmed is bad news that counts once another node has found the same.
func (c *dnsChecks) unconfirmed(d *state.Domain, news state.RecordDNSCheck, now int64) *badNews {
	if d.StateAfterCheck(news, now) != d.State {
		c.selfPreservation.note(d, now)
	}
	return &badNews{news: news, since: now}
}

// confirm has another node check whether the bad news is true. What both saw is committed.
func (c *dnsChecks) confirm(ctx context.Context, v visit) finding {
	second, silent, busy, alone := c.second(ctx, v)
	d, ok := c.term.Node.State().Domain(v.domain.ID)
	if !ok {
		return finding{}
	}
	if busy {
		return finding{result: resultBusy, state: d.State}
	}
	now := c.term.Now().Unix()
	f := finding{result: resultRefuted, state: d.State}
	both := bothSaw(v.bad.news, second)
	switch {
	case silent && v.bad.news.UnreachableSince == 0:
		return finding{result: resultUnknown, state: d.State, silent: true} // the first check had answers, so nothing is confirmed
	case silent:
		both = v.bad.news
	case v.bad.news.UnreachableSince != 0:
		return f
	}
	if alone && !c.term.over(d.Name.Host(), secondNode, v.bad.since) {
		return finding{result: resultUnknown, state: d.State, bad: v.bad}
	}
	after := d.StateAfterCheck(both, now)
	if !d.IsChangedByCheck(both, now) || after != d.State && !silent && d.StateAfterCheck(second, now) != after {
		return f
	}
	if after != d.State && c.selfPreservation.holds(d.Tenant, v.bad.since) && !c.term.over(d.Name.Host(), confirmedLoss, v.bad.since) {
		waits := *v.bad
		waits.preserved = true
		return finding{state: d.State, bad: &waits}
	}
	if _, done := c.propose(ctx, both); !done {
		return finding{result: resultUnknown, state: d.State, bad: v.bad}
	}
	if silent {
		c.term.Logger.Info("a customer's name servers do not answer, as two nodes found", "domain", d.Name.Host(), "id", d.ID, "state", after)
		return finding{result: resultUnknown, state: after, silent: true}
	}
	c.term.Logger.Info("records in a customer's DNS are gone, as two DNS checks found", "domain", d.Name.Host(), "id", d.ID, "state", after)
	return finding{result: resultWorse, state: after}
}

// second has another node do the second check. silent: nobody answered. busy: the check could not end. If no other node reaches the
// customer's name servers, this one looks again. alone: there are others, so that may be this node's own trouble.
func (c *dnsChecks) second(ctx context.Context, v visit) (news state.RecordDNSCheck, silent, busy, alone bool) {
	if news, _, saw := c.elsewhere(ctx, v); saw {
		return news, false, false, false
	}
	m := c.term.Node.State()
	d, ok := m.Domain(v.domain.ID)
	if !ok {
		return news, false, false, false
	}
	r, err := secondCheck(ctx, &c.hosts, m, d)
	return r.Observation, r.Unreachable, err != nil, !r.Unreachable && len(c.term.Serving.List()) > 1
}

// elsewhere is what another node sees in a customer's DNS. turn says which one. A node that reaches nobody has no say.
func (c *dnsChecks) elsewhere(ctx context.Context, v visit) (news state.RecordDNSCheck, turn int, saw bool) {
	first, most := v.turn, helpers
	if v.bad != nil && v.bad.confirmer != 0 {
		first, most = v.bad.confirmer, 1
	}
	for turn = first; turn < first+most; turn++ {
		if news, saw = c.askHelper(ctx, v, turn); saw {
			break
		}
	}
	return news, turn, saw
}

// askHelper is what the node whose turn it is sees in a customer's DNS.
func (c *dnsChecks) askHelper(ctx context.Context, v visit, turn int) (news state.RecordDNSCheck, saw bool) {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	var r helpReply
	if !c.term.Node.CallHelper(ctx, turn, helpRequest{Domain: v.domain.ID, MinIndex: c.term.Node.State().Index()}, &r) || r.Unreachable {
		return news, false
	}
	return r.Observation, true
}

// helpRequest asks a member to check a domain; Index is what it has to have applied first.
type helpRequest struct {
	Domain   state.ID  `cbor:"1,keyasint"`
	MinIndex uint64    `cbor:"2,keyasint"`
	Zone     zone.Name `cbor:"3,keyasint,omitempty"` // a platform zone, and no domain: is it found?
}

type helpReply struct {
	Observation  state.RecordDNSCheck `cbor:"1,keyasint"`
	Unreachable  bool                 `cbor:"2,keyasint"` // nobody answered
	ZoneResolves bool                 `cbor:"3,keyasint,omitempty"`
}

// helpCheck does a second check for the leader.
func (l *Leader) helpCheck(ctx context.Context, ask helpRequest) (r helpReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	select {
	case l.helps <- struct{}{}:
		defer func() { <-l.helps }()
	case <-ctx.Done():
		return r, ctx.Err()
	}
	if err := l.c.Node.WaitApplied(ctx, ask.MinIndex); err != nil {
		return r, err
	}
	m := l.c.Node.State()
	d, ok := m.Domain(ask.Domain)
	if !ok {
		return r, errNoDomain
	}
	return secondCheck(ctx, l.c.Prober, m, d)
}

// secondCheck checks a domain for the leader, which has advice for the customer already. If the
// customer's servers disagree, they answer, and nothing is known. It fails if they are too busy.
func secondCheck(ctx context.Context, ask dnscheck.Prober, m state.State, d *state.Domain) (helpReply, error) {
	rank := dnsprobe.PriorityProven
	if d.VerifiedAt == 0 { // anybody can add such domains
		rank = dnsprobe.PriorityUnproven
	}
	ctx, effort := dnsprobe.WithQueryBudget(ctx, rank)
	defer effort.Release()
	report, _ := dnscheck.CheckFull(ctx, ask, m, d)
	if effort.ServerBusy() {
		return helpReply{}, errBusy
	}
	return helpReply{Observation: report.Command(), Unreachable: len(report.Servers) == 0}, nil
}

var errBusy = errors.New("too many questions wait for the customer's name servers")
