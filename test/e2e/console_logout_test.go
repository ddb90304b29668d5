package e2e

import (
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"

	"authd/test/integration/testbed"
)

// TestLogoutEndsSessionOnAllNodes checks that a session cookie copied before the logout stops
// working on every node, and that the user's other sessions continue.
func TestLogoutEndsSessionOnAllNodes(t *testing.T) {
	markLongParallel(t)
	c := startDevCluster(t)
	pageURL := func(node int, path string) string {
		return "http://" + loopbackAddr(c.apiPort+webPagesPortOffset+node-1) + path
	}
	// logIn uses a new browser each time, because a login ends the session that it replaces.
	logIn := func() *http.Cookie {
		t.Helper()
		jar, err := cookiejar.New(nil)
		if err != nil {
			t.Fatal(err)
		}
		browser := &http.Client{Jar: jar, Timeout: scriptTimeout}
		resp, err := browser.PostForm(pageURL(1, "/login"),
			url.Values{"token": {c.Token}, "next": {"/domains"}})
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if len(jar.Cookies(resp.Request.URL)) != 1 || resp.Request.URL.Path != "/domains" {
			t.Fatalf("log in: status %s at %s; want one cookie and /domains", resp.Status, resp.Request.URL)
		}
		return jar.Cookies(resp.Request.URL)[0]
	}
	// statusWithCookie sends a request with only the given cookie to a node, and returns the status
	// code.
	statusWithCookie := func(cookie *http.Cookie, node int, path string, form url.Values) (status int) {
		t.Helper()
		method := http.MethodGet
		if form != nil {
			method = http.MethodPost
		}
		req, err := http.NewRequestWithContext(t.Context(), method,
			pageURL(node, path), strings.NewReader(form.Encode()))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		req.AddCookie(cookie)
		resp, err := http.DefaultTransport.RoundTrip(req) // does not follow redirects
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		return resp.StatusCode
	}

	copied := logIn()
	other := logIn() // the same user in another browser
	for node := 1; node <= testbed.NumNodes; node++ {
		if statusWithCookie(copied, node, "/domains", nil) != http.StatusOK ||
			statusWithCookie(other, node, "/domains", nil) != http.StatusOK {
			t.Fatalf("%s rejects a session before the logout", nodeName(node))
		}
	}
	if status := statusWithCookie(copied, 1, "/logout", url.Values{}); status != http.StatusSeeOther {
		t.Fatalf("POST /logout: status %d, want 303", status)
	}
	for node := 1; node <= testbed.NumNodes; node++ {
		c.waitFor(nodeName(node)+" to reject the copied cookie", func() error {
			if status := statusWithCookie(copied, node, "/domains", nil); status != http.StatusSeeOther {
				return fmt.Errorf("status %d, want 303", status)
			}
			return nil
		})
		if status := statusWithCookie(other, node, "/domains", nil); status != http.StatusOK {
			t.Errorf("%s rejects the session of the other browser: status %d, want 200", nodeName(node), status)
		}
	}
}
