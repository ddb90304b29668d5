//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestBrowserHarnessDetectsPageDefects serves pages with one defect each, to show that the checks
// which all other browser tests rely on are able to fail.
func TestBrowserHarnessDetectsPageDefects(t *testing.T) {
	markLongParallel(t)
	b := startChromium(t)
	const strictPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; require-trusted-types-for 'script'; trusted-types 'none'"
	for _, tc := range []struct{ name, policy, body, want string }{
		{"no defect", strictPolicy, "no defect", ""},
		{"inline script", strictPolicy, `<script>1</script>`, "the content security policy forbids script-src"},
		{"innerHTML assignment", strictPolicy, `<script src="markup.js"></script>`,
			"the content security policy forbids require-trusted-types-for"},
		{"cross-origin request", "", `<img alt="" src="http://localhost:1/pixel.png">`, "a request to another origin"},
		{"uncaught exception", strictPolicy, `<script src="fails.js"></script>`, "a script failed"},
		{"missing file", strictPolicy, `<script src="missing.js"></script>`, "missing.js answers 404"},
		{"too wide", "", `<p style="width: 600px">Wide</p>`, "it scrolls sideways, to 6"},
		{"low contrast in dark mode", "", `<style>@media (prefers-color-scheme: dark) { p { color: #eee } }</style><p>Pale</p>`, "dark and narrow: axe, color-contrast"},
		{"field without a label", strictPolicy, `<input>`, "axe, label"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/":
					w.Header().Set("Content-Security-Policy", tc.policy)
					fmt.Fprintf(w, `<!doctype html><html lang="en"><meta name="viewport" content="width=device-width"><title>Test</title><body><main><h1>Test</h1>%s</main>`, tc.body)
				case "/markup.js":
					w.Header().Set("Content-Type", "text/javascript")
					fmt.Fprint(w, `try { document.querySelector("h1").innerHTML = "<b>Test</b>" } catch {}`)
				case "/fails.js":
					w.Header().Set("Content-Type", "text/javascript")
					fmt.Fprint(w, `nothing.there()`)
				default:
					http.NotFound(w, r)
				}
			}))
			defer server.Close()
			p := b.newPage(t, server.URL)
			p.navigate("/")
			got := strings.Join(p.collectDefects(), "\n")
			if tc.want == "" && got != "" || !strings.Contains(got, tc.want) {
				t.Errorf("collectDefects() = %q, want %q", got, tc.want)
			}
		})
	}
}
