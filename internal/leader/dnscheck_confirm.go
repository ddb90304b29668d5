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

// A failure counts only after a second node has observed it too. This file has both sides of that
// check: the leader's request and the helper's reply.

// unreachableFailure returns a pending failure for a domain whose name servers do not answer, or
// nil if there is nothing to commit yet. The domain itself is at fault if the same servers answer
// for other domains. The time at which this leader stopped getting answers, unreachableSince, is
// committed after an hour, so that a later leader keeps counting toward the day after which the
// domain is degraded.
func (c *dnsChecker) unreachableFailure(d *state.Domain, report *dnscheck.Report, unreachableSince, now int64) *pendingFailure {
	servers := parseServerAddrs(report.Failures)
	c.prober.trackServers(servers)
	obs := dnscheck.EmptyResult(d)
	obs.UnreachableSince = d.UnreachableSince
	if obs.UnreachableSince == 0 {
		obs.UnreachableSince = unreachableSince
	}
	if awaitsRecords(d) || obs.UnreachableSince == 0 || now-obs.UnreachableSince < int64(unreachableGracePeriod/time.Second) || !d.IsChangedByCheck(obs, now) {
		return nil
	}
	if !c.prober.serversAreAlive(servers, c.term.waitExpired(d.Name.Host(), waitUnreachableProvider, obs.UnreachableSince), now) {
		return nil
	}
	return c.newPendingFailure(d, obs, now)
}

// newPendingFailure returns a pending failure for obs. If obs would change the domain's state, it
// also counts toward self-preservation.
func (c *dnsChecker) newPendingFailure(d *state.Domain, obs state.RecordDNSCheck, now int64) *pendingFailure {
	if d.StateAfterCheck(obs, now) != d.State {
		c.selfPreservation.recordFailure(d, now)
	}
	return &pendingFailure{obs: obs, since: now}
}

// confirmFailure repeats the check that found job.failure, on another node if possible, and commits
// the observation on which both checks agree.
func (c *dnsChecker) confirmFailure(ctx context.Context, job checkJob) checkOutcome {
	second, unreachable, busy, leaderOnly := c.repeatCheck(ctx, job)
	d, ok := c.term.Node.State().Domain(job.domain.ID)
	if !ok {
		return checkOutcome{}
	}
	if busy {
		return checkOutcome{result: resultBusy, state: d.State}
	}
	now := c.term.Now().Unix()
	out := checkOutcome{result: resultRefuted, state: d.State}
	agreed := intersectObservations(job.failure.obs, second)
	switch {
	case unreachable && job.failure.obs.UnreachableSince == 0:
		return checkOutcome{result: resultUnknown, state: d.State, unreachable: true} // the first check had answers, so this one confirms nothing
	case unreachable:
		agreed = job.failure.obs
	case job.failure.obs.UnreachableSince != 0:
		return out
	}
	if leaderOnly && !c.term.waitExpired(d.Name.Host(), waitSecondNode, job.failure.since) {
		return checkOutcome{result: resultUnknown, state: d.State, failure: job.failure}
	}
	after := d.StateAfterCheck(agreed, now)
	if !d.IsChangedByCheck(agreed, now) || after != d.State && !unreachable && d.StateAfterCheck(second, now) != after {
		return out
	}
	if after != d.State && c.selfPreservation.shouldHold(d.Tenant, job.failure.since) && !c.term.waitExpired(d.Name.Host(), waitOperatorConfirmation, job.failure.since) {
		held := *job.failure
		held.preserved = true
		return checkOutcome{state: d.State, failure: &held}
	}
	if err := c.commitObservation(ctx, agreed); err != nil {
		return checkOutcome{result: resultUnknown, state: d.State, failure: job.failure}
	}
	if unreachable {
		c.term.Logger.Info("confirmed that a customer's name servers are unreachable", "domain", d.Name.Host(), "id", d.ID, "state", after)
		return checkOutcome{result: resultUnknown, state: after, unreachable: true}
	}
	c.term.Logger.Info("confirmed that a customer's DNS records are missing or wrong", "domain", d.Name.Host(), "id", d.ID, "state", after)
	return checkOutcome{result: resultRegressed, state: after}
}

// repeatCheck has another node check the domain, or checks it locally if no other node gets an
// answer. The unreachable result means that no name server answered, and busy means that the check
// was abandoned. The leaderOnly result means that only the leader got an answer although there are
// other nodes, so the fault may be the leader's own.
func (c *dnsChecker) repeatCheck(ctx context.Context, job checkJob) (obs state.RecordDNSCheck, unreachable, busy, leaderOnly bool) {
	if obs, _, answered := c.checkViaAnyHelper(ctx, job); answered {
		return obs, false, false, false
	}
	st := c.term.Node.State()
	d, ok := st.Domain(job.domain.ID)
	if !ok {
		return obs, false, false, false
	}
	reply, err := runConfirmingCheck(ctx, &c.prober, st, d)
	return reply.Observation, reply.Unreachable, err != nil, !reply.Unreachable && len(c.term.Serving.List()) > 1
}

// checkViaAnyHelper asks other nodes to check the domain until one gets an answer from its name
// servers. It returns that node's observation and index. If none does, answered is false.
func (c *dnsChecker) checkViaAnyHelper(ctx context.Context, job checkJob) (obs state.RecordDNSCheck, helperIndex int, answered bool) {
	first := job.helperIndex
	attempts := maxHelperAttempts
	if job.failure != nil && job.failure.confirmer != 0 {
		first, attempts = job.failure.confirmer, 1
	}
	for helperIndex = first; helperIndex < first+attempts; helperIndex++ {
		if obs, answered = c.checkViaHelper(ctx, job, helperIndex); answered {
			break
		}
	}
	return obs, helperIndex, answered
}

// checkViaHelper asks the node with the given index to check the domain. If the call fails or the
// node reaches no name server, answered is false.
func (c *dnsChecker) checkViaHelper(ctx context.Context, job checkJob, helperIndex int) (obs state.RecordDNSCheck, answered bool) {
	ctx, cancel := context.WithTimeout(ctx, helperCheckTimeout)
	defer cancel()
	var reply helperReply
	if !c.term.Node.CallHelper(ctx, helperIndex, helperRequest{Domain: job.domain.ID, MinIndex: c.term.Node.State().Index()}, &reply) || reply.Unreachable {
		return obs, false
	}
	return reply.Observation, true
}

// A helperRequest asks another node to check a domain once it has applied MinIndex.
type helperRequest struct {
	Domain   state.ID  `cbor:"1,keyasint"`
	MinIndex uint64    `cbor:"2,keyasint"`
	Zone     zone.Name `cbor:"3,keyasint,omitempty"` // if set, check whether this platform zone resolves instead
}

// A helperReply is the reply to a helperRequest.
type helperReply struct {
	Observation  state.RecordDNSCheck `cbor:"1,keyasint"`
	Unreachable  bool                 `cbor:"2,keyasint"` // no name server answered
	ZoneResolves bool                 `cbor:"3,keyasint,omitempty"`
}

// serveHelperCheck checks a domain on behalf of the leader.
func (l *Leader) serveHelperCheck(ctx context.Context, req helperRequest) (reply helperReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, helperCheckTimeout)
	defer cancel()
	select {
	case l.helperSem <- struct{}{}:
		defer func() { <-l.helperSem }()
	case <-ctx.Done():
		return reply, ctx.Err()
	}
	if err := l.cfg.Node.WaitApplied(ctx, req.MinIndex); err != nil {
		return reply, err
	}
	st := l.cfg.Node.State()
	d, ok := st.Domain(req.Domain)
	if !ok {
		return reply, errNoDomain
	}
	return runConfirmingCheck(ctx, l.cfg.Prober, st, d)
}

// runConfirmingCheck runs a full check and returns only the observation, because the leader already
// has the advice for the customer. Servers that disagree count as reachable, and leave the records
// unknown. It returns errNameServersBusy if too many queries are waiting for them.
func runConfirmingCheck(ctx context.Context, prober dnscheck.Prober, st state.State, d *state.Domain) (helperReply, error) {
	priority := dnsprobe.PriorityProven
	if d.VerifiedAt == 0 {
		// Anyone can add an unproven domain, so its checks get a lower priority.
		priority = dnsprobe.PriorityUnproven
	}
	ctx, budget := dnsprobe.WithQueryBudget(ctx, priority)
	defer budget.Release()
	report, _ := dnscheck.CheckFull(ctx, prober, st, d)
	if budget.ServerBusy() {
		return helperReply{}, errNameServersBusy
	}
	return helperReply{Observation: report.Command(), Unreachable: len(report.Servers) == 0}, nil
}

var errNameServersBusy = errors.New("too many queries are waiting for the customer's name servers")
