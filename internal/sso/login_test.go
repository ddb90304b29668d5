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
)

const comeTo = "https://console.acme.test/login/return"

// grants gives everybody a token, and notes for whom and what.
func grants(noted *string) TokenIssuer {
	return func(_ context.Context, person, scope string) (string, error) {
		*noted = person + " " + scope
		return "authd_token", nil
	}
}

func TestConfigurationsThatLetNobodyIn(t *testing.T) {
	good := Config{Issuer: "https://login.acme.test", ClientID: "authd", ClientSecret: "x", RedirectURL: comeTo, GroupScopes: map[string]string{"a": "admin"}, IssueToken: grants(new(string))}
	if _, err := New(good); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*Config){
		"issuer":             func(c *Config) { c.Issuer = "http://login.acme.test" },
		"address":            func(c *Config) { c.RedirectURL = "console.acme.test/login/return" },
		"client_secret_file": func(c *Config) { c.ClientSecret = "" },
		"groups are needed":  func(c *Config) { c.GroupScopes = nil },
		"Grant is not set":   func(c *Config) { c.IssueToken = nil },
		`"root" is none of`:  func(c *Config) { c.GroupScopes = map[string]string{"a": "root"} },
	} {
		c := good
		change(&c)
		if _, err := New(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want an error with %q: %v", want, err)
		}
	}
}

// Somebody may write any address into their own account.
func TestOnlyCheckedAddressesNameAPerson(t *testing.T) {
	for want, claims := range map[string]map[string]any{
		"ada@acme.test": {"email": "ada@acme.test", "email_verified": true},
		"eve (7)":       {"email": "ada@acme.test", "preferred_username": "eve"},
		"(7)":           {"email": "ada@acme.test", "email_verified": "true"},
	} {
		if got := personIn(claims, "7"); got != want {
			t.Errorf("%v is %q, want %q", claims, got, want)
		}
	}
}

// provider is one of OpenID Connect whose only person comes back at once. It says of that person what a test wants.
type provider struct {
	*testing.T
	key            *rsa.PrivateKey
	at             string // its address
	tells          map[string]any
	info           map[string]any // what it says only where somebody asks again; nil: it has no such place
	nonce, subject string
}

func startProvider(t *testing.T) *provider {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	p := &provider{T: t, key: key, subject: "7"}
	reply := func(w http.ResponseWriter, value any) {
		w.Header().Set("Content-Type", "application/json")
		if err := json.NewEncoder(w).Encode(value); err != nil {
			t.Error(err)
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		about := map[string]any{"issuer": p.at, "authorization_endpoint": p.at + "/auth", "token_endpoint": p.at + "/token", "jwks_uri": p.at + "/keys", "id_token_signing_alg_values_supported": []string{"RS256"}}
		if p.info != nil {
			about["userinfo_endpoint"] = p.at + "/info"
		}
		reply(w, about)
	})
	encode := base64.RawURLEncoding.EncodeToString
	mux.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) {
		reply(w, map[string]any{"keys": []any{map[string]string{"kty": "RSA", "use": "sig", "alg": "RS256", "n": encode(key.N.Bytes()), "e": "AQAB"}}})
	})
	mux.HandleFunc("GET /info", func(w http.ResponseWriter, _ *http.Request) {
		said := maps.Clone(p.info)
		said["sub"] = p.subject
		reply(w, said)
	})
	mux.HandleFunc("POST /token", func(w http.ResponseWriter, _ *http.Request) {
		said := maps.Clone(p.tells)
		maps.Copy(said, map[string]any{"iss": p.at, "aud": "authd", "sub": "7", "nonce": p.nonce, "iat": time.Now().Unix(), "exp": time.Now().Add(time.Minute).Unix()})
		body, err := json.Marshal(said)
		if err != nil {
			t.Error(err)
		}
		text := encode([]byte(`{"alg":"RS256"}`)) + "." + encode(body)
		sum := sha256.Sum256([]byte(text))
		signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, sum[:])
		if err != nil {
			t.Error(err)
		}
		reply(w, map[string]any{"access_token": "a", "token_type": "Bearer", "id_token": text + "." + encode(signature)})
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	p.at = server.URL
	return p
}

// logIn has the person log in, and returns what they get.
func (p *provider) logIn(groups map[string]string, claim string) (granted string, err error) {
	p.Helper()
	to, err := New(Config{Issuer: p.at, ClientID: "authd", ClientSecret: "x", RedirectURL: comeTo, GroupScopes: groups, GroupsClaim: claim, IssueToken: grants(&granted)})
	if err != nil {
		p.Fatal(err)
	}
	address, keep, err := to.BeginLogin(p.Context())
	if err != nil {
		p.Fatal(err)
	}
	asked, err := url.Parse(address)
	if err != nil {
		p.Fatal(err)
	}
	p.nonce = asked.Query().Get("nonce")
	_, err = to.FinishLogin(p.Context(), keep, url.Values{"state": {asked.Query().Get("state")}, "code": {"c"}})
	return granted, err
}

// Each provider tells groups in a way of its own.
func TestGroupsOfManyProviders(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	type said = map[string]any
	list := func(names ...any) []any { return names }
	const admins = "8f1c7a52-3d0e-4b6f-9a51-0c2d7e9b1f34"
	for name, x := range map[string]struct {
		tells, info said
		claim       string
		groups      map[string]string
		want        string // the scope; otherwise what the person reads
		log         string // what the log has besides
	}{
		"Keycloak":                       {tells: said{"groups": list("/staff", "/dns-admins")}, want: "admin"},
		"Keycloak, the path configured":  {tells: said{"groups": list("/staff/dns")}, groups: map[string]string{"/staff/dns": "support"}, want: "support"},
		"Keycloak without the full path": {tells: said{"groups": list("staff", "dns-admins")}, want: "admin"},
		"a group of that name within another one": {tells: said{"groups": list("/sales/dns-admins")},
			want: `None of your groups may use this console. Your company's log-in says that you are in "/sales/dns-admins".`, log: `pages.login.groups has only "dns-admins"`},
		"Entra": {tells: said{"groups": list(admins)}, groups: map[string]string{admins: "read"}, want: "read"},
		"Entra, too many groups": {tells: said{"_claim_names": said{"groups": "src1"}, "_claim_sources": said{"src1": said{"endpoint": "https://graph.example/"}}}, info: said{},
			want: "because you are in too many", log: "Groups assigned to the application"},
		"Entra, too many groups, in a short token": {tells: said{"hasgroups": true}, want: "because you are in too many", log: "Groups assigned to the application"},
		"Entra, roles of the application":          {tells: said{"hasgroups": true, "roles": list("dns-admins")}, claim: "roles", want: "admin"},
		"groups only for those who ask again":      {tells: said{}, info: said{"groups": list("dns-admins")}, want: "admin"},
		"one group is no list":                     {tells: said{"groups": "dns-admins"}, want: "admin"},
		"no groups are sent": {tells: said{"email": "ada@acme.test"}, info: said{"name": "Ada"}, want: "did not send your groups",
			log: `sent no claim "groups", but only "aud", "email", "exp", "iat", "iss", "name", "nonce", "sub"`},
		"groups are numbers":                {tells: said{"groups": list(7)}, want: "does not understand", log: `the claim "groups" is not a list of names, but "[7]"`},
		"null":                              {tells: said{"groups": nil}, want: "You are in no group. Ask"},
		"a person without groups":           {tells: said{"groups": []any{}}, want: "You are in no group. Ask"},
		"the answer is about somebody else": {tells: said{}, info: said{"groups": list("dns-admins"), "sub": "8"}, want: "did not send your groups", log: "sent no claim"},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProvider(t)
			p.tells, p.info = x.tells, x.info
			if other, ok := x.info["sub"].(string); ok {
				p.subject = other
			}
			groups := x.groups
			if groups == nil {
				groups = map[string]string{"dns-admins": "admin"}
			}
			granted, err := p.logIn(groups, x.claim)
			if problem, refused := errors.AsType[*api.Problem](err); refused {
				if !strings.Contains(problem.Detail, x.want) || !strings.Contains(err.Error(), x.log) || granted != "" {
					t.Errorf("the person reads %q, and the log %v", problem.Detail, err)
				}
			} else if err != nil || granted != "(7) "+x.want {
				t.Errorf("the person gets %q: %v", granted, err)
			}
		})
	}
}
