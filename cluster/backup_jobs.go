package cluster

// A BackupJob is what one node knows of a program that saves backups through it. A job may use
// several nodes, so the latest time of all nodes counts. Times are in Unix nanoseconds, or 0.
type BackupJob struct {
	CopyStartedAt int64 `cbor:"1,keyasint,omitempty"` // of a copy whose outcome is unknown
	CopyFailedAt  int64 `cbor:"2,keyasint,omitempty"` // 0 after a success through this node
	SucceededAt   int64 `cbor:"3,keyasint,omitempty"`
	CopiedAt      int64 `cbor:"4,keyasint,omitempty"` // the last success that included a copy
}
