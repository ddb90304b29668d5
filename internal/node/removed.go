package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"authd/cluster"
)

// A node that was removed from the cluster stops answering DNS, because it no longer receives
// changes. Its process keeps running, so that /ready can report the reason, until an operator stops
// it or replaces the node.

// nodeRemovalPollInterval is how often a node checks whether it was removed.
const nodeRemovalPollInterval = time.Second

// errStillMember ends a process that closed its DNS listeners, so that its supervisor starts a new
// one.
var errStillMember = errors.New("this node is a member of the cluster again: restart it to resume serving DNS")

// markRemoved logs that the node was removed, and makes /ready report reason.
func (p *process) markRemoved(reason string) {
	p.removalReason.Store(&reason)
	p.logger.Error("this node was removed from the cluster and does not serve DNS", "reason", reason)
}

// watchRemoval closes the DNS listeners once the node learns that it was removed, and ends the
// process if a leader contacts it after all.
func (p *process) watchRemoval(ctx context.Context) {
	for sleep(ctx, nodeRemovalPollInterval) {
		if p.removalReason.Load() != nil {
			if p.node.Leader() != "" {
				p.exitErr <- errStillMember
				return
			}
			continue
		}
		err := p.node.CheckMembership()
		if err == nil {
			continue
		}
		p.markRemoved(err.Error())
		p.node.ServingNodes.SetListening(false)
		drainCtx, cancel := context.WithTimeout(ctx, drainTimeout)
		if err := p.dns.Load().Close(drainCtx); err != nil {
			p.logger.Warn("cannot close the DNS listeners", "error", err)
		}
		cancel()
	}
}

// queryCatchUpIndex returns the index that this node must apply to catch up with its peers. If they
// have removed the node, it blocks until a leader contacts it after all.
func (p *process) queryCatchUpIndex(ctx context.Context) (uint64, error) {
	for {
		index := p.node.QueryCatchUpIndex(ctx)
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		if index != cluster.NeverReachedIndex {
			p.removalReason.Store(nil)
			return index, nil
		}
		if p.removalReason.Load() == nil {
			p.markRemoved("the other nodes no longer list it as a member: " +
				"stop it, or replace it with: authd join --replace")
		}
		for p.node.Leader() == "" {
			select {
			case <-time.After(nodeRemovalPollInterval):
			case <-p.node.Fenced():
				return 0, cmp.Or(p.node.CheckReleaseCompatible(),
					errors.New("this process was fenced (stopped applying changes) before it could serve DNS: "+
						"see the node's log"))
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}
	}
}
