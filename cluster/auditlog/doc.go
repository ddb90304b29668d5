// Package auditlog writes two tamper-evident logs to a node's disk: the audit events, and a record
// of which access token received which private key. Each line carries a hash that covers the line
// and the previous hash.
//
// The package knows nothing about Raft, and removes files only as a [Retention] directs.
//
// Read [Line] for the format, [EventWriter] and [KeyAccessLog] for the two logs, and [Verifier],
// which is all that an auditor needs to check the files. The events come from package state.
package auditlog
