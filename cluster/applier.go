package cluster

import (
	"fmt"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
	"authd/cluster/state/audit"
	"authd/zone"
)

// An applier applies log entries to a state. Startup, the FSM and recovery all use it, so they get
// the same result from the same log.
type applier struct {
	restoreBuildsZoneIndex bool            // whether a restore must also build a zone index
	pendingRestore         *pendingRestore // the restore in progress, or nil

	batch   *state.Applier
	changes state.AnswersDelta // since beginBatch or since the last restore
	// didRestore is set if a restore has replaced the state since beginBatch. In that case
	// auditBeforeRestore holds the events of the old state, restoredState is the state from the
	// backup, and restoredZoneIndex is its zone index, or nil if restoreBuildsZoneIndex is false.
	didRestore         bool
	auditBeforeRestore audit.Log
	restoredState      state.State
	restoredZoneIndex  *zone.Index
}

// beginBatch starts applying a batch of entries to st.
func (a *applier) beginBatch(st state.State) {
	a.batch = st.NewApplier()
	a.changes = state.AnswersDelta{}
	a.didRestore = false
	a.restoredState = state.State{}
	a.restoredZoneIndex = nil
}

// endBatch ends the batch and returns the resulting state.
func (a *applier) endBatch() state.State {
	st, delta := a.batch.Finish()
	a.batch = nil
	a.changes.Merge(delta)
	return st
}

// currentState returns the state after the last applied entry without ending the batch.
func (a *applier) currentState() state.State {
	st := a.endBatch()
	a.batch = st.NewApplier()
	return st
}

// zoneIndexAfterRestore returns the zone index of st, which is the restored state with any later
// entries applied.
func (a *applier) zoneIndexAfterRestore(st state.State) *zone.Index {
	if a.restoredZoneIndex == nil {
		return st.BuildDNSIndex()
	}
	e := a.restoredZoneIndex.Edit()
	st.PublishChangesToIndex(e, a.restoredState, a.changes)
	e.Commit()
	return a.restoredZoneIndex
}

// abortRestore discards the restore in progress, if any.
func (a *applier) abortRestore() {
	a.pendingRestore.abort()
	a.pendingRestore = nil
}

// applyEntry applies one log entry. An error means that this node is faulty. An invalid entry
// instead yields a rejection in the response, which is the same on every node.
func (a *applier) applyEntry(l *raft.Log, e entryContent) (response any, err error) {
	if a.pendingRestore != nil && a.pendingRestore.term != l.Term {
		a.abortRestore()
	}
	a.recordHistory(l)
	results := a.batch.Apply(l.Index, e.commands)
	if e.restoreStep == nil {
		return applyResult{index: l.Index, results: results}, nil
	}
	rejection, err := a.applyRestoreStep(l, e.restoreStep)
	return restoreStepResult{l.Index, rejection, a.pendingRestore}, err
}

// recordHistory records the facts about l by which nodes compare their histories.
func (a *applier) recordHistory(l *raft.Log) {
	a.batch.RecordEntry(l.Index, l.Term, logEntryID(l))
	switch {
	case isOriginEntry(l):
		a.batch.RecordOrigin(state.Origin(l.Data[1:]))
	case l.Type == raft.LogConfiguration:
		for _, s := range raft.DecodeConfiguration(l.Data).Servers {
			a.batch.RecordMember(string(s.ID))
		}
	}
}

// An entryContent is the decoded payload of a log entry.
type entryContent struct {
	commands    []state.Entry
	restoreStep *restoreStep // nil unless the entry is part of a restore
}

// decodeEntry decodes the payload of a log entry. Raft's own entries have no payload and only
// advance the index.
func decodeEntry(l *raft.Log) (c entryContent, err error) {
	switch {
	case l.Type != raft.LogCommand || len(l.Data) == 0 || isOriginEntry(l):
		return c, nil
	case l.Data[0] == restoreEntryTag:
		c.restoreStep = new(restoreStep)
		*c.restoreStep, err = decodeRestoreStep(l.Data[1:])
	default:
		c.commands, err = state.DecodeBatch(l.Data)
	}
	if err != nil {
		return c, fmt.Errorf("decoding log entry %d (left in place): %w", l.Index, err)
	}
	return c, nil
}
