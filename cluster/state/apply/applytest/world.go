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
	Apply func(w *Env, command any) (changed bool, r *apply.Rejection)
	// Sum changes with the subject's data; nil: they have none.
	Checksum    func() apply.Checksum
	Now         int64    // seconds since 1970
	EntryReason string   // the reason of commands
	Events      []string // types of events
}

// Start is a time at which a world can begin.
const StartTime = 1_790_000_000

// Time is At.
func (w *Env) Time() int64 { return w.Now }

// StorageVersion is the first one.
func (w *Env) StorageVersion() uint16 { return 1 }

// Reason is Why.
func (w *Env) Reason() string { return w.EntryReason }

// LastEvent counts Told.
func (w *Env) LastEventSeq() uint64 { return uint64(len(w.Events)) }

// Tell keeps the type of an event.
func (w *Env) Emit(kind, _ string, _ *apply.EventData) { w.Events = append(w.Events, kind) }

// Must applies a command that must not be refused, and says whether it changed anything.
func (w *Env) MustApply(command any) (changed bool) {
	w.T.Helper()
	changed, r := w.Apply(w, command)
	if r != nil {
		w.T.Fatalf("%T: %s: %v", command, r.Field, r)
	}
	return changed
}

// Refuse applies a command that must be refused for a field, say certain things, and leave no trace.
func (w *Env) MustReject(command any, kind apply.RejectionKind, field string, texts ...string) *apply.Rejection {
	w.T.Helper()
	sum := func() apply.Checksum { return 0 }
	if w.Checksum != nil {
		sum = w.Checksum
	}
	events, before := len(w.Events), sum()
	changed, r := w.Apply(w, command)
	if r == nil || r.Kind != kind || r.Field != field {
		w.T.Fatalf("%+v: %+v, want kind %d and field %s", command, r, kind, field)
	}
	for _, text := range texts {
		if !strings.Contains(r.Message, text) {
			w.T.Errorf("%q does not say %q", r.Message, text)
		}
	}
	if changed || len(w.Events) != events || sum() != before {
		w.T.Errorf("%+v was refused, and left a trace", command)
	}
	return r
}
