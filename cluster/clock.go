package cluster

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"authd/keys"
)

const (
	// maxClockJump is how far the wall clock may jump relative to the monotonic clock, and how far
	// it may be behind cluster time, before the leader stops relying on it.
	maxClockJump = 5 * time.Second
	// maxClockSkew is the largest difference at which two nodes' clocks count as agreeing. Two
	// consecutive leaders can thus differ by up to [keys.ClockSkewMargin].
	maxClockSkew = keys.ClockSkewMargin / 2 * time.Second
	// clockCheckInterval is how often the leader compares its clock with those of the other voters.
	// While they disagree, it retries after minClockCheckBackoff, doubling up to
	// maxClockCheckBackoff.
	clockCheckInterval   = time.Minute
	minClockCheckBackoff = time.Second
	maxClockCheckBackoff = 10 * time.Second
	// followerClockCheckDelay delays a requested clock check on a node that is not the leader.
	followerClockCheckDelay = 100 * time.Millisecond
)

// A leaderClock supplies cluster time, the timestamp in log entries. The leader advances cluster
// time only while a majority of the voters agrees with its clock. With a fast clock, a new key
// would sign while DNS caches still deny that it exists, and cluster time can never be set back.
// Without agreement, cluster time stands still and planned steps wait, but all other writes
// continue.
type leaderClock struct {
	node           *Node
	checkRequested chan struct{} // wakes run
	// jumpBetween returns how far the wall clock jumped between two readings. Tests replace it.
	jumpBetween func(from, to time.Time) time.Duration

	// mu guards the fields below.
	mu                 sync.Mutex
	trusted            bool // a majority of the voters agrees with this clock
	comparedWithVoters bool // checked since the election or the last jump
	numJumps           int  // a jump invalidates a check that is in progress
	lastReading        time.Time
	unreachableVoters  string // set only if they could have completed a majority
	lastErr            error  // the problem that isTrustedForScheduling last found
}

func newLeaderClock(n *Node) *leaderClock {
	return &leaderClock{node: n, checkRequested: make(chan struct{}, 1), jumpBetween: wallClockJump}
}

// wallClockJump returns the elapsed wall-clock time minus the elapsed monotonic time. It returns 0
// unless both times have a monotonic reading.
func wallClockJump(from, to time.Time) time.Duration {
	return to.Round(0).Sub(from.Round(0)) - to.Sub(from)
}

// readClock returns the current time. If the clock has jumped, it marks it as untrusted and
// requests a check. The caller must hold c.mu.
func (c *leaderClock) readClock() time.Time {
	now := c.node.config.Now()
	if !c.lastReading.IsZero() && c.jumpBetween(c.lastReading, now).Abs() > maxClockJump {
		c.trusted, c.comparedWithVoters = false, false
		c.numJumps++
		c.requestCheck()
	}
	c.lastReading = now
	return now
}

// requestCheck asks run to compare the clocks soon.
func (c *leaderClock) requestCheck() {
	select {
	case c.checkRequested <- struct{}{}:
	default:
	}
}

// proposalTime returns the timestamp for a proposal, in Unix seconds. It is this node's time,
// unless the clock is untrusted and ahead of cluster time. In that case cluster time stands still.
func (c *leaderClock) proposalTime() int64 {
	clusterTime := c.node.State().Time()
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.readClock().Unix()
	if clusterTime > 0 && now > clusterTime && !c.trusted {
		if !c.comparedWithVoters {
			c.requestCheck()
		}
		return clusterTime
	}
	return max(now, 0)
}

// isTrustedForScheduling reports whether this node's clock may decide which steps are due, given
// the current cluster time in Unix seconds. It also updates the problem that the node reports.
func (c *leaderClock) isTrustedForScheduling(clusterTime int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.readClock().Unix()
	offset := time.Duration(min(max(now-clusterTime, math.MinInt32), math.MaxInt32)) * time.Second
	var err error
	switch {
	case clusterTime == 0:
	case offset < -maxClockJump:
		err = fmt.Errorf("clock is %s behind the cluster's time: correct it; until then no key is rotated", -offset)
	case !c.trusted && !c.comparedWithVoters:
		c.requestCheck()
		return false
	case !c.trusted && c.unreachableVoters != "":
		err = fmt.Errorf("clock is %s ahead of the cluster's time, which may be right: this node does not reach %s, whose clocks would show it. Correct the clock if it is wrong; otherwise check these machines, and the firewalls on the way; until then no key is rotated", offset, c.unreachableVoters)
	case !c.trusted:
		err = fmt.Errorf("clock is %s ahead of the cluster's time, and most nodes differ from it by more than %s: correct it; until then no key is rotated", offset, maxClockSkew)
	}
	if err != nil && c.lastErr == nil {
		c.node.logger.Error("key rotation is paused", "reason", err)
	}
	c.lastErr = err
	return err == nil
}

// run periodically compares the leader's clock with those of the other voters. It calls onChange
// when the clock becomes trusted or untrusted.
func (c *leaderClock) run(onChange func()) {
	backoff := minClockCheckBackoff
	for {
		delay := c.node.tuning.clockCheckInterval
		if c.node.isLeader() {
			agrees, changed := c.updateTrust()
			if !agrees {
				delay = backoff
				backoff = min(2*backoff, maxClockCheckBackoff)
			} else {
				backoff = minClockCheckBackoff
			}
			if changed {
				onChange()
			}
		} else {
			backoff = minClockCheckBackoff
			c.mu.Lock()
			c.trusted, c.comparedWithVoters = false, false
			c.lastErr = nil // only the leader's jobs would update it
			c.mu.Unlock()
		}
		select {
		case <-time.After(delay):
		case <-c.checkRequested:
			if !c.node.isLeader() {
				select {
				// The check is not urgent on a follower.
				case <-time.After(followerClockCheckDelay):
				case <-c.node.ctx.Done():
				}
			}
		case <-c.node.ctx.Done():
		}
		if c.node.ctx.Err() != nil {
			return
		}
	}
}

// updateTrust compares the clocks, and reports whether a majority agrees and whether that result is
// new. If the clock jumps during the comparison, it reports no agreement, so the caller retries.
func (c *leaderClock) updateTrust() (agrees, changed bool) {
	c.mu.Lock()
	c.readClock()
	numJumps := c.numJumps
	c.mu.Unlock()
	agrees = c.majorityAgrees()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readClock()
	if c.numJumps != numJumps {
		return false, true
	}
	changed = c.trusted != agrees || !c.comparedWithVoters
	c.trusted, c.comparedWithVoters = agrees, true
	return agrees, changed
}

// majorityAgrees reports whether a majority of the voters, including this node, has about the same
// time as this node. Unreachable voters count as disagreeing. Nonvoters do not count, because the
// leader always reaches a majority of the voters but may never have reached a new node.
//
// If the clock is already trusted, the request includes the time, so that every node can correct
// key usage that it recorded with a fast clock. Otherwise such usage would count as current on
// whichever day the node is next queried.
func (c *leaderClock) majorityAgrees() bool {
	var req statusRequest
	c.mu.Lock()
	now := c.readClock()
	if c.trusted {
		req.TrustedLeaderTime = now.Unix()
	}
	c.mu.Unlock()
	if req.TrustedLeaderTime != 0 {
		c.node.KeyUsage.CorrectFutureTimes(req.TrustedLeaderTime)
	}
	replies := c.node.Members.pollStatusWith(c.node.ctx, c.node.Members.listOthers(), req)
	voters, numAgreeing := 0, 0
	var unreachable []string
	for _, m := range c.node.Members.list() {
		if !m.Voter {
			continue
		}
		voters++
		if reply, ok := replies[m.ID]; m.ID == c.node.config.ID || ok && reply.clockSkew() <= maxClockSkew {
			numAgreeing++
		} else if !ok {
			unreachable = append(unreachable, fmt.Sprintf("%s (%s)", m.ID, m.Address))
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unreachableVoters = ""
	if numAgreeing+len(unreachable) > voters/2 {
		c.unreachableVoters = strings.Join(unreachable, ", ")
	}
	return numAgreeing > voters/2
}

// err returns the reason why the clock pauses key rotation, or nil if it does not.
func (c *leaderClock) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastErr
}
