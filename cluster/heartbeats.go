package cluster

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"authd/api"
)

// A heartbeatTracker records which members are failing to respond to this leader's heartbeats.
type heartbeatTracker struct {
	mu                 sync.Mutex
	failingSinceByNode map[string]time.Time // time of the first failed heartbeat, by node ID
	newlyAddedNodes    map[string]bool      // nodes that this leader added, which may not have started yet
}

// markAdded records a new member, so that its failed heartbeats are not reported as an outage. It
// also clears the failure of a removed node with the same name, because Raft would never report
// that it ended.
func (h *heartbeatTracker) markAdded(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.failingSinceByNode, id)
	if h.newlyAddedNodes == nil {
		h.newlyAddedNodes = make(map[string]bool)
	}
	h.newlyAddedNodes[id] = true
}

// markResponsive clears the failure of a member that has responded. Raft would not report the end
// of a failure from an earlier term.
func (h *heartbeatTracker) markResponsive(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.failingSinceByNode, id)
}

// runHeartbeatObserver feeds Raft's heartbeat observations to ms.heartbeats. The tracker is reset
// whenever this node's Raft state changes, because a new leader's heartbeats detect failures within
// seconds.
func (ms *Members) runHeartbeatObserver() {
	const bufferSize = 64 // if an observation is dropped, the next failed heartbeat repeats it
	observations := make(chan raft.Observation, bufferSize)
	observer := raft.NewObserver(observations, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.FailedHeartbeatObservation, raft.ResumedHeartbeatObservation, raft.RaftState:
			return true
		}
		return false
	})
	ms.node.raft().RegisterObserver(observer)
	defer ms.node.raft().DeregisterObserver(observer)
	for {
		select {
		case o := <-observations:
			ms.heartbeats.observe(o.Data, ms.node.Now())
		case <-ms.node.ctx.Done():
			return
		}
	}
}

func (h *heartbeatTracker) observe(event any, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch o := event.(type) {
	case raft.FailedHeartbeatObservation:
		if h.failingSinceByNode == nil {
			h.failingSinceByNode = make(map[string]time.Time)
		}
		if id := string(o.PeerID); h.failingSinceByNode[id].IsZero() {
			h.failingSinceByNode[id] = now
		}
	case raft.ResumedHeartbeatObservation:
		delete(h.failingSinceByNode, string(o.PeerID))
	case raft.RaftState:
		h.failingSinceByNode, h.newlyAddedNodes = nil, nil
	}
}

// unresponsiveTimeout is how long heartbeats must fail before a node is reported as unresponsive.
const unresponsiveTimeout = 5 * time.Second

// joinStartupTimeout is how long a node may take to start after it has used its join token.
const joinStartupTimeout = 2 * time.Minute

// unresponsiveNodeIssues returns an issue for each member that this leader cannot reach, except for
// those marked down. It returns nil on a follower.
func (ms *Members) unresponsiveNodeIssues() (list []Issue) {
	if !ms.node.isLeader() {
		return nil
	}
	st := ms.node.State()
	ms.heartbeats.mu.Lock()
	defer ms.heartbeats.mu.Unlock()
	for _, m := range ms.listOthers() {
		since, failing := ms.heartbeats.failingSinceByNode[m.ID]
		if _, down := st.Nodes().MarkedDown(m.ID); !failing || down || ms.node.Now().Sub(since) < unresponsiveTimeout || isJoiningMember(st, m) && ms.node.Now().Sub(since) < joinStartupTimeout {
			continue
		}
		text := fmt.Sprintf("%s is unreachable at %s", m.ID, m.Address)
		if isJoiningMember(st, m) || ms.heartbeats.newlyAddedNodes[m.ID] && !ms.node.knownPeers.contains(m.ID) {
			text = fmt.Sprintf("%s was added, but has not responded at %s yet. If it is a voter, its vote is missing until it does", m.ID, m.Address)
		}
		list = append(list, Issue{Kind: api.IssueNodeDown, Subject: m.ID, Since: since.Unix(), Message: text})
	}
	return list
}
