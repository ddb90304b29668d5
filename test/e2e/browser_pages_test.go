//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"authd/api"
)

// A browserEnv is a demo cluster together with a browser that opens its web pages. The cluster also
// simulates the DNS provider of one customer, Initech, whose domain is verified only once its
// records are published there.
type browserEnv struct {
	*devCluster
	browser *chromium
	admin   *api.Client
}

const demoDomain = "send.initech.example"

// unprovenWarning is part of the warning on the setup page of a domain that was never verified.
const unprovenWarning = "you know who sent you this link"

// TestSetupPageAndConsoleInBrowser runs customer and staff scenarios in a real browser. The two
// groups run in parallel, because the customer mostly waits and the staff mostly read.
func TestSetupPageAndConsoleInBrowser(t *testing.T) {
	markLongParallel(t)
	b := startChromium(t)
	env := &browserEnv{devCluster: startDevCluster(t), browser: b}
	env.admin = env.newAPIClient(env.Token)
	type scenario struct {
		name string
		run  func(*browserEnv, *testing.T)
	}
	runScenario := func(t *testing.T, sc scenario) {
		t.Run(sc.name, func(t *testing.T) { sc.run(env.forSubtest(t), t) })
	}
	t.Run("roles", func(t *testing.T) {
		for role, scenarios := range map[string][]scenario{
			"customer": {
				{"invalid links", (*browserEnv).testInvalidSetupLinks},
				{"short page on a phone", (*browserEnv).testSetupPageIsShort},
				{"without JavaScript", (*browserEnv).testWithoutJavaScript},
				{"one-click setup declined", (*browserEnv).testDeclineOneClick},
				{"customer adds records", (*browserEnv).testCustomerAddsRecords},
				// This must come last, because afterwards links open in new tabs.
				{"embedded setup page", (*browserEnv).checkEmbeddedSetupPage},
			},
			"staff": {
				{"all console pages in every role", (*browserEnv).testAllConsolePages},
				{"records on one line", (*browserEnv).testRecordsAreNotWrapped},
				{"tenant search", (*browserEnv).testTenantSearch},
				{"form from another site", (*browserEnv).testCrossOriginForm},
			},
		} {
			t.Run(role, func(t *testing.T) {
				t.Parallel()
				for _, sc := range scenarios {
					runScenario(t, sc)
				}
			})
		}
	})
	runScenario(t, scenario{"invalid tokens", (*browserEnv).testInvalidTokens})
	t.Run("console", func(t *testing.T) {
		for _, sc := range []scenario{
			{"an address's answer", (*browserEnv).testAddressAnswer},
			{"a rotation's counts", (*browserEnv).testRotationCounts},
			{"international name", (*browserEnv).testInternationalName},
			{"Back", (*browserEnv).testBackButton},
			{"sign-out in an older tab", (*browserEnv).testSignOutInOlderTab},
			{"ended session", (*browserEnv).testEndedSession},
			{"lost node", (*browserEnv).testLostNode},
		} {
			runScenario(t, sc)
		}
	})
}

// forSubtest returns a copy of env that reports failures to t.
func (env *browserEnv) forSubtest(t *testing.T) *browserEnv {
	return &browserEnv{devCluster: env.devCluster.forSubtest(t), browser: env.browser, admin: env.admin}
}

func (env *browserEnv) newAPIClient(token string) *api.Client {
	env.Helper()
	c, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"http://" + loopbackAddr(env.apiPort)},
		Token:         token,
		RetryTimeout:  scriptTimeout,
	})
	if err != nil {
		env.Fatal(err)
	}
	return c
}

// pagesURL returns the base URL of node i's web pages.
func (env *browserEnv) pagesURL(i int) string {
	return "http://" + loopbackAddr(env.apiPort+webPagesPortOffset+i-1)
}

// setupLinkURL returns the base URL of setup links, to which DNS providers also redirect customers.
func (env *browserEnv) setupLinkURL() string {
	return "http://" + loopbackAddr(env.apiPort+setupLinkPortOffset)
}

// postToPanel changes the customer's records through the demo DNS provider's control panel. The
// optional record consists of a type, a name and a value.
func (env *browserEnv) postToPanel(t *testing.T, action string, record ...string) {
	t.Helper()
	form := url.Values{}
	if len(record) == 3 {
		form = url.Values{"type": {record[0]}, "name": {record[1]}, "value": {record[2]}}
	}
	resp, err := http.PostForm("http://"+loopbackAddr(env.apiPort+dnsPanelPortOffset)+"/"+action, form)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("change the customer's records: status %s, want 200", resp.Status)
	}
}

// newSetupLinkPath creates a setup link for demoDomain and returns its path.
func (env *browserEnv) newSetupLinkPath(t *testing.T, spec api.AddSetupLinkRequest) string {
	t.Helper()
	created, err := env.admin.AddSetupLink(t.Context(), demoDomain, spec)
	if err != nil {
		t.Fatal(err)
	}
	return "/s/" + string(created.Secret)
}

// testInvalidSetupLinks opens expired and forged setup links. The page for a
// forged link must not reveal the customer.
func (env *browserEnv) testInvalidSetupLinks(t *testing.T) {
	p := env.browser.newPage(t, env.pagesURL(1))
	for ttl := 2 * time.Second; ; ttl *= 2 {
		// On a busy node, the link may expire before it is created.
		expiresAt := time.Now().Add(ttl)
		created, err := env.admin.AddSetupLink(t.Context(), demoDomain, api.AddSetupLinkRequest{ExpiresAt: &expiresAt})
		if err != nil && time.Now().After(expiresAt) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(expiresAt.Add(time.Second)))
		p.navigate("/s/" + string(created.Secret))
		break
	}
	p.waitForText("This link has expired")
	p.checkDefects()
	expiredPath := evalJS[string](p, `location.pathname`)
	p.checkAllLanguages(expiredPath)
	p.checkDefects() // with the language menu open
	valid := env.newSetupLinkPath(t, api.AddSetupLinkRequest{})
	if status := p.navigate(valid); status != http.StatusOK {
		t.Fatalf("valid link: status %d, want 200", status)
	}
	middle := len(valid) / 2
	forged := valid[:middle] + string('a'+(valid[middle]+1)%26) + valid[middle+1:]
	for name, path := range map[string]string{
		"forged":  forged,
		"guessed": "/s/" + strings.Repeat("a", len(valid)-3),
		"cut off": valid[:middle],
	} {
		if status := p.navigate(path); status != http.StatusNotFound {
			t.Errorf("%s link: status %d, want 404", name, status)
		}
		p.waitForText("This link does not work")
		if text := p.visibleText(); strings.Contains(text, "initech") {
			t.Errorf("%s link: page reveals the customer: %s", name, text)
		}
	}
	p.checkDefects()
}

// testCustomerAddsRecords follows a customer through the setup. Without being reloaded, the page
// first reports missing records, then a misconfigured one, and finally success.
func (env *browserEnv) testCustomerAddsRecords(t *testing.T) {
	d, err := env.admin.GetDomain(t.Context(), demoDomain)
	if err != nil {
		t.Fatal(err)
	}
	p := env.browser.newPage(t, env.pagesURL(2))
	phone := env.browser.newPage(t, env.pagesURL(3))
	link := env.newSetupLinkPath(t, api.AddSetupLinkRequest{})
	p.navigate(link)
	if first := p.visibleText(); !strings.Contains(first, "Set it up at Example DNS") {
		t.Errorf("initial page does not offer one-click setup:\n%s", first)
	}
	p.waitForText("send mail as", "initech.example", "Set it up at Example DNS", "Not there yet", unprovenWarning)
	p.click("What changes, and what does not")
	p.waitForText("for its customer Initech")
	p.checkDefects()
	evalJS[bool](p, `window.stayed = true`)
	phone.checkAllLanguages(link)
	phone.checkAllLanguages(link[:len(link)-1]) // a truncated, invalid link

	// The "Copied" status disappears after five seconds or at the next update, so a busy browser
	// could miss it. Record every status instead. Other status messages are only for screen
	// readers, because the page shows the same information, and they must not cover any content.
	evalJS[bool](p, `(window.heard = [], window.covers = [], new MutationObserver(() => {
		const line = document.querySelector(".status-message"), text = line?.textContent ?? "";
		heard.push(text);
		if (text && !text.startsWith("Copied: ") && line.getBoundingClientRect().height > 1) covers.push(text);
	}).observe(document.body, {subtree: true, childList: true}), true)`)
	p.click("Copy the value of record 1")
	p.waitForJS("the status that the value was copied", `heard.some(text => text.startsWith("Copied: "))`)
	got := p.clipboardText()
	want := strings.TrimSuffix(d.Records[0].Value, ".")
	if strings.TrimSuffix(got, ".") != want {
		t.Errorf("clipboard = %q, want %q", got, want)
	}
	p.focusWithTabKey("Copy the name of record 2")
	p.pressEnter()
	p.waitForJS("the status that the name was copied", `heard.includes("Copied: send")`)
	p.focusWithTabKey("Check now")
	p.pressEnter()

	const policy = "v=DMARC1; p=none; rua=mailto:dmarc@initech.example"
	env.postToPanel(t, "delete", "TXT", "_dmarc", policy)
	// Most control panels append the domain to the name that the user enters.
	env.postToPanel(t, "add", d.Records[0].Type, "send", d.Records[0].Value)
	env.postToPanel(t, "add", d.Records[1].Type, demoDomain, d.Records[1].Value)
	p.waitForText("Wrong name", "Change the name to send", "Correct records: 1 of 2", "Fix it at Example DNS")
	p.checkDefects()
	phone.checkAllLanguages(link)
	env.postToPanel(t, "all")
	p.waitForText("Still to do: 1", "no longer has a DMARC record", "Restore the record _dmarc")
	p.checkDefects()
	env.postToPanel(t, "add", "TXT", "_dmarc", policy)
	p.waitForText("All set. Leave these records in place.")
	if covers := evalJS[[]string](p, `covers`); len(covers) > 0 {
		t.Errorf("status messages for screen readers cover the page: %q", covers)
	}
	if !evalJS[bool](p, `window.stayed === true`) {
		t.Error("page was reloaded, want it to update in place")
	}
	p.checkDefects()
	phone.checkAllLanguages(link)
	if text := phone.visibleText(); !strings.Contains(text, want) {
		t.Errorf("on a phone, the finished page does not show the value %s:\n%s", want, text)
	}
	evalJS[bool](phone, `document.querySelector(".languages").open = false`) // the open menu covers a button
	phone.checkDefects()
}

// setupPageLanguages lists the built-in languages of the setup page.
var setupPageLanguages = []string{"de", "es", "fr", "pt-BR", "en", "ja"}

// checkAllLanguages opens link in every language at the width of the smallest phones. It checks
// that no text overflows and that all touch targets are large enough.
func (p *browserPage) checkAllLanguages(link string) {
	p.Helper()
	const minPhoneWidth = 320
	for _, tag := range setupPageLanguages {
		p.navigate(link + map[bool]string{true: "&", false: "?"}[strings.Contains(link, "?")] + "language=" + tag)
		p.setViewport(minPhoneWidth, false)
		lang := evalJS[string](p,
			`document.querySelectorAll("details").forEach(d => d.open = true); document.documentElement.lang`)
		if lang != tag {
			p.Errorf("lang attribute = %q, want %q", lang, tag)
		}
		if contentWidth := evalJS[int](p, `document.documentElement.scrollWidth`); contentWidth > minPhoneWidth {
			p.Errorf("language %s: page scrolls horizontally, content width is %d px: %s",
				tag, contentWidth, evalJS[string](p, findOverflowJS))
		}
		if small := evalJS[[]string](p, `[...document.querySelectorAll("button, summary, a")].filter(e => {
			const at = e.getBoundingClientRect();
			return e.checkVisibility() && (at.height < 44 || at.width < 44);
		}).map(e => e.outerHTML.slice(0, 100))`); len(small) > 0 {
			p.Errorf("language %s: touch targets are smaller than 44 px: %q", tag, small)
		}
	}
}

// testDeclineOneClick starts one-click setup, and cancels it on the DNS provider's consent page.
func (env *browserEnv) testDeclineOneClick(t *testing.T) {
	p := env.browser.newPage(t, env.setupLinkURL())
	p.navigate(env.newSetupLinkPath(t, api.AddSetupLinkRequest{}))
	p.waitForText("You sign in at Example DNS (127.0.0.1)")
	p.click("Set it up at Example DNS")
	p.waitForText("asks to change initech.example", "Cancel")
	p.click("Cancel")
	p.waitForText("You did not agree at Example DNS, so nothing has changed.")
	p.takeRecordedDefects() // discard the cross-origin requests to the provider's pages
	p.checkDefects()
}

// testWithoutJavaScript switches between the setup modes and requests a check, with JavaScript
// disabled.
func (env *browserEnv) testWithoutJavaScript(t *testing.T) {
	p := env.browser.newPage(t, env.pagesURL(3))
	p.disableScripts()
	link := env.newSetupLinkPath(t, api.AddSetupLinkRequest{})
	p.navigate(link)
	p.waitForText("Not there yet")
	if p.hasClickable("Copy the link") {
		t.Error("page shows the copy button although JavaScript is disabled")
	}
	for _, mode := range []struct{ label, wantText string }{{"CNAME records", ".bounce."}, {"NS records", ".ns1."}} {
		// Retry, because a switch may have to wait for a key from the idle-priority generator, and
		// frequent switches are rate limited.
		env.Eventually(3*time.Minute, mode.label, func() error {
			p.navigate(link)
			if !p.hasClickable(mode.label) {
				p.click("Choose another kind of records")
			}
			p.waitForNavigation(func() { p.click(mode.label) })
			if text := p.visibleText(); !strings.Contains(text, mode.wantText) {
				return fmt.Errorf("page does not contain %q:\n%s", mode.wantText, text)
			}
			return nil
		})
		p.checkDefects()
	}
	p.waitForNavigation(func() { p.click("Check now") })
	p.waitForText("Waiting for the records")
}

// signIn signs in to the console of a node with a token, in a new tab.
func (env *browserEnv) signIn(t *testing.T, node int, token string) *browserPage {
	t.Helper()
	p := env.browser.newPage(t, env.pagesURL(node))
	p.navigate("/")
	p.fillField("Access token", token)
	p.click("Sign in")
	p.waitForText("Sign out")
	return p
}

// maxConsolePageKinds limits the number of distinct kinds of console pages that the test visits.
const maxConsolePageKinds = 60

// testAllConsolePages crawls the console with a token of each role, and checks that no link leads
// to an error.
func (env *browserEnv) testAllConsolePages(t *testing.T) {
	rotation := api.StartRotationRequest{Selection: api.Selection{Tenant: "acme"}, Reason: "exercise"}
	if _, err := env.admin.StartRotation(t.Context(), rotation); err != nil {
		t.Fatal(err)
	}
	checked := map[string]bool{}
	for _, role := range []string{"admin", "staff"} {
		t.Run(role, func(t *testing.T) {
			created, err := env.admin.AddToken(t.Context(), api.AddTokenRequest{Role: role, Note: "a test"})
			for err != nil && strings.Contains(err.Error(), "its secret cannot be shown again") {
				// The response with the secret was lost, so create another token.
				created, err = env.admin.AddToken(t.Context(), api.AddTokenRequest{Role: role, Note: "a test"})
			}
			if err != nil {
				t.Fatal(err)
			}
			p := env.signIn(t, 1, string(created.Secret))
			visited := map[string]bool{}
			queue := append(p.sameOriginLinks(), "/")
			if p.hasClickable("Domains") {
				// This domain has keys regardless of the customer scenarios that run in parallel.
				queue = append([]string{"/domains/send.acme.example"}, queue...)
			}
			for ; len(queue) > 0 && len(visited) < maxConsolePageKinds; queue = queue[1:] {
				kind := consolePageKind(queue[0])
				if visited[kind] {
					continue
				}
				visited[kind] = true
				if status := p.navigate(queue[0]); status != http.StatusOK {
					t.Errorf("GET %s: status %d, want 200:\n%s", queue[0], status, p.visibleText())
				}
				if !checked[kind] {
					p.checkDefects()
				}
				checked[kind] = true
				queue = append(queue, p.sameOriginLinks()...)
			}
			p.checkRecordedDefects()
			t.Logf("visited %d kinds of pages", len(visited))
		})
	}
}

// variablePathPart matches the parts of a URL that differ between pages of the same kind, such as a
// domain, a number or an ID.
var variablePathPart = regexp.MustCompile(`[^/?&=]*[.0-9][^/?&=]*|=[^&]*`)

func consolePageKind(path string) string { return variablePathPart.ReplaceAllString(path, "*") }

// testRecordsAreNotWrapped checks that a laptop's screen shows each name and value of a domain with
// CNAMEs on one line.
func (env *browserEnv) testRecordsAreNotWrapped(t *testing.T) {
	p := env.signIn(t, 2, env.Token)
	p.setViewport(1280, false)
	p.navigate("/domains/globex.example")
	lines := evalJS[[]int](p, `[...document.querySelectorAll("#records code")].map(
		code => new Set([...code.getClientRects()].map(r => r.top)).size)`)
	if len(lines) == 0 || slices.Max(lines) != 1 {
		t.Errorf("the names and values take %v lines, want 1 each", lines)
	}
}

// testTenantSearch finds a tenant by part of its name, and checks that the console shows times in
// the browser's time zone.
func (env *browserEnv) testTenantSearch(t *testing.T) {
	if _, err := env.admin.AddTenant(t.Context(), api.AddTenantRequest{ID: "7731", Name: "Corner Bakery"}); err != nil {
		t.Fatal(err)
	}
	p := env.signIn(t, 2, env.Token)
	callCDP(p, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Tokyo"})
	p.navigate("/search?q=er+bak")
	p.waitForText("Corner Bakery", "7731")
	p.navigate("/audit")
	p.waitForText("Times are local (Asia/Tokyo)")
	p.checkRecordedDefects()
}

// testCrossOriginForm submits a form from the console, and from a different site. Only the first may
// take effect.
func (env *browserEnv) testCrossOriginForm(t *testing.T) {
	p := env.signIn(t, 2, env.Token)
	const page = "/domains/send.acme.example"
	p.navigate(page)
	p.click("Add a setup link")
	p.waitForText("Send this link to the customer")
	p.checkDefects()

	attacker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, `<form method="post" action="%s/setup-link"><button>A prize</button></form>`,
			env.pagesURL(2)+page)
	}))
	defer attacker.Close()
	runBrowserAction(p, chromedp.Navigate(strings.Replace(attacker.URL, "127.0.0.1", "localhost", 1)))
	p.click("A prize")
	p.waitForText("This form came from another site", "Nothing was changed")
}

// testInvalidTokens checks that repeated logins with a wrong token are rejected without being
// throttled.
func (env *browserEnv) testInvalidTokens(t *testing.T) {
	p := env.browser.newPage(t, env.pagesURL(3))
	p.navigate("/login")
	for i := range 10 {
		p.fillField("Access token", "authd_wrong")
		p.waitForNavigation(p.pressEnter)
		if !strings.Contains(p.visibleText(), "This token is invalid") {
			t.Fatalf("page does not report an invalid token after %d attempts:\n%s", i+1, p.visibleText())
		}
	}
}
