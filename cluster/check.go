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
	maxRecentChecks = 8
	// sumPoll is how often a node checks whether it has come to a place.
	checksumPollInterval = 20 * time.Millisecond
)

// checker compares the machines of all nodes at certain entries of the log. Equal machines have
// equal sums. Each node judges for itself: if a majority of the voters has another sum, the node
// stops taking part. If no majority agrees, the leader takes no more writes until a later
// comparison finds a majority.
//
// We decided against hashing whole snapshots, because that reads gigabytes, and against a
// cryptographic hash, because nobody attacks their own memory.
type consistencyChecker struct {
	node        *Node
	checkpoints chan state.State

	// mu guards what follows.
	mu              sync.Mutex
	checksums       []indexedChecksum // the last, oldest first
	reports         []ConsistencyReport
	changed         chan struct{} // closed by the next report
	lastCheckAt     time.Time     // of the last place
	splitProblem    string        // why no more is written; empty: nothing
	divergedProblem string        // others that are wrong; empty: none
	memoryProblem   string        // why this node's own memory is not trusted; empty: it is
	counts          ConsistencyCounts
}

// ownSum is this node's sum at a place.
type indexedChecksum struct {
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

func newConsistencyChecker(n *Node) *consistencyChecker {
	return &consistencyChecker{node: n, checkpoints: make(chan state.State, maxRecentChecks), changed: make(chan struct{}), lastCheckAt: time.Now()}
}

// take is called with the machine of a marked place, from the goroutine that
// applies. Where too many wait already the place is left out.
func (c *consistencyChecker) addCheckpoint(st state.State) {
	select {
	case c.checkpoints <- st:
	default:
	}
}

// run sums the machines of marked places and compares.
func (c *consistencyChecker) run() {
	for {
		select {
		case st := <-c.checkpoints:
			local := indexedChecksum{st.Index(), st.Checksum()}
			c.mu.Lock()
			c.checksums = append(c.checksums, local)
			c.checksums = c.checksums[max(0, len(c.checksums)-maxRecentChecks):]
			c.lastCheckAt = time.Now()
			c.mu.Unlock()
			c.handleReport(c.compareWithPeers(local))
		case <-c.node.ctx.Done():
			return
		}
	}
}

// propose marks places, on the leader.
func (c *consistencyChecker) runProposer() {
	tick := time.NewTicker(c.node.tuning.consistencyRetryInterval / 4)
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
		elapsed, interval := time.Since(c.lastCheckAt), c.node.tuning.consistencyInterval
		if c.splitProblem != "" {
			interval = c.node.tuning.consistencyRetryInterval
		}
		c.mu.Unlock()
		if elapsed < interval || !c.node.isLeader() {
			continue
		}
		ctx, cancel := context.WithTimeout(c.node.ctx, internalWriteTimeout)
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
		i := slices.IndexFunc(c.reports, func(r ConsistencyReport) bool { return r.Index == index })
		var found ConsistencyReport
		if i >= 0 {
			found = c.reports[i]
		}
		c.mu.Unlock()
		if i >= 0 {
			return found, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ConsistencyReport{}, classifiedError{ErrOutcomeUnknown, fmt.Errorf("comparing states at index %d: %w", index, ctx.Err())}
		case <-n.ctx.Done():
			return ConsistencyReport{}, classifiedError{ErrOutcomeUnknown, errors.New("node closed")}
		}
	}
}

type checksumRequest struct {
	Index uint64 `cbor:"1,keyasint"`
}

type checksumResponse struct {
	Checksum apply.Checksum `cbor:"2,keyasint"`
}

// answer waits until this node has the sum of a place.
func (c *consistencyChecker) handleChecksum(ctx context.Context, req checksumRequest) (checksumResponse, error) {
	tick := time.NewTicker(checksumPollInterval)
	defer tick.Stop()
	for {
		c.mu.Lock()
		i := slices.IndexFunc(c.checksums, func(s indexedChecksum) bool { return s.index == req.Index })
		var sum apply.Checksum
		if i >= 0 {
			sum = c.checksums[i].sum
		}
		c.mu.Unlock()
		if i >= 0 {
			return checksumResponse{sum}, nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return checksumResponse{}, fmt.Errorf("node %s has no sum of index %d", c.node.config.ID, req.Index)
		}
	}
}

// vote is one node's sum; nil where it did not answer.
type checksumVote struct {
	id    string
	voter bool
	sum   *apply.Checksum
}

// compare asks all others for their sums of a place.
func (c *consistencyChecker) compareWithPeers(local indexedChecksum) ConsistencyReport {
	ctx, cancel := context.WithTimeout(c.node.ctx, c.node.tuning.checksumTimeout)
	defer cancel()
	members := c.node.Members.list()
	votes := make([]checksumVote, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		votes[i] = checksumVote{id: m.ID, voter: m.Voter}
		if m.ID == c.node.config.ID {
			votes[i].sum = &local.sum
			continue
		}
		wg.Go(func() {
			var r checksumResponse
			if c.node.peers.Call(ctx, m.ID, m.Address, rpcChecksum, checksumRequest{local.index}, &r) == nil {
				votes[i].sum = &r.Checksum
			}
		})
	}
	wg.Wait()
	return compareChecksums(local.index, votes)
}

// judge says who is right.
func compareChecksums(index uint64, votes []checksumVote) ConsistencyReport {
	r := ConsistencyReport{Index: index, Verdict: VerdictInconclusive}
	voters := 0
	votersByChecksum := make(map[apply.Checksum]int)
	for _, v := range votes {
		if v.voter {
			voters++
		}
		if v.sum != nil {
			votersByChecksum[*v.sum] += 0
			if v.voter {
				votersByChecksum[*v.sum]++
			}
		}
	}
	var majority *apply.Checksum
	for sum, n := range votersByChecksum {
		if n > voters/2 {
			majority = &sum
		}
	}
	switch {
	case majority != nil && len(votersByChecksum) == 1:
		r.Verdict = VerdictAgreed
	case majority != nil:
		r.Verdict = VerdictDiverged
	case len(votersByChecksum) > 1:
		r.Verdict = VerdictSplit
	}
	for _, v := range votes {
		n := NodeChecksum{ID: v.id}
		if v.sum != nil {
			n.Checksum = fmt.Sprintf("%016x", uint64(*v.sum))
			n.MatchesMajority = majority != nil && *v.sum == *majority
		}
		r.Nodes = append(r.Nodes, n)
	}
	return r
}

// of finds a node in a report.
func (r ConsistencyReport) nodeResult(id string) NodeChecksum {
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
func (r ConsistencyReport) divergedNodes() (ids []string) {
	for _, n := range r.Nodes {
		if r.Verdict == VerdictDiverged && n.Checksum != "" && !n.MatchesMajority {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// settle acts on a comparison.
func (c *consistencyChecker) handleReport(r ConsistencyReport) {
	diverged := r.divergedNodes()
	if slices.Contains(diverged, c.node.config.ID) {
		c.fenceDiverged(r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch r.Verdict {
	case VerdictAgreed:
		c.splitProblem, c.divergedProblem = "", ""
	case VerdictDiverged:
		c.counts.Diverged++
		c.splitProblem, c.divergedProblem = "", fmt.Sprintf("state check at index %d: %s differs from the majority (%s): it fences itself off; see that its successor starts", r.Index, strings.Join(diverged, ", "), r)
		c.node.logger.Error("a node's state has diverged", "index", r.Index, "nodes", diverged, "sums", r.String())
	case VerdictSplit:
		c.counts.Split++
		c.splitProblem = fmt.Sprintf("state check at index %d: nodes differ and no majority agrees (%s): bring the missing nodes back; DNS keeps working", r.Index, r)
		c.node.logger.Error("nodes differ and no majority agrees: writes are stopped", "index", r.Index, "sums", r.String())
	}
	c.reports = append(c.reports, r)
	c.reports = c.reports[max(0, len(c.reports)-maxRecentChecks):]
	close(c.changed)
	c.changed = make(chan struct{})
}

// stopped says why this leader takes no writes; empty: it does.
func (n *Node) writesStoppedReason() string {
	n.checker.mu.Lock()
	splitProblem := n.checker.splitProblem
	n.checker.mu.Unlock()
	if splitProblem != "" {
		return splitProblem
	}
	return n.diskMonitor.writesStoppedReason()
}

// checks says whether a batch only asks for a comparison. Such batches are taken even while
// writes are stopped, because a comparison can end the stop.
func (b commandBatch) isConsistencyCheck() bool {
	return !slices.ContainsFunc(b.entries, func(e state.Entry) bool { _, ok := e.Command.(state.CheckConsistency); return !ok })
}
