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

// glewlwyd is a real provider of OpenID Connect, from Debian, on loopback.
type glewlwyd struct {
	*testing.T
	at   string // its address
	stop func() // ends it
}

// glewlwydTables make its database.
const glewlwydTables = "/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3"

// startGlewlwyd starts it with people and their groups. After a log-in, it sends people back to an address.
func startGlewlwyd(t *testing.T, comeTo string, people map[string][]string) *glewlwyd {
	t.Helper()
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := free.Addr().(*net.TCPAddr).Port
	_ = free.Close()
	dir := t.TempDir()
	tables, err := os.ReadFile(glewlwydTables)
	if err != nil {
		t.Fatal(err)
	}
	fill := exec.Command("sqlite3", filepath.Join(dir, "db"))
	// People have groups there.
	fill.Stdin = bytes.NewReader(append(tables, `UPDATE g_user_module_instance SET gumi_parameters = json_set(gumi_parameters, '$."data-format".groups', json('{"multiple":true,"read":true,"write":true}'));`...))
	if out, err := fill.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	g := &glewlwyd{T: t, at: fmt.Sprintf("http://127.0.0.1:%d", port)}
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
`, port, g.at, filepath.Join(dir, "db"))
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
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		reply, err := http.Get(g.at + "/config")
		if err == nil {
			_ = reply.Body.Close()
			break
		}
		if time.Since(began) > time.Minute {
			t.Fatal(err)
		}
	}
	g.furnish(comeTo, people)
	return g
}

// furnish has the console as a client, and people.
func (g *glewlwyd) furnish(comeTo string, people map[string][]string) {
	g.Helper()
	admin := g.browser()
	g.call(admin, "POST", "/auth/", map[string]any{"username": "admin", "password": "password"})
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		g.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		g.Fatal(err)
	}
	private := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	g.call(admin, "POST", "/mod/plugin/", map[string]any{"module": "oidc", "name": "oidc", "display_name": "", "parameters": map[string]any{
		"iss": g.at + "/api/oidc", "jwt-type": "rsa", "jwt-key-size": "256", "key": string(private),
		"cert":                  string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})),
		"access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600, "refresh-token-rolling": true,
		"allow-non-oidc": false, "auth-type-code-enabled": true, "auth-type-token-enabled": false, "auth-type-id-token-enabled": true,
		"auth-type-none-enabled": false, "auth-type-password-enabled": false, "auth-type-client-enabled": false, "auth-type-refresh-enabled": false,
		"pkce-allowed": true, "pkce-required": true, "pkce-method-plain-allowed": false,
		"claims": []any{map[string]any{"name": "groups", "user-property": "groups", "type": "string", "mandatory": true, "on-demand": false}},
	}})
	g.call(admin, "POST", "/client/", map[string]any{
		"client_id": "authd", "name": "authd", "confidential": true, "password": "a-secret", "client_secret": "a-secret", "enabled": true, "scope": []string{},
		"redirect_uri": []string{comeTo}, "authorization_type": []string{"code"}, "token_endpoint_auth_method": []string{"client_secret_basic"},
	})
	for name, groups := range people {
		g.call(admin, "POST", "/user/", map[string]any{
			"username": name, "name": name, "password": "secret of " + name, "enabled": true, "scope": []string{"openid"}, "groups": groups,
		})
	}
}

func (g *glewlwyd) browser() *http.Client {
	jar, err := cookiejar.New(nil)
	if err != nil {
		g.Fatal(err)
	}
	return &http.Client{Jar: jar, Timeout: 30 * time.Second, CheckRedirect: func(r *http.Request, _ []*http.Request) error {
		return http.ErrUseLastResponse
	}}
}

func (g *glewlwyd) call(c *http.Client, method, path string, body any) {
	g.Helper()
	text, err := json.Marshal(body)
	if err != nil {
		g.Fatal(err)
	}
	r, err := http.NewRequest(method, g.at+"/api"+path, bytes.NewReader(text))
	if err != nil {
		g.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	reply, err := c.Do(r)
	if err != nil {
		g.Fatal(err)
	}
	defer reply.Body.Close()
	if said, _ := io.ReadAll(reply.Body); reply.StatusCode != http.StatusOK {
		g.Fatalf("%s %s: %s: %s", method, path, reply.Status, said)
	}
}

// logIn does in a browser what the provider's pages do, and returns the address to which the person is sent back.
func (g *glewlwyd) logIn(name, address string) (back string) {
	g.Helper()
	person := g.browser()
	g.call(person, "POST", "/auth/", map[string]any{"username": name, "password": "secret of " + name})
	g.call(person, "PUT", "/auth/grant/authd", map[string]any{"scope": "openid"})
	reply, err := person.Get(address + "&g_continue")
	if err != nil {
		g.Fatal(err)
	}
	defer reply.Body.Close()
	to, err := reply.Location()
	if err != nil {
		g.Fatalf("%s is sent nowhere: %v", name, err)
	}
	return to.String()
}
