package node

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTrustProxiesFindsClientAddress(t *testing.T) {
	proxies := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("::1/128")}
	for name, c := range map[string]struct {
		remoteAddr   string
		forwardedFor []string
		want         string
	}{
		"no proxy":      {"198.51.100.7:5000", []string{"203.0.113.9"}, "198.51.100.7:5000"},
		"a proxy":       {"192.0.2.1:5000", []string{"198.51.100.7"}, "198.51.100.7:5000"},
		"mapped":        {"[::ffff:192.0.2.1]:5000", []string{"2001:db8::7"}, "[2001:db8::7]:5000"},
		"forged entry":  {"192.0.2.1:5000", []string{"203.0.113.9, 198.51.100.7"}, "198.51.100.7:5000"},
		"forged header": {"192.0.2.1:5000", []string{"203.0.113.9", "198.51.100.7"}, "198.51.100.7:5000"},
		"two proxies":   {"[::1]:5000", []string{"203.0.113.9, 198.51.100.7, 192.0.2.1"}, "198.51.100.7:5000"},
		"no header":     {"192.0.2.1:5000", nil, "192.0.2.1:5000"},
		"invalid entry": {"192.0.2.1:5000", []string{"198.51.100.7, <script>"}, "192.0.2.1:5000"},
		"with a port":   {"192.0.2.1:5000", []string{"198.51.100.7:80"}, "192.0.2.1:5000"},
		"only proxies":  {"192.0.2.1:5000", []string{"192.0.2.2"}, "192.0.2.2:5000"},
		"Unix socket":   {"@", []string{"198.51.100.7"}, "@"},
	} {
		t.Run(name, func(t *testing.T) {
			r := httptest.NewRequest("GET", "/", nil)
			r.RemoteAddr = c.remoteAddr
			r.Header["X-Forwarded-For"] = c.forwardedFor
			got := ""
			trustProxies(proxies, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got = r.RemoteAddr })).ServeHTTP(httptest.NewRecorder(), r)
			if got != c.want {
				t.Errorf("RemoteAddr for %s with X-Forwarded-For %q = %s, want %s",
					c.remoteAddr, c.forwardedFor, got, c.want)
			}
		})
	}
}

func TestLoginCodeWorksOnce(t *testing.T) {
	dir := t.TempDir()
	if _, ok := redeemLoginCode(dir, ""); ok {
		t.Error("redeemLoginCode() succeeded without a pending code")
	}
	old, err := CreateLoginCode(dir, "authd_old")
	if err != nil {
		t.Fatal(err)
	}
	code, err := CreateLoginCode(dir, "authd_new")
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(filepath.Join(dir, LoginCodeFile)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("Stat(login file) = %v, %v, want mode 0600", info, err)
	}
	for _, badCode := range []string{"", old, code[1:], code + " authd_new"} {
		if token, ok := redeemLoginCode(dir, badCode); ok {
			t.Errorf("redeemLoginCode(%q) = %s, want failure", badCode, token)
		}
	}
	if token, ok := redeemLoginCode(dir, code); !ok || token != "authd_new" {
		t.Errorf("redeemLoginCode() = %q, %t, want authd_new, true", token, ok)
	}
	if _, ok := redeemLoginCode(dir, code); ok {
		t.Error("redeemLoginCode() succeeded a second time")
	}
	node1, node2 := t.TempDir(), t.TempDir()
	for _, node := range []string{node1, node2} {
		if err := os.Symlink(filepath.Join(dir, LoginCodeFile), filepath.Join(node, LoginCodeFile)); err != nil {
			t.Fatal(err)
		}
	}
	if code, err = CreateLoginCode(dir, "authd_shared"); err != nil {
		t.Fatal(err)
	}
	if token, ok := redeemLoginCode(node1, code); !ok || token != "authd_shared" {
		t.Errorf("redeemLoginCode() through a link = %q, %t, want authd_shared, true", token, ok)
	}
	if _, ok := redeemLoginCode(node2, code); ok {
		t.Error("redeemLoginCode() succeeded again at the second node")
	}
}

func TestLoginConfigValidation(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("x\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	valid := oidcConfig{
		Issuer:           "https://login.acme.test",
		ClientID:         "authd",
		ClientSecretFile: secret,
		ConsoleURL:       "https://console.acme.test/",
		Groups:           map[string]string{"a": "staff"},
	}
	if err := valid.validate(); err != nil {
		t.Errorf("validate() of a valid configuration: %v", err)
	}
	for want, change := range map[string]func(*oidcConfig){
		"client_secret_file": func(c *oidcConfig) { c.ClientSecretFile += ".gone" },
		"console_url":        func(c *oidcConfig) { c.ConsoleURL = "" },
		"not one of admin":   func(c *oidcConfig) { c.Groups = map[string]string{"a": "root"} },
	} {
		c := valid
		change(&c)
		err := c.validate()
		if err == nil || !strings.Contains(err.Error(), "web.oidc") || !strings.Contains(err.Error(), want) {
			t.Errorf("validate() = %v, want an error about web.oidc containing %q", err, want)
		}
	}
}
