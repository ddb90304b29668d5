package signing_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A vaultResponse is a reply as Vault clients decode it. vaultrs, which KumoMTA uses, fails on a
// missing member, so the fields are pointers that reveal one.
type vaultResponse struct {
	RequestID     *string  `json:"request_id"`
	LeaseID       *string  `json:"lease_id"`
	LeaseDuration *int     `json:"lease_duration"`
	Renewable     *bool    `json:"renewable"`
	Errors        []string `json:"errors"`
}

// vaultRequest sends a request with the headers that Vault clients use, and decodes the reply.
func (env *testEnv) vaultRequest(method, path string) (int, vaultResponse) {
	env.Helper()
	r := servertest.NewRequest(method, path, "")
	r.Header.Set("X-Vault-Token", env.Tokens["signer"])
	r.Header.Set("X-Vault-Request", "true")
	resp := env.Send(r)
	var doc vaultResponse
	if err := json.Unmarshal(resp.Body.Bytes(), &doc); err != nil {
		env.Fatalf("%s %s: decode %s: %v", method, path, resp.Body, err)
	}
	return resp.Code, doc
}

func TestVaultReplyHasRequiredMembers(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	first := servertest.Decode[api.VaultSigningReply](env,
		env.MustDo(http.StatusOK, "GET", "/v1/dkim/send.customer.example", "")).Data
	ids := map[string]bool{}
	for _, path := range []string{"/v1/dkim/send.customer.example", "/v1/dkim//send.customer.example"} {
		r := servertest.NewRequest("GET", path, "")
		r.Header.Set("X-Vault-Token", env.Tokens["signer"])
		resp := env.Send(r)
		var doc struct {
			RequestID     *string `json:"request_id"`
			LeaseID       *string `json:"lease_id"`
			LeaseDuration *int    `json:"lease_duration"`
			Renewable     *bool   `json:"renewable"`
			Data          struct{ Key, Selector string }
		}
		if err := json.Unmarshal(resp.Body.Bytes(), &doc); err != nil || resp.Code != http.StatusOK {
			t.Fatalf("GET %s = %d (decode error: %v), want 200 with JSON", path, resp.Code, err)
		}
		if doc.RequestID == nil || len(*doc.RequestID) != 36 || ids[*doc.RequestID] {
			t.Fatalf("GET %s = %s, want a new request ID of 36 characters", path, resp.Body)
		}
		if doc.LeaseID == nil || doc.LeaseDuration == nil || doc.Renewable == nil {
			t.Fatalf("GET %s = %s, want Vault's three members for leases", path, resp.Body)
		}
		ids[*doc.RequestID] = true
		if doc.Data.Key != string(first.PrivateKey) || doc.Data.Selector != first.Selector {
			t.Errorf("GET %s returned a different key or selector than the first request", path)
		}
	}
}

// A missing domain or key yields 404 in Vault's format, never a server error.
func TestErrorsUseVaultFormat(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for path, want := range map[string]int{
		"/v1/dkim/nobody.example": 404, "/v1/dkim/No_Such..name": 404, "/v1/dkim/nobody.example/s1": 404,
		keysPath + "?tenant=": 400, keysPath + "?tenant=a;b": 400,
		"/v1/dkim/send.customer.example/a/b": 404,
	} {
		status, doc := env.vaultRequest("GET", path)
		if status != want || doc.Errors == nil {
			t.Errorf("GET %s = %d %v, want %d with an errors member", path, status, doc.Errors, want)
		}
	}
	if status, doc := env.vaultRequest("PUT",
		"/v1/dkim/send.customer.example"); status != http.StatusMethodNotAllowed || len(doc.Errors) != 1 {
		t.Errorf("PUT = %d %v, want 405 with one error", status, doc.Errors)
	}
	r := servertest.NewRequest("GET", "/v1/dkim/send.customer.example", "")
	r.Header.Set("X-Vault-Token", "s.wrong")
	resp := env.Send(r)
	if resp.Code != http.StatusForbidden || !strings.Contains(resp.Body.String(), `{"errors":["permission denied"]}`) {
		t.Errorf("GET with an unknown token = %d %s, want 403 permission denied", resp.Code, resp.Body)
	}
	if resp := env.DoAs("staff", "GET", "/v1/dkim/send.customer.example", ""); resp.Code != http.StatusForbidden ||
		!strings.Contains(resp.Body.String(), `"errors":[`) {
		t.Errorf("GET with a staff token = %d %s, want 403 in Vault's format", resp.Code, resp.Body)
	}
}
