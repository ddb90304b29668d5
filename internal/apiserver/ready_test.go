package apiserver_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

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
