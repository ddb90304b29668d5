package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"authd/cluster/auditlog"
	"authd/cluster/state/nodes"
)

const (
	// auditWriteInterval is the shortest interval between writes of the audit log. Events that are
	// not written before a crash are written after the restart, because the state retains them for
	// much longer.
	auditWriteInterval = time.Second
	// accessLogHeadInterval is the shortest interval between proposals of the key access log's
	// head.
	accessLogHeadInterval = time.Minute
	// auditPruneInterval is how often expired audit files are removed.
	auditPruneInterval = time.Hour
)

// auditLogs maintains this node's audit log and key access log.
type auditLogs struct {
	eventWriter  *auditlog.EventWriter
	auditErr     atomic.Pointer[error] // why the last write of the audit log failed, or nil
	keyAccessLog *auditlog.KeyAccessLog

	nodeID, dir          string
	retention            auditlog.Retention
	replica              stateAccess
	nextStateChange      func() <-chan struct{} // returns a channel that the next change of the state closes
	diskMonitor          *diskMonitor
	headProposalInterval time.Duration // shortest interval between proposals of the key access log's head
	nodeCtx              context.Context
	now                  func() time.Time
	logger               *slog.Logger
}

// runAuditWriter copies new events from the state to the audit log until the node closes. A write
// error is reported as an issue and does not stop the node.
func (a *auditLogs) runAuditWriter() {
	for {
		changed := a.nextStateChange()
		// While disk space is low, the events wait in the state.
		err := a.diskMonitor.checkReserve()
		if err == nil {
			err = a.eventWriter.WriteNewEvents(a.replica.State())
		}
		if err == nil {
			a.auditErr.Store(nil)
		} else if a.auditErr.Swap(&err) == nil {
			a.logger.Error("writing the audit files, trying again", "error", err)
		}
		throttle := time.NewTimer(auditWriteInterval)
		if err == nil {
			select {
			case <-changed:
			case <-a.nodeCtx.Done():
			}
		}
		select {
		case <-throttle.C:
			continue
		case <-a.nodeCtx.Done():
		}
		throttle.Stop()
		break
	}
	if err := errors.Join(a.eventWriter.WriteNewEvents(a.replica.State()), a.eventWriter.Close()); err != nil {
		a.logger.Error("closing the audit files", "error", err)
	}
}

// writeErr returns the reason why the audit log cannot be written, or nil if it can.
func (a *auditLogs) writeErr() error {
	if err := a.auditErr.Load(); err != nil {
		return fmt.Errorf("cannot write the audit log files: %w", *err)
	}
	return nil
}

// runPruner periodically removes the audit and key access files that are past their retention.
func (a *auditLogs) runPruner() {
	if a.retention == (auditlog.Retention{}) {
		return
	}
	for {
		for _, dir := range []string{auditlog.EventLogName, auditlog.KeyAccessLogName} {
			removed, err := a.retention.Prune(a.dir, dir, a.now())
			if len(removed) > 0 {
				a.logger.Info("removed old files according to the retention settings", "directory", dir, "files", removed)
			}
			if err != nil {
				a.logger.Error("removing old files, trying again", "directory", dir, "error", err)
			}
		}
		select {
		case <-time.After(auditPruneInterval):
		case <-a.nodeCtx.Done():
			return
		}
	}
}

// runAccessLogHeadProposer commits the head of the key access log to the cluster when it changes,
// at most once per headProposalInterval. The first access after an idle interval is proposed
// immediately, so that an attacker cannot truncate the log unnoticed. Without a quorum, the
// proposal is retried later.
func (a *auditLogs) runAccessLogHeadProposer() {
	tick := time.NewTicker(a.headProposalInterval)
	defer tick.Stop()
	appended := a.keyAccessLog.Appended() // nil for one interval after a proposal
	for {
		if err := a.keyAccessLog.CheckAgainstCommittedHead(); err != nil {
			a.logger.Error("opening the key access log", "error", err)
		}
		select {
		case <-tick.C:
			appended = a.keyAccessLog.Appended()
		case <-appended:
		case <-a.nodeCtx.Done():
			return
		}
		if a.proposeAccessLogHead() {
			appended = nil
			tick.Reset(a.headProposalInterval)
		}
	}
}

// proposeAccessLogHead proposes the head of the key access log if it is ahead of the committed one,
// and reports whether it made a proposal.
func (a *auditLogs) proposeAccessLogHead() bool {
	seq, hash, repeats := a.keyAccessLog.Head()
	committed, _ := a.replica.State().Nodes().KeyAccessHead(a.nodeID)
	if seq < committed.Seq || seq == committed.Seq && repeats <= committed.RepeatedFetches {
		return false
	}
	ctx, cancel := context.WithTimeout(a.nodeCtx, a.headProposalInterval)
	defer cancel()
	c := nodes.RecordKeyAccessHead{Node: a.nodeID, Seq: seq, HeadHash: hash, RepeatedFetches: max(repeats, committed.RepeatedFetches)}
	results, _, err := a.replica.Propose(ctx, Actor{ID: "audit-log"}, c)
	switch {
	case err != nil:
		a.logger.Debug("proposing the head of the key access log", "error", err)
	case results[0].Rejection != nil:
		a.logger.Error("the cluster rejected the head of this node's key access log", "reason", results[0].Rejection.Message)
	}
	return true
}
