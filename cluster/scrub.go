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
	scrubEvery = 10 * time.Minute
	// scrubShare is how many times as long as it counts it rests, domain by domain:
	// a hundredth of a core, also while it counts.
	scrubShare = 100
)

// scrub counts this node's machine again and again.
func (c *checker) scrub() {
	n := c.node
	for {
		select {
		case <-time.After(n.tuning.scrub):
		case <-n.ctx.Done():
			return
		}
		m := n.State()
		began := time.Now()
		counted := m.RecomputeChecksum(func() bool {
			select {
			case <-time.After(scrubShare * time.Since(began)):
			case <-n.ctx.Done():
				return false
			}
			began = time.Now()
			return true
		})
		if n.ctx.Err() != nil {
			return
		}
		kept := m.Checksum()
		c.mu.Lock()
		c.count.Scrubs++
		before := c.memory
		c.memory = ""
		if counted != kept {
			c.memory = fmt.Sprintf("the state in this node's memory is not what was written there (sum %016x, counted %016x at index %d): restart this node, which reads it anew, and test the machine's memory", uint64(kept), uint64(counted), m.Index())
		}
		now := c.memory
		c.mu.Unlock()
		if now != "" && before == "" {
			n.logger.Error("memory went bad", "problem", now)
		}
	}
}
