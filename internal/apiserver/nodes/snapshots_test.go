package nodes_test

import (
	"net/http"
	"testing"
	"time"

	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// A backup that was begun does not count as saved.
func TestASavedBackupIsRemembered(t *testing.T) {
	h := servertest.New(t)
	saved := &savedBackup{}
	h.Configure(func(c *apiserver.Config) { c.BackupHistory = saved })
	h.MustDo(http.StatusOK, "GET", "/v1/cluster/snapshot", "")
	if !saved.at.IsZero() {
		t.Errorf("saved at %s before anybody has it on a disk", saved.at)
	}
	if a := h.As("backup", "POST", "/v1/cluster/snapshot/saved", ""); a.Code != http.StatusNoContent || !saved.at.Equal(h.Now) {
		t.Errorf("%d %s, saved at %s", a.Code, a.Body, saved.at)
	}
}

type savedBackup struct{ at time.Time }

func (s *savedBackup) RecordBackup(at time.Time, _ uint16) error { s.at = at; return nil }
func (s *savedBackup) LastBackup() (time.Time, uint16)           { return s.at, 1 }
