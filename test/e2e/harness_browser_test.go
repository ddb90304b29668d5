//go:build integration

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/test/testnet"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
)

// Page tests run in Debian's Chromium in headless mode. Every page that a test checks must be free
// of the defects that the browser and axe-core can detect; see [browserPage.collectDefects].

// axeCoreScriptPath is where "make programs" installs axe-core, an accessibility checker.
const axeCoreScriptPath = "../../.tools/axe-core.js"

// browserTimeout is how long a test waits for a page to load or to show a text. It is generous
// because the machine may be busy.
const browserTimeout = 4 * time.Minute

// browserPollInterval is how often a waiting test reads the page. Each read costs the browser CPU
// time.
const browserPollInterval = 100 * time.Millisecond

// A chromium is a browser process that several subtests share.
type chromium struct {
	ctx       context.Context // canceled when the test that started the browser ends
	axeSource string          // JavaScript source of axe-core
}

// startChromium starts Chromium with an empty profile and stops it when the test ends.
func startChromium(t *testing.T, flags ...chromedp.ExecAllocatorOption) *chromium {
	t.Helper()
	paths := testnet.RequirePrograms(t, "chromium", axeCoreScriptPath)
	program := paths[0]
	axeSource, err := os.ReadFile(paths[1])
	if err != nil {
		t.Fatal(err)
	}
	// The defaults select an empty profile and turn off background network traffic.
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(program), chromedp.DisableGPU, chromedp.Flag("disable-quic", true),
		chromedp.Flag("disable-component-update", true))
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium's sandbox does not work for root
	}
	allocator, cancelAllocator := chromedp.NewExecAllocator(context.Background(), append(options, flags...)...)
	t.Cleanup(cancelAllocator)
	ctx, cancel := chromedp.NewContext(allocator)
	t.Cleanup(cancel)
	if err := chromedp.Do(ctx); err != nil {
		t.Fatalf("start chromium: %v", err)
	}
	return &chromium{ctx: ctx, axeSource: string(axeSource)}
}

// A browserPage is a browser tab with its own cookies. While it is open, it records the defects
// that the browser reports.
type browserPage struct {
	*testing.T
	ctx       context.Context
	axeSource string
	origin    string // such as http://127.0.0.1:8401

	mu      sync.Mutex // guards defects, because browser events arrive at any time
	defects []string   // reported by the browser since the last takeRecordedDefects

	scriptsDisabled bool // set by disableScripts
}

// newPage opens a tab for the pages served at origin.
func (b *chromium) newPage(t *testing.T, origin string) *browserPage {
	t.Helper()
	ctx, cancel := chromedp.NewContext(b.ctx, chromedp.WithNewBrowserContext())
	t.Cleanup(cancel)
	p := &browserPage{T: t, ctx: ctx, axeSource: b.axeSource, origin: origin}
	if err := chromedp.Listen(ctx, p.handleEvent); err != nil {
		t.Fatalf("open tab: %v", err)
	}
	// A script in an isolated world receives the page's events without affecting the page's own
	// scripts.
	callCDP(p, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{
		WorldName: "test",
		Source: `document.addEventListener("securitypolicyviolation",
			v => console.error("the content security policy forbids " + v.violatedDirective + " " + v.blockedURI))`,
	})
	// Other tabs are in use at the same time, so emulate the focus.
	callCDP(p, emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true})
	p.setViewport(1280, false)
	return p
}

func (p *browserPage) recordDefect(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.defects = append(p.defects, fmt.Sprintf(format, args...))
}

// handleEvent records a defect if a browser event indicates one.
func (p *browserPage) handleEvent(event any) {
	switch e := event.(type) {
	case *network.EventRequestWillBeSent:
		if u, err := url.Parse(e.Request.URL); err == nil &&
			(u.Scheme == "http" || u.Scheme == "https") && u.Scheme+"://"+u.Host != p.origin {
			p.recordDefect("a request to another origin: %s", e.Request.URL)
		}
	case *network.EventResponseReceived:
		if e.Response.Status >= http.StatusBadRequest && e.Type != network.ResourceTypeDocument {
			p.recordDefect("%s answers %d", e.Response.URL, e.Response.Status)
		}
	case *log.EventEntryAdded:
		if e.Entry.Level == log.EntryLevelError && e.Entry.Source != log.EntrySourceNetwork {
			// Network errors are already recorded above.
			p.recordDefect("%s: %s", e.Entry.Source, e.Entry.Text)
		}
	case *runtime.EventExceptionThrown:
		p.recordDefect("a script failed: %s", e.ExceptionDetails.Text)
	case *runtime.EventConsoleAPICalled:
		if e.Type == runtime.ConsoleAPICalledTypeError || e.Type == runtime.ConsoleAPICalledTypeWarning {
			for _, a := range e.Args {
				p.recordDefect("console: %s", a.Value)
			}
		}
	}
}

// runBrowserAction runs a browser action on p and returns its result. It fails the test if the
// action fails.
func runBrowserAction[T any](p *browserPage, a chromedp.Action[T]) T {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, browserTimeout)
	defer cancel()
	v, err := chromedp.Run(ctx, a)
	if err != nil {
		p.Fatalf("browser action failed: %v; page text:\n%s", err, p.visibleText())
	}
	return v
}

// callCDP sends a Chrome DevTools Protocol command to p and returns its result.
func callCDP[P, R any](p *browserPage, c cdp.Command[P, R], params P) R {
	p.Helper()
	return runBrowserAction(p, func(ctx context.Context, t *chromedp.Target) (R, error) {
		return cdp.Call(ctx, t, c, params)
	})
}

// evalJS returns the value of a JavaScript expression, waiting for it if it is a promise.
func evalJS[T any](p *browserPage, expression string) T {
	p.Helper()
	return runBrowserAction(p, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
}

// navigate loads path from the page's origin and returns the HTTP status code.
func (p *browserPage) navigate(path string) int {
	p.Helper()
	return int(runBrowserAction(p, chromedp.NavigateResponse(p.origin+path)).Status)
}

// visibleText returns the rendered text of the page, or an error message if it cannot be read.
func (p *browserPage) visibleText() string {
	ctx, cancel := context.WithTimeout(p.ctx, browserTimeout)
	defer cancel()
	text, err := chromedp.Run(ctx, chromedp.Evaluate[string](`document.body.innerText`))
	if err != nil {
		return err.Error()
	}
	return text
}

// waitForText waits until the page's visible text contains all of the phrases.
func (p *browserPage) waitForText(phrases ...string) {
	p.Helper()
	var text string
	for deadline := time.Now().Add(browserTimeout); time.Now().Before(deadline); time.Sleep(browserPollInterval) {
		text = p.visibleText()
		if !slices.ContainsFunc(phrases, func(w string) bool { return !strings.Contains(text, w) }) {
			return
		}
	}
	p.Fatalf("%s does not contain all of %q; page text:\n%s", runBrowserAction(p, chromedp.Location()), phrases, text)
}

// waitForJS waits until a JavaScript expression is true. The description appears in the failure
// message.
func (p *browserPage) waitForJS(description, expression string) {
	p.Helper()
	for deadline := time.Now().Add(browserTimeout); time.Now().Before(deadline); time.Sleep(browserPollInterval) {
		if ok, err := chromedp.Run(p.ctx, chromedp.Evaluate[bool](expression)); err == nil && ok {
			// Evaluation fails while the page is loading.
			return
		}
	}
	p.Fatalf("timed out waiting for %s; page text:\n%s", description, p.visibleText())
}

// waitForNavigation calls action, which must start a navigation, and waits until the new page has
// loaded.
func (p *browserPage) waitForNavigation(action func()) {
	p.Helper()
	evalJS[bool](p, `window.old = true`)
	action()
	p.waitForJS("the next page", `!window.old && document.readyState === "complete"`)
}

// setViewport sets the width of the viewport in pixels and selects the dark or the light color
// scheme.
func (p *browserPage) setViewport(width int64, dark bool) {
	p.Helper()
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	callCDP(p, emulation.SetDeviceMetricsOverride,
		emulation.SetDeviceMetricsOverrideParams{Width: width, Height: 900, DeviceScaleFactor: 1})
	callCDP(p, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
		{Name: "prefers-color-scheme", Value: scheme}, {Name: "prefers-reduced-motion", Value: "reduce"},
	}})
}

// phoneViewportWidth is the viewport width of a small phone, in CSS pixels.
const phoneViewportWidth = 360

// checkDefects reports a test error for each defect of the page in its current state.
func (p *browserPage) checkDefects() {
	p.Helper()
	for _, defect := range p.collectDefects() {
		p.Errorf("%s: %s", runBrowserAction(p, chromedp.Location()), defect)
	}
}

// findOverflowJS is a JavaScript expression that lists up to three nodes that extend past the right
// edge of the page. It includes text nodes, because text can overflow its element.
const findOverflowJS = `(() => {
	const out = [], range = document.createRange(), all = document.createTreeWalker(document.body);
	while (all.nextNode() && out.length < 3) {
		const n = all.currentNode;
		range.selectNode(n);
		if (!n.parentElement.closest(".visually-hidden") && [...range.getClientRects()].some(b => b.right > document.documentElement.clientWidth)) out.push(n.outerHTML ?? n.textContent);
	}
	return out.map(text => text.trim().slice(0, 200)).join("\n");
})()`

// collectDefects returns the defects that the browser has reported since the last call, followed by
// the layout and accessibility defects of the current page. It checks the page in a wide, light
// viewport and then in a narrow, dark one.
func (p *browserPage) collectDefects() []string {
	p.Helper()
	if p.scriptsDisabled {
		// Axe needs timers. Enabling scripts now is harmless, because the page's own scripts were
		// not loaded.
		p.setScriptsEnabled(true)
		defer p.setScriptsEnabled(false)
	}
	defects := p.runAccessibilityAudit("light and wide", "")
	for _, width := range []int{1280, phoneViewportWidth} {
		p.setViewport(int64(width), width == phoneViewportWidth)
		if contentWidth := evalJS[int](p, `document.documentElement.scrollWidth`); contentWidth > width {
			defects = append(defects, fmt.Sprintf("at %d px it scrolls sideways, to %d px: %s",
				width, contentWidth, evalJS[string](p, findOverflowJS)))
		}
	}
	defects = append(defects,
		p.runAccessibilityAudit("dark and narrow", `runOnly: ["color-contrast", "target-size"],`)...)
	p.setViewport(1280, false)
	return append(p.takeRecordedDefects(), defects...)
}

// takeRecordedDefects returns the defects that the browser has reported, and clears the list.
func (p *browserPage) takeRecordedDefects() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	defects := p.defects
	p.defects = nil
	return defects
}

// checkRecordedDefects reports a test error for each defect that the browser has reported. Unlike
// checkDefects, it does not examine layout or accessibility.
func (p *browserPage) checkRecordedDefects() {
	p.Helper()
	for _, defect := range p.takeRecordedDefects() {
		p.Errorf("browser reported a defect: %s", defect)
	}
}

// runAccessibilityAudit runs axe-core on the page and returns the violations, each prefixed with
// viewport. The options, which may be empty, are inserted into axe's configuration object. Axe runs
// in an isolated world, where the page's content security policy does not apply.
func (p *browserPage) runAccessibilityAudit(viewport, options string) (defects []string) {
	p.Helper()
	world := callCDP(p, page.CreateIsolatedWorld, page.CreateIsolatedWorldParams{
		FrameID: cdp.FrameID(chromedp.FromContext(p.ctx).Target.TargetID), WorldName: "axe",
	}).ExecutionContextID
	inWorld := func(e *runtime.EvaluateParams) { e.ContextID = world }
	if runBrowserAction(p, chromedp.Evaluate[string](`typeof axe`, inWorld)) == "undefined" {
		runBrowserAction(p, chromedp.Evaluate[chromedp.Void](p.axeSource+";0", inWorld))
	}
	reply := runBrowserAction(p, chromedp.Evaluate[string](`axe.run(document, {`+options+`
		resultTypes: ["violations"], preload: false, rules: {"target-size": {enabled: true}},
	}).then(r => JSON.stringify(r.violations))`, inWorld, chromedp.EvalAwaitPromise))
	var violations []struct {
		ID, Help string
		Nodes    []struct{ HTML, FailureSummary string }
	}
	if err := json.Unmarshal([]byte(reply), &violations); err != nil {
		p.Fatalf("decode axe results: %v", err)
	}
	for _, v := range violations {
		for _, n := range v.Nodes {
			defects = append(defects,
				fmt.Sprintf("%s: axe, %s: %s\n%s\n%s", viewport, v.ID, v.Help, n.HTML, n.FailureSummary))
		}
	}
	return defects
}
