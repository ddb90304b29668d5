package cluster

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// silence is what a leader knows of the nodes that its heartbeats do not reach.
type heartbeatTracker struct {
	mu           sync.Mutex
	failingSince map[string]time.Time // of the last contact, by node
	added        map[string]bool      // nodes that this leader added: they may not have been started yet
}

// add notes a new node, so that its silence does not count as a failure. It also forgets the
// silence of a removed node with the same name, because the library would never report the end
// of that.
func (h *heartbeatTracker) markAdded(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.failingSince, id)
	if h.added == nil {
		h.added = make(map[string]bool)
	}
	h.added[id] = true
}

// watchSilence keeps the silence of members. It starts empty with each leader, whose heartbeats find
// out within seconds.
func (ms *Members) runHeartbeatObserver() {
	const bufferSize = 64 // if it is full, news are lost, but the next failed heartbeat repeats them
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
			ms.heartbeats.observe(o.Data, ms.now())
		case <-ms.nodeCtx.Done():
			return
		}
	}
}

func (h *heartbeatTracker) observe(event any, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch o := event.(type) {
	case raft.FailedHeartbeatObservation:
		if h.failingSince == nil {
			h.failingSince = make(map[string]time.Time)
		}
		if id := string(o.PeerID); h.failingSince[id].IsZero() {
			h.failingSince[id] = now
		}
	case raft.ResumedHeartbeatObservation:
		delete(h.failingSince, string(o.PeerID))
	case raft.RaftState:
		h.failingSince, h.added = nil, nil
	}
}

// silentFor is how long heartbeats must have failed before a node counts as away.
const unresponsiveTimeout = 5 * time.Second

// startTime is how long a node may take to be started after it has joined.
const joinStartupTimeout = 2 * time.Minute

// silentNodes are those that this leader does not reach. Nodes that an operator stated to be off are left out.
func (ms *Members) unresponsiveNodeIssues() (list []Issue) {
	if !ms.node.isLeader() {
		return nil
	}
	st := ms.replica.State()
	ms.heartbeats.mu.Lock()
	defer ms.heartbeats.mu.Unlock()
	for _, m := range ms.listOthers() {
		since, failing := ms.heartbeats.failingSince[m.ID]
		if _, down := st.Nodes().MarkedDown(m.ID); !failing || down || ms.now().Sub(since) < unresponsiveTimeout || isJoiningMember(st, m) && ms.now().Sub(since) < joinStartupTimeout {
			continue
		}
		text := fmt.Sprintf("%s does not answer at %s", m.ID, m.Address)
		if isJoiningMember(st, m) || ms.heartbeats.added[m.ID] && !ms.knownPeers.contains(m.ID) {
			text = fmt.Sprintf("%s was added, and has not answered at %s yet. If it votes, its vote is missing until then", m.ID, m.Address)
		}
		list = append(list, Issue{Code: "node_silent", Subject: m.ID, Since: since.Unix(), Message: text})
	}
	return list
}
