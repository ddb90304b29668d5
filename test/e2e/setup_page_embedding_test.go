//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"authd/api"
	"authd/state"
)

// embeddingPageHTML is a platform's page that embeds the setup page in a dialog, as
// docs/how-to/setup-page.md describes. Its format arguments are the setup link and that link's
// origin.
const embeddingPageHTML = `<!doctype html><title>Acme</title>
<dialog><iframe src="%s" style="width: 600px; height: 100px"></iframe></dialog>
<script>
const frame = document.querySelector("iframe"), heard = [];
addEventListener("message", (event) => {
	if (event.source !== frame.contentWindow || event.origin !== %q) return;
	heard.push(event.data.type);
	if (event.data.type === "authd:height") frame.style.height = event.data.height + "px";
	if (event.data.type === "authd:closed") frame.closest("dialog").close();
});
document.querySelector("dialog").showModal();
</script>`

// checkEmbeddedSetupPage shows the setup page in a cross-origin iframe. The parent page must
// receive messages with the frame's height, when setup is complete, and when the customer closes
// it.
func (s *browserEnv) checkEmbeddedSetupPage(t *testing.T) {
	const domain = "doubled.example" // one of authd dev's example domains
	var link string
	platform := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		switch r.URL.Path {
		case "/":
			fmt.Fprintf(w, embeddingPageHTML, link, s.setupLinkURL())
		case "/deaf":
			fmt.Fprintf(w, `<!doctype html><title>Acme</title><iframe src="%s"></iframe>`, link)
		default:
			fmt.Fprint(w, "<!doctype html><title>Acme</title><p>Back at Acme")
		}
	}))
	t.Cleanup(platform.Close)
	if _, err := s.admin.UpdateSettings(t.Context(),
		api.SettingsChange{ReturnURL: new(platform.URL + "/back")}); err != nil {
		t.Fatal(err)
	}
	created, err := s.admin.AddSetupLink(t.Context(), domain, api.AddSetupLinkRequest{})
	if err != nil {
		t.Fatal(err)
	}
	link = created.URL
	p := s.browser.newPage(t, platform.URL)
	p.navigate("/")
	p.waitForJS("the frame's height", `parseInt(frame.style.height) > 400`)
	if evalJS[bool](p, `heard.includes("authd:done")`) {
		t.Error("parent page received authd:done before setup was complete")
	}
	s.checkWarningOnlyOutsideFrame(t, p, "/s/"+string(created.Secret))
	s.postToPanel(t, "all?"+url.Values{"domain": {domain}}.Encode())
	p.waitForJS("the authd:done message", `heard.includes("authd:done")`)
	s.waitFor("a frame that fits the finished page", func() error {
		const excessJS = `Math.ceil(document.documentElement.getBoundingClientRect().height) - innerHeight`
		if excess := evalInFrame[int](p, excessJS); excess != 0 {
			return fmt.Errorf("the page is %d px higher than its frame", excess)
		}
		return nil
	})
	before := evalJS[int](p, `parseInt(frame.style.height)`)
	// The frame must also shrink. In a wider one, each record takes fewer lines.
	evalJS[string](p, `frame.style.width = "1000px"`)
	p.waitForJS("the height of the shorter page", fmt.Sprintf(`parseInt(frame.style.height) < %d`, before))

	// The final button closes the dialog without navigating the parent page.
	const clickClose = `document.querySelector("[data-close]").click(), true`
	evalInFrame[bool](p, clickClose)
	p.waitForJS("the closed dialog", `heard.includes("authd:closed") && !frame.closest("dialog").open`)
	evalJS[bool](p, `new Promise(done => setTimeout(done, 1500, true))`) // long enough for a navigation to happen
	if !evalJS[bool](p, `typeof heard === "object"`) {
		t.Error("closing the dialog navigated away from the parent page, want it to stay")
	}
	// In about one run in sixty, Chromium reports a height of 0 to the page in the closed dialog.
	// The page must not pass that on.
	if height := evalJS[int](p, `parseInt(frame.style.height)`); height < 400 {
		t.Errorf("frame height after closing = %d, want at least 400, because the dialog reopens with it", height)
	}

	// If the parent page does not listen for messages, the button navigates to the return URL.
	p.navigate("/deaf")
	evalInFrame[bool](p, clickClose)
	p.waitForText("Back at Acme")
}

// checkWarningOnlyOutsideFrame checks that the setup page of an unproven domain does not warn the
// customer about themselves in the frame of parent, but still warns in a tab of its own.
func (s *browserEnv) checkWarningOnlyOutsideFrame(t *testing.T, parent *browserPage, path string) {
	tab := s.browser.newPage(t, s.setupLinkURL())
	tab.navigate(path)
	tab.waitForText(unprovenWarning)

	const readText = `document.body.innerText`
	// The status element is replaced when the result of the check arrives.
	const readTextAfterCheck = `new Promise(done => {
		document.querySelector(".last-check button").click();
		setInterval(() => { if (!document.querySelector(".state.busy")) done(document.body.innerText); }, 50);
	})`
	for _, script := range []string{readText, readTextAfterCheck} {
		text := evalInFrame[string](parent, script)
		if !strings.Contains(text, "Check now") || strings.Contains(text, unprovenWarning) {
			t.Errorf("embedded page shows:\n%s\nwant the records without %q", text, unprovenWarning)
		}
	}
}

// loseLinkInFrame opens links that no longer work in the platform's frame, and in a stranger's.
func (c *quietCustomer) loseLinkInFrame(b *chromium) {
	embed := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		fmt.Fprintf(w, embeddingPageHTML, c.origin+r.URL.Path, c.origin)
	})
	platform, stranger := httptest.NewServer(embed), httptest.NewServer(embed)
	c.Cleanup(platform.Close)
	c.Cleanup(stranger.Close)
	c.do(func() {
		c.env.MustDo(http.StatusOK, "PATCH", "/v1/settings", fmt.Sprintf(`{"return_url":%q}`, platform.URL))
	})
	p := b.newPage(c.T, platform.URL)
	checkFrame := func(path, want string) {
		p.navigate(path)
		if text := evalInFrame[string](p, `document.body.innerText`); !strings.Contains(text, want) || strings.Contains(text, "boots") {
			c.Fatalf("the frame of %s shows:\n%s\nwant %q, and nothing about the customer", path, text, want)
		}
		p.waitForJS("the frame's height", `parseInt(frame.style.height) > 100`)
	}
	c.do(func() { c.env.AdvanceTime(31 * 24 * time.Hour) })
	checkFrame(c.link, "This link has expired")
	checkFrame(c.link+".", "This link has expired")
	c.do(func() { c.env.MustApply(state.DeleteDomain{ID: c.env.StoredDomain(c.domain.ID).ID}) })
	checkFrame(c.link, "This link does not work")
	checkFrame("/s/", "This link does not work")

	// Messages arrive in order, so the test's own proves that no other is on its way.
	evalInFrame[bool](p, `document.querySelector(".languages summary").focus(), document.querySelector(".languages").open = true`)
	menuBottom := evalInFrame[float64](p, `document.querySelector(".languages ul").getBoundingClientRect().bottom`)
	p.waitForJS("a frame that fits the menu", fmt.Sprintf(`parseInt(frame.style.height) >= %f`, menuBottom))
	runBrowserAction(p, chromedp.KeyEvent(kb.Escape))
	isMenuOpen := evalInFrame[bool](p, `parent.postMessage({type: "test"}, "*"), document.querySelector(".languages").open`)
	p.waitForJS("the test's message", `heard.includes("test")`)
	if isOpen := evalJS[bool](p, `frame.closest("dialog").open`); isMenuOpen || !isOpen {
		c.Fatalf("after Escape, the menu is open = %t, and the dialog = %t; want only the dialog", isMenuOpen, isOpen)
	}
	runBrowserAction(p, chromedp.KeyEvent(kb.Escape))
	p.waitForJS("the closed dialog", `heard.includes("authd:closed")`)

	other := b.newPage(c.T, stranger.URL)
	other.navigate(c.link)
	if !slices.ContainsFunc(other.takeRecordedDefects(), func(d string) bool { return strings.Contains(d, "frame-ancestors") }) {
		c.Error("the browser shows the error page in a stranger's frame")
	}
}

// evalInFrame evaluates an expression in the only iframe of p, as if triggered by a user gesture.
func evalInFrame[T any](p *browserPage, expression string) T {
	p.Helper()
	p.waitForJS("the frame", `document.readyState === "complete"`)
	frame := callCDP(p, page.GetFrameTree, cdp.Empty{}).FrameTree.ChildFrames[0].Frame.ID
	world := callCDP(p, page.CreateIsolatedWorld,
		page.CreateIsolatedWorldParams{FrameID: frame, WorldName: "test"}).ExecutionContextID
	inFrame := func(e *runtime.EvaluateParams) { e.ContextID, e.UserGesture = world, new(true) }
	return runBrowserAction(p, chromedp.Evaluate[T](expression, inFrame, chromedp.EvalAwaitPromise))
}
