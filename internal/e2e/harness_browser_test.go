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

	"authd/zone/zonetest"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
)

// A real browser for tests of pages: Debian's chromium, without a window. Each page that a test checks
// must have no fault that the browser or axe can see: see tab.faults.

// axePath is where make programs puts axe-core, which judges whether people with disabilities can use a page.
const axePath = "../../.tools/axe-core.js"

// browserPatience is how long a test waits for a page or for words on it. A busy machine may need that long.
const browserTimeout = 2 * time.Minute

// browserPoll is how often it checks. To read a page costs the browser something.
const browserPollInterval = 100 * time.Millisecond

// chromium is one browser that several tests share.
type chromium struct {
	ctx       context.Context // ends with the test that started it
	axeSource string          // the text of axe-core
}

// startChromium starts chromium with an empty profile, and ends it with the test.
func startChromium(t *testing.T, flags ...chromedp.ExecAllocatorOption) *chromium {
	t.Helper()
	paths := zonetest.RequirePrograms(t, "chromium", axePath)
	program := paths[0]
	axeSource, err := os.ReadFile(paths[1])
	if err != nil {
		t.Fatal(err)
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], // an empty profile, and nothing that calls home
		chromedp.ExecPath(program), chromedp.DisableGPU, chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true))
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox) // it has none for root
	}
	allocator, cancelAllocator := chromedp.NewExecAllocator(context.Background(), append(options, flags...)...)
	t.Cleanup(cancelAllocator)
	ctx, cancel := chromedp.NewContext(allocator)
	t.Cleanup(cancel)
	if err := chromedp.Do(ctx); err != nil {
		t.Fatalf("starting chromium: %v", err)
	}
	return &chromium{ctx: ctx, axeSource: string(axeSource)}
}

// tab is a page with cookies of its own. It notes what goes wrong while it is open.
type browserPage struct {
	*testing.T
	ctx       context.Context
	axeSource string
	origin    string // such as http://127.0.0.1:8401

	mu      sync.Mutex // guards seen: the browser tells it at any time
	defects []string   // what went wrong

	scriptsDisabled bool // pages may run no scripts
}

// open makes a tab for the pages at an origin.
func (b *chromium) newPage(t *testing.T, origin string) *browserPage {
	t.Helper()
	ctx, cancel := chromedp.NewContext(b.ctx, chromedp.WithNewBrowserContext())
	t.Cleanup(cancel)
	p := &browserPage{T: t, ctx: ctx, axeSource: b.axeSource, origin: origin}
	if err := chromedp.Listen(ctx, p.handleEvent); err != nil {
		t.Fatalf("opening a tab: %v", err)
	}
	// A world of its own has the page's events, and leaves the page's scripts alone.
	callCDP(p, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{
		WorldName: "test",
		Source: `document.addEventListener("securitypolicyviolation",
			v => console.error("the content security policy forbids " + v.violatedDirective + " " + v.blockedURI))`,
	})
	callCDP(p, emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true}) // other tabs are at work too
	p.setViewport(1280, false)
	return p
}

func (p *browserPage) recordDefect(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.defects = append(p.defects, fmt.Sprintf(format, args...))
}

// listen notes what the browser tells of a page.
func (p *browserPage) handleEvent(event any) {
	switch e := event.(type) {
	case *network.EventRequestWillBeSent:
		if u, err := url.Parse(e.Request.URL); err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Scheme+"://"+u.Host != p.origin {
			p.recordDefect("a request to another origin: %s", e.Request.URL)
		}
	case *network.EventResponseReceived:
		if e.Response.Status >= http.StatusBadRequest && e.Type != network.ResourceTypeDocument {
			p.recordDefect("%s answers %d", e.Response.URL, e.Response.Status)
		}
	case *log.EventEntryAdded:
		if e.Entry.Level == log.EntryLevelError && e.Entry.Source != log.EntrySourceNetwork { // that is told above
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

// inTab does something in the tab, and fails the test where it cannot be done.
func runAction[T any](p *browserPage, a chromedp.Action[T]) T {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, browserTimeout)
	defer cancel()
	v, err := chromedp.Run(ctx, a)
	if err != nil {
		p.Fatalf("%v\n%s", err, p.visibleText())
	}
	return v
}

func callCDP[P, R any](p *browserPage, c cdp.Command[P, R], params P) R {
	p.Helper()
	return runAction(p, func(ctx context.Context, t *chromedp.Target) (R, error) { return cdp.Call(ctx, t, c, params) })
}

// eval gives what an expression in JavaScript is.
func evalJS[T any](p *browserPage, expression string) T {
	p.Helper()
	return runAction(p, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
}

// visit loads a path, and gives the status.
func (p *browserPage) navigate(path string) int {
	p.Helper()
	return int(runAction(p, chromedp.NavigateResponse(p.origin+path)).Status)
}

// words is the page's text as people see it.
func (p *browserPage) visibleText() string {
	ctx, cancel := context.WithTimeout(p.ctx, browserTimeout)
	defer cancel()
	text, err := chromedp.Run(ctx, chromedp.Evaluate[string](`document.body.innerText`))
	if err != nil {
		return err.Error()
	}
	return text
}

// says waits until the page has some words.
func (p *browserPage) waitForText(phrases ...string) {
	p.Helper()
	var text string
	for deadline := time.Now().Add(browserTimeout); time.Now().Before(deadline); time.Sleep(browserPollInterval) {
		text = p.visibleText()
		if !slices.ContainsFunc(phrases, func(w string) bool { return !strings.Contains(text, w) }) {
			return
		}
	}
	p.Fatalf("%s has not all of %q:\n%s", runAction(p, chromedp.Location()), phrases, text)
}

// until waits for an expression in JavaScript to become true.
func (p *browserPage) waitForJS(description, expression string) {
	p.Helper()
	for deadline := time.Now().Add(browserTimeout); time.Now().Before(deadline); time.Sleep(browserPollInterval) {
		if ok, err := chromedp.Run(p.ctx, chromedp.Evaluate[bool](expression)); err == nil && ok { // an error: it loads
			return
		}
	}
	p.Fatalf("%s did not come:\n%s", description, p.visibleText())
}

// turn does what leads to another page, and waits for that.
func (p *browserPage) waitForNavigation(action func()) {
	p.Helper()
	evalJS[bool](p, `window.old = true`)
	action()
	p.waitForJS("the next page", `!window.old && document.readyState === "complete"`)
}

// resize sets how wide the page is, and whether the person likes it dark.
func (p *browserPage) setViewport(width int64, dark bool) {
	p.Helper()
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	callCDP(p, emulation.SetDeviceMetricsOverride, emulation.SetDeviceMetricsOverrideParams{Width: width, Height: 900, DeviceScaleFactor: 1})
	callCDP(p, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
		{Name: "prefers-color-scheme", Value: scheme}, {Name: "prefers-reduced-motion", Value: "reduce"},
	}})
}

// narrow is the width of a small phone.
const phoneWidth = 360

// check fails the test for each fault of the page as it is now.
func (p *browserPage) checkDefects() {
	p.Helper()
	for _, defect := range p.collectDefects() {
		p.Errorf("%s: %s", runAction(p, chromedp.Location()), defect)
	}
}

// beyond is what lies outside of a page: texts first, which may leave their elements.
const findOverflowJS = `(() => {
	const out = [], range = document.createRange(), all = document.createTreeWalker(document.body);
	while (all.nextNode() && out.length < 3) {
		const n = all.currentNode;
		range.selectNode(n);
		if (!n.parentElement.closest(".spoken") && [...range.getClientRects()].some(b => b.right > document.documentElement.clientWidth)) out.push(n.outerHTML ?? n.textContent);
	}
	return out.map(text => text.trim().slice(0, 200)).join("\n");
})()`

// faults are what went wrong since the last call, and what is wrong with the page: light and wide,
// then dark and narrow.
func (p *browserPage) collectDefects() []string {
	p.Helper()
	if p.scriptsDisabled { // axe needs timers; the page's own scripts were not loaded
		p.setScriptsEnabled(true)
		defer p.setScriptsEnabled(false)
	}
	defects := p.runAxe("light and wide", "")
	for _, width := range []int{1280, phoneWidth} {
		p.setViewport(int64(width), width == phoneWidth)
		if contentWidth := evalJS[int](p, `document.documentElement.scrollWidth`); contentWidth > width {
			defects = append(defects, fmt.Sprintf("at %d px it scrolls sideways, to %d px: %s", width, contentWidth, evalJS[string](p, findOverflowJS)))
		}
	}
	defects = append(defects, p.runAxe("dark and narrow", `runOnly: ["color-contrast", "target-size"],`)...)
	p.setViewport(1280, false)
	return append(p.takeRecordedDefects(), defects...)
}

// told is what the browser told since the last call.
func (p *browserPage) takeRecordedDefects() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	defects := p.defects
	p.defects = nil
	return defects
}

// noted fails the test for each fault that the browser told by itself.
func (p *browserPage) checkRecordedDefects() {
	p.Helper()
	for _, defect := range p.takeRecordedDefects() {
		p.Error(defect)
	}
}

// judge asks axe what is wrong; only limits it to some rules. It runs beside the page's own scripts, which the page's policy binds.
func (p *browserPage) runAxe(viewport, options string) (defects []string) {
	p.Helper()
	world := callCDP(p, page.CreateIsolatedWorld, page.CreateIsolatedWorldParams{
		FrameID: cdp.FrameID(chromedp.FromContext(p.ctx).Target.TargetID), WorldName: "axe",
	}).ExecutionContextID
	inWorld := func(e *runtime.EvaluateParams) { e.ContextID = world }
	if runAction(p, chromedp.Evaluate[string](`typeof axe`, inWorld)) == "undefined" {
		runAction(p, chromedp.Evaluate[chromedp.Void](p.axeSource+";0", inWorld))
	}
	reply := runAction(p, chromedp.Evaluate[string](`axe.run(document, {`+options+`
		resultTypes: ["violations"], preload: false, rules: {"target-size": {enabled: true}},
	}).then(r => JSON.stringify(r.violations))`, inWorld, chromedp.EvalAwaitPromise))
	var violations []struct {
		ID, Help string
		Nodes    []struct{ HTML, FailureSummary string }
	}
	if err := json.Unmarshal([]byte(reply), &violations); err != nil {
		p.Fatalf("reading what axe found: %v", err)
	}
	for _, v := range violations {
		for _, n := range v.Nodes {
			defects = append(defects, fmt.Sprintf("%s: axe, %s: %s\n%s\n%s", viewport, v.ID, v.Help, n.HTML, n.FailureSummary))
		}
	}
	return defects
}
