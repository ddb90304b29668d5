package nameservers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"authd/api"
	"authd/cluster"
	"authd/internal/leader/job"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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

// A Checker queries parent zones and the addresses of name servers on request. Every node has one,
// whether or not it is the leader. It is safe for concurrent use.
type Checker struct {
	cfg     Config
	node    Node
	serving ServingNodes
	now     func() time.Time

	parentCheckFlights singleflight.Group // deduplicates parent checks by apex
	reachedAddrs       sync.Map           // the set of the nodes' name server addresses that have answered a parent check
	// resolvedZones holds the zones for which any check has had an answer since this node last became
	// the leader. That includes checks on request, such as those of "authd init".
	resolvedZones sync.Map
}

// NewChecker returns a Checker for node. The now function returns cluster time.
func NewChecker(cfg Config, node Node, serving ServingNodes, now func() time.Time) *Checker {
	return &Checker{cfg: cfg, node: node, serving: serving, now: now}
}

// CheckParent compares a platform zone with its parent zone now. Concurrent calls for one zone
// share a single check, so calling more often does not make the node send more queries. They also
// share the result, which the caller must not modify.
func (ch *Checker) CheckParent(ctx context.Context, apex dnsdata.Name) ParentCheck {
	check := ch.parentCheckFlights.DoChan(string(apex), func() (any, error) {
		// The check continues if the first caller gives up, because others may be waiting.
		c := ch.runParentCheck(apex)
		if c.WasAnswered() {
			ch.resolvedZones.Store(apex, true)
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

func (ch *Checker) runParentCheck(apex dnsdata.Name) ParentCheck {
	c := ParentCheck{Zone: apex, Status: ParentStatusNone}
	switch {
	case ch.node.State().Settings().VerificationDisabled:
		c.Detail = "this is a development cluster (authd dev), so no zone is delegated to it"
		return c
	case ch.cfg.QueryParentZone == nil:
		c.Detail = "delegation checks are disabled on this node"
		return c
	}
	ctx, cancel := context.WithTimeout(context.Background(), parentCheckTimeout)
	defer cancel()
	view, err := ch.cfg.QueryParentZone(ctx, apex)
	if err != nil {
		c.Status = ParentStatusUnknown
		c.Detail = oneLine(err.Error())
		return c
	}
	st := ch.node.State()
	ch.queryAddressesMissingFromGlue(ctx, st, apex, &view)
	ch.querySigningSecondary(ctx, st, apex, &view)
	return ch.compareBehindNAT(st, apex, view)
}

// compareBehindNAT is like compareParentWithConfig, but allows for NAT. Behind some routers, a node
// cannot reach the cluster's own public addresses, although resolvers can. So if a correct
// delegation leads to such an address, and the address is silent, the zone counts as resolvable.
// That exception ends once the address has answered this node, which shows that NAT does not hide
// it.
func (ch *Checker) compareBehindNAT(st state.State, apex dnsdata.Name, view zone.ParentView) ParentCheck {
	own := st.PlatformConfig().PublishedAddresses()
	for _, h := range view.Hosts {
		if h.QueryProblem == "" && slices.Contains(own, h.Address) {
			ch.reachedAddrs.Store(h.Address, true)
		}
	}
	isHidden := func(h zone.ParentHost) bool {
		_, wasReached := ch.reachedAddrs.Load(h.Address)
		return !wasReached && slices.Contains(own, h.Address) && ch.mayBeHiddenByNAT(h)
	}
	view.OperatorHosts = slices.DeleteFunc(view.OperatorHosts, isHidden)
	c := compareParentWithConfig(st, apex, view, ch.now())
	if c.downOnlyByTimeouts && slices.ContainsFunc(view.Hosts, isHidden) {
		c.downReason = ""
		c.downOnlyByTimeouts = false
		c.resolvable = true
		c.isAssumed = true
	}
	return c
}

// mayBeHiddenByNAT reports whether h did not answer, and this node's NAT router may be the reason.
func (ch *Checker) mayBeHiddenByNAT(h zone.ParentHost) bool {
	return h.QueryProblem != "" && ch.cfg.IsHiddenByNAT != nil && ch.cfg.IsHiddenByNAT(h.Address)
}

// A ParentMonitor periodically checks the delegations of all platform zones during one term. A new
// leader starts over within maxFirstParentCheckDelay.
type ParentMonitor struct {
	term    *job.Term
	checker *Checker
	random  io.Reader

	mu            sync.Mutex // guards historyByZone
	historyByZone map[dnsdata.Name]*parentCheckHistory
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
	wasAssumed           bool // a check has found a correct delegation to addresses that NAT may hide
}

// NewParentMonitor returns a monitor for the term t, which makes its checks with checker. It reads
// the jitter of its schedule from random.
func NewParentMonitor(t *job.Term, checker *Checker, random io.Reader) *ParentMonitor {
	checker.resolvedZones.Clear()
	return &ParentMonitor{term: t, checker: checker, random: random}
}

// Start starts the checks, which run until the term ends. Without [Config.QueryParentZone], it does
// nothing.
func (m *ParentMonitor) Start() {
	if m.checker.cfg.QueryParentZone != nil {
		m.term.Go(m.run)
	}
}

func (m *ParentMonitor) run() {
	for {
		if m.term.State().Settings().VerificationDisabled {
			m.mu.Lock()
			m.historyByZone = nil
			m.mu.Unlock()
		} else {
			for _, apex := range m.dueZones(m.term.Now()) {
				c := m.checker.CheckParent(m.term.Context(), apex)
				c.resolvableFromOtherNode = c.downReason != "" && m.resolvesOnOtherNode(apex)
				m.recordCheck(c, m.term.Now())
			}
			m.commitZoneStatus(m.term.Now())
		}
		if !m.term.Sleep(dueParentChecksPollInterval) {
			return
		}
	}
}

// dueZones returns the zones that are due for a check. It also starts to track new zones and
// forgets removed ones.
func (m *ParentMonitor) dueZones(now time.Time) (list []dnsdata.Name) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.historyByZone
	m.historyByZone = make(map[dnsdata.Name]*parentCheckHistory)
	st := m.term.State()
	for p := range st.PlatformConfig().AllZones() {
		z := old[p.Apex]
		switch {
		case z != nil:
		case old != nil && st.Lists().DomainCountInState(state.DomainVerified) > 0:
			// The operator has just added the zone, and the registrar may need a day to delegate it. Until
			// the zone is marked as unresolvable, new customers get records that point into it. No key in it
			// signs yet, so marking it harms nobody, and one failed check is enough.
			z = &parentCheckHistory{health: zoneHealth{numConsecutiveFailures: failedChecksUntilZoneDown - 1}}
		default:
			z = &parentCheckHistory{nextCheckAt: now.Add(m.randomDurationBelow(maxFirstParentCheckDelay))}
		}
		m.historyByZone[p.Apex] = z
		if !now.Before(z.nextCheckAt) {
			list = append(list, p.Apex)
		}
	}
	return list
}

// randomDurationBelow returns a random duration in [0, d). The jitter keeps clusters from querying
// at the same moment.
func (m *ParentMonitor) randomDurationBelow(d time.Duration) time.Duration {
	var b [1]byte
	_, _ = m.random.Read(b[:]) // on failure, there is merely no jitter
	return d * time.Duration(b[0]) / 256
}

// recordCheck records the result of a check and schedules the next one.
func (m *ParentMonitor) recordCheck(c ParentCheck, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	z := m.historyByZone[c.Zone]
	if z == nil {
		return // the zone was removed during the check
	}
	z.nextCheckAt = now.Add(4*parentCheckInterval/5 + m.randomDurationBelow(2*parentCheckInterval/5))
	z.health.recordCheck(c, now)
	if c.Status == ParentStatusUnknown {
		if z.unansweredReason == "" {
			z.unansweredSince = now
		}
		z.unansweredReason = c.Detail
		return
	}
	z.unansweredReason = ""
	z.confirmedDifferences = nil
	for _, d := range c.Differences {
		isSame := func(b ParentDifference) bool { return b.Kind == d.Kind && b.Name == d.Name }
		if slices.ContainsFunc(z.lastAnsweredCheck.Differences, isSame) {
			z.confirmedDifferences = append(z.confirmedDifferences, d)
		}
	}
	z.lastAnsweredCheck = c
	z.wasAssumed = z.wasAssumed || c.isAssumed
}

// resolvesOnOtherNode reports whether another node can resolve the zone.
func (m *ParentMonitor) resolvesOnOtherNode(apex dnsdata.Name) bool {
	ctx, cancel := context.WithTimeout(m.term.Context(), parentCheckTimeout)
	defer cancel()
	var resolves bool
	return m.checker.node.CallHelperNode(ctx, apex.String(), &resolves) && resolves
}

// checkNotListed returns an error if the parent zone of apex still lists server. Until the parent
// has answered, the server is assumed to be listed.
func (m *ParentMonitor) checkNotListed(apex, server dnsdata.Name) error {
	if m.checker.cfg.QueryParentZone == nil || m.term.State().Settings().VerificationDisabled {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	z := m.historyByZone[apex]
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

// Issues returns the problems with the delegation and resolvability of the platform zones.
func (m *ParentMonitor) Issues(now time.Time) (list []cluster.Issue) {
	m.mu.Lock()
	defer m.mu.Unlock()
	st := m.term.State()
	for p := range st.PlatformConfig().AllZones() {
		z := m.historyByZone[p.Apex]
		if z == nil {
			continue
		}
		apex := p.Apex.Host()
		check := &z.lastAnsweredCheck
		list = append(list, m.deadAddressIssues(st, p.Apex, check.UnreachableServers)...)
		issue := cluster.Issue{Kind: api.IssueDelegationWrong, Subject: apex}
		switch {
		case z.isDown(p, now):
			issue.Message = "receivers cannot resolve " + apex + ": " + check.downReason
			issue.Cause = check.downCause
			mayHaveWorked := p.HasEverResolved || z.wasAssumed
			issue.BreaksMail = mayHaveWorked && !check.resolvableFromOtherNode
		case z.unansweredReason != "" && now.Sub(z.unansweredSince) >= parentUnreachableIssueDelay:
			issue.Message = "cannot check the delegation of " + apex +
				", because no server of the parent zone has responded for a day: " + z.unansweredReason
			issue.Cause = cluster.CauseQueriesBlocked
			issue.Since = z.unansweredSince.Unix()
		case len(z.confirmedDifferences) > 0:
			d := z.confirmedDifferences[0]
			const format = "the delegation of %s does not match authd's configuration: %s: %s"
			issue.Message = fmt.Sprintf(format, apex, d.Name.Host(), d.Message)
		case z.health.isFailing(now) && !check.resolvableFromOtherNode:
			issue.Kind = api.IssueInstallIncomplete
			issue.Message = "no node has ever reached the public addresses of " + apex + ". Open port 53 " +
				"there, and then run on a machine outside your network: dig +trace SOA " + apex
		case check.isAssumed:
			issue.Kind = api.IssueInstallIncomplete
			issue.Message = "the leader cannot reach the public addresses of " + apex + ". That is normal " +
				"behind some NAT routers, but a closed port 53 looks the same. To tell them apart, run on a " +
				"machine outside your network: dig +trace SOA " + apex
		default:
			continue
		}
		list = append(list, issue)
	}
	return list
}

// deadAddressIssues returns an issue for each address of a name server that probably belonged to a
// machine that is gone: the address does not answer, and is no node's peer address. Behind NAT,
// however, that can be true of a working address, because nodes have only private ones. So the
// function reports an address only if some published address of the same IP family is a node's,
// which shows that there is no NAT.
func (m *ParentMonitor) deadAddressIssues(
	st state.State, apex dnsdata.Name, unreachable []unreachableServer,
) (list []cluster.Issue) {
	isNodeAddr := nodeAddresses(m.checker.serving)
	published := st.PlatformConfig().PublishedAddresses()
	for s := range st.PlatformConfig().PublicServers() {
		for _, a := range s.Addresses {
			isSilent := slices.ContainsFunc(unreachable, func(u unreachableServer) bool { return u.Address == a })
			isComparable := func(b netip.Addr) bool { return isNodeAddr[b] && b.Is4() == a.Is4() }
			if isSilent && !isNodeAddr[a] && slices.ContainsFunc(published, isComparable) {
				const format = "%s.%s points to %s, which does not respond, so many lookups are slow or fail"
				list = append(list, cluster.Issue{
					Kind:    api.IssueDelegationWrong,
					Cause:   cluster.CauseDeadAddress,
					Subject: apex.Host(),
					Message: fmt.Sprintf(format, s.Label, apex.Host(), a),
				})
			}
		}
	}
	return list
}

// nodeAddresses returns the set of the serving nodes' peer IP addresses.
func nodeAddresses(serving ServingNodes) map[netip.Addr]bool {
	set := map[netip.Addr]bool{}
	for _, n := range serving.List() {
		if ip := n.PeerIP(); ip.IsValid() {
			set[ip] = true
		}
	}
	return set
}

// Customers' records point into two platform zones, so that signing can move to the other if one
// becomes unresolvable. That happens if it is not delegated, if its DS record matches no key, if
// its signatures have expired, or if none of our servers answers at the glue addresses. The leader
// then marks the zone as unresolvable in the replicated state, even if no zone is left, so that
// applications stop sending mail that would fail. It does not mark a zone that has never resolved
// while no domain is verified, because the operator has probably just not delegated it yet.

const (
	// failedChecksUntilZoneDown is the number of consecutive failed checks after which a zone
	// counts as unresolvable.
	failedChecksUntilZoneDown = 2
	// zoneUptimeBeforeSigning is how long a zone must be resolvable again before the keys published
	// in it may sign. Resolvers may have cached the failure.
	zoneUptimeBeforeSigning = time.Hour
	// zoneHealthCheckValidity is how long the last conclusive check of a zone remains valid.
	zoneHealthCheckValidity = 5 * time.Minute
)

// checkResolvable determines whether resolvers can resolve the zone, and sets c.resolvable or
// c.downReason unless the result is inconclusive.
func (c *ParentCheck) checkResolvable(
	st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time,
) {
	// Each of these stays true only if it holds for all of the parent's servers.
	bogus := true
	undelegated := true
	validated := true
	var answered, signaturesExpired bool
	for _, s := range servers {
		bogus = bogus && hasOnlyObsoleteDS(st, s, view)
		undelegated = undelegated && len(s.NS) == 0
		validated = validated && len(s.DS) > 0
	}
	for _, h := range view.Hosts {
		switch {
		case !isOwnServer(st, c.Zone, h):
		case validated && h.SignedUntil <= now.Unix():
			signaturesExpired = true
		default:
			answered = true
		}
	}
	switch {
	case undelegated:
		c.downReason = "the parent zone does not delegate it"
		c.downCause = cluster.CauseNotDelegated
	case bogus:
		c.downReason = "the parent zone has a DS record that matches none of its keys"
	case answered:
		c.resolvable = true
	case signaturesExpired:
		c.downReason = "the parent zone has a DS record, but its signatures have expired"
	case len(view.Hosts) > 0:
		c.downReason = "no server of this cluster responds at the addresses in its delegation"
		c.downCause = cluster.CauseNameServersSilent
		c.downOnlyByTimeouts = !slices.ContainsFunc(view.Hosts, func(h zone.ParentHost) bool {
			return h.QueryProblem == ""
		})
	}
}

// zoneHealth summarizes whether recent checks could resolve a platform zone.
type zoneHealth struct {
	numConsecutiveFailures int       // consecutive checks that found it unresolvable
	upSince                time.Time // zero if the last conclusive check failed
	failedAt               time.Time // time of the last check that failed
	lastConclusiveCheckAt  time.Time // time of the last conclusive check
}

func (h *zoneHealth) recordCheck(c ParentCheck, now time.Time) {
	switch {
	case c.downReason != "":
		*h = zoneHealth{numConsecutiveFailures: h.numConsecutiveFailures + 1, failedAt: now, lastConclusiveCheckAt: now}
	case c.resolvable:
		if h.upSince.IsZero() {
			h.upSince = now
		}
		h.numConsecutiveFailures = 0
		h.lastConclusiveCheckAt = now
	}
}

func (h *zoneHealth) isUp(now time.Time) bool {
	return !h.upSince.IsZero() && now.Sub(h.lastConclusiveCheckAt) < zoneHealthCheckValidity
}

func (h *zoneHealth) isFailing(now time.Time) bool {
	isCurrent := now.Sub(h.lastConclusiveCheckAt) < zoneHealthCheckValidity
	return isCurrent && h.numConsecutiveFailures >= failedChecksUntilZoneDown
}

// isDown reports whether this node's checks show that resolvers cannot resolve the platform zone p.
// A firewall may keep the nodes from reaching their own public addresses, although resolvers can.
// So mere timeouts count only if the zone has resolved before.
func (h *parentCheckHistory) isDown(p *platform.Zone, now time.Time) bool {
	isConvincing := p.HasEverResolved || !h.lastAnsweredCheck.downOnlyByTimeouts
	return h.health.isFailing(now) && isConvincing
}

// CheckZoneUp returns an error if outside resolvers may be unable to resolve a platform zone.
func (m *ParentMonitor) CheckZoneUp(apex dnsdata.Name, now time.Time) error {
	if m.checker.cfg.QueryParentZone == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	z := m.historyByZone[apex]
	if z == nil {
		return errParentNotChecked
	}
	hasNothingToCheck := z.unansweredReason == "" && z.lastAnsweredCheck.Status == ParentStatusNone
	if z.health.isUp(now) || hasNothingToCheck {
		return nil
	}
	if reason := cmp.Or(z.lastAnsweredCheck.downReason, z.unansweredReason); reason != "" {
		return errors.New(reason)
	}
	return errParentNotChecked
}

var errParentNotChecked = errors.New("the parent zone has not been checked yet, or does not respond")

// zoneStatusChanges returns the commands that mark platform zones as unresolvable or clear that
// mark.
func (m *ParentMonitor) zoneStatusChanges(st state.State, now time.Time) (list []platform.RecordZoneStatus) {
	m.mu.Lock()
	defer m.mu.Unlock()
	hasDomains := st.Lists().DomainCountInState(state.DomainVerified) > 0
	// A zone that has recovered normally stays marked for zoneUptimeBeforeSigning, but not if mail has
	// no other zone to use. Another zone counts as such a fallback only if it is up, is not marked
	// itself, and did not recover at about the same time.
	hasFallback := func(except dnsdata.Name, upSince time.Time) bool {
		for apex, z := range m.historyByZone {
			p, ok := st.PlatformConfig().ZoneByApex(apex)
			failedToo := z.health.failedAt.After(upSince.Add(-zoneHealthCheckValidity))
			if ok && apex != except && p.UnresolvableSince == 0 && z.health.isUp(now) && !failedToo {
				return true
			}
		}
		return false
	}
	for apex, z := range m.historyByZone {
		p, ok := st.PlatformConfig().ZoneByApex(apex)
		if !ok {
			continue
		}
		if p.UnresolvableSince == 0 {
			isInUse := hasDomains || p.HasEverResolved // unlike a new cluster's, before its delegation
			if isInUse && z.isDown(p, now) && !z.lastAnsweredCheck.resolvableFromOtherNode {
				list = append(list, platform.RecordZoneStatus{Apex: apex, Unresolvable: true})
			}
		} else if z.health.isUp(now) {
			haveCachesExpired := now.Sub(z.health.upSince) >= zoneUptimeBeforeSigning
			if haveCachesExpired || !hasFallback(apex, z.health.upSince) {
				list = append(list, platform.RecordZoneStatus{Apex: apex})
			}
		}
	}
	return list
}

// commitZoneStatus proposes the changes in the resolvability and parent status of the platform
// zones.
func (m *ParentMonitor) commitZoneStatus(now time.Time) {
	st := m.term.State()
	for _, c := range m.zoneStatusChanges(st, now) {
		if c.Unresolvable {
			m.term.Logger.Error("platform zone is unresolvable; the keys in it cannot sign", "zone", c.Apex.Host())
		}
		m.term.Propose(job.ActorDNSChecks, c)
	}
	for _, c := range m.parentStatusChanges(st) {
		m.term.Propose(job.ActorDNSChecks, c)
	}
}
