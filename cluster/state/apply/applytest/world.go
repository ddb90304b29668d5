// Package applytest applies commands of one subject in tests, without a machine.
package applytest

import (
	"strings"
	"testing"

	"authd/cluster/state/apply"
)

// World is the apply.Writer of a subject's rules.
type World struct {
	T testing.TB
	// Apply calls the subject's rule for a command.
	Apply func(w *World, command any) (changed bool, r *apply.Refusal)
	// Sum changes with the subject's data; nil: they have none.
	Sum    func() apply.Sum
	At     int64    // seconds since 1970
	Why    string   // the reason of commands
	Events []string // types of events
}

// Start is a time at which a world can begin.
const Start = 1_790_000_000

// Time is At.
func (w *World) Time() int64 { return w.At }

// StorageVersion is the first one.
func (w *World) StorageVersion() uint16 { return 1 }

// Reason is Why.
func (w *World) Reason() string { return w.Why }

// LastEvent counts Told.
func (w *World) LastEvent() uint64 { return uint64(len(w.Events)) }

// Tell keeps the type of an event.
func (w *World) Tell(kind, _ string, _ *apply.Facts) { w.Events = append(w.Events, kind) }

// Must applies a command that must not be refused, and says whether it changed anything.
func (w *World) Must(command any) (changed bool) {
	w.T.Helper()
	changed, r := w.Apply(w, command)
	if r != nil {
		w.T.Fatalf("%T: %s: %v", command, r.Field, r)
	}
	return changed
}

// Refuse applies a command that must be refused for a field, say certain things, and leave no trace.
func (w *World) Refuse(command any, kind apply.Kind, field string, texts ...string) *apply.Refusal {
	w.T.Helper()
	sum := func() apply.Sum { return 0 }
	if w.Sum != nil {
		sum = w.Sum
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
