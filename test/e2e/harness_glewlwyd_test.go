package e2e

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// A glewlwydOIDCProvider is a running Glewlwyd, a real OpenID Connect provider that Debian
// packages. It listens on the loopback interface.
type glewlwydOIDCProvider struct {
	*testing.T
	baseURL string
	stop    func() // kills the server; may be called more than once
}

// glewlwydSchemaPath is the SQL script that initializes Glewlwyd's database.
const glewlwydSchemaPath = "/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3"

// startGlewlwyd starts a provider that redirects to redirectURI after a login. The userGroups map
// lists the groups of each user.
func startGlewlwyd(t *testing.T, redirectURI string, userGroups map[string][]string) *glewlwydOIDCProvider {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := listener.Addr().(*net.TCPAddr).Port
	_ = listener.Close()
	dir := t.TempDir()
	schema, err := os.ReadFile(glewlwydSchemaPath)
	if err != nil {
		t.Fatal(err)
	}
	sqlite := exec.Command("sqlite3", filepath.Join(dir, "db"))
	// Extend the schema so that users have a groups property.
	sqlite.Stdin = bytes.NewReader(append(schema, `UPDATE g_user_module_instance SET gumi_parameters = json_set(gumi_parameters, '$."data-format".groups', json('{"multiple":true,"read":true,"write":true}'));`...))
	if out, err := sqlite.CombinedOutput(); err != nil {
		t.Fatalf("initialize glewlwyd database: %v: %s", err, out)
	}
	g := &glewlwydOIDCProvider{T: t, baseURL: fmt.Sprintf("http://127.0.0.1:%d", port)}
	config := fmt.Sprintf(`port=%d
bind_address="127.0.0.1"
external_url="%s"
login_url="login.html"
api_prefix="api"
log_mode="console"
log_level="WARNING"
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="/usr/lib/glewlwyd/user"
client_module_path="/usr/lib/glewlwyd/client"
user_auth_scheme_module_path="/usr/lib/glewlwyd/scheme"
plugin_module_path="/usr/lib/glewlwyd/plugin"
hash_algorithm="SHA512"
database={ type="sqlite3" path="%s" };
`, port, g.baseURL, filepath.Join(dir, "db"))
	file := filepath.Join(dir, "conf")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	server := exec.Command("glewlwyd", "--config-file="+file)
	var log bytes.Buffer
	server.Stdout, server.Stderr = &log, &log
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	g.stop = sync.OnceFunc(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	t.Cleanup(func() {
		g.stop()
		if t.Failed() {
			t.Logf("glewlwyd: %s", log.String())
		}
	})
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		resp, err := http.Get(g.baseURL + "/config")
		if err == nil {
			_ = resp.Body.Close()
			break
		}
		if time.Since(start) > time.Minute {
			t.Fatal(err)
		}
	}
	g.provision(redirectURI, userGroups)
	return g
}

// provision enables OpenID Connect, registers the console as a client, and creates the users.
func (g *glewlwydOIDCProvider) provision(redirectURI string, userGroups map[string][]string) {
	g.Helper()
	admin := g.newHTTPClient()
	g.mustRequest(admin, "POST", "/auth/", map[string]any{"username": "admin", "password": "password"})
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		g.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		g.Fatal(err)
	}
	private := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	g.mustRequest(admin, "POST", "/mod/plugin/", map[string]any{
		"module":       "oidc",
		"name":         "oidc",
		"display_name": "",
		"parameters": map[string]any{
			"iss": g.baseURL + "/api/oidc", "jwt-type": "rsa", "jwt-key-size": "256", "key": string(private),
			"cert":                  string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})),
			"access-token-duration": 3600, "refresh-token-duration": 3600,
			"code-duration": 600, "refresh-token-rolling": true,
			"allow-non-oidc": false, "auth-type-code-enabled": true,
			"auth-type-token-enabled": false, "auth-type-id-token-enabled": true,
			"auth-type-none-enabled": false, "auth-type-password-enabled": false,
			"auth-type-client-enabled": false, "auth-type-refresh-enabled": false,
			"pkce-allowed": true, "pkce-required": true, "pkce-method-plain-allowed": false,
			"claims": []any{
				map[string]any{
					"name":          "groups",
					"user-property": "groups",
					"type":          "string",
					"mandatory":     true,
					"on-demand":     false,
				},
			},
		},
	})
	g.mustRequest(admin, "POST", "/client/", map[string]any{
		"client_id":                  "authd",
		"name":                       "authd",
		"confidential":               true,
		"password":                   "a-secret",
		"client_secret":              "a-secret",
		"enabled":                    true,
		"scope":                      []string{},
		"redirect_uri":               []string{redirectURI},
		"authorization_type":         []string{"code"},
		"token_endpoint_auth_method": []string{"client_secret_basic"},
	})
	for name, groups := range userGroups {
		g.mustRequest(admin, "POST", "/user/", map[string]any{
			"username": name,
			"name":     name,
			"password": "secret of " + name,
			"enabled":  true,
			"scope":    []string{"openid"},
			"groups":   groups,
		})
	}
}

func (g *glewlwydOIDCProvider) newHTTPClient() *http.Client {
	jar, err := cookiejar.New(nil)
	if err != nil {
		g.Fatal(err)
	}
	return &http.Client{
		Jar:     jar,
		Timeout: 30 * time.Second,
		CheckRedirect: func(r *http.Request, _ []*http.Request) error {
			return http.ErrUseLastResponse
		},
	}
}

func (g *glewlwydOIDCProvider) mustRequest(c *http.Client, method, path string, body any) {
	g.Helper()
	text, err := json.Marshal(body)
	if err != nil {
		g.Fatal(err)
	}
	req, err := http.NewRequest(method, g.baseURL+"/api"+path, bytes.NewReader(text))
	if err != nil {
		g.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := c.Do(req)
	if err != nil {
		g.Fatal(err)
	}
	defer resp.Body.Close()
	respBody, _ := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		g.Fatalf("%s %s: status %s, want 200: %s", method, path, resp.Status, respBody)
	}
}

// logIn makes the requests that the provider's login pages would make for the named user. It
// returns the URL to which the provider redirects the user.
func (g *glewlwydOIDCProvider) logIn(name, authURL string) (callbackURL string) {
	g.Helper()
	client := g.newHTTPClient()
	g.mustRequest(client, "POST", "/auth/", map[string]any{"username": name, "password": "secret of " + name})
	g.mustRequest(client, "PUT", "/auth/grant/authd", map[string]any{"scope": "openid"})
	resp, err := client.Get(authURL + "&g_continue")
	if err != nil {
		g.Fatal(err)
	}
	defer resp.Body.Close()
	location, err := resp.Location()
	if err != nil {
		g.Fatalf("login of %s did not redirect: %v", name, err)
	}
	return location.String()
}
