package node

import (
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// A lastBackupMarker records the last backup saved through this node, in a file in the data
// directory. The file's only line holds the Unix time and the oldest KEK version that the backup
// needs.
type lastBackupMarker struct{ dir string }

const backupMarkerFile = "backup-saved"

// RecordBackup records a backup that was saved at the given time and needs KEK version kek.
func (m *lastBackupMarker) RecordBackup(at time.Time, kek uint16) error {
	return writeAndRename(filepath.Join(m.dir, backupMarkerFile), fmt.Appendln(nil, at.Unix(), kek), 0o600)
}

// LastBackup returns the values last passed to [lastBackupMarker.RecordBackup], or zero values if
// there are none.
func (m *lastBackupMarker) LastBackup() (at time.Time, kek uint16) {
	var seconds int64
	text, _ := os.ReadFile(filepath.Join(m.dir, backupMarkerFile)) // a missing file makes Sscan fail
	if _, err := fmt.Sscan(string(text), &seconds, &kek); err != nil {
		return time.Time{}, 0
	}
	return time.Unix(seconds, 0), kek
}
