package nodes_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/state"
)

// Downloading a snapshot does not count as a backup until the client confirms that it is stored.
func TestBackupIsRecordedOnlyWhenConfirmed(t *testing.T) {
	env := servertest.New(t)
	history := &fakeBackupHistory{}
	env.Configure(func(c *apiserver.Config) { c.BackupHistory = history })
	env.MustDo(http.StatusOK, "GET", "/v1/cluster/backup", "")
	if !history.savedAt.IsZero() {
		t.Errorf("backup time before confirmation = %s, want zero", history.savedAt)
	}
	resp := env.DoAs("backup", "POST", "/v1/cluster/backup/confirm", "")
	if resp.Code != http.StatusNoContent || !history.savedAt.Equal(env.Now) {
		t.Errorf("confirm backup = %d %s with backup time %s, want 204 and the current time",
			resp.Code, resp.Body, history.savedAt)
	}
}

func TestBackupOfStaleNodeIsNotRecorded(t *testing.T) {
	for name, c := range map[string]cluster.Condition{
		"fenced":    {Fenced: true},
		"no leader": {NoLeader: true},
		"stale":     {Stale: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			env := servertest.New(t)
			history := &fakeBackupHistory{}
			env.Configure(func(c *apiserver.Config) { c.BackupHistory = history })
			env.NodeCondition = c
			env.MustDo(http.StatusConflict, "POST", "/v1/cluster/backup/confirm", "")
			env.MustDo(http.StatusOK, "GET", "/v1/cluster/backup", "")
			env.NodeCondition = cluster.Condition{} // too late for that download
			env.MustDo(http.StatusConflict, "POST", "/v1/cluster/backup/confirm", "")
			if !history.savedAt.IsZero() {
				t.Errorf("%s: backup time = %s, want zero", name, history.savedAt)
			}
			env.MustDo(http.StatusOK, "GET", "/v1/cluster/backup", "")
			env.MustDo(http.StatusNoContent, "POST", "/v1/cluster/backup/confirm", "")
		})
	}
}

// A follower whose leader has just died still names that leader, and only fails to catch up.
func TestBackupWaitsForElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := servertest.New(t)
		env.Configure(func(c *apiserver.Config) { c.BackupHistory = &fakeBackupHistory{} })
		env.Lag = time.Second
		electedAt := time.Now().Add(time.Second)
		env.OnTryCatchUp = func() {
			if time.Now().After(electedAt) {
				env.Lag = 0
			}
		}
		env.MustDo(http.StatusOK, "GET", "/v1/cluster/backup", "")
		env.MustDo(http.StatusNoContent, "POST", "/v1/cluster/backup/confirm", "")
	})
}

// Between a download and its confirmation, the KEK can be replaced and another download can start.
// The first backup still needs the old KEK.
func TestBackupRecordsKEKVersionOfDownload(t *testing.T) {
	env := servertest.New(t)
	history := &fakeBackupHistory{}
	env.Configure(func(c *apiserver.Config) { c.BackupHistory = history })
	server := httptest.NewServer(env.Handler)
	defer server.Close()
	client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{server.URL}, Token: env.Tokens["backup"]})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	versions := []uint16{1, 2}
	var snapshots []*api.SnapshotReader
	for _, version := range versions {
		env.MustApply(state.SetKEK{Version: version})
		snapshot, err := client.GetBackup(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, snapshot); err != nil {
			t.Error(err)
		}
		snapshot.Close()
		snapshots = append(snapshots, snapshot)
	}
	for i, want := range versions {
		if err := client.ConfirmBackup(t.Context(), snapshots[i].KEKVersion); err != nil || history.kekVersion != want {
			t.Errorf("RecordSnapshotSaved(backup %d) = %v and recorded KEK version %d, want nil and %d",
				i+1, err, history.kekVersion, want)
		}
	}
	env.MustDo(http.StatusNoContent, "POST", "/v1/cluster/backup/confirm", "")
	if history.kekVersion != 0 {
		t.Errorf("KEK version after a confirmation without one = %d, want 0", history.kekVersion)
	}
}

func TestSnapshotKEKVersionBeforeFirstRotation(t *testing.T) {
	env := servertest.New(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	resp := env.MustDo(http.StatusOK, "GET", "/v1/cluster/backup", "")
	if got := resp.Header().Get(api.KEKVersionHeader); got != "1" {
		t.Errorf("%s = %q, want 1", api.KEKVersionHeader, got)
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

func (*fakeBackupHistory) SetBackupJobs(map[string]cluster.BackupJob) error { return nil }
func (*fakeBackupHistory) BackupJobs() map[string]cluster.BackupJob         { return nil }
