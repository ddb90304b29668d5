// Package apply has what the rules of all subjects in the replicated data need: refusals, checks of texts, the data of events,
// and checksums. A subject, such as accounts, is a package beside this one. It has its own tables, and a method for each of its
// commands.
//
// The package knows no subject, and holds no data.
package apply

// Writer is what a command's method may know besides its subject: when it happens, and where to tell what it did.
type Writer interface {
	// Time is the machine's, in seconds since 1970.
	Time() int64
	// StorageVersion is that of the data. A rule that came with a later storage version asks for it.
	StorageVersion() uint16
	// Reason is why somebody wants the command, in their words.
	Reason() string
	// LastEvent is the number of the last event.
	LastEventSeq() uint64
	// Tell adds an event of a tenant, or of the platform if that is empty.
	Emit(eventType, tenant string, data *EventData)
}
