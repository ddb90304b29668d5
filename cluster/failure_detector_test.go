package cluster

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// sendTimeoutNow makes one node ask another to start an election.
func sendTimeoutNow(from, to *Node) error {
	req := &raft.TimeoutNowRequest{
		RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax,
			ID:              []byte(from.config.ID),
			Addr:            []byte(from.raftTransport.LocalAddr()),
		},
	}
	return from.raftTransport.TimeoutNow(raft.ServerID(to.config.ID),
		to.raftTransport.LocalAddr(), req, new(raft.TimeoutNowResponse))
}

func TestFollowerCannotDeposeLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		addTenant(t, leader, "before")
		c.settle()
		term := leader.raft().CurrentTerm()
		for _, from := range c.nodes {
			for _, to := range c.nodes {
				if from == leader || from == to {
					continue
				}
				err := sendTimeoutNow(from, to)
				if err == nil || !strings.Contains(err.Error(), "the leader is "+leader.config.ID) {
					t.Errorf("TimeoutNow from %s to %s = %v, want an error that names the leader",
						from.config.ID, to.config.ID, err)
				}
			}
		}
		if !leader.isLeader() || leader.raft().CurrentTerm() != term {
			t.Errorf("%s lost leadership, want it to keep its term", leader.config.ID)
		}
	})
}

// Without a tie break, each candidate would grant the other's pre-vote and then vote for itself.
func TestPreVoteTieBreak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		newCandidate := func(id string, term, index uint64) (*failureDetector, *raft.RequestPreVoteRequest) {
			req := &raft.RequestPreVoteRequest{
				RPCHeader:    raft.RPCHeader{ID: []byte(id)},
				LastLogTerm:  term,
				LastLogIndex: index,
			}
			d := &failureDetector{node: &Node{tuning: defaultTuning()}}
			if !d.allowPreVote(req) {
				t.Fatal("allowPreVote() = false without another candidate, want true")
			}
			return d, req
		}
		for name, tc := range map[string]struct{ term, index uint64 }{
			"of equal length":   {3, 100},
			"longer":            {3, 101},
			"with a later term": {4, 90},
		} {
			a, qa := newCandidate("node-2", tc.term, tc.index)
			b, qb := newCandidate("node-1", 3, 100)
			if !a.outranksCandidate(qb) || b.outranksCandidate(qa) {
				t.Errorf("log %s: outranksCandidate() = %t for node-2 and %t for node-1, want true and false",
					name, a.outranksCandidate(qb), b.outranksCandidate(qa))
			}
		}
		a, _ := newCandidate("node-2", 3, 100)
		a.lastPreVoteAt = time.Time{}
		if _, req := newCandidate("node-1", 3, 100); a.outranksCandidate(req) {
			t.Error("outranksCandidate() = true with an expired pre-vote, want false")
		}
		a.deferCandidacyUntil = time.Now().Add(time.Minute)
		if a.allowPreVote(&raft.RequestPreVoteRequest{}) {
			t.Error("allowPreVote() = true while deferring to another candidate, want false")
		}
	})
}
