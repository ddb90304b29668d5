package e2e

import (
	"encoding/json"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestNodeSettingsTakeEffect starts a node with the settings from deploy/authd.toml that no other
// end-to-end test uses, and checks the effect of each.
func TestNodeSettingsTakeEffect(t *testing.T) {
	markLongParallel(t)
	binary := buildAuthd(t)
	o := startSingleNode(t, binary, "", func(o *singleNode) string {
		textDir := filepath.Join(o.dir, "words")
		if err := os.Mkdir(textDir, 0o700); err != nil {
			o.Fatal(err)
		}
		err := os.WriteFile(filepath.Join(textDir, "nl.json"),
			[]byte(`{"done": "Klaar! Laat deze records staan."}`), 0o600)
		if err != nil {
			o.Fatal(err)
		}
		provider := startFakeOIDCProvider(t, o.consoleURL()+"/login/return",
			"a-secret", "roles-of-staff", map[string]map[string]any{
				"ada": {"roles": []string{"/staff", "/dns-admins"}}, // Keycloak's format for groups
				// Microsoft Entra omits the claim like this for users who are in too many groups.
				"eve": {
					"_claim_names":   map[string]any{"roles": "src1"},
					"_claim_sources": map[string]any{"src1": map[string]any{"endpoint": "https://graph.example/"}},
				},
			})
		if err := os.WriteFile(filepath.Join(o.dir, "provider.secret"), []byte("a-secret\n"), 0o600); err != nil {
			o.Fatal(err)
		}
		return provider.nodeConfigSection(o.consoleURL()) + `
[dns]
nsid = "n1-fra"
catch_up_timeout = "1s"
[dns.rate_limit]
responses_per_second = 5
exempt = []
[web]
translations_dir = "words"
trusted_proxies = ["127.0.0.1/32"]
[dns_checks]
timeout = "1s"
[log]
level = "debug"
format = "json"
`
	})
	o.mustRunCLI("nameserver", "add", "ns1", "192.0.2.53", "--force")
	o.mustRunCLI("zone", "add", "p-dns.test")
	o.mustRunCLI("pool", "add", "default", "--spf", "ip4:192.0.2.0/24")
	o.mustRunCLI("tenant", "add", "acme")
	o.mustRunCLI("domain", "add", "shop.example", "--tenant", "acme", "--mode", "cname", "--wait")
	o.waitForActiveKey("shop.example")
	o.checkOIDCRolesClaim()
	o.checkCustomTranslation("shop.example")
	o.checkBranding("shop.example", "acme")
	o.checkFallbackAddress("acme")
	o.checkTrustedProxy()
	o.checkNSID("n1-fra")
	o.checkResponseRateLimit()
	for line := range strings.Lines(o.readLog()) {
		if !json.Valid([]byte(line)) {
			t.Errorf("log line is not valid JSON: %s", line)
		}
	}
}

// checkOIDCRolesClaim logs users in through a provider that reports groups in the "roles" claim,
// and only if a custom scope is requested.
func (o *singleNode) checkOIDCRolesClaim() {
	o.Helper()
	ada := o.newConsoleUser()
	if status, page := ada.logIn("ada"); status != http.StatusOK {
		o.Errorf("login of ada: status %d, want 200\n%s", status, page)
	}
	ada.mustGetPage("/domains", http.StatusOK, "ada (ada) (single sign-on)")
	status, page := o.newConsoleUser().logIn("eve")
	if status != http.StatusForbidden || !strings.Contains(page, "because you are in too many") {
		o.Errorf("login of eve: status %d, want 403 for too many groups\n%s", status, page)
	}
	o.waitForLog(`omitted claim \"roles\"`, "Groups assigned to the application")
}

// checkCustomTranslation checks that the setup page shows the platform's own Dutch text.
func (o *singleNode) checkCustomTranslation(domain string) {
	o.Helper()
	var link struct{ Secret string }
	err := json.Unmarshal([]byte(o.mustRunCLI("domain", "add-link", domain, "--language", "nl", "-o", "json")), &link)
	if err != nil {
		o.Fatal(err)
	}
	o.newConsoleUser().mustGetPage("/s/"+link.Secret+"?language=nl", http.StatusOK, "Klaar! Laat deze records staan.")
}

// checkTrustedProxy logs in through a proxy with a token that is limited to one client address, and
// checks that the node honors X-Forwarded-For.
func (o *singleNode) checkTrustedProxy() {
	o.Helper()
	tokenFile := filepath.Join(o.dir, "limited.token")
	o.mustRunCLI("token", "add", "--role", "staff", "--allowed-subnets", "198.51.100.7/32", "--save", tokenFile)
	token, err := os.ReadFile(tokenFile)
	if err != nil {
		o.Fatal(err)
	}
	s := o.newConsoleUser()
	for client, want := range map[string]string{
		"198.51.100.7": "/?signed_in=1",
		"198.51.100.8": "/login?invalid_token=1",
	} {
		r, err := http.NewRequest("POST", o.consoleURL()+"/login",
			strings.NewReader(url.Values{"token": {string(token)}}.Encode()))
		if err != nil {
			o.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("X-Forwarded-For", client)
		reply, err := s.browser.Do(r)
		if err != nil {
			o.Fatal(err)
		}
		reply.Body.Close()
		if got := reply.Header.Get("Location"); got != want {
			o.Errorf("login from %s through the proxy leads to %q, want %q", client, got, want)
		}
	}
}

// checkNSID checks that the node returns name as its name server identifier (RFC 5001).
func (o *singleNode) checkNSID(name string) {
	o.Helper()
	conn, err := net.Dial("udp", loopbackAddr(o.dnsPort))
	if err != nil {
		o.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(scriptTimeout))
	query := append(newSOAQuery(7), "\x00\x00\x29\x04\xd0\x00\x00\x00\x00\x00\x04\x00\x03\x00\x00"...)
	query[11] = 1 // ARCOUNT, for the OPT record
	reply := make([]byte, 1500)
	n := 0
	if _, err = conn.Write(query); err == nil {
		n, err = conn.Read(reply)
	}
	if err != nil || !strings.Contains(string(reply[:n]), name) {
		o.Errorf("NSID query returned %q, %v, want a reply that contains %q", reply[:n], err, name)
	}
}

// checkResponseRateLimit repeats one query over UDP until the node sends a truncated reply, and
// then checks that the node answers over TCP.
func (o *singleNode) checkResponseRateLimit() {
	o.Helper()
	conn, err := net.Dial("udp", loopbackAddr(o.dnsPort))
	if err != nil {
		o.Fatal(err)
	}
	defer conn.Close()
	conn.SetReadDeadline(time.Now().Add(scriptTimeout))
	reply := make([]byte, 1500)
	const truncated = 2
	for id := range uint16(100) {
		if _, err := conn.Write(newSOAQuery(id)); err != nil {
			o.Fatal(err)
		}
		if id < 50 { // rate limiting drops some replies entirely
			continue
		}
		if n, err := conn.Read(reply); err != nil {
			o.Fatal(err)
		} else if n > 2 && reply[2]&truncated != 0 {
			if err := querySOA("tcp", loopbackAddr(o.dnsPort), 1); err != nil {
				o.Errorf("query over TCP after truncation: %v, want an answer", err)
			}
			return
		}
	}
	o.Error("no reply to 100 rapid queries was truncated, want rate limiting")
}
