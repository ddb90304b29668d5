package apiserver_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestRevokingTokenInUseAsksFirst(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	const self, poll = "/v1/tokens/self", "/v1/dkim/changes?wait=1"
	for _, tt := range []struct {
		token api.AddTokenRequest
		path  string // of its last request
		idle  time.Duration
		asks  bool
	}{
		{api.AddTokenRequest{Role: "app"}, "", 0, false},
		{api.AddTokenRequest{Role: "app"}, self, time.Hour, true},
		{api.AddTokenRequest{Role: "app", TTL: "1m"}, self, time.Hour, false},
		{api.AddTokenRequest{Role: "backup"}, self, 24 * time.Hour, true},
		{api.AddTokenRequest{Role: "backup"}, self, 48 * time.Hour, false},
		{api.AddTokenRequest{Role: "signer"}, poll, time.Minute, true},
		{api.AddTokenRequest{Role: "signer"}, poll, 3 * time.Minute, false},
		{api.AddTokenRequest{Role: "signer", Tenant: "acme"}, poll, time.Minute, true},
	} {
		created := servertest.Decode[api.CreatedToken](t, env.Do("POST", "/v1/tokens", servertest.MustJSON(t, tt.token)))
		env.Tokens["new"] = string(created.Secret)
		if tt.path != "" {
			env.DoAs("new", "GET", tt.path, "")
		}
		env.setVoters(reporting(), env.Members[0]) // another node has seen the request
		env.AdvanceTime(tt.idle)
		path := "/v1/tokens/" + created.Details.ID
		resp := env.doWithHeader(api.ConfirmHeader, "ask", "DELETE", path, "")
		_, remains := env.State().Accounts().Token(created.Details.ID)
		if asks := strings.Contains(resp.Body.String(), "token_in_use"); asks != tt.asks || remains != tt.asks {
			t.Errorf("%+v: DELETE = %d %s, and the token remains = %t", tt, resp.Code, resp.Body, remains)
		}
		resp = env.doWithHeader(api.ConfirmHeader, "ask", "POST", path+"/revoke-compromised", "")
		if resp.Code != http.StatusAccepted {
			t.Errorf("%+v: revoking it as compromised = %d %s, want 202", tt, resp.Code, resp.Body)
		}
	}
}
