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

// A fakeOIDCProvider is an OpenID Connect Core 1.0 provider whose claims a test controls. It
// accepts only requests that conform to the standard, and each authorization code only once. See
// [glewlwydOIDCProvider] for a real provider.
type fakeOIDCProvider struct {
	*testing.T
	issuerURL, redirectURI, clientSecret string
	groupsScope                          string                    // scope required to receive userClaims
	userClaims                           map[string]map[string]any // additional ID token claims, by user name

	mu                sync.Mutex
	authRequestByCode map[string]url.Values // authorization request for each unused code
}

// startFakeOIDCProvider starts a provider whose only client is the console.
func startFakeOIDCProvider(t *testing.T, redirectURI, secret, groupsScope string,
	userClaims map[string]map[string]any) *fakeOIDCProvider {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	p := &fakeOIDCProvider{
		T:                 t,
		redirectURI:       redirectURI,
		clientSecret:      secret,
		groupsScope:       groupsScope,
		userClaims:        userClaims,
		authRequestByCode: map[string]url.Values{},
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		p.writeJSON(w, http.StatusOK, map[string]any{
			"issuer":                                p.issuerURL,
			"authorization_endpoint":                p.issuerURL + "/auth",
			"token_endpoint":                        p.issuerURL + "/token",
			"jwks_uri":                              p.issuerURL + "/keys",
			"response_types_supported":              []string{"code"},
			"subject_types_supported":               []string{"public"},
			"id_token_signing_alg_values_supported": []string{"RS256"},
		})
	})
	mux.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) {
		p.writeJSON(w, http.StatusOK, map[string]any{
			"keys": []any{
				map[string]string{
					"kty": "RSA",
					"use": "sig",
					"alg": "RS256",
					"kid": "1",
					"e":   "AQAB",
					"n":   base64URL(key.N.Bytes()),
				},
			},
		})
	})
	mux.HandleFunc("GET /auth", p.handleAuthorize)
	mux.HandleFunc("POST /token", func(w http.ResponseWriter, r *http.Request) { p.handleToken(w, r, key) })
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	p.issuerURL = server.URL
	return p
}

func base64URL(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }

func (p *fakeOIDCProvider) writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := json.NewEncoder(w).Encode(body); err != nil {
		p.Error(err)
	}
}

// handleAuthorize serves the authorization endpoint. It logs in the user named in login_hint
// without asking for a password.
func (p *fakeOIDCProvider) handleAuthorize(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	var want string
	switch {
	case q.Get("response_type") != "code" || q.Get("code_challenge_method") != "S256":
		want = "the code flow with an S256 challenge"
	case q.Get("client_id") != "authd" || q.Get("redirect_uri") != p.redirectURI:
		want = "the client authd at " + p.redirectURI
	case !slices.Contains(strings.Fields(q.Get("scope")), "openid"):
		want = "the scope openid"
	case q.Get("state") == "":
		want = "a state"
	case p.userClaims[q.Get("login_hint")] == nil:
		want = "a known user"
	}
	if want != "" {
		p.Errorf("authorization request = %v, want %s", q, want)
		http.Error(w, "invalid_request", http.StatusBadRequest)
		return
	}
	code := rand.Text()
	p.mu.Lock()
	p.authRequestByCode[code] = q
	p.mu.Unlock()
	http.Redirect(w, r, p.redirectURI+"?"+url.Values{"code": {code}, "state": {q.Get("state")}}.Encode(),
		http.StatusFound)
}

// handleToken serves the token endpoint. It exchanges an authorization code for an ID token signed
// with key.
func (p *fakeOIDCProvider) handleToken(w http.ResponseWriter, r *http.Request, key *rsa.PrivateKey) {
	p.mu.Lock()
	authRequest := p.authRequestByCode[r.FormValue("code")]
	delete(p.authRequestByCode, r.FormValue("code"))
	p.mu.Unlock()
	id, secret, _ := r.BasicAuth()
	challenge := sha256.Sum256([]byte(r.FormValue("code_verifier")))
	switch {
	case id != "authd" || secret != p.clientSecret:
		p.writeJSON(w, http.StatusUnauthorized, map[string]string{"error": "invalid_client"})
		return
	case authRequest == nil || r.FormValue("grant_type") != "authorization_code" ||
		r.FormValue("redirect_uri") != p.redirectURI || base64URL(challenge[:]) != authRequest.Get("code_challenge"):
		p.writeJSON(w, http.StatusBadRequest, map[string]string{"error": "invalid_grant"})
		return
	}
	name := authRequest.Get("login_hint")
	claims := map[string]any{
		"iss":                p.issuerURL,
		"aud":                "authd",
		"sub":                name,
		"nonce":              authRequest.Get("nonce"),
		"iat":                time.Now().Unix(),
		"exp":                time.Now().Add(time.Minute).Unix(),
		"preferred_username": name,
	}
	if slices.Contains(strings.Fields(authRequest.Get("scope")), p.groupsScope) {
		maps.Copy(claims, p.userClaims[name])
	}
	body, err := json.Marshal(claims)
	if err != nil {
		p.Error(err)
	}
	signingInput := base64URL([]byte(`{"alg":"RS256","kid":"1"}`)) + "." + base64URL(body)
	digest := sha256.Sum256([]byte(signingInput))
	signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, digest[:])
	if err != nil {
		p.Error(err)
	}
	p.writeJSON(w, http.StatusOK, map[string]any{
		"access_token": rand.Text(),
		"token_type":   "Bearer",
		"id_token":     signingInput + "." + base64URL(signature),
	})
}

// logIn follows the redirects of a login at a [fakeOIDCProvider] as the named user, and returns the
// status code and body of the final page.
func (user *consoleUser) logIn(name string) (status int, page string) {
	user.Helper()
	_, authURL := user.mustGetPage("/login/account?next=/domains", http.StatusSeeOther, "")
	_, callbackURL := user.mustGetPage(authURL+"&login_hint="+name, http.StatusFound, "")
	status, page, _ = user.fetchPage(callbackURL, nil)
	return status, page
}

// nodeConfigSection returns a [web.oidc] section that makes a node use this provider. It sets
// every key of the section.
func (p *fakeOIDCProvider) nodeConfigSection(consoleURL string) string {
	return fmt.Sprintf(`
[web.oidc]
issuer = %q
client_id = "authd"
client_secret_file = "provider.secret"
console_url = %q
groups_claim = "roles"
scopes = [%q]
group_roles = { dns-admins = "admin", helpdesk = "staff" }
`, p.issuerURL, consoleURL, p.groupsScope)
}
