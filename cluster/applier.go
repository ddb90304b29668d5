package cluster

import (
	"fmt"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
	"authd/cluster/state/audit"
	"authd/zone"
)

// applier applies the log to a machine, entry by entry. The start from disk, Raft, and a
// recovery all use it, so they get the same result from the same log.
type applier struct {
	buildZoneIndex bool            // after a restore, a DNS tree is needed
	pending        *pendingRestore // the restore that has begun and not ended; nil if there is none

	batch   *state.Applier
	changes state.Delta // since begin, or since a restore
	// If replaced is true, a restore has replaced the machine since begin: restored is the
	// machine that it brought, tree its DNS tree. tree is nil if buildsTree is false. before has the events of the
	// machine that was replaced.
	didRestore         bool
	auditBeforeRestore audit.Log
	restoredState      state.State
	zoneIndex          *zone.Index
}

// begin starts a batch of entries on a machine.
func (a *applier) beginBatch(st state.State) {
	a.batch, a.changes = st.NewApplier(), state.Delta{}
	a.didRestore, a.restoredState, a.zoneIndex = false, state.State{}, nil
}

// end ends the batch, and returns the new machine.
func (a *applier) endBatch() state.State {
	st, delta := a.batch.Finish()
	a.batch = nil
	a.changes.Merge(delta)
	return st
}

// here returns the machine as it is after the last entry. The batch goes on.
func (a *applier) currentState() state.State {
	st := a.endBatch()
	a.batch = st.NewApplier()
	return st
}

// restoredTree returns the DNS tree of m, the machine after a restore and the entries behind
// it.
func (a *applier) zoneIndexAfterRestore(st state.State) *zone.Index {
	if a.zoneIndex == nil {
		return st.BuildIndex()
	}
	e := a.zoneIndex.Edit()
	st.Publish(e, a.restoredState, a.changes)
	e.Commit()
	return a.zoneIndex
}

// giveUp drops the restore that has begun, if there is one.
func (a *applier) abortRestore() {
	a.pending.abort()
	a.pending = nil
}

// take applies one entry. An error means that something is wrong with this node. If something
// is wrong with the entry, the response is a refusal, and the same on every node.
func (a *applier) applyEntry(l *raft.Log, e entryContent) (response any, err error) {
	if a.pending != nil && a.pending.term != l.Term {
		a.abortRestore()
	}
	results := a.batch.Apply(l.Index, e.commands)
	if e.step == nil {
		return applyResult{index: l.Index, results: results}, nil
	}
	rejection, err := a.applyRestoreStep(l, e.step)
	return restoreStepResult{l.Index, rejection, a.pending}, err
}

// content is what an entry of the log holds.
type entryContent struct {
	commands []state.Entry
	step     *restoreStep // of a restore; nil: none
}

// decode reads an entry. An entry of the library itself has no content; it only moves the
// index.
func decodeEntry(l *raft.Log) (c entryContent, err error) {
	switch {
	case l.Type != raft.LogCommand || len(l.Data) == 0:
		return c, nil
	case l.Data[0] == restoreEntryTag:
		c.step = new(restoreStep)
		*c.step, err = decodeRestoreStep(l.Data[1:])
	default:
		c.commands, err = state.DecodeBatch(l.Data)
	}
	if err != nil {
		return c, fmt.Errorf("reading entry %d, which stays in the log: %w", l.Index, err)
	}
	return c, nil
}
