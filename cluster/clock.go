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
	// clockSlack is how far this node's clock may be behind machine time, and how
	// far it may leap against the time that passed.
	maxClockJump = 5 * time.Second
	// clockApart is how far from this node's clock another one agrees with it. Two
	// leaders in a row may thus be keys.ClockMargin apart.
	maxClockSkew = keys.ClockMargin / 2 * time.Second
	// clockEvery is how often a leader compares its clock with the others', and
	// clockAgain how soon where it cannot move time: twice as long each time, up to
	// clockMost.
	clockCheckInterval = time.Minute
	minClockBackoff    = time.Second
	maxClockBackoff    = 10 * time.Second
	// doubtPause is for how long a doubt waits where this node does not lead.
	followerRecheckDelay = 100 * time.Millisecond
)

// timekeeper is the leader's clock. The leader moves machine time only while most nodes agree
// with its clock. If the clock ran ahead, a new key would sign too early, while caches still say
// that it does not exist; and machine time never goes back. Without agreement, machine time
// stands still, and planned steps wait. Everything else goes on.
type leaderClock struct {
	node    *Node
	recheck chan struct{} // wakes the comparison
	// leapt is how much further a clock went than the time between two readings.
	jumpBetween func(from, to time.Time) time.Duration

	// mu guards what follows.
	mu                sync.Mutex
	trusted           bool // most of the nodes agree with this one's clock
	compared          bool // since this node leads, or its clock leapt
	numJumps          int  // what was compared before the last says nothing
	lastReading       time.Time
	unreachableVoters string // the voters that did not answer, if they could have agreed
	lastProblem       string // empty: none
}

func newLeaderClock(n *Node) *leaderClock {
	return &leaderClock{node: n, recheck: make(chan struct{}, 1), jumpBetween: wallClockJump}
}

// wallLeap compares the wall clock with the monotonic one, where readings have both.
func wallClockJump(from, to time.Time) time.Duration {
	return to.Round(0).Sub(from.Round(0)) - to.Sub(from)
}

// read reads the clock, and stops trusting it where it leapt. mu is held.
func (c *leaderClock) readClock() time.Time {
	now := c.node.config.Now()
	if !c.lastReading.IsZero() && c.jumpBetween(c.lastReading, now).Abs() > maxClockJump {
		c.trusted, c.compared = false, false
		c.numJumps++
		c.requestCheck()
	}
	c.lastReading = now
	return now
}

// ask has the clocks compared soon.
func (c *leaderClock) requestCheck() {
	select {
	case c.recheck <- struct{}{}:
	default:
	}
}

// stamp is the time that proposals carry, in seconds since 1970: this node's, or where
// the others do not agree the machine's, so that time stands still.
func (c *leaderClock) proposalTime() int64 {
	clusterTime := c.node.State().Time()
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.readClock().Unix()
	if clusterTime > 0 && now > clusterTime && !c.trusted {
		if !c.compared {
			c.requestCheck()
		}
		return clusterTime
	}
	return max(now, 0)
}

// serves says whether this node's clock may decide what is due at machine time.
func (c *leaderClock) canSchedule(clusterTime int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.readClock().Unix()
	offset := time.Duration(min(max(now-clusterTime, math.MinInt32), math.MaxInt32)) * time.Second
	problem := ""
	switch {
	case clusterTime == 0:
	case offset < -maxClockJump:
		problem = fmt.Sprintf("clock is %s behind the cluster's time: correct it; until then no key is rotated", -offset)
	case !c.trusted && !c.compared:
		c.requestCheck()
		return false
	case !c.trusted && c.unreachableVoters != "":
		problem = fmt.Sprintf("clock is %s ahead of the cluster's time, which may be right: this node does not reach %s, whose clocks would show it. Correct the clock if it is wrong; otherwise check these machines, and the firewalls on the way; until then no key is rotated", offset, c.unreachableVoters)
	case !c.trusted:
		problem = fmt.Sprintf("clock is %s ahead of the cluster's time, and most nodes differ from it by more than %s: correct it; until then no key is rotated", offset, maxClockSkew)
	}
	if problem != "" && c.lastProblem == "" {
		c.node.logger.Error("rotator stands still", "reason", problem)
	}
	c.lastProblem = problem
	return problem == ""
}

// run compares the leader's clock with the others'. moved is called when time may
// move again, or no more.
func (c *leaderClock) run(onChange func()) {
	backoff := minClockBackoff
	for {
		delay := c.node.tuning.clockCheckInterval
		if c.node.isLeader() {
			agrees, changed := c.updateTrust()
			if !agrees {
				delay, backoff = backoff, min(2*backoff, maxClockBackoff)
			} else {
				backoff = minClockBackoff
			}
			if changed {
				onChange()
			}
		} else {
			backoff = minClockBackoff
			c.mu.Lock()
			c.trusted, c.compared = false, false
			c.mu.Unlock()
		}
		select {
		case <-time.After(delay):
		case <-c.recheck:
			if !c.node.isLeader() {
				select { // a doubt can wait where this node does not lead
				case <-time.After(followerRecheckDelay):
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

// compare compares the clocks, and says whether they agree and whether that is news. A
// clock that leaps meanwhile is compared again.
func (c *leaderClock) updateTrust() (agrees, changed bool) {
	c.mu.Lock()
	c.readClock()
	numJumps := c.numJumps
	c.mu.Unlock()
	agrees = c.majorityAgrees()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.readClock(); c.numJumps != numJumps {
		return false, true
	}
	changed = c.trusted != agrees || !c.compared
	c.trusted, c.compared = agrees, true
	return agrees, changed
}

// agrees says whether a majority of the voters, this one included, answers with about
// the same time: a minority can be wrong, whoever is down. Other nodes don't count: the leader reaches a majority of the
// voters, and perhaps never reached a node that is new. If they did so far, all are
// told it: what a node noted by a clock that was ahead counts as of now, and would count
// as of the day on which it is asked about keys.
func (c *leaderClock) majorityAgrees() bool {
	var req statusRequest
	c.mu.Lock()
	if now := c.readClock(); c.trusted {
		req.Now = now.Unix()
	}
	c.mu.Unlock()
	if req.Now != 0 {
		c.node.KeyUsage.CorrectFutureTimes(req.Now)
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

// health is what is wrong with the clock; empty: nothing.
func (c *leaderClock) problem() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastProblem
}
