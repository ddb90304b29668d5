package leader

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/zone"
)

// Resolvers find each platform zone through its delegation in the parent zone, which the operator
// maintains at a registrar. If the glue is out of date, resolvers wait for servers that no longer
// exist. If a DS record matches none of the zone's keys, they reject every answer. Neither is
// visible inside the cluster, so the leader compares the parent zone with the configuration.
//
// A difference counts once two consecutive checks have found it. A timeout or SERVFAIL changes
// nothing. The differences are kept only in the leader's memory, because the nodes need not agree
// on them.

const (
	// parentCheckInterval is the time between two checks of a zone's parent, with 20% jitter.
	parentCheckInterval = time.Minute
	// maxFirstParentCheckDelay limits the random delay before a new leader's first check of a
	// zone's parent.
	maxFirstParentCheckDelay = 30 * time.Second
	// dueParentChecksPollInterval is how often the leader looks for parent checks that are due.
	dueParentChecksPollInterval = 5 * time.Second
	// parentUnreachableIssueDelay is how long a parent zone's servers may be unreachable before an
	// issue is raised.
	parentUnreachableIssueDelay = 24 * time.Hour
	// parentCheckTimeout limits one check of a parent zone.
	parentCheckTimeout = 30 * time.Second
)

// CheckParent compares a platform zone with its parent zone now. Concurrent calls for one zone
// share a single check, so calling more often does not make the node send more queries. They also
// share the result, which the caller must not modify.
func (l *Leader) CheckParent(ctx context.Context, apex zone.Name) ParentCheck {
	check := l.parentCheckFlights.DoChan(string(apex), func() (any, error) {
		// The check continues if the first caller gives up, because others may be waiting.
		c := l.runParentCheck(apex)
		if t := l.term.Load(); t != nil && c.resolvable {
			t.parentChecker.resolvedZones.Store(apex, true)
		}
		return c, nil
	})
	select {
	case res := <-check:
		return res.Val.(ParentCheck)
	case <-ctx.Done():
		return ParentCheck{
			Zone:   apex,
			Status: ParentStatusUnknown,
			Detail: "the delegation check has not finished yet: " + ctx.Err().Error(),
		}
	}
}

func (l *Leader) runParentCheck(apex zone.Name) ParentCheck {
	c := ParentCheck{Zone: apex, Status: ParentStatusNone}
	switch {
	case l.cfg.Node.State().Settings().VerificationDisabled:
		c.Detail = "this is a development cluster (authd dev), so no zone is delegated to it"
		return c
	case l.cfg.QueryParentZone == nil:
		c.Detail = "delegation checks are disabled on this node"
		return c
	}
	ctx, cancel := context.WithTimeout(context.Background(), parentCheckTimeout)
	defer cancel()
	view, err := l.cfg.QueryParentZone(ctx, apex)
	if err != nil {
		c.Status = ParentStatusUnknown
		c.Detail = oneLine(err.Error())
		return c
	}
	st := l.cfg.Node.State()
	l.queryAddressesMissingFromGlue(ctx, st, apex, &view)
	l.querySigningSecondary(ctx, st, apex, &view)
	return compareParentWithConfig(st, apex, view, l.cfg.Now())
}

// A parentChecker periodically checks the delegations of all platform zones during one term. A new
// leader starts over within maxFirstParentCheckDelay.
type parentChecker struct {
	term *term
	// resolvedZones holds the zones that any check has found resolvable, including checks on
	// request, such as those of "authd init".
	resolvedZones sync.Map

	mu            sync.Mutex // guards historyByZone
	historyByZone map[zone.Name]*parentCheckHistory
}

// A parentCheckHistory holds the recent results of checking one platform zone's parent.
type parentCheckHistory struct {
	nextCheckAt time.Time
	// lastAnsweredCheck is the last check that got an answer. A difference is confirmed only if two
	// consecutive checks find it, because a change reaches the parent's servers one at a time.
	lastAnsweredCheck    ParentCheck
	confirmedDifferences []ParentDifference
	unansweredReason     string    // why the last check got no answer, or ""
	unansweredSince      time.Time // when checks stopped getting answers
	health               zoneHealth
}

func (pc *parentChecker) run() {
	for {
		if pc.term.Node.State().Settings().VerificationDisabled {
			pc.mu.Lock()
			pc.historyByZone = nil
			pc.mu.Unlock()
		} else {
			for _, apex := range pc.dueZones(pc.term.Now()) {
				c := pc.term.leader.CheckParent(pc.term.ctx, apex)
				c.resolvableFromOtherNode = c.downReason != "" && pc.resolvesOnOtherNode(apex)
				pc.recordCheck(c, pc.term.Now())
			}
			pc.commitZoneStatus(pc.term.Now())
		}
		if !pc.term.sleep(dueParentChecksPollInterval) {
			return
		}
	}
}

// dueZones returns the zones that are due for a check. It also starts to track new zones and
// forgets removed ones.
func (pc *parentChecker) dueZones(now time.Time) (list []zone.Name) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	old := pc.historyByZone
	pc.historyByZone = make(map[zone.Name]*parentCheckHistory)
	for p := range pc.term.Node.State().PlatformConfig().AllZones() {
		z := old[p.Apex]
		if z == nil {
			z = &parentCheckHistory{nextCheckAt: now.Add(pc.randomDurationBelow(maxFirstParentCheckDelay))}
		}
		pc.historyByZone[p.Apex] = z
		if !now.Before(z.nextCheckAt) {
			list = append(list, p.Apex)
		}
	}
	return list
}

// randomDurationBelow returns a random duration in [0, d). The jitter keeps clusters from querying
// at the same moment.
func (pc *parentChecker) randomDurationBelow(d time.Duration) time.Duration {
	var b [1]byte
	_, _ = pc.term.Random.Read(b[:]) // on failure, there is merely no jitter
	return d * time.Duration(b[0]) / 256
}

// recordCheck records the result of a check and schedules the next one.
func (pc *parentChecker) recordCheck(c ParentCheck, now time.Time) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	z := pc.historyByZone[c.Zone]
	if z == nil {
		return // the zone was removed during the check
	}
	z.nextCheckAt = now.Add(4*parentCheckInterval/5 + pc.randomDurationBelow(2*parentCheckInterval/5))
	z.health.recordCheck(c, now)
	if c.Status == ParentStatusUnknown {
		if z.unansweredReason == "" {
			z.unansweredSince = now
		}
		z.unansweredReason = c.Detail
		return
	}
	z.unansweredReason, z.confirmedDifferences = "", nil
	for _, d := range c.Differences {
		isSame := func(b ParentDifference) bool { return b.Kind == d.Kind && b.Name == d.Name }
		if slices.ContainsFunc(z.lastAnsweredCheck.Differences, isSame) {
			z.confirmedDifferences = append(z.confirmedDifferences, d)
		}
	}
	z.lastAnsweredCheck = c
}

// resolvesOnOtherNode reports whether another node can resolve the zone.
func (pc *parentChecker) resolvesOnOtherNode(apex zone.Name) bool {
	ctx, cancel := context.WithTimeout(pc.term.ctx, parentCheckTimeout)
	defer cancel()
	var resolves bool
	return pc.term.Node.CallHelperNode(ctx, apex.String(), &resolves) && resolves
}

// checkNotListed returns an error if the parent zone of apex still lists server. Until the parent
// has answered, the server is assumed to be listed.
func (pc *parentChecker) checkNotListed(apex, server zone.Name) error {
	if pc.term.QueryParentZone == nil || pc.term.Node.State().Settings().VerificationDisabled {
		return nil
	}
	pc.mu.Lock()
	defer pc.mu.Unlock()
	z := pc.historyByZone[apex]
	if z == nil || z.lastAnsweredCheck.Status == "" {
		return errParentNotChecked
	}
	for _, s := range z.lastAnsweredCheck.Servers {
		if slices.Contains(s.NS, server) {
			return fmt.Errorf("it is still in the delegation in the parent zone %s; delete it at the registrar",
				z.lastAnsweredCheck.Parent.Host())
		}
	}
	return nil
}

// issues returns the problems with the delegation and resolvability of the platform zones.
func (pc *parentChecker) issues(now time.Time) (list []cluster.Issue) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	st := pc.term.Node.State()
	for p := range st.PlatformConfig().AllZones() {
		z := pc.historyByZone[p.Apex]
		if z == nil {
			continue
		}
		apex := p.Apex.Host()
		check := &z.lastAnsweredCheck
		list = append(list, pc.deadAddressIssues(st, p.Apex, check.UnreachableServers)...)
		issue := cluster.Issue{Kind: api.IssueDelegationWrong, Subject: apex}
		switch {
		case z.isDown(p, now):
			issue.Message = "receivers cannot resolve " + apex + ": " + check.downReason
			issue.BreaksMail = p.HasEverResolved && !check.resolvableFromOtherNode
		case z.unansweredReason != "" && now.Sub(z.unansweredSince) >= parentUnreachableIssueDelay:
			issue.Message = "cannot check the delegation of " + apex +
				", because no server of the parent zone has responded for a day: " + z.unansweredReason
			issue.Since = z.unansweredSince.Unix()
		case len(z.confirmedDifferences) > 0:
			d := z.confirmedDifferences[0]
			const format = "the delegation of %s does not match authd's configuration: %s: %s"
			issue.Message = fmt.Sprintf(format, apex, d.Name.Host(), d.Message)
		case z.health.isFailing(now) && !check.resolvableFromOtherNode:
			issue.Kind = api.IssueInstallIncomplete
			issue.Message = "no node has ever reached the public addresses of " + apex + ", which is normal " +
				"behind NAT. On a machine outside your network, run: dig +trace SOA " + apex
		default:
			continue
		}
		list = append(list, issue)
	}
	return list
}

// deadAddressIssues returns an issue for each name server that seems to point at a lost machine:
// none of its addresses answers or belongs to a node. If no name server has a node's address, as
// behind NAT, that cannot be determined, and it returns nil.
func (pc *parentChecker) deadAddressIssues(
	st state.State, apex zone.Name, unreachable []unreachableServer,
) (list []cluster.Issue) {
	isNodeAddr := map[netip.Addr]bool{}
	for _, n := range pc.term.Serving.List() {
		if addrPort, err := netip.ParseAddrPort(n.Address); err == nil {
			isNodeAddr[addrPort.Addr()] = true
		}
	}
	anyNodeAddr := false
	for s := range st.PlatformConfig().PublicServers() {
		anyNodeAddr = anyNodeAddr || slices.ContainsFunc(s.Addresses, func(a netip.Addr) bool { return isNodeAddr[a] })
		isAlive := func(a netip.Addr) bool {
			return isNodeAddr[a] || !slices.ContainsFunc(unreachable, func(s unreachableServer) bool {
				return s.Address == a
			})
		}
		if !slices.ContainsFunc(s.Addresses, isAlive) {
			const format = "%[1]s.%[2]s points to %[3]s, which does not respond, so many lookups are slow or fail. " +
				"Point it at a running node: authd nameserver set %[1]s ADDRESS"
			message := fmt.Sprintf(format, s.Label, apex.Host(), s.Addresses[0])
			list = append(list, cluster.Issue{Kind: api.IssueDelegationWrong, Subject: apex.Host(), Message: message})
		}
	}
	if !anyNodeAddr {
		return nil
	}
	return list
}
