// Package apply provides the helpers that are shared by all code that applies replicated commands:
// rejections, input validation, audited changes, deterministic encoding and checksums.
//
// It holds no data and defines no commands. Those belong to package state and to the sibling
// packages, such as accounts, which have their own tables and one method for each command. Start
// with [Writer] and [Rejection].
package apply

import "authd/api"

// A Writer provides a command's method with the context of the log entry being applied, and
// receives the events that the method emits.
type Writer interface {
	// Time returns the replicated time, in Unix seconds.
	Time() int64
	// StorageVersion returns the storage version of the state. Behavior that was introduced with a
	// later version must be conditional on it.
	StorageVersion() uint16
	// Reason returns the free-form justification that the client supplied with the command.
	Reason() string
	// LastEventSeq returns the sequence number of the most recent event.
	LastEventSeq() uint64
	// Audit records a change that webhooks do not receive. Before is nil for an added object, and
	// after is nil for a deleted one.
	Audit(object api.Object, id string, before, after Fields)
	// EmitTenant is like Audit for a tenant. Webhooks receive its updates.
	EmitTenant(e api.TenantEvent, before, after Fields)
}
