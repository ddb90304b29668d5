package cluster

// A BackupJob holds the times at which a backup program, which saves backups through this node's
// API, has succeeded, or has started or failed to copy a backup elsewhere. The program may use a
// different node each time, so a reader must combine the values of all nodes, and take the latest
// times. Times are in Unix nanoseconds, or 0.
type BackupJob struct {
	CopyStartedAt int64 `cbor:"1,keyasint,omitempty"` // of a copy whose outcome is unknown
	CopyFailedAt  int64 `cbor:"2,keyasint,omitempty"` // 0 after a success through this node
	SucceededAt   int64 `cbor:"3,keyasint,omitempty"`
	CopiedAt      int64 `cbor:"4,keyasint,omitempty"` // the last success that included a copy
}
