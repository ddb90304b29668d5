package cluster

import (
	"context"
	"errors"
	"fmt"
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
	node        *Node
	eventWriter *auditlog.EventWriter
	auditErr    atomic.Pointer[error] // why the last write of the audit log failed, or nil
}

// runAuditWriter copies new events from the state to the audit log until the node closes. A write
// error is reported as an issue and does not stop the node.
func (a *auditLogs) runAuditWriter() {
	for {
		changed := a.node.StateChanged()
		// While disk space is low, the events wait in the state.
		err := a.node.diskMonitor.checkReserve()
		if err == nil {
			err = a.eventWriter.WriteNewEvents(a.node.State())
		}
		if err == nil {
			a.auditErr.Store(nil)
		} else if a.auditErr.Swap(&err) == nil {
			a.node.logger.Error("writing the audit files, trying again", "error", err)
		}
		throttle := time.NewTimer(auditWriteInterval)
		if err == nil {
			select {
			case <-changed:
			case <-a.node.ctx.Done():
			}
		}
		select {
		case <-throttle.C:
			continue
		case <-a.node.ctx.Done():
		}
		throttle.Stop()
		break
	}
	if err := errors.Join(a.eventWriter.WriteNewEvents(a.node.State()), a.eventWriter.Close()); err != nil {
		a.node.logger.Error("closing the audit files", "error", err)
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
	if a.node.config.AuditRetention == (auditlog.Retention{}) {
		return
	}
	for {
		if a.node.config.AuditRetention.MaxAge > 0 {
			now := a.node.Now()
			if err := errors.Join(a.eventWriter.RotateIfOld(now), a.node.KeyAccessLog.RotateIfOld(now)); err != nil {
				a.node.logger.Error("starting new audit files, trying again", "error", err)
			}
		}
		for _, dir := range []string{auditlog.EventLogName, auditlog.KeyAccessLogName} {
			removed, err := a.node.config.AuditRetention.Prune(a.node.config.DataDir, dir, a.node.Now())
			if len(removed) > 0 {
				a.node.logger.Info("removed old files according to the retention settings",
					"directory", dir, "files", removed)
			}
			if err != nil {
				a.node.logger.Error("removing old files, trying again", "directory", dir, "error", err)
			}
		}
		select {
		case <-time.After(auditPruneInterval):
		case <-a.node.ctx.Done():
			return
		}
	}
}

// runAccessLogHeadProposer commits the head of the key access log to the cluster when it changes,
// at most once per accessLogHeadInterval. The first access after an idle interval is proposed
// immediately, so that an attacker cannot truncate the log unnoticed. Without a quorum, the
// proposal is retried later.
func (a *auditLogs) runAccessLogHeadProposer() {
	tick := time.NewTicker(a.node.tuning.accessLogHeadInterval)
	defer tick.Stop()
	appended := a.node.KeyAccessLog.Appended() // nil for one interval after a proposal
	for {
		if err := a.node.KeyAccessLog.CheckAgainstCommittedHead(); err != nil {
			a.node.logger.Error("opening the key access log", "error", err)
		}
		select {
		case <-tick.C:
			appended = a.node.KeyAccessLog.Appended()
		case <-appended:
		case <-a.node.ctx.Done():
			return
		}
		if a.proposeAccessLogHead() {
			appended = nil
			tick.Reset(a.node.tuning.accessLogHeadInterval)
		}
	}
}

// proposeAccessLogHead proposes the head of the key access log if it is ahead of the committed one,
// and reports whether it made a proposal.
func (a *auditLogs) proposeAccessLogHead() bool {
	seq, hash, repeats := a.node.KeyAccessLog.Head()
	committed, _ := a.node.State().Nodes().KeyAccessHead(a.node.config.ID)
	if seq < committed.Seq || seq == committed.Seq && repeats <= committed.RepeatedFetches {
		return false
	}
	ctx, cancel := context.WithTimeout(a.node.ctx, a.node.tuning.accessLogHeadInterval)
	defer cancel()
	c := nodes.RecordKeyAccessHead{
		Node:            a.node.config.ID,
		Seq:             seq,
		HeadHash:        hash,
		RepeatedFetches: max(repeats, committed.RepeatedFetches),
	}
	results, _, err := a.node.Propose(ctx, Actor{ID: "audit-log"}, c)
	switch {
	case err != nil:
		a.node.logger.Debug("proposing the head of the key access log", "error", err)
	case results[0].Rejection != nil:
		a.node.logger.Error("the cluster rejected the head of this node's key access log",
			"reason", results[0].Rejection.Message)
	}
	return true
}
