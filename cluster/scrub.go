package cluster

import (
	"fmt"
	"time"
)

// The sums that nodes compare are updated with each change. So they say what was written, not
// what the memory holds now. To find damaged memory, each node slowly computes the sum of its
// whole machine anew. A difference only raises an alarm: if the cause were a defect in our
// sums, stopping the node would stop all nodes at once.
const (
	// scrubEvery is the rest between two counts.
	scrubInterval = 10 * time.Minute
	// scrubShare is how many times as long as it counts it rests, domain by domain:
	// a hundredth of a core, also while it counts.
	scrubIdleFactor = 100
)

// scrub counts this node's machine again and again.
func (c *consistencyChecker) runScrubber() {
	n := c.node
	for {
		select {
		case <-time.After(n.tuning.scrubInterval):
		case <-n.ctx.Done():
			return
		}
		st := n.State()
		start := time.Now()
		computed := st.RecomputeChecksum(func() bool {
			select {
			case <-time.After(scrubIdleFactor * time.Since(start)):
			case <-n.ctx.Done():
				return false
			}
			start = time.Now()
			return true
		})
		if n.ctx.Err() != nil {
			return
		}
		stored := st.Checksum()
		c.mu.Lock()
		c.counts.Scrubs++
		before := c.memoryProblem
		c.memoryProblem = ""
		if computed != stored {
			c.memoryProblem = fmt.Sprintf("the state in this node's memory is not what was written there (sum %016x, counted %016x at index %d): restart this node, which reads it anew, and test the machine's memory", uint64(stored), uint64(computed), st.Index())
		}
		after := c.memoryProblem
		c.mu.Unlock()
		if after != "" && before == "" {
			n.logger.Error("memory went bad", "problem", after)
		}
	}
}
