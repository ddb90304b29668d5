package nodes_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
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
	if resp := env.DoAs("backup", "POST", "/v1/cluster/snapshot/saved", ""); resp.Code != http.StatusNoContent || !history.savedAt.Equal(env.Now) {
		t.Errorf("confirm backup = %d %s with backup time %s, want 204 and the current time", resp.Code, resp.Body, history.savedAt)
	}
}

// The KEK can be replaced between the download and its confirmation. The backup still needs the old
// one.
func TestBackupRecordsKEKVersionOfDownload(t *testing.T) {
	env := servertest.New(t)
	history := &fakeBackupHistory{}
	env.Configure(func(c *apiserver.Config) { c.BackupHistory = history })
	env.MustApply(state.SetKEK{Version: 1})
	env.MustDo(http.StatusOK, "GET", "/v1/cluster/snapshot", "")
	env.MustApply(state.SetKEK{Version: 2})
	env.MustDo(http.StatusNoContent, "POST", "/v1/cluster/snapshot/saved", "")
	if history.kekVersion != 1 {
		t.Errorf("KEK version of the first backup = %d, want 1", history.kekVersion)
	}
	env.MustDo(http.StatusOK, "GET", "/v1/cluster/snapshot", "")
	env.MustDo(http.StatusNoContent, "POST", "/v1/cluster/snapshot/saved", "")
	if history.kekVersion != 2 {
		t.Errorf("KEK version of the second backup = %d, want 2", history.kekVersion)
	}
}

type fakeBackupHistory struct {
	savedAt    time.Time
	kekVersion uint16
}

func (s *fakeBackupHistory) RecordBackup(at time.Time, kekVersion uint16) error {
	s.savedAt, s.kekVersion = at, kekVersion
	return nil
}

func (s *fakeBackupHistory) LastBackup() (time.Time, uint16) { return s.savedAt, s.kekVersion }

// A node that cannot become the leader must not blame the snapshot.
func TestRestoreReportsFailedLeadershipTransfer(t *testing.T) {
	env := servertest.New(t)
	env.Configure(func(c *apiserver.Config) { c.Members = failingTransfer{env.Replica} })
	env.IsFollower = true
	resp := env.Do("POST", "/v1/cluster/snapshot", string(env.EncodedState()))
	if resp.Code != http.StatusServiceUnavailable || resp.Problem.Code != api.CodeNoLeader {
		t.Errorf("restore = %d %s, want 503 with code %s", resp.Code, resp.Body, api.CodeNoLeader)
	}
}

// A failingTransfer is a replica whose leadership transfers fail.
type failingTransfer struct{ *servertest.Replica }

func (failingTransfer) TransferLeadership(context.Context, string) error {
	return errors.New("transfer timed out")
}
