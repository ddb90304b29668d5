package e2e

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// strictProvider is a provider of OpenID Connect Core 1.0 that tells each person's groups as some test wants. It takes only what the
// standard allows, and each code once. See harness_glewlwyd_test.go for a real provider.
type strictProvider struct {
	*testing.T
	at, comeTo, secret string
	scope              string                    // without which it tells no groups
	people             map[string]map[string]any // what it says of each person besides

	mu    sync.Mutex
	codes map[string]url.Values // what a log-in that has a code began with
}

// startProvider starts it for the console, which people come back to.
func startProvider(t *testing.T, comeTo, secret, scope string, people map[string]map[string]any) *strictProvider {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	p := &strictProvider{T: t, comeTo: comeTo, secret: secret, scope: scope, people: people, codes: map[string]url.Values{}}
	calls := http.NewServeMux()
	calls.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		p.reply(w, http.StatusOK, map[string]any{
			"issuer": p.at, "authorization_endpoint": p.at + "/auth", "token_endpoint": p.at + "/token", "jwks_uri": p.at + "/keys",
			"response_types_supported": []string{"code"}, "subject_types_supported": []string{"public"}, "id_token_signing_alg_values_supported": []string{"RS256"},
		})
	})
	calls.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) {
		p.reply(w, http.StatusOK, map[string]any{"keys": []any{map[string]string{"kty": "RSA", "use": "sig", "alg": "RS256", "kid": "1", "e": "AQAB", "n": encoded(key.N.Bytes())}}})
	})
	calls.HandleFunc("GET /auth", p.begin)
	calls.HandleFunc("POST /token", func(w http.ResponseWriter, r *http.Request) { p.end(w, r, key) })
	server := httptest.NewServer(calls)
	t.Cleanup(server.Close)
	p.at = server.URL
	return p
}

func encoded(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }

func (p *strictProvider) reply(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := json.NewEncoder(w).Encode(body); err != nil {
		p.Error(err)
	}
}

// begin logs somebody in whose name is in login_hint, without asking for a password.
func (p *strictProvider) begin(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	if q.Get("response_type") != "code" || q.Get("client_id") != "authd" || q.Get("redirect_uri") != p.comeTo || !slices.Contains(strings.Fields(q.Get("scope")), "openid") ||
		q.Get("code_challenge_method") != "S256" || q.Get("state") == "" || p.people[q.Get("login_hint")] == nil {
		p.Errorf("a log-in begins with %v", q)
		http.Error(w, "invalid_request", http.StatusBadRequest)
		return
	}
	code := rand.Text()
	p.mu.Lock()
	p.codes[code] = q
	p.mu.Unlock()
	http.Redirect(w, r, p.comeTo+"?"+url.Values{"code": {code}, "state": {q.Get("state")}}.Encode(), http.StatusFound)
}

// end tells who logged in.
func (p *strictProvider) end(w http.ResponseWriter, r *http.Request, key *rsa.PrivateKey) {
	p.mu.Lock()
	began := p.codes[r.FormValue("code")]
	delete(p.codes, r.FormValue("code"))
	p.mu.Unlock()
	id, secret, _ := r.BasicAuth()
	verifier := sha256.Sum256([]byte(r.FormValue("code_verifier")))
	switch {
	case id != "authd" || secret != p.secret:
		p.reply(w, http.StatusUnauthorized, map[string]string{"error": "invalid_client"})
		return
	case began == nil || r.FormValue("grant_type") != "authorization_code" || r.FormValue("redirect_uri") != p.comeTo || encoded(verifier[:]) != began.Get("code_challenge"):
		p.reply(w, http.StatusBadRequest, map[string]string{"error": "invalid_grant"})
		return
	}
	name := began.Get("login_hint")
	says := map[string]any{"iss": p.at, "aud": "authd", "sub": name, "nonce": began.Get("nonce"), "iat": time.Now().Unix(), "exp": time.Now().Add(time.Minute).Unix(), "preferred_username": name}
	if slices.Contains(strings.Fields(began.Get("scope")), p.scope) {
		maps.Copy(says, p.people[name])
	}
	body, err := json.Marshal(says)
	if err != nil {
		p.Error(err)
	}
	text := encoded([]byte(`{"alg":"RS256","kid":"1"}`)) + "." + encoded(body)
	sum := sha256.Sum256([]byte(text))
	signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, sum[:])
	if err != nil {
		p.Error(err)
	}
	p.reply(w, http.StatusOK, map[string]any{"access_token": rand.Text(), "token_type": "Bearer", "id_token": text + "." + encoded(signature)})
}

// logIn does what a person's browser does, and gives the page with which the log-in ends.
func (s *staff) logIn(name string) (status int, page string) {
	s.Helper()
	_, at := s.mustRead("/login/account?next=/domains", http.StatusSeeOther, "")
	_, back := s.mustRead(at+"&login_hint="+name, http.StatusFound, "")
	status, page, _ = s.open(back, nil)
	return status, page
}

// section is that of a node's configuration, with all keys.
func (p *strictProvider) section(console string) string {
	return fmt.Sprintf(`
[pages.login]
issuer = %q
client_id = "authd"
client_secret_file = "provider.secret"
address = %q
groups_claim = "roles"
scopes = [%q]
groups = { dns-admins = "admin", helpdesk = "support" }
`, p.at, console, p.scope)
}
