package apiserver_test

import (
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
)

func TestReadyStatusByIssueCode(t *testing.T) {
	for code, want := range map[string]struct {
		dnsCode, apiCode int
		status           string
	}{
		"":                {http.StatusOK, http.StatusOK, "ok"},
		"disk_space_low":  {http.StatusOK, http.StatusOK, "degraded"},
		"kek_unavailable": {http.StatusOK, http.StatusServiceUnavailable, "degraded"},
		"node_fenced":     {http.StatusServiceUnavailable, http.StatusServiceUnavailable, "not_ready"},
	} {
		env := newTestEnv(t)
		if code != "" {
			env.NodeIssues = []cluster.Issue{{Code: code, Message: "something"}}
		}
		resp := env.DoAs("staff", "GET", "/ready", "")
		if out := servertest.Decode[api.Health](env, resp); resp.Code != want.dnsCode || out.Status != want.status || len(out.Issues) != len(env.NodeIssues) {
			t.Errorf("with issue %q, GET /ready = %d %s, want %d with status %q", code, resp.Code, resp.Body, want.dnsCode, want.status)
		}
		if resp := env.DoAs("staff", "GET", "/ready?traffic=api", ""); resp.Code != want.apiCode {
			t.Errorf("with issue %q, GET /ready?traffic=api = %d %s, want %d", code, resp.Code, resp.Body, want.apiCode)
		}
	}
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

func TestReadyRejectsUnknownTrafficKind(t *testing.T) {
	env := newTestEnv(t)
	if resp := env.DoAs("staff", "GET", "/ready?traffic=mail", ""); resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "traffic" {
		t.Errorf("GET /ready?traffic=mail = %d %s, want 422 naming the parameter", resp.Code, resp.Body)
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
		for _, issue := range servertest.Decode[api.Health](env, resp).Issues {
			message += issue.Code + ": " + issue.Message + " " + issue.Remedy
		}
		return message
	}
	env.SetTime(notAfter.Add(-apiserver.CertExpiryWarningPeriod - time.Hour))
	if got := check(http.StatusOK); got != "" {
		t.Errorf("issues before the warning period = %q, want none", got)
	}
	env.SetTime(notAfter.Add(-apiserver.CertExpiryWarningPeriod + time.Hour))
	if got := check(http.StatusOK); !strings.HasPrefix(got, "api_certificate_expiring: ") || !strings.Contains(got, "has not been renewed") {
		t.Errorf("issues in the warning period = %q, want api_certificate_expiring, not replaced", got)
	}
	if err := os.WriteFile(keyFile, []byte("half a key"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := check(http.StatusOK); !strings.Contains(got, "cannot be loaded") {
		t.Errorf("issues with an invalid key file = %q, want \"cannot be used\"", got)
	}
	env.SetTime(notAfter)
	if got := check(http.StatusServiceUnavailable); !strings.HasPrefix(got, "api_certificate_expired: ") {
		t.Errorf("issues after expiry = %q, want api_certificate_expired", got)
	}
}

// A secondary may lag in two zones. Two series with equal labels would fail the node's whole
// scrape.
func TestMetricsMergeIssuesWithEqualLabels(t *testing.T) {
	env := newTestEnv(t)
	env.NodeIssues = []cluster.Issue{{Code: "secondary_behind", Subject: "ns3", Message: "it lacks changes in p-dns.test"}, {Code: "secondary_behind", Subject: "ns3", Message: "it lacks changes in p-dns.example"}}
	got := env.MustDo(http.StatusOK, "GET", "/metrics", "").Body.String()
	if !regexp.MustCompile(`(?m)^authd_issue\{code="secondary_behind",.*subject="ns3",.*\} 2$`).MatchString(got) {
		t.Errorf("metrics = %s, want one secondary_behind series with value 2", got)
	}
}
