package apiserver_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"authd/internal/apiserver"
	"authd/state/accounts"
)

// The reason for rejecting a token appears only in the log, because the response must not tell an
// attacker whether the token is valid elsewhere.
func TestRejectedTokensAreCountedAndLogged(t *testing.T) {
	env := newTestEnv(t)
	valid := env.Tokens["signer"]
	expired := env.AddToken(accounts.AccessToken{Role: "staff", ExpiresAt: env.ClusterTime + 60})
	elsewhere := env.AddToken(accounts.AccessToken{
		Role:           "staff",
		AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")},
	})
	env.SetTime(env.Now.Add(3600 * 1e9))
	for _, token := range []string{"", "authd_unknown", expired, elsewhere, valid} {
		r := httptest.NewRequest("GET", "/v1/status", nil)
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		if resp := env.Send(r); resp.Code != http.StatusUnauthorized && resp.Code != http.StatusForbidden {
			t.Errorf("GET /v1/status = %d %s, want 401 or 403", resp.Code, resp.Body)
		}
	}
	for reason, n := range map[string]int{
		apiserver.AuthReasonNoToken:   1,
		apiserver.AuthReasonBadToken:  3,
		apiserver.AuthReasonWrongRole: 1,
	} {
		if line := fmt.Sprintf("authd_api_auth_failures_total{reason=%q} %d", reason, n); !env.HasMetric(line) {
			t.Errorf("metrics do not contain %s", line)
		}
	}
	log := env.LogBuffer.String()
	for _, detail := range []string{"unknown token", "the token has expired",
		"not valid from this address", "role signer does not allow"} {
		if strings.Count(log, detail) != 1 || !strings.Contains(log, "from=192.0.2.1") {
			t.Errorf("want exactly one log line with \"%s\" and the source address, got:\n%s", detail, log)
		}
	}
	for _, token := range []string{valid, expired, elsewhere} {
		if strings.Contains(log, token) {
			t.Error("the log contains a token's secret")
		}
	}
}

// An attacker who tries millions of tokens must not be able to flood the log or the metrics.
func TestTokenGuessingDoesNotFloodLogOrMetrics(t *testing.T) {
	env := newTestEnv(t)
	series := strings.Count(env.DoAs("metrics", "GET", "/metrics", "").Body.String(), "\n")
	before := env.LogBuffer.Len()
	for i := range 3000 {
		r := httptest.NewRequest("GET", "/v1/status", nil)
		r.RemoteAddr = fmt.Sprintf("[2001:db8::%x]:1000", i)
		r.Header.Set("Authorization", fmt.Sprintf("Bearer authd_%d", i))
		env.Send(r)
	}
	if lines := strings.Count(env.LogBuffer.String()[before:], "\n"); lines == 0 || lines > 300 {
		t.Errorf("log has %d new lines, want 1 to 300", lines)
	}
	// The first rejection on a route adds a series, regardless of the client.
	if added := strings.Count(env.DoAs("metrics", "GET", "/metrics", "").Body.String(), "\n") - series; added > 40 {
		t.Errorf("metrics have %d new lines, want at most 40", added)
	}
}

func TestCreatedAdminTokensAreCounted(t *testing.T) {
	env := newTestEnv(t)
	if !env.HasMetric("authd_api_admin_tokens_added_total 0") {
		t.Error("the counter is not exported with value 0 at startup, so its first increment would be missed")
	}
	env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"signer"}`)
	env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"admin"}`)
	if resp := env.DoAs("staff", "POST", "/v1/tokens", `{"role":"admin"}`); resp.Code != http.StatusForbidden {
		t.Errorf("create admin token with role staff = %d, want 403", resp.Code)
	}
	if !env.HasMetric("authd_api_admin_tokens_added_total 1") {
		t.Error("authd_api_admin_tokens_added_total is not 1 after one admin token was created")
	}
}
