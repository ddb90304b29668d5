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
	buildsTree bool         // after a restore, a DNS tree is needed
	open       *openRestore // the restore that has begun and not ended; nil if there is none

	machine *state.Applier
	changes state.Delta // since begin, or since a restore
	// If replaced is true, a restore has replaced the machine since begin: restored is the
	// machine that it brought, tree its DNS tree. tree is nil if buildsTree is false. before has the events of the
	// machine that was replaced.
	replaced bool
	before   audit.Log
	restored state.State
	tree     *zone.Index
}

// begin starts a batch of entries on a machine.
func (a *applier) begin(m state.State) {
	a.machine, a.changes = m.NewApplier(), state.Delta{}
	a.replaced, a.restored, a.tree = false, state.State{}, nil
}

// end ends the batch, and returns the new machine.
func (a *applier) end() state.State {
	m, delta := a.machine.Finish()
	a.machine = nil
	a.changes.Merge(delta)
	return m
}

// here returns the machine as it is after the last entry. The batch goes on.
func (a *applier) here() state.State {
	m := a.end()
	a.machine = m.NewApplier()
	return m
}

// restoredTree returns the DNS tree of m, the machine after a restore and the entries behind
// it.
func (a *applier) restoredTree(m state.State) *zone.Index {
	if a.tree == nil {
		return m.BuildIndex()
	}
	e := a.tree.Edit()
	m.Publish(e, a.restored, a.changes)
	e.Commit()
	return a.tree
}

// giveUp drops the restore that has begun, if there is one.
func (a *applier) giveUp() {
	a.open.drop()
	a.open = nil
}

// take applies one entry. An error means that something is wrong with this node. If something
// is wrong with the entry, the response is a refusal, and the same on every node.
func (a *applier) take(l *raft.Log, e content) (response any, err error) {
	if a.open != nil && a.open.term != l.Term {
		a.giveUp()
	}
	results := a.machine.Apply(l.Index, e.commands)
	if e.step == nil {
		return applied{index: l.Index, results: results}, nil
	}
	why, err := a.takeStep(l, e.step)
	return stepAnswer{l.Index, why, a.open}, err
}

// content is what an entry of the log holds.
type content struct {
	commands []state.Entry
	step     *restoreStep // of a restore; nil: none
}

// decode reads an entry. An entry of the library itself has no content; it only moves the
// index.
func decode(l *raft.Log) (c content, err error) {
	switch {
	case l.Type != raft.LogCommand || len(l.Data) == 0:
		return c, nil
	case l.Data[0] == restoreEntry:
		c.step = new(restoreStep)
		*c.step, err = decodeStep(l.Data[1:])
	default:
		c.commands, err = state.DecodeBatch(l.Data)
	}
	if err != nil {
		return c, fmt.Errorf("reading entry %d, which stays in the log: %w", l.Index, err)
	}
	return c, nil
}
