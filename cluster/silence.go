package cluster

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// silence is what a leader knows of the nodes that its heartbeats do not reach.
type silence struct {
	mu    sync.Mutex
	since map[string]time.Time // of the last contact, by node
	added map[string]bool      // nodes that this leader added: they may not have been started yet
}

// add notes a new node, so that its silence does not count as a failure. It also forgets the
// silence of a removed node with the same name, because the library would never report the end
// of that.
func (s *silence) add(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.since, id)
	if s.added == nil {
		s.added = make(map[string]bool)
	}
	s.added[id] = true
}

// watchSilence keeps the silence of members. It starts empty with each leader, whose heartbeats find
// out within seconds.
func (ms *Members) watchSilence() {
	const room = 64 // if it is full, news are lost, but the next failed heartbeat repeats them
	news := make(chan raft.Observation, room)
	observer := raft.NewObserver(news, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.FailedHeartbeatObservation, raft.ResumedHeartbeatObservation, raft.RaftState:
			return true
		}
		return false
	})
	ms.leadership.raft().RegisterObserver(observer)
	defer ms.leadership.raft().DeregisterObserver(observer)
	for {
		select {
		case o := <-news:
			ms.silent.observe(o.Data, ms.now())
		case <-ms.life.Done():
			return
		}
	}
}

func (s *silence) observe(what any, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch o := what.(type) {
	case raft.FailedHeartbeatObservation:
		if s.since == nil {
			s.since = make(map[string]time.Time)
		}
		if id := string(o.PeerID); s.since[id].IsZero() {
			s.since[id] = now
		}
	case raft.ResumedHeartbeatObservation:
		delete(s.since, string(o.PeerID))
	case raft.RaftState:
		s.since, s.added = nil, nil
	}
}

// silentFor is how long heartbeats must have failed before a node counts as away.
const silentFor = 5 * time.Second

// startTime is how long a node may take to be started after it has joined.
const startTime = 2 * time.Minute

// silentNodes are those that this leader does not reach. Nodes that an operator stated to be off are left out.
func (ms *Members) silentNodes() (list []Issue) {
	if !ms.leadership.leads() {
		return nil
	}
	m := ms.data.State()
	ms.silent.mu.Lock()
	defer ms.silent.mu.Unlock()
	for _, o := range ms.others() {
		since, silent := ms.silent.since[o.ID]
		if _, off := m.Nodes().MarkedDown(o.ID); !silent || off || ms.now().Sub(since) < silentFor || joins(m, o) && ms.now().Sub(since) < startTime {
			continue
		}
		text := fmt.Sprintf("%s does not answer at %s", o.ID, o.Address)
		if joins(m, o) || ms.silent.added[o.ID] && !ms.met.has(o.ID) {
			text = fmt.Sprintf("%s was added, and has not answered at %s yet. If it votes, its vote is missing until then", o.ID, o.Address)
		}
		list = append(list, Issue{Code: "node_silent", Subject: o.ID, Since: since.Unix(), Message: text})
	}
	return list
}
