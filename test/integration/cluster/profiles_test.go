package cluster

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestOnlyAdminSocketServesProfiles asks every TCP port of a cluster for a profile, as an admin.
func TestOnlyAdminSocketServesProfiles(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	c := testbed.StartCluster(l, testbed.Build(l, "lab"))
	const path, profile = "/debug/pprof/goroutine?debug=1", "goroutine profile: total"
	socket := filepath.Join(c.DataDir, "node-1", "api.sock")
	out := l.Run("curl", "-sSf", "--unix-socket", socket, "http://localhost"+path)
	if !strings.Contains(out, profile) {
		t.Errorf("GET %s on the admin socket = %q, want a profile", path, out)
	}
	l.Run("curl", "-sSf", "--unix-socket", socket, "http://localhost/debug/pprof/profile?seconds=1")

	var token struct{ Secret string }
	c.Request(1, "POST", "/v1/tokens?wait=propagated", map[string]string{"role": "admin"}, &token)
	// The DNS and Raft ports do not speak HTTP, so curl fails there.
	args := []string{"-ski", "--parallel", "--max-time", "60", "-H", "Authorization: Bearer " + token.Secret}
	for line := range strings.Lines(l.Run("ss", "-Hltn")) {
		address := strings.Fields(line)[3]
		args = append(args, "http://"+address+path, "https://"+address+path)
	}
	replies, _ := exec.Command("curl", args...).Output()
	if out = string(replies); strings.Contains(out, profile) || strings.Count(out, " 404 ") < 2*testbed.NumNodes {
		t.Errorf("want no profile, and status 404 from each node's API and web pages, got:\n%s", out)
	}
}
