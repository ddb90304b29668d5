package node

import (
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// backups remembers the last backup that somebody saved through this node, in a file of the data directory. Its only line has the time in
// seconds since 1970, and the oldest version of the key-encryption key that the backup needs.
type backupMarker struct{ dir string }

const backupMarkerFile = "backup-saved"

// Saved notes that a backup was saved.
func (m *backupMarker) RecordBackup(at time.Time, kek uint16) error {
	file := filepath.Join(m.dir, backupMarkerFile)
	if err := os.WriteFile(file+".new", fmt.Appendln(nil, at.Unix(), kek), 0o600); err != nil {
		return fmt.Errorf("noting a backup: %w", err)
	}
	return os.Rename(file+".new", file)
}

// Last is what Saved noted last; zero: that is not known.
func (m *backupMarker) LastBackup() (at time.Time, kek uint16) {
	var seconds int64
	text, _ := os.ReadFile(filepath.Join(m.dir, backupMarkerFile)) // without the file, there is no number
	if _, err := fmt.Sscan(string(text), &seconds, &kek); err != nil {
		return time.Time{}, 0
	}
	return time.Unix(seconds, 0), kek
}
