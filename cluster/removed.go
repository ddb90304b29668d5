package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A removed node gets no more changes. If it still answered DNS, its records would be old for
// ever. So it must stop when it learns that it was removed. But it must not stop by mistake,
// because an old or confused peer says so. It believes:
//
//   - its own log, where the removal is committed;
//   - a peer that has all that this node has, and the removal committed (epoch.go).
//     A leader that was cut off with a removal that nobody else has says nothing.
//
// A node may have been added again, and meet a peer that does not know that yet. But then it
// hears the leader. So the node stops only after removedTime without a leader.

const (
	// removedTime is for how long.
	removedTime = 30 * time.Second
	// removedAsk is how often a node that hears no leader asks the others. The library does
	// not always: one that has its own removal in its log and does not know whether that is
	// committed stands for no election.
	removedAsk = 5 * time.Second
)

// removal is since when this node seems to be removed.
type removal struct {
	mu    sync.Mutex
	since time.Time // zero: it does not
	asked time.Time
}

// askWhetherRemoved asks the others, now and then.
func (n *Node) askWhetherRemoved() {
	n.removal.mu.Lock()
	due := time.Since(n.removal.asked) >= removedAsk
	if due {
		n.removal.asked = time.Now()
	}
	n.removal.mu.Unlock()
	if !due {
		return
	}
	own := n.fsm.current().Index()
	for id, r := range n.Members.ask(n.ctx, n.Members.others()) {
		if r.CallerNotMember && r.AppliedIndex >= own {
			n.removed(errStranger(id))
		}
	}
}

// Removed says why this node must not answer DNS any more: it was removed from the cluster.
// Empty: it was not, as far as it knows. Ask every second or so: it counts for how long that
// has been so.
func (n *Node) RemovalReason() string {
	if n.Leader() == "" {
		n.askWhetherRemoved()
	}
	why := n.outcast.problem()
	if why == "" && n.isLeftOut() {
		why = errLeftOut.Error()
	}
	n.removal.mu.Lock()
	defer n.removal.mu.Unlock()
	switch {
	case why == "" || n.Leader() != "":
		n.removal.since = time.Time{}
	case n.removal.since.IsZero():
		n.removal.since = time.Now()
	case time.Since(n.removal.since) >= n.tuning.removed:
		return why
	}
	return ""
}

var errLeftOut = errors.New("this node's own log says that it was removed from the cluster: add it again, or stop it for good")

// errStranger is what a peer says that has all that this node has.
func errStranger(peer string) error {
	return fmt.Errorf("node %q, which is at least as up to date, says that this node is not a member of the cluster: add it again, or stop it for good", peer)
}

// isLeftOut says whether the members are known for sure and this node is none of them.
func (n *Node) isLeftOut() bool { return n.isStranger(n.c.ID) }

// isStranger says whether a node is surely no member: neither by the last configuration
// that is committed, as far as this node has the log, nor by a later one.
func (n *Node) isStranger(id string) bool {
	settled := n.fsm.settled.Load()
	if settled == nil || len(settled.Servers) == 0 {
		return false
	}
	in := slices.ContainsFunc(settled.Servers, func(s raft.Server) bool { return string(s.ID) == id })
	return !in && !contains(n.Members.all(), id)
}
