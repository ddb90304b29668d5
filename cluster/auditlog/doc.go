// Package auditlog writes a node's files in which no line can be changed unseen: the audit, and
// who got which private key. Each line carries a hash of the line before and of itself. Chain
// checks such files, and is all that somebody else needs.
//
// The package knows nothing of Raft. It never removes a file, unless a Retention says so. Next:
// package cluster/state, which makes the events of the audit.
package auditlog
