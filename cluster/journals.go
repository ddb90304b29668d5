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
	auditPause = time.Second
	// readsPause is how often the end of the key reads is told to the cluster at most.
	readsPause = time.Minute
	// pruneEvery is how often old files are looked for.
	pruneEvery = time.Hour
)

// journals keeps this node's files of changes and of key reads.
type journals struct {
	audit *auditlog.EventWriter
	// auditProblem is why the audit is not written; nil: it is.
	auditProblem atomic.Pointer[string]
	reads        *auditlog.KeyAccessLog

	self, dir string
	retention auditlog.Retention
	data      replica
	next      func() <-chan struct{} // closed by the next change of the data
	space     *space
	every     time.Duration // how often the end of the key reads is told at most
	life      context.Context
	now       func() time.Time
	logger    *slog.Logger
}

// keepAudit is the goroutine that writes the files. A disk that does not take
// them is a problem to be told, and no reason to stop answering.
func (j *journals) keepAudit() {
	for {
		changed := j.next()
		// The machine remembers what waits here while the disk is short.
		var err error
		if why := j.space.problem(); why != "" {
			err = errors.New(why)
		} else {
			err = j.audit.WriteNew(j.data.State())
		}
		if err == nil {
			j.auditProblem.Store(nil)
		} else if text := "audit files: " + err.Error(); j.auditProblem.Swap(&text) == nil {
			j.logger.Error("writing the audit files, trying again", "error", err)
		}
		pause := time.NewTimer(auditPause)
		if err == nil {
			select {
			case <-changed:
			case <-j.life.Done():
			}
		}
		select {
		case <-pause.C:
			continue
		case <-j.life.Done():
		}
		pause.Stop()
		break
	}
	if err := errors.Join(j.audit.WriteNew(j.data.State()), j.audit.Close()); err != nil {
		j.logger.Error("closing the audit files", "error", err)
	}
}

// auditProblems says why changes are not written.
func (j *journals) auditProblems() []string {
	if p := j.auditProblem.Load(); p != nil {
		return []string{*p}
	}
	return nil
}

// keepFiles removes what is not to be kept any more.
func (j *journals) keepFiles() {
	if j.retention == (auditlog.Retention{}) {
		return
	}
	for {
		for _, dir := range []string{auditlog.EventLogName, auditlog.KeyAccessLogName} {
			gone, err := j.retention.Prune(j.dir, dir, j.now())
			if len(gone) > 0 {
				j.logger.Info("old files were removed, as the configuration has it", "directory", dir, "files", gone)
			}
			if err != nil {
				j.logger.Error("removing old files, trying again", "directory", dir, "error", err)
			}
		}
		select {
		case <-time.After(pruneEvery):
		case <-j.life.Done():
			return
		}
	}
}

// keepReads is the goroutine that tells the cluster where the journal ends when that
// changed, at most once a minute. After a minute's rest it tells at once, so that what a
// thief read cannot be cut off before anybody knows. Without a quorum it is told later.
func (j *journals) keepReads() {
	tick := time.NewTicker(j.every)
	defer tick.Stop()
	grew := j.reads.Appended() // nil for a minute after the cluster was told
	for {
		if err := j.reads.Check(); err != nil {
			j.logger.Error("opening the journal of key reads", "error", err)
		}
		select {
		case <-tick.C:
			grew = j.reads.Appended()
		case <-grew:
		case <-j.life.Done():
			return
		}
		if j.tellReads() {
			grew = nil
			tick.Reset(j.every)
		}
	}
}

// tellReads proposes where the journal ends, and says whether that was news.
func (j *journals) tellReads() bool {
	seq, hash, repeats := j.reads.Head()
	had, _ := j.data.State().Nodes().KeyAccessHead(j.self)
	if seq < had.Seq || seq == had.Seq && repeats <= had.Repeats {
		return false
	}
	ctx, cancel := context.WithTimeout(j.life, j.every)
	defer cancel()
	c := nodes.RecordKeyAccessHead{Node: j.self, Seq: seq, Head: hash, Repeats: max(repeats, had.Repeats)}
	results, _, err := j.data.Propose(ctx, Actor{ID: "journal"}, c)
	switch {
	case err != nil:
		j.logger.Debug("telling the cluster where the journal of key reads ends", "error", err)
	case results[0].Rejection != nil:
		j.logger.Error("the cluster does not take the end of this node's journal of key reads", "reason", results[0].Rejection.Message)
	}
	return true
}
