package e2e

import (
	"encoding/base64"
	"fmt"
	"html"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// This file checks the effect of platform-wide settings that an operator makes with "authd
// settings".

// checkBranding sets the platform's appearance, as docs/how-to/setup-page.md describes, and checks
// that the setup page shows it.
func (o *singleNode) checkBranding(domain, tenant string) {
	o.Helper()
	logo := filepath.Join(o.dir, "logo.svg")
	const image = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 64 64"><circle cx="32" cy="32" r="30" fill="#0a7d4f"/></svg>`
	if err := os.WriteFile(logo, []byte(image), 0o600); err != nil {
		o.Fatal(err)
	}
	o.mustRunCLI("settings", "set", "--setup-base-url", o.consoleURL(), "--name", "Acme Mail",
		"--color", "#0a7d4f", "--logo", logo, "--help-contact", "help@acme.example",
		"--home-url", "https://acme.example", "--return-url", "https://app.acme.example/done",
		"--tagline", "Your newsletters then come from your own name.", "--tagline-language", "en")
	fetchSetupPage := func() string {
		o.Helper()
		address := regexp.MustCompile(`https://\S+/s/\S+`).FindString(o.mustRunCLI("domain", "add-link", domain))
		if !strings.HasPrefix(address, o.consoleURL()) {
			o.Fatalf("setup link = %q, want prefix %q", address, o.consoleURL())
		}
		reply, err := o.newConsoleUser().browser.Get(address)
		if err != nil {
			o.Fatal(err)
		}
		policy := reply.Header.Get("Content-Security-Policy")
		if !strings.Contains(policy, "frame-ancestors https://app.acme.example") {
			o.Errorf("Content-Security-Policy = %s, want the platform's origin in frame-ancestors", policy)
		}
		defer reply.Body.Close()
		body, err := io.ReadAll(reply.Body)
		if err != nil || reply.StatusCode != http.StatusOK {
			o.Fatalf("GET setup page = %s, %v, want 200 OK", reply.Status, err)
		}
		return html.UnescapeString(string(body))
	}
	text := fetchSetupPage()
	for _, want := range []string{"Acme Mail", "help@acme.example", "https://acme.example",
		"https://app.acme.example/done", base64.StdEncoding.EncodeToString([]byte(image))} {
		if !strings.Contains(text, want) {
			o.Errorf("setup page does not contain %s:\n%s", want, text)
		}
	}
}

// checkFallbackAddress checks that a tenant is offered the pool's fallback address while a
// customer's records are missing, as docs/how-to/customers.md describes.
func (o *singleNode) checkFallbackAddress(tenant string) {
	o.Helper()
	o.mustRunCLI("tenant", "add", "platform")
	o.mustRunCLI("domain", "add", "notify-platform.example", "--tenant", "platform")
	o.mustRunCLI("pool", "set", "default", "--fallback-address", "via-{tenant}@notify-platform.example")
	request, err := http.NewRequestWithContext(o.Context(), "GET",
		"https://"+loopbackAddr(o.apiPort)+"/v1/tenants/"+tenant+"/senders/new-customer.example", nil)
	if err != nil {
		o.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+o.token)
	client := o.newConsoleUser().browser
	want := `"fallback_address":"via-` + tenant + `@notify-platform.example"`
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(time.Second) {
		// The fallback domain needs a key, which a busy machine generates late.
		text, err := readPageText(client.Do(request))
		if err == nil && strings.Contains(text, want) {
			return
		}
		if time.Now().After(deadline) {
			o.Fatalf("sender of a domain without records = %q, %v, want %s", text, err, want)
		}
	}
}

var (
	inlineMarkupPattern = regexp.MustCompile(`(?s)<(script|style).*?</(script|style)>|</?(b|strong|em|code|span|bdi|wbr|a)\b[^>]*>`)
	whitespacePattern   = regexp.MustCompile(`\s+`)
)

// readPageText returns the body of an HTTP response without scripts, styles and inline tags, and
// with white space collapsed. It returns an error for any status but 200.
func readPageText(reply *http.Response, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err == nil && reply.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", reply.Status, body)
	}
	return whitespacePattern.ReplaceAllString(html.UnescapeString(inlineMarkupPattern.ReplaceAllString(string(body),
		"")), " "), err
}
