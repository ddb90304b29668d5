package tokens_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/tokens"
)

func TestTokenSecretIsReturnedOnlyOnCreation(t *testing.T) {
	env := servertest.New(t)
	resp := env.MustDo(http.StatusCreated, "POST", "/v1/tokens",
		`{"role":"signer","enforces_from":true,"allowed_subnets":["192.0.2.0/24"],"expires_at":"2030-01-01T00:00:00Z","note":"mta1"}`)
	created := servertest.Decode[api.CreatedToken](env, resp)
	if !strings.HasPrefix(string(created.Secret), "authd_") || len(created.Secret) < len("authd_")+43 {
		t.Errorf("created token = %+v, want an authd_ secret of 256 bits", created)
	}
	if created.Details.Note != "mta1" || created.Details.ExpiresAt == nil {
		t.Errorf("created token = %+v, want the note mta1 and an expiry", created)
	}
	list := env.MustDo(http.StatusOK, "GET", "/v1/tokens", "")
	if strings.Contains(list.Body.String(), string(created.Secret)) {
		t.Error("GET /v1/tokens contains the secret, want it omitted")
	}
	if strings.Contains(string(env.EncodedState()), string(created.Secret)) {
		t.Error("snapshot contains the secret, want only its hash")
	}
	env.Tokens["new"] = string(created.Secret)
	if resp := env.DoAs("new", "GET", "/v1/dkim/nobody.example", ""); resp.Code != http.StatusNotFound {
		t.Errorf("GET unknown domain with the new token = %d, want 404", resp.Code)
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+created.Details.ID, "")
	if resp := env.DoAs("new", "GET", "/v1/dkim/nobody.example", ""); resp.Code != http.StatusForbidden {
		t.Errorf("GET unknown domain with the revoked token = %d, want 403", resp.Code)
	}
	env.MustDo(http.StatusNotFound, "DELETE", "/v1/tokens/"+created.Details.ID, "")
}

// Admin tokens expire by default, so that an old one that leaks is useless.
func TestAdminTokenExpiresByDefault(t *testing.T) {
	env := servertest.New(t)
	for body, want := range map[string]time.Duration{
		`{"role":"admin"}`:                      tokens.DefaultAdminTokenTTL,
		`{"role":"admin","expires_at":null}`:    tokens.DefaultAdminTokenTTL,
		`{"role":"admin","ttl":"2h"}`:           2 * time.Hour,
		`{"role":"admin","never_expires":true}`: 0,
		`{"role":"signer"}`:                     0,
		`{"role":"backup"}`:                     0,
		`{"role":"app"}`:                        0,
		fmt.Sprintf(`{"role":"admin","expires_at":%q}`, formatRFC3339(env.ClusterTime+3600)): time.Hour,
	} {
		created := servertest.Decode[api.CreatedToken](env, env.MustDo(http.StatusCreated, "POST", "/v1/tokens", body))
		got := time.Duration(0)
		if created.Details.ExpiresAt != nil {
			got = created.Details.ExpiresAt.Sub(env.Now)
		}
		if got != want {
			t.Errorf("token %s is valid for %s, want %s", body, got, want)
		}
	}
	resp := env.Do("POST", "/v1/tokens",
		fmt.Sprintf(`{"role":"admin","never_expires":true,"expires_at":%q}`, formatRFC3339(env.ClusterTime+3600)))
	if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "never_expires" {
		t.Errorf("POST with never_expires and expires_at = %d %s, want 422 for field never_expires",
			resp.Code, resp.Body)
	}
}

func formatRFC3339(at int64) string { return time.Unix(at, 0).UTC().Format(time.RFC3339) }

// A typo in the tenant restriction must never create a token for all tenants.
func TestSignerTokenRequiresOneExistingTenant(t *testing.T) {
	env := servertest.New(t)
	for limit, want := range map[string]int{
		`"tenant":"acme"`:                         http.StatusCreated,
		`"tenant":""`:                             http.StatusUnprocessableEntity,
		`"tenant":"acme,globex"`:                  http.StatusUnprocessableEntity,
		`"tenants":["acme"]`:                      http.StatusUnprocessableEntity,
		`"tenant":"acme","cosigning_domain":true`: http.StatusUnprocessableEntity,
	} {
		if resp := env.Do("POST", "/v1/tokens", `{"role":"signer",`+limit+`}`); resp.Code != want {
			t.Errorf("POST /v1/tokens with %s = %d %s, want %d", limit, resp.Code, resp.Body, want)
		}
	}
}
