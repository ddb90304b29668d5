package apiserver_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
	"authd/state/nodes"
)

func TestReadinessFollowsCondition(t *testing.T) {
	env := newTestEnv(t)
	check := func(want [2]int) {
		t.Helper()
		got := [2]int{env.DoAs("", "GET", "/ready", "").Code, env.DoAs("", "GET", "/ready?traffic=api", "").Code}
		if got != want {
			t.Errorf("with %+v, readiness for DNS and the API = %d, want %d", env.NodeCondition, got, want)
		}
	}
	for c, want := range map[cluster.Condition][2]int{
		{}:                               {200, 200},
		{NoLeader: true, Abstains: true}: {200, 200},
		{NoKEK: true}:                    {200, 503},
		{NoCertificate: true}:            {200, 503},
		{Fenced: true}:                   {503, 503},
		{Fenced: true, Diverged: true}:   {503, 503},
		{Disowned: true}:                 {503, 503},
		{CatchingUp: true}:               {503, 503},
	} {
		env.NodeCondition = c
		check(want)
	}
	env.NodeCondition = cluster.Condition{}
	env.MustApply(nodes.MarkDown{Node: "node-1", Down: true})
	check([2]int{503, 200})
}

func TestMetricsIncludeNodeStats(t *testing.T) {
	env := newTestEnv(t)
	env.NodeStats = cluster.Stats{Disk: cluster.DiskSpace{Free: 5}, PregeneratedKeys: 3}
	metrics := env.DoAs("metrics", "GET", "/metrics", "").Body.String()
	for _, line := range []string{"authd_disk_free_bytes 5", "authd_pregenerated_keys 3"} {
		if !strings.Contains(metrics, "\n"+line+"\n") {
			t.Errorf("metrics do not contain %s:\n%s", line, metrics)
		}
	}
}

func TestReadyReportsAPICertificateExpiry(t *testing.T) {
	env := newTestEnv(t)
	dir := t.TempDir()
	certFile := filepath.Join(dir, "cert.pem")
	keyFile := filepath.Join(dir, "key.pem")
	servertest.WriteCertificate(t, certFile, keyFile, "node-1")
	l := listen.DefaultLimits()
	l.CertReloadInterval = 0
	servertest.StartServer(t, listen.Config{CertFile: certFile, KeyFile: keyFile, Handler: env.Handler, Limits: l})
	cert, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	notAfter := cert.Leaf.NotAfter
	check := func(code int) (message string) {
		t.Helper()
		resp := env.DoAs("staff", "GET", "/ready?traffic=api", "")
		if resp.Code != code {
			t.Errorf("GET /ready?traffic=api = %d %s, want %d", resp.Code, resp.Body, code)
		}
		if resp := env.DoAs("staff", "GET", "/ready", ""); resp.Code != http.StatusOK {
			t.Errorf("GET /ready = %d, want 200", resp.Code)
		}
		for _, issue := range env.Handler.LocalIssues() {
			message += fmt.Sprintf("%s, pages %t: %s", issue.Kind, issue.BreaksMail, issue.Message)
		}
		return message
	}
	env.SetTime(notAfter.Add(-apiserver.CertExpiryWarningPeriod - time.Hour))
	if got := check(http.StatusOK); got != "" {
		t.Errorf("issues before the warning period = %q, want none", got)
	}
	env.SetTime(notAfter.Add(-apiserver.CertExpiryWarningPeriod + time.Hour))
	if got := check(http.StatusOK); !strings.HasPrefix(got, "credential_expiring, pages false") {
		t.Errorf("issues in the warning period = %q, want a warning", got)
	}
	if err := os.WriteFile(keyFile, []byte("half a key"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := check(http.StatusOK); !strings.Contains(got, "cannot be loaded") {
		t.Errorf("issues with an invalid key file = %q, want \"cannot be used\"", got)
	}
	env.SetTime(notAfter)
	if got := check(http.StatusServiceUnavailable); !strings.HasPrefix(got, "credential_expiring, pages true") {
		t.Errorf("issues after expiry = %q, want a page", got)
	}
}
