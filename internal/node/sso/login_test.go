package sso

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/testenv"
)

const testRedirectURL = "https://console.acme.test/login/return"

// recordingTokenIssuer returns a TokenIssuer that always succeeds and stores the user and scope in
// issued.
func recordingTokenIssuer(issued *string) TokenIssuer {
	return func(_ context.Context, person, scope string) (string, error) {
		*issued = person + " " + scope
		return "authd_token", nil
	}
}

func TestNewRejectsInvalidConfig(t *testing.T) {
	good := Config{
		Issuer:       "https://login.acme.test",
		ClientID:     "authd",
		ClientSecret: "x",
		RedirectURL:  testRedirectURL,
		RoleByGroup:  map[string]string{"a": "admin"},
		IssueToken:   recordingTokenIssuer(new(string)),
	}
	if _, err := New(good); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*Config){
		"issuer":                  func(c *Config) { c.Issuer = "http://login.acme.test" },
		"console_url":             func(c *Config) { c.RedirectURL = "console.acme.test/login/return" },
		"client_secret_file":      func(c *Config) { c.ClientSecret = "" },
		"group_roles is required": func(c *Config) { c.RoleByGroup = nil },
		`"root" is not one of`:    func(c *Config) { c.RoleByGroup = map[string]string{"a": "root"} },
	} {
		c := good
		change(&c)
		if _, err := New(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("New() error = %v, want %q in it", err, want)
		}
	}
}

// Users can enter any email address in their own account.
func TestUserNameRequiresVerifiedEmail(t *testing.T) {
	for want, claims := range map[string]map[string]any{
		"ada@acme.test": {"email": "ada@acme.test", "email_verified": true},
		"eve (7)":       {"email": "ada@acme.test", "preferred_username": "eve"},
		"(7)":           {"email": "ada@acme.test", "email_verified": "true"},
	} {
		if got := userName(claims, "7"); got != want {
			t.Errorf("userName(%v) = %q, want %q", claims, got, want)
		}
	}
}

// A fakeIdentityProvider is an OpenID Connect provider with one user, whose claims the test sets.
type fakeIdentityProvider struct {
	*testing.T
	key            *rsa.PrivateKey
	url            string
	tokenClaims    map[string]any
	userInfo       map[string]any // claims at the UserInfo endpoint; nil if there is none
	nonce, subject string
}

func startProvider(t *testing.T) *fakeIdentityProvider {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	p := &fakeIdentityProvider{T: t, key: key, subject: "7"}
	reply := func(w http.ResponseWriter, value any) {
		w.Header().Set("Content-Type", "application/json")
		if err := json.NewEncoder(w).Encode(value); err != nil {
			t.Error(err)
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		metadata := map[string]any{
			"issuer":                                p.url,
			"authorization_endpoint":                p.url + "/auth",
			"token_endpoint":                        p.url + "/token",
			"jwks_uri":                              p.url + "/keys",
			"id_token_signing_alg_values_supported": []string{"RS256"},
		}
		if p.userInfo != nil {
			metadata["userinfo_endpoint"] = p.url + "/info"
		}
		reply(w, metadata)
	})
	encode := base64.RawURLEncoding.EncodeToString
	mux.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) {
		reply(w, map[string]any{
			"keys": []any{
				map[string]string{"kty": "RSA", "use": "sig", "alg": "RS256", "n": encode(key.N.Bytes()), "e": "AQAB"},
			},
		})
	})
	mux.HandleFunc("GET /info", func(w http.ResponseWriter, _ *http.Request) {
		claims := maps.Clone(p.userInfo)
		claims["sub"] = p.subject
		reply(w, claims)
	})
	mux.HandleFunc("POST /token", func(w http.ResponseWriter, _ *http.Request) {
		claims := maps.Clone(p.tokenClaims)
		maps.Copy(claims, map[string]any{
			"iss":   p.url,
			"aud":   "authd",
			"sub":   "7",
			"nonce": p.nonce,
			"iat":   time.Now().Unix(),
			"exp":   time.Now().Add(time.Minute).Unix(),
		})
		body, err := json.Marshal(claims)
		if err != nil {
			t.Error(err)
		}
		text := encode([]byte(`{"alg":"RS256"}`)) + "." + encode(body)
		digest := sha256.Sum256([]byte(text))
		signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, digest[:])
		if err != nil {
			t.Error(err)
		}
		reply(w, map[string]any{
			"access_token": "a",
			"token_type":   "Bearer",
			"id_token":     text + "." + encode(signature),
		})
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	p.url = server.URL
	return p
}

// logIn performs a complete login and returns the user and scope for which a token was issued.
func (p *fakeIdentityProvider) logIn(groups map[string]string, claim string) (granted string, err error) {
	p.Helper()
	rp, err := New(Config{
		Issuer:       p.url,
		ClientID:     "authd",
		ClientSecret: "x",
		RedirectURL:  testRedirectURL,
		RoleByGroup:  groups,
		GroupsClaim:  claim,
		IssueToken:   recordingTokenIssuer(&granted),
	})
	if err != nil {
		p.Fatal(err)
	}
	address, savedState, err := rp.BeginLogin(p.Context())
	if err != nil {
		p.Fatal(err)
	}
	authURL, err := url.Parse(address)
	if err != nil {
		p.Fatal(err)
	}
	p.nonce = authURL.Query().Get("nonce")
	_, err = rp.FinishLogin(p.Context(), savedState, url.Values{"state": {authURL.Query().Get("state")}, "code": {"c"}})
	return granted, err
}

// Identity providers differ in how they report groups.
func TestGroupClaimsOfCommonProviders(t *testing.T) {
	testenv.MarkSlow(t)
	type claimSet = map[string]any
	list := func(names ...any) []any { return names }
	const admins = "8f1c7a52-3d0e-4b6f-9a51-0c2d7e9b1f34"
	for name, tt := range map[string]struct {
		tokenClaims, userInfo claimSet
		claim                 string
		groups                map[string]string
		want                  string // the scope, or else the message for the user
		log                   string // additional text in the logged error
	}{
		"Keycloak": {
			tokenClaims: claimSet{"groups": list("/staff", "/dns-admins")},
			want:        "admin",
		},
		"Keycloak, the path configured": {
			tokenClaims: claimSet{"groups": list("/staff/dns")},
			groups:      map[string]string{"/staff/dns": "staff"},
			want:        "staff",
		},
		"Keycloak without the full path": {tokenClaims: claimSet{"groups": list("staff", "dns-admins")}, want: "admin"},
		"nested group with the same name": {
			tokenClaims: claimSet{"groups": list("/sales/dns-admins")},
			want:        `None of your groups has access to this console. According to your identity provider, you are in "/sales/dns-admins".`,
			log:         `web.oidc.group_roles lists only "dns-admins"`,
		},
		"Entra": {
			tokenClaims: claimSet{"groups": list(admins)},
			groups:      map[string]string{admins: "staff"},
			want:        "staff",
		},
		"Entra, too many groups": {
			tokenClaims: claimSet{
				"_claim_names":   claimSet{"groups": "src1"},
				"_claim_sources": claimSet{"src1": claimSet{"endpoint": "https://graph.example/"}},
			},
			userInfo: claimSet{},
			want:     "because you are in too many",
			log:      "Groups assigned to the application",
		},
		"Entra, too many groups, in a short token": {
			tokenClaims: claimSet{"hasgroups": true},
			want:        "because you are in too many",
			log:         "Groups assigned to the application",
		},
		"Entra, roles of the application": {
			tokenClaims: claimSet{"hasgroups": true, "roles": list("dns-admins")},
			claim:       "roles",
			want:        "admin",
		},
		"groups only in UserInfo": {
			tokenClaims: claimSet{},
			userInfo:    claimSet{"groups": list("dns-admins")},
			want:        "admin",
		},
		"single group as a string": {tokenClaims: claimSet{"groups": "dns-admins"}, want: "admin"},
		"no groups are sent": {
			tokenClaims: claimSet{"email": "ada@acme.test"},
			userInfo:    claimSet{"name": "Ada"},
			want:        "did not send your groups",
			log:         `did not send claim "groups", only "aud", "email", "exp", "iat", "iss", "name", "nonce", "sub"`,
		},
		"groups are numbers": {
			tokenClaims: claimSet{"groups": list(7)},
			want:        "unsupported format",
			log:         `claim "groups" is not a list of names: "[7]"`,
		},
		"null": {
			tokenClaims: claimSet{"groups": nil},
			want:        "You are not a member of any group. Ask",
		},
		"user without groups": {
			tokenClaims: claimSet{"groups": []any{}},
			want:        "You are not a member of any group. Ask",
		},
		"UserInfo for another subject": {
			tokenClaims: claimSet{},
			userInfo:    claimSet{"groups": list("dns-admins"), "sub": "8"},
			want:        "did not send your groups",
			log:         "did not send claim",
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProvider(t)
			p.tokenClaims = tt.tokenClaims
			p.userInfo = tt.userInfo
			if other, ok := tt.userInfo["sub"].(string); ok {
				p.subject = other
			}
			groups := tt.groups
			if groups == nil {
				groups = map[string]string{"dns-admins": "admin"}
			}
			granted, err := p.logIn(groups, tt.claim)
			if problem, denied := errors.AsType[*api.Problem](err); denied {
				if !strings.Contains(problem.Detail, tt.want) {
					t.Errorf("user message = %q, want %q in it", problem.Detail, tt.want)
				}
				if !strings.Contains(err.Error(), tt.log) {
					t.Errorf("logged error = %v, want %q in it", err, tt.log)
				}
				if granted != "" {
					t.Errorf("the failed login was granted %q", granted)
				}
			} else if err != nil || granted != "(7) "+tt.want {
				t.Errorf("logIn() = %q, %v, want scope %s", granted, err, tt.want)
			}
		})
	}
}
