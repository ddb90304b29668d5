package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestLoggingOutEndsTheSessionOnAllNodes uses a cookie that somebody copied before its owner logged out.
func TestLoggingOutEndsTheSessionOnAllNodes(t *testing.T) {
	long(t)
	c := startLive(t)
	token, err := os.ReadFile(filepath.Join(c.dir, "admin.token"))
	if err != nil {
		t.Fatal(err)
	}
	at := func(node int, path string) string { return "http://" + loopback(c.apiPort+pagesAbove+node-1) + path }
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	owner := &http.Client{Jar: jar, Timeout: scriptWait}
	logIn := func() (page string, cookie *http.Cookie) {
		t.Helper()
		reply, err := owner.PostForm(at(1, "/login"), url.Values{"token": {strings.TrimSpace(string(token))}, "next": {"/domains"}})
		if err != nil {
			t.Fatal(err)
		}
		defer reply.Body.Close()
		text, err := io.ReadAll(reply.Body)
		if err != nil || len(jar.Cookies(reply.Request.URL)) != 1 || !formToken.Match(text) {
			t.Fatalf("logging in: %s, %v", reply.Status, err)
		}
		return string(text), jar.Cookies(reply.Request.URL)[0]
	}
	// as asks a node with a cookie, whoever has it.
	as := func(cookie *http.Cookie, node int, path string, form url.Values) (status int) {
		t.Helper()
		method := http.MethodGet
		if form != nil {
			method = http.MethodPost
		}
		r, err := http.NewRequestWithContext(t.Context(), method, at(node, path), strings.NewReader(form.Encode()))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.AddCookie(cookie)
		reply, err := http.DefaultTransport.RoundTrip(r) // it follows no redirect
		if err != nil {
			t.Fatal(err)
		}
		reply.Body.Close()
		return reply.StatusCode
	}

	page, copied := logIn()
	_, other := logIn() // the same person in another browser
	for node := 1; node <= scriptNodes; node++ {
		if as(copied, node, "/domains", nil) != http.StatusOK || as(other, node, "/domains", nil) != http.StatusOK {
			t.Fatalf("%s refuses the session before the log-out", nodeName(node))
		}
	}
	if status := as(copied, 1, "/logout", url.Values{"csrf": {formToken.FindStringSubmatch(page)[1]}}); status != http.StatusSeeOther {
		t.Fatalf("logging out: %d", status)
	}
	for node := 1; node <= scriptNodes; node++ {
		c.until(nodeName(node)+" to refuse the copied cookie", func() error {
			if status := as(copied, node, "/domains", nil); status != http.StatusSeeOther {
				return fmt.Errorf("it answers %d", status)
			}
			return nil
		})
		if status := as(other, node, "/domains", nil); status != http.StatusOK {
			t.Errorf("%s refuses the session of another browser: %d", nodeName(node), status)
		}
	}
}
