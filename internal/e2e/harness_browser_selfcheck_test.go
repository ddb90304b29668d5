package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// Pages with one fault each: a check that finds none would be worth nothing.
func TestTheBrowserFindsFaults(t *testing.T) {
	long(t)
	b := startChromium(t)
	const strict = "default-src 'none'; script-src 'self'; style-src 'self'; require-trusted-types-for 'script'; trusted-types 'none'"
	for _, c := range []struct{ name, policy, body, want string }{
		{"none", strict, `<p>All is well.</p>`, ""},
		{"a script in the page", strict, `<script>1</script>`, "the content security policy forbids script-src"},
		{"text made markup", strict, `<script src="markup.js"></script>`, "the content security policy forbids require-trusted-types-for"},
		{"another origin", "", `<img alt="" src="http://localhost:1/pixel.png">`, "a request to another origin"},
		{"a script that fails", strict, `<script src="fails.js"></script>`, "a script failed"},
		{"a missing file", strict, `<script src="missing.js"></script>`, "missing.js answers 404"},
		{"too wide", "", `<p style="width: 600px">Wide</p>`, "it scrolls sideways, to 6"},
		{"unreadable in the dark", "", `<style>@media (prefers-color-scheme: dark) { p { color: #eee } }</style><p>Pale</p>`, "dark and narrow: axe, color-contrast"},
		{"a field without a name", strict, `<input>`, "axe, label"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/":
					w.Header().Set("Content-Security-Policy", c.policy)
					fmt.Fprintf(w, `<!doctype html><html lang="en"><meta name="viewport" content="width=device-width"><title>Test</title><body><main><h1>Test</h1>%s</main>`, c.body)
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
			defer s.Close()
			p := b.open(t, s.URL)
			p.visit("/")
			found := strings.Join(p.faults(), "\n")
			if c.want == "" && found != "" || !strings.Contains(found, c.want) {
				t.Errorf("found %q, want %q", found, c.want)
			}
		})
	}
}
