// Package applytest applies commands of one subject in tests, without a machine.
package applytest

import (
	"strings"
	"testing"

	"authd/cluster/state/apply"
)

// World is the apply.Writer of a subject's rules.
type Env struct {
	T testing.TB
	// Apply calls the subject's rule for a command.
	Apply func(e *Env, command any) (changed bool, r *apply.Rejection)
	// Sum changes with the subject's data; nil: they have none.
	Checksum    func() apply.Checksum
	Now         int64    // seconds since 1970
	EntryReason string   // the reason of commands
	Events      []string // types of events
}

// Start is a time at which a world can begin.
const StartTime = 1_790_000_000

// Time is At.
func (e *Env) Time() int64 { return e.Now }

// StorageVersion is the first one.
func (e *Env) StorageVersion() uint16 { return 1 }

// Reason is Why.
func (e *Env) Reason() string { return e.EntryReason }

// LastEvent counts Told.
func (e *Env) LastEventSeq() uint64 { return uint64(len(e.Events)) }

// Tell keeps the type of an event.
func (e *Env) Emit(eventType, _ string, _ *apply.EventData) { e.Events = append(e.Events, eventType) }

// Must applies a command that must not be refused, and says whether it changed anything.
func (e *Env) MustApply(command any) (changed bool) {
	e.T.Helper()
	changed, r := e.Apply(e, command)
	if r != nil {
		e.T.Fatalf("%T: %s: %v", command, r.Field, r)
	}
	return changed
}

// Refuse applies a command that must be refused for a field, say certain things, and leave no trace.
func (e *Env) MustReject(command any, kind apply.RejectionKind, field string, fragments ...string) *apply.Rejection {
	e.T.Helper()
	checksum := func() apply.Checksum { return 0 }
	if e.Checksum != nil {
		checksum = e.Checksum
	}
	numEvents, before := len(e.Events), checksum()
	changed, r := e.Apply(e, command)
	if r == nil || r.Kind != kind || r.Field != field {
		e.T.Fatalf("%+v: %+v, want kind %d and field %s", command, r, kind, field)
	}
	for _, fragment := range fragments {
		if !strings.Contains(r.Message, fragment) {
			e.T.Errorf("%q does not say %q", r.Message, fragment)
		}
	}
	if changed || len(e.Events) != numEvents || checksum() != before {
		e.T.Errorf("%+v was refused, and left a trace", command)
	}
	return r
}
