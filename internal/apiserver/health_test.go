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

	"authd/api"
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

func TestDisablingVerificationRequiresLabMode(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(false)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"verification_disabled":true}`) // allowed, because it changes nothing
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"verification_disabled":false}`)
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/settings", `{"verification_disabled":true}`)

	env.Configure(func(c *apiserver.Config) { c.LabMode = true })
	s := servertest.Decode[api.Settings](env,
		env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"verification_disabled":true}`))
	if !s.VerificationDisabled {
		t.Errorf("settings = %+v, want verification disabled", s)
	}
	if d := env.AddDomain("acme", "send.customer.example", api.ModeDelegated); d.State != api.DomainVerified {
		t.Errorf("new domain = %+v, want state verified", d)
	}
	if s := servertest.Decode[api.Settings](env,
		env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"verification_disabled":false}`)); s.VerificationDisabled {
		t.Errorf("settings = %+v, want verification enabled", s)
	}
}

func TestHealthReadyAndMetricsEndpoints(t *testing.T) {
	var issue *cluster.Issue
	env := newTestEnv(t, func(c *apiserver.Config) { c.DNSIssue = func() *cluster.Issue { return issue } })
	env.AddDelegatedDomain("acme", "send.customer.example")
	resp := env.DoAs("", "GET", "/health", "")
	if resp.Code != http.StatusOK || servertest.Decode[api.Health](env, resp).Status != "ok" {
		t.Errorf("GET /health = %d %s, want 200 ok", resp.Code, resp.Body)
	}
	if resp := env.DoAs("staff", "GET", "/ready", ""); resp.Code != http.StatusOK {
		t.Errorf("GET /ready = %d %s, want 200", resp.Code, resp.Body)
	}
	issue = &cluster.Issue{Kind: api.IssueNodeNotServing, Message: "DNS listeners are not open"}
	if resp := env.DoAs("staff", "GET", "/ready", ""); resp.Code != http.StatusServiceUnavailable ||
		servertest.Decode[api.Health](env, resp).NotReadyCodes[0] != "not_listening" {
		t.Errorf("GET /ready without DNS listeners = %d %s, want 503 with problem dns", resp.Code, resp.Body)
	}
	env.DoAs("", "GET", "/v1/status", "")
	metrics := env.DoAs("metrics", "GET", "/metrics", "").Body.String()
	for _, line := range []string{
		`authd_dns_requests_total{family="ipv4",proto="udp",type="TXT"} 3`,
		`authd_dns_responses_total{proto="udp",rcode="NOERROR"} 3`,
		`authd_dns_rate_limited_total{limit="answer"} 1`,
		`authd_dns_request_duration_seconds_bucket{proto="udp",le="4e-06"} 2`,
		`authd_dns_request_duration_seconds_count{proto="udp"} 3`,
		`authd_domains{state="verified"} 1`, "authd_raft_is_leader 1", "authd_raft_applied_index ",
		`authd_api_requests_total{code="201",route="POST /v1/tenants"} 2`,
		`authd_api_requests_total{code="401",route="none"} 1`, `authd_build_info{node="node-1",version="test"} 1`,
	} {
		if !strings.Contains(metrics, line) {
			t.Errorf("metrics do not contain %s:\n%s", line, metrics)
		}
	}
	if strings.Contains(metrics, "customer.example") {
		t.Error("metrics contain a customer's domain name")
	}
}
