package nodes_test

import (
	"net/http"
	"testing"
	"time"

	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// Downloading a snapshot does not count as a backup until the client confirms that it is stored.
func TestBackupIsRecordedOnlyWhenConfirmed(t *testing.T) {
	env := servertest.New(t)
	history := &fakeBackupHistory{}
	env.Configure(func(c *apiserver.Config) { c.BackupHistory = history })
	env.MustDo(http.StatusOK, "GET", "/v1/cluster/snapshot", "")
	if !history.savedAt.IsZero() {
		t.Errorf("backup time before confirmation = %s, want zero", history.savedAt)
	}
	if resp := env.As("backup", "POST", "/v1/cluster/snapshot/saved", ""); resp.Code != http.StatusNoContent || !history.savedAt.Equal(env.Now) {
		t.Errorf("confirm backup = %d %s with backup time %s, want 204 and the current time", resp.Code, resp.Body, history.savedAt)
	}
}

type fakeBackupHistory struct{ savedAt time.Time }

func (s *fakeBackupHistory) RecordBackup(at time.Time, _ uint16) error { s.savedAt = at; return nil }
func (s *fakeBackupHistory) LastBackup() (time.Time, uint16)           { return s.savedAt, 1 }
