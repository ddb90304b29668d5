package cluster

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"authd/cluster/auditlog"
	"authd/cluster/state/nodes"
)

const (
	// auditPause is how often the audit is written at most. What a kill takes away is written
	// after the next start: the machine remembers far more.
	auditWriteInterval = time.Second
	// readsPause is how often the end of the key reads is told to the cluster at most.
	accessLogHeadInterval = time.Minute
	// pruneEvery is how often old files are looked for.
	logPruneInterval = time.Hour
)

// journals keeps this node's files of changes and of key reads.
type auditLogs struct {
	audit *auditlog.EventWriter
	// auditProblem is why the audit is not written; nil: it is.
	auditProblem atomic.Pointer[string]
	keyAccess    *auditlog.KeyAccessLog

	self, dir    string
	retention    auditlog.Retention
	replica      replica
	nextChange   func() <-chan struct{} // closed by the next change of the data
	space        *diskMonitor
	headInterval time.Duration // how often the end of the key reads is told at most
	nodeCtx      context.Context
	now          func() time.Time
	logger       *slog.Logger
}

// keepAudit is the goroutine that writes the files. A disk that does not take
// them is a problem to be told, and no reason to stop answering.
func (a *auditLogs) runAuditWriter() {
	for {
		changed := a.nextChange()
		// The machine remembers what waits here while the disk is short.
		var err error
		if reason := a.space.problem(); reason != "" {
			err = errors.New(reason)
		} else {
			err = a.audit.WriteNew(a.replica.State())
		}
		if err == nil {
			a.auditProblem.Store(nil)
		} else if text := "audit files: " + err.Error(); a.auditProblem.Swap(&text) == nil {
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
	if err := errors.Join(a.audit.WriteNew(a.replica.State()), a.audit.Close()); err != nil {
		a.logger.Error("closing the audit files", "error", err)
	}
}

// auditProblems says why changes are not written.
func (a *auditLogs) auditProblems() []string {
	if p := a.auditProblem.Load(); p != nil {
		return []string{*p}
	}
	return nil
}

// keepFiles removes what is not to be kept any more.
func (a *auditLogs) runPruner() {
	if a.retention == (auditlog.Retention{}) {
		return
	}
	for {
		for _, dir := range []string{auditlog.EventLogName, auditlog.KeyAccessLogName} {
			removed, err := a.retention.Prune(a.dir, dir, a.now())
			if len(removed) > 0 {
				a.logger.Info("old files were removed, as the configuration has it", "directory", dir, "files", removed)
			}
			if err != nil {
				a.logger.Error("removing old files, trying again", "directory", dir, "error", err)
			}
		}
		select {
		case <-time.After(logPruneInterval):
		case <-a.nodeCtx.Done():
			return
		}
	}
}

// keepReads is the goroutine that tells the cluster where the journal ends when that
// changed, at most once a minute. After a minute's rest it tells at once, so that what a
// thief read cannot be cut off before anybody knows. Without a quorum it is told later.
func (a *auditLogs) runAccessLogReporter() {
	tick := time.NewTicker(a.headInterval)
	defer tick.Stop()
	appended := a.keyAccess.Appended() // nil for a minute after the cluster was told
	for {
		if err := a.keyAccess.Check(); err != nil {
			a.logger.Error("opening the journal of key reads", "error", err)
		}
		select {
		case <-tick.C:
			appended = a.keyAccess.Appended()
		case <-appended:
		case <-a.nodeCtx.Done():
			return
		}
		if a.proposeAccessLogHead() {
			appended = nil
			tick.Reset(a.headInterval)
		}
	}
}

// tellReads proposes where the journal ends, and says whether that was news.
func (a *auditLogs) proposeAccessLogHead() bool {
	seq, hash, repeats := a.keyAccess.Head()
	committed, _ := a.replica.State().Nodes().KeyAccessHead(a.self)
	if seq < committed.Seq || seq == committed.Seq && repeats <= committed.Repeats {
		return false
	}
	ctx, cancel := context.WithTimeout(a.nodeCtx, a.headInterval)
	defer cancel()
	c := nodes.RecordKeyAccessHead{Node: a.self, Seq: seq, Head: hash, Repeats: max(repeats, committed.Repeats)}
	results, _, err := a.replica.Propose(ctx, Actor{ID: "journal"}, c)
	switch {
	case err != nil:
		a.logger.Debug("telling the cluster where the journal of key reads ends", "error", err)
	case results[0].Rejection != nil:
		a.logger.Error("the cluster does not take the end of this node's journal of key reads", "reason", results[0].Rejection.Message)
	}
	return true
}
