package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"authd/cluster"
)

// A node that was removed from the cluster answers no DNS, because it gets no more changes. Its
// process goes on running, so that /ready can say why, until somebody stops it or adds the node
// again.

// removedPoll is how often a node checks whether it was removed.
const removedPoll = time.Second

// errReturned ends a process that closed its listeners: its supervisor starts another.
var errReturned = errors.New("this node is a member of the cluster again: start it again, and it answers")

// sayRemoved tells the log and /ready.
func (s *process) sayRemoved(why string) {
	s.removed.Store(&why)
	s.logger.Error("this node was removed from the cluster and does not answer DNS", "why", why)
}

// keepOut closes the DNS listeners once the node knows that it was removed, and ends the process
// when it is a member again.
func (s *process) keepOut(ctx context.Context) {
	tick := time.NewTicker(removedPoll)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-s.next.succeeded:
			return
		case <-ctx.Done():
			return
		}
		if s.removed.Load() != nil {
			if s.node.Leader() != "" {
				s.over <- errReturned
				return
			}
			continue
		}
		why := s.node.RemovalReason()
		if why == "" || s.next.released.Load() {
			continue
		}
		s.sayRemoved(why)
		s.node.Serving.SetListening(false)
		drain, cancel := context.WithTimeout(ctx, drainTime)
		if err := s.dns.Load().Close(drain); err != nil {
			s.logger.Warn("closing the DNS listeners", "error", err)
		}
		cancel()
	}
}

// askPeers asks how far the others are. A node that they have removed waits here, without
// answering, until it is one of them again.
func (s *process) askPeers(ctx context.Context) (uint64, error) {
	for {
		peers := s.node.QueryCatchUpIndex(ctx)
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		if peers != cluster.UnreachableIndex {
			s.removed.Store(nil)
			return peers, nil
		}
		if s.next.from != nil {
			return 0, errors.New("this node was removed from the cluster, and its predecessor knows more: stop it for good, or add it again")
		}
		if s.removed.Load() == nil {
			s.sayRemoved("the other nodes say so: add it again, or stop it for good")
		}
		for s.node.Leader() == "" {
			select {
			case <-time.After(removedPoll):
			case <-s.node.Fenced():
				return 0, cmp.Or(s.node.CheckRelease(), errors.New("this process was fenced off before it could answer: see its log"))
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}
	}
}
