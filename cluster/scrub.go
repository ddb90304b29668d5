package cluster

import (
	"fmt"
	"time"
)

// The checksums that nodes compare are updated with each change, so they reflect the data that was
// written, not the current contents of memory. To detect memory corruption, each node slowly
// recomputes the checksum of its whole state. A mismatch fences the node, and a restart reloads the
// state from disk.
const (
	// memoryScrubInterval is the pause between two scrubs.
	memoryScrubInterval = 10 * time.Minute
	// scrubSleepToWorkRatio is the ratio of sleep time to work time during a scrub. It limits the
	// scrub to 1% of a core.
	scrubSleepToWorkRatio = 100
)

// runMemoryScrubber repeatedly recomputes the checksum of this node's state and compares it with
// the stored one.
func (c *consistencyChecker) runMemoryScrubber() {
	n := c.node
	for {
		select {
		case <-time.After(n.tuning.memoryScrubInterval):
		case <-n.ctx.Done():
			return
		}
		st := n.State()
		start := time.Now()
		computed := st.RecomputeChecksum(func() bool {
			select {
			case <-time.After(scrubSleepToWorkRatio * time.Since(start)):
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
		c.mu.Unlock()
		if computed != stored {
			n.fence.trip(fmt.Errorf("the state in its memory is corrupt (stored checksum %016x, computed %016x, "+
				"at index %d), so test the machine's memory", uint64(stored), uint64(computed), st.Index()))
			return
		}
	}
}
