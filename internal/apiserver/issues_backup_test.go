package apiserver_test

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/cli"
)

// A memberHistory keeps the jobs in the status of the member that is selected.
type memberHistory struct {
	env    *testEnv
	member int
}

func (*memberHistory) RecordBackup(time.Time, uint16) error { return nil }
func (*memberHistory) LastBackup() (time.Time, uint16)      { return time.Time{}, 0 }

func (h *memberHistory) BackupJobs() map[string]cluster.BackupJob {
	return maps.Clone(h.env.Members[h.member].BackupJobs)
}

func (h *memberHistory) SetBackupJobs(jobs map[string]cluster.BackupJob) error {
	h.env.Members[h.member].BackupJobs = jobs
	return nil
}

func TestFailedCopyStaysAnIssue(t *testing.T) {
	env := newTestEnv(t)
	second := env.Members[0]
	second.ID, second.Leader = "node-other", false
	env.Members = append(env.Members, second)
	history := &memberHistory{env: env}
	env.Configure(func(c *apiserver.Config) { c.BackupHistory = history })
	server := httptest.NewServer(env.Handler)
	defer server.Close()
	t.Setenv("AUTHD_ADDR", server.URL)
	save := func(role string, member int, copyCommand string) {
		t.Helper()
		env.AdvanceTime(time.Hour)
		history.member = member
		t.Setenv("AUTHD_TOKEN", env.Tokens[role])
		var out strings.Builder
		args := []string{"backup", "save", filepath.Join(t.TempDir(), "backup"), "--copy-command=" + copyCommand}
		if code := cli.Run(t.Context(), args, nil, &out, &out); (code != cli.ExitOK) != (copyCommand == "false") {
			t.Fatalf("authd %q = %d: %s", args, code, &out)
		}
	}
	var job string
	for token := range env.State().Accounts().Tokens() {
		if token.Role == "backup" {
			job = token.ID
		}
	}
	want := func(when string, isIssue bool) {
		t.Helper()
		status := servertest.Decode[api.Status](env, env.MustDo(http.StatusOK, "GET", "/v1/status", ""))
		got := false
		for _, i := range status.Issues {
			got = got || i.Kind == api.IssueBackupOverdue && i.Subject == job
		}
		if got != isIssue {
			t.Errorf("%s, the job has an issue: %t, want %t: %v", when, got, isIssue, status.Issues)
		}
	}

	save("backup", 0, "")
	want("after a backup without a copy", false)
	env.AdvanceTime(30 * time.Hour)
	save("admin", 0, "")
	want("after 30 hours in which only another job has saved", true)

	save("backup", 0, "false")
	want("after a failed copy", true)
	save("admin", 0, "")
	save("admin", 1, "true")
	want("after other jobs' successes", true)
	save("backup", 1, "true")
	want("after its success through another node", false)

	env.AdvanceTime(28 * time.Hour)
	want("28 hours after its copy", false)
	save("backup", 0, "")
	save("admin", 0, "")
	want("after 30 hours without a copy", true)
	save("backup", 0, "true")
	want("after its next copy", false)

	const start = "/v1/cluster/backup/copy"
	env.AdvanceTime(time.Hour)
	env.DoAs("backup", "POST", start, "")
	want("during a copy", false)
	env.AdvanceTime(30 * time.Hour)
	want("while the copy hangs", true)
	save("backup", 1, "true")
	want("after its success", false)
	for range 2 {
		env.AdvanceTime(24 * time.Hour)
		env.DoAs("backup", "POST", start, "")
	}
	want("after a copy was killed", true)
	env.Do("DELETE", "/v1/tokens/"+job, "")
	want("after its token was revoked", false)

	// Root's remedy must copy, because a mere backup would clear the issue too.
	env.Members[0].BackupJobs[env.Members[0].ID] = cluster.BackupJob{CopyFailedAt: env.Now.UnixNano()}
	var remedies []string
	for _, i := range servertest.Decode[api.Status](env, env.MustDo(http.StatusOK, "GET", "/v1/status", "")).Issues {
		if i.Kind == api.IssueBackupOverdue && i.Subject != "" {
			remedies = append(remedies, i.Remedy)
		}
	}
	if len(remedies) != 1 || !strings.Contains(remedies[0], "--copy-command") {
		t.Errorf("after root's failed copy, the remedies are %q, want one with --copy-command", remedies)
	}
}
