package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/keys"
	"authd/state"
)

// This file implements the rule that a wrong clock does no lasting harm.
//
// Cluster time never moves back. It advances with the monotonic clock, and the wall clocks only
// correct it:
//
//   - If a majority of the voters is ahead, cluster time jumps, and the state records the jump so
//     that it shortens no key's life cycle. A large jump needs an operator's confirmation.
//   - If a majority is behind, cluster time runs at half speed until it has been caught up with.
//
// Every component reads [Node.Now], so the cluster keeps working while wall clocks are wrong.

const (
	// clockTolerance is the difference between cluster time and a wall clock that needs no
	// correction.
	clockTolerance = 5 * time.Second
	// maxClockSkew is the largest difference at which two clocks count as agreeing. Two consecutive
	// leaders can thus differ by up to [keys.ClockSkewMargin].
	maxClockSkew = keys.ClockSkewMargin / 2 * time.Second
	// maxUnconfirmedJump is the largest jump that a running cluster follows on its own, and
	// maxUnconfirmedDowntime the largest after all nodes were down.
	maxUnconfirmedJump     = 15 * time.Minute
	maxUnconfirmedDowntime = 24 * time.Hour
)

// isFarAhead reports whether the time of st is more than maxUnconfirmedDowntime later than now.
// That is the largest gap by which a cluster moves its time without an operator's confirmation.
func isFarAhead(st state.State, now time.Time) bool {
	return st.Time() > now.Add(maxUnconfirmedDowntime).Unix()
}

// A clusterClock is a node's view of cluster time, the time on which the nodes agree. Cluster time
// advances with the monotonic clock, and a majority of the wall clocks only corrects it, so one
// wrong clock cannot move keys too early. A clusterClock is safe for concurrent use.
type clusterClock struct {
	node *Node
	// jumpBetween returns how far the wall clock jumped between two readings.
	jumpBetween func(from, to time.Time) time.Duration

	// mu guards the fields below.
	mu          sync.Mutex
	lastReading time.Time
	clockEstimate
}

// A clockEstimate is what a node knows about cluster time.
type clockEstimate struct {
	// measured is the last known cluster time plus the monotonic time since then. It is zero while
	// the state is empty.
	measured time.Time
	lead     time.Duration // how much time measured has yet to lose by running at half speed
	// compared is set once this process has compared its clock with those of other nodes. Before
	// that, measured lacks the time for which the node was down. settled is set once cluster time
	// has matched the wall clocks, and spreads between nodes, so that it is lost only if all are down.
	compared, settled bool
	issues            []Issue // found by the last comparison as the leader
}

func newClusterClock(n *Node) *clusterClock {
	c := &clusterClock{node: n, jumpBetween: wallClockJump}
	if n.tuning.clockJumpBetween != nil {
		c.jumpBetween = n.tuning.clockJumpBetween
	}
	c.readings() // starts the measurement
	return c
}

// wallClockJump returns the elapsed wall-clock time minus the elapsed monotonic time. It returns 0
// unless both times have a monotonic reading.
func wallClockJump(from, to time.Time) time.Duration {
	return to.Round(0).Sub(from.Round(0)) - to.Sub(from)
}

// read adds the time that has elapsed since the last call to c.measured, this node's running count
// of cluster time. It returns the wall clock and that count. If the two are close, or the state has
// no time yet, both results are the wall clock. The caller must hold c.mu.
func (c *clusterClock) read() (wall, measured time.Time) {
	wall = c.node.config.Now()
	if !c.lastReading.IsZero() {
		jump := c.jumpBetween(c.lastReading, wall)
		if jump.Abs() > clockTolerance {
			c.node.peerChecker.request()
		}
		if elapsed := wall.Round(0).Sub(c.lastReading.Round(0)) - jump; elapsed > 0 && !c.measured.IsZero() {
			lost := min(elapsed/2, c.lead)
			c.lead -= lost
			c.measured = c.measured.Add(elapsed - lost)
		}
	}
	c.lastReading = wall
	if t := c.node.State().Time(); t > 0 && t > c.measured.Unix() {
		c.measured = time.Unix(t, 0)
	}
	switch offset := wall.Sub(c.measured); {
	case c.measured.IsZero():
		return wall, wall
	case c.node.config.TrustWallClock || offset.Abs() <= clockTolerance:
		c.measured, c.lead = wall.Round(0), 0
		return wall, wall
	}
	return wall, c.measured
}

// now returns the best estimate of cluster time. After a restart, the measured time lacks the
// node's downtime. So until the node has compared clocks with its peers, now returns the wall
// clock, provided that it is ahead by at most maxUnconfirmedDowntime.
func (c *clusterClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	wall, measured := c.read()
	if downtime := wall.Sub(measured); !c.compared && downtime > 0 && downtime <= maxUnconfirmedDowntime {
		return wall
	}
	return measured
}

// readings returns the wall clock and the measured cluster time.
func (c *clusterClock) readings() (wall, measured time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.read()
}

// proposalTime returns the timestamp for a log entry, in Unix seconds.
func (c *clusterClock) proposalTime() int64 {
	_, measured := c.readings()
	return max(measured.Unix(), 0)
}

// Now returns the cluster time. It equals the wall clock unless that is wrong, or the cluster has
// been off for so long that it waits for [Node.ConfirmTime].
func (n *Node) Now() time.Time { return n.clock.now() }

// adoptLeaderTime sets this node's cluster time to t, which the leader has sent. settled is the
// leader's report that cluster time has already been brought in line with the wall clocks.
func (c *clusterClock) adoptLeaderTime(t time.Time, settled bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.read()
	c.measured, c.lead, c.compared = t, 0, true
	c.settled = c.settled || settled || c.lastReading.Sub(t).Abs() <= maxClockSkew
}

func (c *clusterClock) isSettled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.settled
}

// A clockSample compares one member's clocks with this node's cluster time.
type clockSample struct {
	id      string
	voter   bool
	settled bool // see clockEstimate.settled
	// offset is how far the member's wall clock is ahead, and measuredOffset how far its measured
	// cluster time is.
	offset, measuredOffset time.Duration
}

// offsetOutside returns how far t lies outside the interval from start to end, during which it was
// read. The result is negative if t is earlier.
func offsetOutside(t, start, end time.Time) time.Duration {
	switch {
	case t.Before(start):
		return t.Sub(start)
	case t.After(end):
		return t.Sub(end)
	}
	return 0
}

// majorityOffset looks for a majority of the numVoters voters whose wall clocks are within
// maxClockSkew of each other. It returns their median offset from cluster time, and reports whether
// there is such a majority. If there are several, it chooses the offset closest to zero.
func majorityOffset(samples []clockSample, numVoters int) (offset time.Duration, ok bool) {
	var offsets []time.Duration
	for _, s := range samples {
		if s.voter {
			offsets = append(offsets, s.offset)
		}
	}
	slices.Sort(offsets)
	quorum := numVoters/2 + 1
	for i := 0; i+quorum <= len(offsets); i++ {
		group := offsets[i : i+quorum]
		median := group[(quorum-1)/2]
		if group[quorum-1]-group[0] <= maxClockSkew && (!ok || median.Abs() < offset.Abs()) {
			offset, ok = median, true
		}
	}
	return offset, ok
}

// correct adjusts the leader's estimate of cluster time to the members' clock readings in samples,
// and records an issue for clocks that are wrong. It returns the time to which the leader must
// advance cluster time, or the zero time. It also reports whether cluster time then matches a
// majority of the wall clocks, or is approaching it.
func (c *clusterClock) correct(st state.State, samples []clockSample, numVoters int) (jumpTo time.Time, agreed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, now := c.read()
	c.clockEstimate, jumpTo, agreed = c.corrected(now, st, samples, numVoters)
	return jumpTo, agreed
}

// corrected computes the results of [clusterClock.correct] at the measured time now. It has no side
// effects.
func (e clockEstimate) corrected(
	now time.Time, st state.State, samples []clockSample, numVoters int,
) (next clockEstimate, jumpTo time.Time, agreed bool) {
	offset, agreed := majorityOffset(samples, numVoters)
	e.compared, e.issues, e.lead = true, nil, 0
	if !agreed {
		e.issues = skewIssues(samples, 0, "cluster time")
		return e, time.Time{}, false
	}
	target := now.Round(0).Add(offset)
	var measuredByOthers time.Duration // time that this node missed, for example while it was down
	for _, s := range samples {
		measuredByOthers = max(measuredByOthers, min(s.measuredOffset, offset))
		e.settled = e.settled || s.settled
	}
	if st.Time() == 0 {
		measuredByOthers = offset // a new cluster has nothing but its wall clocks
	}
	e.measured = now.Round(0).Add(measuredByOthers)
	e.issues = skewIssues(samples, offset, "the other nodes' clocks")
	limit := maxUnconfirmedDowntime
	if e.settled {
		limit = maxUnconfirmedJump
	}
	// In a running cluster, a wall clock that matches the measured time is probably right.
	deviating := skewIssues(samples, measuredByOthers, "cluster time")
	switch jump := offset - measuredByOthers; {
	case e.settled && jump.Abs() > maxClockSkew && 2*len(deviating) <= len(samples):
		// Nonvoters contradict the voters' clocks. That can happen in a cluster of two nodes, whose
		// second node does not vote.
		e.issues = deviating
		return e, time.Time{}, false
	case jump > limit:
		if e.settled && len(deviating) < len(samples) {
			e.issues = deviating
		}
		e.issues = append(e.issues, unconfirmedJumpIssue(e.measured, target))
		return e, time.Time{}, false
	case jump > clockTolerance:
		return e, target, true
	case jump < -clockTolerance:
		e.lead = -jump
		// The wall clocks may have been wrong, and corrected only after cluster time had followed them.
		var followed time.Duration
		if jumps := st.TimeJumps(); jumps.LastEnd > now.Add(-2*maxUnconfirmedDowntime).Unix() {
			followed = time.Duration(jumps.Last) * time.Second
		}
		if e.lead > min(followed, maxUnconfirmedJump)+maxClockSkew {
			if len(deviating) < len(samples) {
				e.issues = deviating
			}
			e.issues = append(e.issues, unconfirmedJumpIssue(e.measured, target))
		}
	default:
		e.settled = true
	}
	return e, time.Time{}, true
}

// skewIssues returns an issue for each node whose wall clock differs from a reference clock by more
// than maxClockSkew. want is the reference clock's offset from cluster time, and reference is its
// name in the message.
func skewIssues(samples []clockSample, want time.Duration, reference string) (list []Issue) {
	for _, s := range samples {
		if skew := s.offset - want; skew.Abs() > maxClockSkew {
			list = append(list, skewIssue(s.id, skew, reference))
		}
	}
	return list
}

func skewIssue(id string, skew time.Duration, reference string) Issue {
	direction := "ahead of"
	if skew < 0 {
		direction = "behind"
	}
	message := fmt.Sprintf("the clock of %s is %s %s %s", id, formatClockOffset(skew.Abs()), direction, reference)
	return Issue{Kind: api.IssueClockWrong, Subject: id, Message: message}
}

// unconfirmedJumpIssue returns the issue that the nodes' wall clocks show the time to, while
// cluster time is from. The message gives the difference, but not the wall clocks' time. An
// operator might copy that time to confirm the jump, which cannot be undone, and should consult an
// independent clock instead.
func unconfirmedJumpIssue(from, to time.Time) Issue {
	cause := CauseClocksAhead
	format := "the nodes' clocks are %s ahead of cluster time (%s), and no node has measured that interval. " +
		"Either the clocks are wrong, or the whole cluster was off. " +
		"The cluster keeps its own time, so tokens expire and keys rotate late"
	if to.Before(from) {
		cause = CauseClocksBehind
		format = "the nodes' clocks are %s behind cluster time (%s). " +
			"Either they are wrong now, or the cluster followed them when they were ahead. " +
			"Cluster time runs at half speed until they agree, so tokens expire and keys rotate late"
	}
	offset := formatClockOffset(to.Sub(from).Abs())
	message := fmt.Sprintf(format, offset, from.UTC().Format(confirmedTimeLayout))
	return Issue{Kind: api.IssueClockWrong, Cause: cause, Message: message}
}

// confirmedTimeLayout is RFC 3339 without seconds.
const confirmedTimeLayout = "2006-01-02T15:04Z"

// formatClockOffset formats d in whole seconds or, if it is long, in days.
func formatClockOffset(d time.Duration) string {
	if days := d.Round(24*time.Hour) / (24 * time.Hour); days > 2 {
		return fmt.Sprintf("%d days", int64(days))
	}
	return d.Round(time.Second).String()
}

// currentIssues returns the problems with the nodes' clocks. The leader reports on all nodes.
// Without a leader, each node reports on itself.
func (c *clusterClock) currentIssues() []Issue {
	isLeader, hasLeader := c.node.isLeader(), c.node.Leader() != ""
	c.mu.Lock()
	defer c.mu.Unlock()
	if isLeader {
		return slices.Clone(c.issues)
	}
	wall, measured := c.read()
	skew := wall.Sub(measured)
	mayBeDowntime := skew > 0 && !c.settled
	if hasLeader || skew.Abs() <= maxClockSkew || mayBeDowntime {
		return nil // before the clock has settled, downtime explains why it is ahead
	}
	return []Issue{skewIssue(c.node.config.ID, skew, "cluster time")}
}

// maxConfirmedTimeError is how far the time that an operator confirms may be from the wall clocks.
const maxConfirmedTimeError = time.Hour

// ConfirmTime makes cluster time jump to the wall clocks of a majority of the voters, however far
// they are ahead. They must show about the time that the operator confirms.
func (n *Node) ConfirmTime(ctx context.Context, actor Actor, confirmed time.Time) error {
	check := n.peerChecker.poll(ctx)
	offset, ok := majorityOffset(check.clocks, check.numVoters)
	if !ok {
		return errors.New(
			"the time cannot be confirmed until a majority of the voters is reachable and their clocks agree")
	}
	_, now := n.clock.readings()
	target := now.Add(offset)
	if confirmed.Sub(target).Abs() > maxConfirmedTimeError {
		return fmt.Errorf("the nodes' clocks show %s, not %s; correct them if they are wrong",
			target.UTC().Format(confirmedTimeLayout), confirmed.UTC().Format(confirmedTimeLayout))
	}
	if offset < -maxClockSkew {
		return fmt.Errorf("cluster time is %s ahead of the nodes' clocks, and never moves back: "+
			"see clock_wrong in the runbook", formatClockOffset(-offset))
	}
	if offset <= clockTolerance {
		return nil
	}
	results, _, err := n.Propose(ctx, actor,
		state.AdvanceTime{To: target.Unix()}, state.RecordClusterEvent{Action: state.TimeConfirmed})
	if err == nil && results[0].Rejection != nil {
		return results[0].Rejection
	}
	return err
}
