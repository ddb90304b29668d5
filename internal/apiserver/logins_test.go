package apiserver_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/internal/apiserver"
)

// The reply must not tell a thief whether a token is good elsewhere.
func TestRefusedTokensAreCountedAndTheLogSaysWhy(t *testing.T) {
	h := newHouse(t)
	valid := h.Tokens["signer"]
	expired := h.AddToken(accounts.AccessToken{Scope: "read", ExpiresAt: h.ClusterTime + 60})
	elsewhere := h.AddToken(accounts.AccessToken{Scope: "read", Subnets: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}})
	h.SetTime(h.Now.Add(3600 * 1e9))
	for _, token := range []string{"", "authd_unknown", expired, elsewhere, valid} {
		r := httptest.NewRequest("GET", "/v1/cluster", nil)
		if token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		if a := h.Send(r); a.Code != http.StatusUnauthorized && a.Code != http.StatusForbidden {
			t.Errorf("%d %s", a.Code, a.Body)
		}
	}
	for reason, n := range map[string]int{apiserver.LoginWithout: 1, apiserver.LoginInvalid: 3, apiserver.LoginScope: 1} {
		if line := fmt.Sprintf("authd_api_logins_refused_total{reason=%q} %d", reason, n); !h.HasMetric(line) {
			t.Errorf("no %s", line)
		}
	}
	log := h.LogBuffer.String()
	for _, why := range []string{"there is no such token", "the token has expired", "not valid from this address", "its scope signer does not allow"} {
		if strings.Count(log, why) != 1 || !strings.Contains(log, "from=192.0.2.1") {
			t.Errorf("the log does not say once: %s\n%s", why, log)
		}
	}
	for _, token := range []string{valid, expired, elsewhere} {
		if strings.Contains(log, token) {
			t.Error("a token is in the log")
		}
	}
}

// Whoever tries tokens by the million fills neither the log nor the metrics.
func TestTriedTokensFillNothing(t *testing.T) {
	h := newHouse(t)
	series := strings.Count(h.As("metrics", "GET", "/metrics", "").Body.String(), "\n")
	before := h.LogBuffer.Len()
	for i := range 3000 {
		r := httptest.NewRequest("GET", "/v1/cluster", nil)
		r.RemoteAddr = fmt.Sprintf("[2001:db8::%x]:1000", i)
		r.Header.Set("Authorization", fmt.Sprintf("Bearer authd_%d", i))
		h.Send(r)
	}
	if lines := strings.Count(h.LogBuffer.String()[before:], "\n"); lines == 0 || lines > 300 {
		t.Errorf("%d lines in the log", lines)
	}
	// The first refusal of a route adds its own series, whoever it is.
	if more := strings.Count(h.As("metrics", "GET", "/metrics", "").Body.String(), "\n") - series; more > 40 {
		t.Errorf("%d more lines of metrics", more)
	}
}

func TestAdminTokensThatAreMadeAreCounted(t *testing.T) {
	h := newHouse(t)
	if !h.HasMetric("authd_api_admin_tokens_made_total 0") {
		t.Error("the counter is not there from the start, so a first token is not seen as a change")
	}
	h.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"scope":"signer"}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"scope":"admin"}`)
	if a := h.As("read", "POST", "/v1/tokens", `{"scope":"admin"}`); a.Code != http.StatusForbidden {
		t.Error(a.Code)
	}
	if !h.HasMetric("authd_api_admin_tokens_made_total 1") {
		t.Error("one was made, and that is not what /metrics says")
	}
}
