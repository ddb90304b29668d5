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

func TestTokenSecretIsShownOnceAndWorks(t *testing.T) {
	h := servertest.New(t)
	made := h.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"scope":"signer","checks_from":true,"subnets":["192.0.2.0/24"],"expires_at":"2030-01-01T00:00:00Z","note":"mta1"}`)
	m := servertest.Decode[api.CreatedToken](h, made)
	if !strings.HasPrefix(string(m.Token), "authd_") || len(m.Token) < len("authd_")+43 || m.Details.Note != "mta1" || m.Details.ExpiresAt == nil {
		t.Errorf("%+v", m)
	}
	if made.Header().Get("Location") != "/v1/tokens/"+m.Details.ID {
		t.Errorf("Location %q", made.Header().Get("Location"))
	}
	if list := h.MustDo(http.StatusOK, "GET", "/v1/tokens", ""); strings.Contains(list.Body.String(), string(m.Token)) {
		t.Error("the list shows a secret")
	}
	if strings.Contains(string(h.Snapshot()), string(m.Token)) {
		t.Error("the secret is in the machine")
	}
	h.Tokens["new"] = string(m.Token)
	if a := h.As("new", "GET", "/v1/dkim/nobody.example", ""); a.Code != http.StatusNotFound {
		t.Errorf("the new token: %d", a.Code)
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+m.Details.ID, "")
	if a := h.As("new", "GET", "/v1/dkim/nobody.example", ""); a.Code != http.StatusForbidden {
		t.Errorf("the revoked token: %d", a.Code)
	}
	h.MustDo(http.StatusNotFound, "DELETE", "/v1/tokens/"+m.Details.ID, "")
}

// Whoever finds an old admin token somewhere finds one that has expired.
func TestAdminTokenExpiresUnlessSomebodySaysOtherwise(t *testing.T) {
	h := servertest.New(t)
	for body, life := range map[string]time.Duration{
		`{"scope":"admin"}`:                      tokens.DefaultAdminTTL,
		`{"scope":"admin","expires_at":null}`:    tokens.DefaultAdminTTL,
		`{"scope":"admin","never_expires":true}`: 0,
		`{"scope":"signer"}`:                     0,
		`{"scope":"backup"}`:                     0,
		`{"scope":"tenant:acme"}`:                0,
		fmt.Sprintf(`{"scope":"admin","expires_at":%q}`, stamp(h.ClusterTime+3600)): time.Hour,
	} {
		made := servertest.Decode[api.CreatedToken](h, h.MustDo(http.StatusCreated, "POST", "/v1/tokens", body))
		got := time.Duration(0)
		if made.Details.ExpiresAt != nil {
			got = made.Details.ExpiresAt.Sub(h.Now)
		}
		if got != life {
			t.Errorf("%s: valid for %s, not %s", body, got, life)
		}
	}
	a := h.Do("POST", "/v1/tokens", fmt.Sprintf(`{"scope":"admin","never_expires":true,"expires_at":%q}`, stamp(h.ClusterTime+3600)))
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "never_expires" {
		t.Errorf("both: %d %s", a.Code, a.Body)
	}
}

func stamp(at int64) string { return time.Unix(at, 0).UTC().Format(time.RFC3339) }

// A mistake in the limit must never create a token for all tenants.
func TestSignerTokenNamesOneExistingTenant(t *testing.T) {
	h := servertest.New(t)
	for limit, want := range map[string]int{
		`"tenant":"acme"`:                   http.StatusCreated,
		`"tenant":""`:                       http.StatusUnprocessableEntity,
		`"tenant":"acme,globex"`:            http.StatusUnprocessableEntity,
		`"tenants":["acme"]`:                http.StatusUnprocessableEntity,
		`"tenant":"acme","also_signs":true`: http.StatusUnprocessableEntity,
	} {
		if a := h.Do("POST", "/v1/tokens", `{"scope":"signer",`+limit+`}`); a.Code != want {
			t.Errorf("POST /v1/tokens with %s = %d %s, want %d", limit, a.Code, a.Body, want)
		}
	}
}
