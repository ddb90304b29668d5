package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/state"
	"authd/state/apply"
)

const (
	// maxRecentConsistencyChecks limits the stored checksums.
	maxRecentConsistencyChecks = 8
	// checksumPollInterval is how often a checksum RPC checks whether this node has reached the
	// requested index.
	checksumPollInterval = 20 * time.Millisecond
)

// A consistencyChecker compares the checksums of all nodes' states at checkpoints, which are log
// entries with a [state.CheckConsistency] command. Each node evaluates the result on its own. If a
// majority of the voters has a different checksum, the node fences itself. If the checksums differ
// and none has a majority, the leader accepts no writes until a later check finds one.
//
// The checksum is maintained incrementally, because hashing a snapshot would read gigabytes. It
// therefore reflects the data that was written, not the current contents of memory. It is not
// cryptographic, because it guards against bugs rather than attackers.
type consistencyChecker struct {
	node    *Node
	pending chan struct{} // signals that the last checksum has not been compared

	// mu guards the fields below.
	mu          sync.Mutex
	checksums   []indexedChecksum // this node's recent checksums, oldest first
	lastCheckAt time.Time         // when the last checkpoint was applied
	conclusive  consistencyReport // the last report for which enough voters responded
}

// An indexedChecksum is the checksum of this node's state at a log index.
type indexedChecksum struct {
	index uint64
	sum   apply.Checksum
}

// A consistencyReport is the result of comparing all nodes' states at one log index.
type consistencyReport struct {
	index    uint64
	verdict  consistencyVerdict
	votes    []checksumVote
	majority *apply.Checksum // the checksum of a majority of the voters, or nil
}

// A consistencyVerdict summarizes a [consistencyReport].
type consistencyVerdict string

const (
	// verdictAgreed means that all members responded, and all checksums are equal.
	verdictAgreed consistencyVerdict = "consistent"
	// verdictIncomplete means that a majority of the voters agrees and no checksum differs, but some
	// member did not respond.
	verdictIncomplete consistencyVerdict = "incomplete"
	// verdictMinorityDiverged means that a majority of the voters agrees, and some other node
	// differs.
	verdictMinorityDiverged consistencyVerdict = "diverged"
	// verdictNoMajority means that the checksums differ, and none has a majority of the voters.
	verdictNoMajority consistencyVerdict = "no_majority"
	// verdictTooFewResponses means that too few voters responded.
	verdictTooFewResponses consistencyVerdict = "inconclusive"
)

func newConsistencyChecker(n *Node) *consistencyChecker {
	return &consistencyChecker{
		node:        n,
		pending:     make(chan struct{}, 1),
		lastCheckAt: time.Now(),
	}
}

// addCheckpoint records the checksum of st, the state at a log entry at which all nodes compare
// their states. The FSM goroutine calls it.
func (c *consistencyChecker) addCheckpoint(st state.State) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checksums = append(c.checksums, indexedChecksum{st.Index(), st.Checksum()})
	c.checksums = c.checksums[max(0, len(c.checksums)-maxRecentConsistencyChecks):]
	c.lastCheckAt = time.Now()
	select {
	case c.pending <- struct{}{}:
	default:
	}
}

// run compares each newly recorded checksum of this node's state with those of the other nodes. If
// several are recorded during a comparison, it compares only the last.
func (c *consistencyChecker) run() {
	for {
		select {
		case <-c.pending:
			c.mu.Lock()
			local := c.checksums[len(c.checksums)-1]
			c.mu.Unlock()
			c.handleReport(c.compareWithPeers(local))
		case <-c.node.ctx.Done():
			return
		}
	}
}

// runCheckpointProposer periodically proposes a checkpoint, a log entry at which all nodes compare
// the checksums of their states, while this node is the leader.
func (c *consistencyChecker) runCheckpointProposer() {
	for range ticks(c.node.ctx, c.node.tuning.consistencyRetryInterval/4) {
		if c.node.fence.err() != nil {
			return
		}
		c.mu.Lock()
		elapsed := time.Since(c.lastCheckAt)
		interval := c.node.tuning.consistencyCheckInterval
		if v := c.conclusive.verdict; v == verdictNoMajority || v == verdictMinorityDiverged {
			interval = c.node.tuning.consistencyRetryInterval
		}
		c.mu.Unlock()
		if elapsed < interval || !c.node.isLeader() {
			continue
		}
		ctx, cancel := context.WithTimeout(c.node.ctx, internalWriteTimeout)
		_, _, err := c.node.Propose(ctx, Actor{ID: "consistency-check"}, state.CheckConsistency{})
		cancel()
		if err != nil && c.node.ctx.Err() == nil {
			c.node.logger.Warn("consistency check not committed, trying again", "error", err)
		}
	}
}

type checksumRequest struct {
	Index uint64 `cbor:"1,keyasint"`
}

type checksumResponse struct {
	Checksum apply.Checksum `cbor:"2,keyasint"`
}

// handleChecksum waits until this node has computed its checksum at the requested index, and
// returns it.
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
		isPast := len(c.checksums) > 0 && c.checksums[len(c.checksums)-1].index > req.Index
		c.mu.Unlock()
		if i >= 0 {
			return checksumResponse{sum}, nil
		}
		if isPast {
			return checksumResponse{}, fmt.Errorf("node %s is past index %d", c.node.config.ID, req.Index)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return checksumResponse{}, fmt.Errorf("node %s has no checksum for index %d", c.node.config.ID, req.Index)
		}
	}
}

// A checksumVote is one node's checksum in a consistency check. sum is nil if the node did not
// respond.
type checksumVote struct {
	id    string
	voter bool
	sum   *apply.Checksum
}

// compareWithPeers fetches the other members' checksums at local.index and compares them with
// local.
func (c *consistencyChecker) compareWithPeers(local indexedChecksum) consistencyReport {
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
			if c.node.peerTransport.Call(ctx, m.ID, m.Address, rpcChecksum, checksumRequest{local.index}, &r) == nil {
				votes[i].sum = &r.Checksum
			}
		})
	}
	wg.Wait()
	return compareChecksums(local.index, votes)
}

// compareChecksums determines which checksum, if any, has a majority of the voters, and returns the
// report.
func compareChecksums(index uint64, votes []checksumVote) consistencyReport {
	r := consistencyReport{index: index, verdict: verdictTooFewResponses, votes: votes}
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
	for sum, n := range votersByChecksum {
		if n > voters/2 {
			r.majority = &sum
		}
	}
	switch {
	case r.majority != nil && len(votersByChecksum) == 1 &&
		slices.ContainsFunc(votes, func(v checksumVote) bool { return v.sum == nil }):
		r.verdict = verdictIncomplete
	case r.majority != nil && len(votersByChecksum) == 1:
		r.verdict = verdictAgreed
	case r.majority != nil:
		r.verdict = verdictMinorityDiverged
	case len(votersByChecksum) > 1:
		r.verdict = verdictNoMajority
	}
	return r
}

// String lists each node with its checksum.
func (r consistencyReport) String() string {
	var list []string
	for _, v := range r.votes {
		if v.sum == nil {
			list = append(list, v.id+" no response")
		} else {
			list = append(list, fmt.Sprintf("%s %016x", v.id, uint64(*v.sum)))
		}
	}
	return strings.Join(list, ", ")
}

// split returns the IDs of the nodes that have the majority's checksum, and of those that have
// another. Both are empty if there is no majority.
func (r consistencyReport) split() (agreeing, diverged []string) {
	for _, v := range r.votes {
		switch {
		case v.sum == nil || r.majority == nil:
		case *v.sum == *r.majority:
			agreeing = append(agreeing, v.id)
		default:
			diverged = append(diverged, v.id)
		}
	}
	return agreeing, diverged
}

// handleReport records the result of comparing the checksums of all nodes' states. If this node's
// checksum differs from the majority's, the node fences itself, that is, leaves Raft. If the
// checksums differ and none has a majority, the recorded result stops writes until a later check
// finds one.
func (c *consistencyChecker) handleReport(r consistencyReport) {
	_, diverged := r.split()
	if slices.Contains(diverged, c.node.config.ID) {
		c.fenceSelfAsDiverged(r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.verdict != verdictTooFewResponses {
		c.conclusive = r // a fenced node does not respond to later checks, but reports itself
	}
	switch r.verdict {
	case verdictMinorityDiverged:
		c.node.logger.Error("a node's state has diverged", "index", r.index, "nodes", diverged, "checksums", r.String())
	case verdictNoMajority:
		c.node.logger.Error("nodes differ and no majority agrees: writes are stopped",
			"index", r.index, "checksums", r.String())
	}
}

func (c *consistencyChecker) lastConclusive() consistencyReport {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.conclusive
}

// checkMajority returns an error if the checksums differ, and none has a majority.
func (r consistencyReport) checkMajority() error {
	if r.verdict != verdictNoMajority {
		return nil
	}
	return fmt.Errorf("consistency check at index %d: the nodes' states differ and no majority agrees (%s). "+
		"Writes are stopped, but DNS is still served. Start any nodes that are down", r.index, r)
}

// divergenceReasons returns an issue for each other member whose state differed from the majority's
// in the last conclusive comparison of checksums, or a single issue if no checksum had a majority.
// The map's keys are the values for [Issue.Subject].
func (c *consistencyChecker) divergenceReasons() map[string]Issue {
	r := c.lastConclusive()
	reasons := make(map[string]Issue)
	if err := r.checkMajority(); err != nil {
		reasons["the node with the wrong data"] = Issue{Cause: CauseNoMajority, Message: err.Error()}
	}
	_, diverged := r.split()
	for _, id := range diverged {
		if containsMember(c.node.Members.listOthers(), id) {
			const format = "consistency check at index %d: the state of %s differs from the majority's (%s)"
			reasons[id] = Issue{Message: fmt.Sprintf(format, r.index, id, r)}
		}
	}
	return reasons
}

// checkWritable returns an error if this node would accept no writes as the leader.
func (n *Node) checkWritable() error {
	if err := n.consistencyChecker.lastConclusive().checkMajority(); err != nil {
		return err
	}
	// A sole voter needs no votes, but without a certificate it can neither verify its history nor
	// replicate.
	if err := n.Certificates.checkIssued(); err != nil && len(n.Members.listOthers()) > 0 {
		return err
	}
	return n.diskMonitor.checkWritable()
}

// isConsistencyCheck reports whether the batch contains only commands that make the nodes compare
// the checksums of their states. When a failed comparison has stopped writes, the leader still
// accepts such a batch, because a new comparison can resume them.
func (b commandBatch) isConsistencyCheck() bool {
	return !slices.ContainsFunc(b.entries, func(e state.Entry) bool {
		_, ok := e.Command.(state.CheckConsistency)
		return !ok
	})
}
