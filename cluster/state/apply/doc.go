// Package apply provides the helpers that are shared by all code that applies replicated commands:
// rejections, input validation, event data, deterministic encoding and checksums.
//
// It holds no data and defines no commands. Those belong to package state and to the sibling
// packages, such as accounts, which have their own tables and one method for each command. Start
// with [Writer] and [Rejection].
package apply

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
	// Emit appends an event to the audit log. An empty tenant means that the event concerns the
	// platform.
	Emit(eventType, tenant string, data *EventData)
}
