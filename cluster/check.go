package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/apply"
)

const (
	// keptSums is how many places of the log a node remembers its sum of.
	keptSums = 8
	// sumPoll is how often a node checks whether it has come to a place.
	sumPoll = 20 * time.Millisecond
)

// checker compares the machines of all nodes at certain entries of the log. Equal machines have
// equal sums. Each node judges for itself: if a majority of the voters has another sum, the node
// stops taking part. If no majority agrees, the leader takes no more writes until a later
// comparison finds a majority.
//
// We decided against hashing whole snapshots, because that reads gigabytes, and against a
// cryptographic hash, because nobody attacks their own memory.
type checker struct {
	node  *Node
	taken chan state.State

	// mu guards what follows.
	mu       sync.Mutex
	own      []ownSum // the last, oldest first
	reports  []ConsistencyReport
	changed  chan struct{} // closed by the next report
	last     time.Time     // of the last place
	alarm    string        // why no more is written; empty: nothing
	diverged string        // others that are wrong; empty: none
	memory   string        // why this node's own memory is not trusted; empty: it is
	count    ConsistencyCounts
}

// ownSum is this node's sum at a place.
type ownSum struct {
	index uint64
	sum   apply.Checksum
}

// CheckReport is what one comparison found.
type ConsistencyReport struct {
	Index   uint64
	Verdict ConsistencyVerdict
	Nodes   []NodeChecksum
}

// NodeSum is one node in a comparison.
type NodeChecksum struct {
	ID string
	// Sum is empty where the node did not answer.
	Checksum string
	// Right: it agrees with the majority of the voters.
	MatchesMajority bool
}

// Verdict is what a comparison came to.
type ConsistencyVerdict string

const (
	// Agreed: all that answered are equal, and a majority of the voters did.
	VerdictAgreed ConsistencyVerdict = "agreed"
	// Diverged: a majority of the voters is equal, and some node differs.
	VerdictDiverged ConsistencyVerdict = "diverged"
	// Split: nodes differ, and no majority says who is right.
	VerdictSplit ConsistencyVerdict = "split"
	// Unclear: too few answered to tell.
	VerdictInconclusive ConsistencyVerdict = "unclear"
)

// CheckCounts counts the comparisons that found a difference.
type ConsistencyCounts struct {
	Diverged, Split uint64
	// Scrubs are how often the node read its whole memory again.
	Scrubs uint64
}

func newChecker(n *Node) *checker {
	return &checker{node: n, taken: make(chan state.State, keptSums), changed: make(chan struct{}), last: time.Now()}
}

// take is called with the machine of a marked place, from the goroutine that
// applies. Where too many wait already the place is left out.
func (c *checker) take(m state.State) {
	select {
	case c.taken <- m:
	default:
	}
}

// run sums the machines of marked places and compares.
func (c *checker) run() {
	for {
		select {
		case m := <-c.taken:
			own := ownSum{m.Index(), m.Checksum()}
			c.mu.Lock()
			c.own = append(c.own, own)
			c.own = c.own[max(0, len(c.own)-keptSums):]
			c.last = time.Now()
			c.mu.Unlock()
			c.settle(c.compare(own))
		case <-c.node.ctx.Done():
			return
		}
	}
}

// propose marks places, on the leader.
func (c *checker) propose() {
	tick := time.NewTicker(c.node.tuning.recheck / 4)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-c.node.fence.tripped:
			return
		case <-c.node.ctx.Done():
			return
		}
		c.mu.Lock()
		since, every := time.Since(c.last), c.node.tuning.check
		if c.alarm != "" {
			every = c.node.tuning.recheck
		}
		c.mu.Unlock()
		if since < every || !c.node.leads() {
			continue
		}
		ctx, cancel := context.WithTimeout(c.node.ctx, ownWriteTime)
		_, _, err := c.node.Propose(ctx, Actor{ID: "checker"}, state.CheckConsistency{})
		cancel()
		if err != nil && c.node.ctx.Err() == nil {
			c.node.logger.Warn("state check not committed, trying again", "error", err)
		}
	}
}

// CheckState has all nodes compare their states now, and returns what this node
// found.
func (n *Node) CheckConsistency(ctx context.Context) (ConsistencyReport, error) {
	_, index, err := n.Propose(ctx, Actor{ID: "checker"}, state.CheckConsistency{})
	if err != nil {
		return ConsistencyReport{}, err
	}
	c := n.checker
	for {
		c.mu.Lock()
		changed := c.changed
		at := slices.IndexFunc(c.reports, func(r ConsistencyReport) bool { return r.Index == index })
		var found ConsistencyReport
		if at >= 0 {
			found = c.reports[at]
		}
		c.mu.Unlock()
		if at >= 0 {
			return found, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ConsistencyReport{}, kindError{ErrOutcomeUnknown, fmt.Errorf("comparing states at index %d: %w", index, ctx.Err())}
		case <-n.ctx.Done():
			return ConsistencyReport{}, kindError{ErrOutcomeUnknown, errors.New("node closed")}
		}
	}
}

type sumAsk struct {
	Index uint64 `cbor:"1,keyasint"`
}

type sumReply struct {
	Checksum apply.Checksum `cbor:"2,keyasint"`
}

// answer waits until this node has the sum of a place.
func (c *checker) answer(ctx context.Context, a sumAsk) (sumReply, error) {
	tick := time.NewTicker(sumPoll)
	defer tick.Stop()
	for {
		c.mu.Lock()
		at := slices.IndexFunc(c.own, func(s ownSum) bool { return s.index == a.Index })
		var sum apply.Checksum
		if at >= 0 {
			sum = c.own[at].sum
		}
		c.mu.Unlock()
		if at >= 0 {
			return sumReply{sum}, nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return sumReply{}, fmt.Errorf("node %s has no sum of index %d", c.node.c.ID, a.Index)
		}
	}
}

// vote is one node's sum; nil where it did not answer.
type vote struct {
	id    string
	voter bool
	sum   *apply.Checksum
}

// compare asks all others for their sums of a place.
func (c *checker) compare(own ownSum) ConsistencyReport {
	ctx, cancel := context.WithTimeout(c.node.ctx, c.node.tuning.checkWait)
	defer cancel()
	members := c.node.Members.all()
	votes := make([]vote, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		votes[i] = vote{id: m.ID, voter: m.Voter}
		if m.ID == c.node.c.ID {
			votes[i].sum = &own.sum
			continue
		}
		wg.Go(func() {
			var r sumReply
			if c.node.link.Call(ctx, m.ID, m.Address, callSum, sumAsk{own.index}, &r) == nil {
				votes[i].sum = &r.Checksum
			}
		})
	}
	wg.Wait()
	return judge(own.index, votes)
}

// judge says who is right.
func judge(index uint64, votes []vote) ConsistencyReport {
	r := ConsistencyReport{Index: index, Verdict: VerdictInconclusive}
	voters := 0
	by := make(map[apply.Checksum]int)
	for _, v := range votes {
		if v.voter {
			voters++
		}
		if v.sum != nil {
			by[*v.sum] += 0
			if v.voter {
				by[*v.sum]++
			}
		}
	}
	var right *apply.Checksum
	for sum, n := range by {
		if n > voters/2 {
			right = &sum
		}
	}
	switch {
	case right != nil && len(by) == 1:
		r.Verdict = VerdictAgreed
	case right != nil:
		r.Verdict = VerdictDiverged
	case len(by) > 1:
		r.Verdict = VerdictSplit
	}
	for _, v := range votes {
		n := NodeChecksum{ID: v.id}
		if v.sum != nil {
			n.Checksum = fmt.Sprintf("%016x", uint64(*v.sum))
			n.MatchesMajority = right != nil && *v.sum == *right
		}
		r.Nodes = append(r.Nodes, n)
	}
	return r
}

// of finds a node in a report.
func (r ConsistencyReport) of(id string) NodeChecksum {
	for _, n := range r.Nodes {
		if n.ID == id {
			return n
		}
	}
	return NodeChecksum{ID: id}
}

// String names who answered what.
func (r ConsistencyReport) String() string {
	var b strings.Builder
	for i, n := range r.Nodes {
		if i > 0 {
			b.WriteString(", ")
		}
		sum := n.Checksum
		if sum == "" {
			sum = "no answer"
		}
		fmt.Fprintf(&b, "%s %s", n.ID, sum)
	}
	return b.String()
}

// wrong lists the nodes that a majority contradicts.
func (r ConsistencyReport) wrong() (ids []string) {
	for _, n := range r.Nodes {
		if r.Verdict == VerdictDiverged && n.Checksum != "" && !n.MatchesMajority {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// settle acts on a comparison.
func (c *checker) settle(r ConsistencyReport) {
	wrong := r.wrong()
	if slices.Contains(wrong, c.node.c.ID) {
		c.standDown(r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch r.Verdict {
	case VerdictAgreed:
		c.alarm, c.diverged = "", ""
	case VerdictDiverged:
		c.count.Diverged++
		c.alarm, c.diverged = "", fmt.Sprintf("state check at index %d: %s differs from the majority (%s): it fences itself off; see that its successor starts", r.Index, strings.Join(wrong, ", "), r)
		c.node.logger.Error("a node's state has diverged", "index", r.Index, "nodes", wrong, "sums", r.String())
	case VerdictSplit:
		c.count.Split++
		c.alarm = fmt.Sprintf("state check at index %d: nodes differ and no majority agrees (%s): bring the missing nodes back; DNS keeps working", r.Index, r)
		c.node.logger.Error("nodes differ and no majority agrees: writes are stopped", "index", r.Index, "sums", r.String())
	}
	c.reports = append(c.reports, r)
	c.reports = c.reports[max(0, len(c.reports)-keptSums):]
	close(c.changed)
	c.changed = make(chan struct{})
}

// stopped says why this leader takes no writes; empty: it does.
func (n *Node) stopped() string {
	n.checker.mu.Lock()
	alarm := n.checker.alarm
	n.checker.mu.Unlock()
	if alarm != "" {
		return alarm
	}
	return n.space.stops()
}

// checks says whether a batch only asks for a comparison. Such batches are taken even while
// writes are stopped, because a comparison can end the stop.
func (b batch) checks() bool {
	return !slices.ContainsFunc(b.entries, func(e state.Entry) bool { _, is := e.Command.(state.CheckConsistency); return !is })
}
