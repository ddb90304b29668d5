package agent

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/keystore"
)

const sampleFromDomain = "send.acme.example"

func TestUnknownDomainIsNotCached(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	body, _ := s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusNotFound)
	if strings.TrimSpace(body) != `{"errors":[]}` {
		t.Errorf("reply for an unknown domain = %s, want an empty error list", body)
	}
	s.cluster.SetKey(sampleFromDomain, "one")
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector of a new domain = %q, want one", got)
	}
}

func TestKeysRevalidatedAfterOneMinute(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	s.activeSelector(t, sampleFromDomain)
	s.cluster.SetKey(sampleFromDomain, "two")
	s.clock.Advance(time.Minute - time.Second)
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector before a minute has passed = %q, want one", got)
	}
	s.clock.Advance(2 * time.Second)
	if got := s.activeSelector(t, sampleFromDomain); got != "two" {
		t.Errorf("selector after a minute = %q, want two", got)
	}
}

func TestCachedKeysServedWhileNodesDown(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	s.cluster.SetDown(true, "one")
	s.activeSelector(t, sampleFromDomain) // fails over to the second node
	s.cluster.SetDown(true, "two")
	s.clock.Advance(23 * time.Hour)
	_, header := s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusOK)
	if header.Get("Age") != "82800" {
		t.Errorf("Age after 23 hours = %q, want 82800", header.Get("Age"))
	}
	body, _ := s.get(t, "/v1/dkim/new.example", http.StatusServiceUnavailable)
	if !strings.Contains(body, "no node is reachable") {
		t.Errorf("reply for an uncached domain = %s, want it to say that no node answers", body)
	}
	s.clock.Advance(2 * time.Hour)
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusServiceUnavailable)
	s.clock.Advance(-72 * time.Hour) // set the clock back
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusServiceUnavailable)
	s.cluster.SetDown(false, "one", "two")
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusOK)
}

func TestDeletedDomainDroppedFromCache(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	s.activeSelector(t, sampleFromDomain)
	s.clock.Advance(2 * time.Minute)
	delete(s.cluster.SigningDocsByDomain, sampleFromDomain)
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusNotFound)
	s.cluster.SetDown(true, "one", "two")
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusServiceUnavailable)
}

// A lagging node does not know a new token. That is not a revocation.
func TestCachedKeysServedAfterTokenRejected(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	s.activeSelector(t, sampleFromDomain)
	s.cluster.RejectToken = true
	s.clock.Advance(2 * time.Minute)
	s.get(t, "/v1/dkim/"+sampleFromDomain, http.StatusOK)
	if body, _ := s.get(t, "/v1/dkim/new.example", http.StatusForbidden); !strings.Contains(body, "permission denied") {
		t.Errorf("reply for an uncached domain = %s, want permission denied", body)
	}
}

func TestVaultPathVariants(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	s.cluster.SetKey("t1/"+sampleFromDomain, "of-t1")
	for path, want := range map[string]string{
		"/v1/dkim/" + sampleFromDomain:                      `"data":{"selectors":[{"selector":"one"`,
		"/v1/dkim/Send.Acme.EXAMPLE.":                       `"data":{"selectors":[{"selector":"one"`,
		"/v1/dkim/send.%EF%BD%81cme.example":                `"data":{"selectors":[{"selector":"one"`, // a full-width letter a
		"/v1/dkim//" + sampleFromDomain + "/one":            `"data":{"selector":"one"`,
		"/v1/secret/data/dkim/" + sampleFromDomain:          `"data":{"data":{"selectors":[{"selector":"one"`,
		"/v1/secret/data/dkim/" + sampleFromDomain + "/one": `"data":{"data":{"selector":"one"`,
		"/v1/dkim/" + sampleFromDomain + "/f0":              `"data":{"selector":"one"`,
		"/v1/tenants/t1/dkim/" + sampleFromDomain:           `"data":{"selectors":[{"selector":"of-t1"`,
		"/v1/sys/internal/ui/mounts/secret/dkim/" +
			sampleFromDomain: `"data":{"options":{"version":"2"},"path":"secret/","type":"kv"}`,
	} {
		if body, _ := s.get(t, path, http.StatusOK); !strings.Contains(body, want) {
			t.Errorf("GET %s = %s, want it to contain %s", path, body, want)
		}
	}
	for path, status := range map[string]int{
		"/":         404,
		"/v1/dkim":  404,
		"/v1/dkim/": 404,
		"/v1/dkim/" + sampleFromDomain + "/other": 404,
		"/v1/dkim/a/b/c":                       404,
		"/v1/secret/data/other/x":              404,
		"/v1/sys/internal/ui/mounts/cubbyhole": 403,
		"/v1/tenants":                          404,
	} {
		if body, _ := s.get(t, path, status); !strings.HasPrefix(body, `{"errors":[`) {
			t.Errorf("GET %s = %s, want a Vault error list", path, body)
		}
	}
	body := s.metrics()
	if !strings.Contains(body, "\nauthd_agent_key_unavailable_total 0\n") {
		t.Errorf("metrics = %s, want authd_agent_key_unavailable_total 0", body)
	}
}

// KumoMTA reads keys with the Rust crate vaultrs, which rejects a reply if one of these fields is
// missing or has another type. Its example path contains a double slash. Its Lua scripts read KV
// version 1 over HTTP.
func TestReplyHasFieldsKumoMTARequires(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "s1")
	pem := string(s.cluster.SigningDocsByDomain[sampleFromDomain].PrivateKey)
	envelope := map[string]any{"request_id": "", "lease_id": "", "lease_duration": 0.0, "renewable": false}
	for path, data := range map[string]string{
		"/v1/secret/data/dkim/" + sampleFromDomain:          "data.data.",
		"/v1/secret/data/dkim/" + sampleFromDomain + "/s1":  "data.data.",
		"/v1/secret/data/dkim//" + sampleFromDomain + "/s1": "data.data.",
		"/v1/dkim/" + sampleFromDomain:                      "data.",
		"/v1/dkim/" + sampleFromDomain + "/s1":              "data.",
		"/v1/dkim//" + sampleFromDomain + "/s1":             "data.",
	} {
		want := maps.Clone(envelope)
		if data == "data.data." {
			maps.Copy(want, map[string]any{
				"data.metadata.created_time":  "",
				"data.metadata.deletion_time": "",
				"data.metadata.destroyed":     false,
				"data.metadata.version":       0.0,
			})
		}
		r := newMailServerRequest(http.MethodGet, path)
		r.Header.Set("X-Vault-Request", "true")
		w := httptest.NewRecorder()
		s.handler.ServeHTTP(w, r)
		var reply any
		if err := json.Unmarshal(w.Body.Bytes(), &reply); err != nil || w.Code != http.StatusOK {
			t.Fatalf("GET %s: status %d, decoding error %v; want 200 and JSON", path, w.Code, err)
		}
		for name, example := range want {
			if got := jsonField(reply, name); reflect.TypeOf(got) != reflect.TypeOf(example) {
				t.Errorf("GET %s: %s is %v, want a %T", path, name, got, example)
			}
		}
		if jsonField(reply, data+"key") != pem || jsonField(reply, data+"selector") != "s1" {
			t.Errorf("GET %s returned the wrong key or selector, want those of s1", path)
		}
	}
}

// jsonField returns the value at a dotted path in decoded JSON, or nil if there is none.
func jsonField(in any, path string) any {
	for name := range strings.SplitSeq(path, ".") {
		object, _ := in.(map[string]any)
		in = object[name]
	}
	return in
}

func TestEd25519SelectorServedAsPEM(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	s.cluster.SigningDocsByDomain[sampleFromDomain] = api.SigningDocument{
		Domain: sampleFromDomain,
		Selectors: []api.SigningKey{{
			Selector:   "ed",
			Domain:     sampleFromDomain,
			Algorithm:  "ed25519",
			PrivateKey: api.SecretString(base64.StdEncoding.EncodeToString(private.Seed())),
			PublicKey:  base64.StdEncoding.EncodeToString(private.Public().(ed25519.PublicKey)),
		}},
	}
	body, _ := s.get(t, "/v1/dkim/"+sampleFromDomain+"/ed", http.StatusOK)
	var v api.VaultReply[api.SigningKey]
	if err := json.Unmarshal([]byte(body), &v); err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode([]byte(v.Data.PrivateKey))
	if block == nil {
		t.Fatal("served key is not PEM")
	}
	if got, err := x509.ParsePKCS8PrivateKey(block.Bytes); err != nil || !private.Equal(got) {
		t.Errorf("served key differs from the original (parse error: %v)", err)
	}
}

func TestConfiguredClientTokenRequired(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	sum := sha256.Sum256([]byte("secret"))
	s.handler.mailServerTokenHash = sum[:]
	for _, tt := range []struct {
		name, value string
		want        int
	}{
		{"X-Vault-Token", "secret", 200},
		{"Authorization", "Bearer secret", 200},
		{"X-Vault-Token", "guess", 403},
		{"X-Vault-Token", "", 403},
	} {
		r := newMailServerRequest(http.MethodGet, "/v1/dkim/"+sampleFromDomain)
		r.Header.Del("X-Vault-Token")
		r.Header.Set(tt.name, tt.value)
		w := httptest.NewRecorder()
		s.handler.ServeHTTP(w, r)
		if w.Code != tt.want {
			t.Errorf("status with %s: %q = %d, want %d", tt.name, tt.value, w.Code, tt.want)
		}
	}
}

// An attacker can make a web application on the mail server fetch any URL, and a web page can make
// a browser send requests.
func TestBrowserAndSSRFRequestsRejected(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey(sampleFromDomain, "one")
	statusOf := func(path, host, header, value string) int {
		r := newMailServerRequest(http.MethodGet, path)
		r.Host = host
		r.Header.Set(header, value)
		w := httptest.NewRecorder()
		s.handler.ServeHTTP(w, r)
		return w.Code
	}
	for _, path := range []string{"/v1/dkim/" + sampleFromDomain, "/v1/dkim/" + sampleFromDomain + "/one",
		"/v1/secret/data/dkim/" + sampleFromDomain, "/v1/tenants/t1/dkim/" + sampleFromDomain} {
		for host, allowed := range map[string]bool{
			"127.0.0.1:8200":                  true,
			"127.0.0.1":                       true,
			"localhost:8200":                  true,
			"[::1]:8200":                      true,
			"127.0.0.2:8200":                  true,
			"":                                false,
			"attacker.example":                false,
			"127.0.0.1.attacker.example:8200": false,
			"192.0.2.1:8200":                  false,
			"0.0.0.0:8200":                    false,
			"localhost.attacker.example":      false,
		} {
			if got := statusOf(path, host, "User-Agent", "rspamd"); (got != http.StatusForbidden) != allowed {
				t.Errorf("GET %s with host %q = %d, want allowed = %t", path, host, got, allowed)
			}
		}
		for header, value := range map[string]string{"Origin": "null", "Sec-Fetch-Site": "same-origin"} {
			if got := statusOf(path, "127.0.0.1:8200", header, value); got != http.StatusForbidden {
				t.Errorf("GET %s with header %s = %d, want 403", path, header, got)
			}
		}
		if got := statusOf(path, "127.0.0.1:8200", "X-Vault-Token", ""); got != http.StatusForbidden {
			t.Errorf("GET %s without a token = %d, want 403", path, got)
		}
	}
}

// Status 404 would let rspamd and Exim reject the message, or send it unsigned.
func TestNoKeyOverTCPWithoutSecret(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.handler.mailServerTokenHash = nil
	s.cluster.SetKey(sampleFromDomain, "one")
	for _, prefix := range []string{"/v1/dkim/", "/v1/secret/data/dkim/", "/v1/tenants/t1/dkim/", "/"} {
		for _, name := range []string{sampleFromDomain, sampleFromDomain + "/one", "unknown.example"} {
			if body, _ := s.get(t, prefix+name, http.StatusForbidden); !strings.Contains(body, "client_token_file") {
				t.Errorf("GET %s%s = %s, want the remedy", prefix, name, body)
			}
		}
	}
}

// A Unix socket has no host name, and clients send arbitrary ones. Its permissions replace the secret.
func TestUnixSocketAcceptsAnyHostHeader(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.handler.mailServerTokenHash = nil
	s.cluster.SetKey(sampleFromDomain, "one")
	r := newMailServerRequest(http.MethodGet, "/v1/dkim/"+sampleFromDomain)
	r.Host = "agent"
	r = r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey,
		&net.UnixAddr{Name: "/run/authd-dns-agent/keys.sock", Net: "unix"}))
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		t.Errorf("GET over a Unix socket = %d %s, want 200", w.Code, w.Body)
	}
}

func TestVaultListMethodNotAllowed(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, newMailServerRequest("LIST", "/v1/dkim"))
	if w.Code != http.StatusMethodNotAllowed {
		t.Errorf("LIST = %d, want 405", w.Code)
	}
}

func FuzzReadPath(f *testing.F) {
	f.Add("/v1/dkim/a.example")
	f.Add("/v1/secret/data//dkim/a.example/s1")
	f.Add("/v1/tenants/t/dkim/a")
	f.Fuzz(func(t *testing.T, path string) {
		w, ok := parseVaultPath(path)
		if ok && (w.FromDomain == "" || strings.Contains(w.FromDomain+w.Tenant+w.selector, "/")) {
			t.Errorf("parseVaultPath(%q) = %+v, want a domain and no slashes in any field", path, w)
		}
	})
}

func TestKeysThatStayOnNodesAreRefused(t *testing.T) {
	s := newTestAgent(t, agenttest.NewCluster(), keystore.Options{})
	s.cluster.SetKey("far.example", "one")
	s.cluster.SigningDocsByDomain["far.example"].Selectors[0].PrivateKey = ""
	if body, _ := s.get(t, "/v1/dkim/far.example", 403); !strings.Contains(body, "--key-location nodes") {
		t.Errorf("reply to a request for the private key = %s, want it to mention --key-location nodes", body)
	}
}
