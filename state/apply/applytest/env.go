// Package applytest lets tests apply the commands of one subpackage of state, such as accounts,
// without building a complete state. See [Env].
package applytest

import (
	"cmp"
	"math"
	"strings"
	"testing"

	"authd/api"
	"authd/state/apply"
)

// An Env is a fake [apply.Writer] with helpers that apply a command and check the outcome.
type Env struct {
	T testing.TB
	// Apply dispatches a command to the method under test.
	Apply func(e *Env, command any) (changed bool, r *apply.Rejection)
	// Checksum returns a checksum of the data under test. It may be nil.
	Checksum    func() apply.Checksum
	Now         int64  // current time, in Unix seconds
	EntryReason string // returned by Reason
	Version     uint16 // the storage version, for a test of old rules
	Events      []api.Change
}

// StartTime is an arbitrary initial value for [Env.Now].
const StartTime = 1_790_000_000

// Time returns e.Now.
func (e *Env) Time() int64 { return e.Now }

// StorageVersion returns e.Version, or a number that selects the newest rules if that is zero.
func (e *Env) StorageVersion() uint16 { return cmp.Or(e.Version, math.MaxUint16) }

// Reason returns e.EntryReason.
func (e *Env) Reason() string { return e.EntryReason }

// LastEventSeq returns the number of events emitted so far.
func (e *Env) LastEventSeq() uint64 { return uint64(len(e.Events)) }

// Audit appends the change to e.Events.
func (e *Env) Audit(object api.Object, id string, before, after apply.Fields) {
	e.Events = append(e.Events, apply.NewChange(object, id, before, after))
}

// EmitTenant appends the change to e.Events.
func (e *Env) EmitTenant(event api.TenantEvent, before, after apply.Fields) {
	e.Audit(api.ObjectTenant, event.Tenant, before, after)
}

// MustApply applies a command and reports whether it changed anything. It fails the test if the
// command is rejected.
func (e *Env) MustApply(command any) (changed bool) {
	e.T.Helper()
	changed, r := e.Apply(e, command)
	if r != nil {
		e.T.Fatalf("Apply(%T) rejected field %s: %v", command, r.Field, r)
	}
	return changed
}

// MustReject applies a command and returns its rejection. It fails the test unless the rejection
// has the given kind and field, its message contains all fragments, and the command had no side
// effects.
func (e *Env) MustReject(command any, kind apply.RejectionKind, field string, fragments ...string) *apply.Rejection {
	e.T.Helper()
	checksum := func() apply.Checksum { return 0 }
	if e.Checksum != nil {
		checksum = e.Checksum
	}
	numEvents, before := len(e.Events), checksum()
	changed, r := e.Apply(e, command)
	if r == nil || r.Kind != kind || r.Field != field {
		e.T.Fatalf("Apply(%+v) rejection = %+v, want kind %d and field %s", command, r, kind, field)
	}
	for _, fragment := range fragments {
		if !strings.Contains(r.Message, fragment) {
			e.T.Errorf("rejection message = %q, want it to contain %q", r.Message, fragment)
		}
	}
	if changed || len(e.Events) != numEvents || checksum() != before {
		e.T.Errorf("Apply(%+v) was rejected but changed the data or emitted an event", command)
	}
	return r
}
