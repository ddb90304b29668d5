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
const browserPatience = 2 * time.Minute

// browserPoll is how often it checks. To read a page costs the browser something.
const browserPoll = 100 * time.Millisecond

// chromium is one browser that several tests share.
type chromium struct {
	ctx context.Context // ends with the test that started it
	axe string          // the text of axe-core
}

// startChromium starts chromium with an empty profile, and ends it with the test.
func startChromium(t *testing.T, flags ...chromedp.ExecAllocatorOption) *chromium {
	t.Helper()
	needed := zonetest.RequirePrograms(t, "chromium", axePath)
	program := needed[0]
	axe, err := os.ReadFile(needed[1])
	if err != nil {
		t.Fatal(err)
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], // an empty profile, and nothing that calls home
		chromedp.ExecPath(program), chromedp.DisableGPU, chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true))
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox) // it has none for root
	}
	allocator, stop := chromedp.NewExecAllocator(context.Background(), append(options, flags...)...)
	t.Cleanup(stop)
	ctx, end := chromedp.NewContext(allocator)
	t.Cleanup(end)
	if err := chromedp.Do(ctx); err != nil {
		t.Fatalf("starting chromium: %v", err)
	}
	return &chromium{ctx: ctx, axe: string(axe)}
}

// tab is a page with cookies of its own. It notes what goes wrong while it is open.
type tab struct {
	*testing.T
	ctx    context.Context
	axe    string
	origin string // such as http://127.0.0.1:8401

	mu   sync.Mutex // guards seen: the browser tells it at any time
	seen []string   // what went wrong

	scriptless bool // pages may run no scripts
}

// open makes a tab for the pages at an origin.
func (b *chromium) open(t *testing.T, origin string) *tab {
	t.Helper()
	ctx, end := chromedp.NewContext(b.ctx, chromedp.WithNewBrowserContext())
	t.Cleanup(end)
	p := &tab{T: t, ctx: ctx, axe: b.axe, origin: origin}
	if err := chromedp.Listen(ctx, p.listen); err != nil {
		t.Fatalf("opening a tab: %v", err)
	}
	// A world of its own has the page's events, and leaves the page's scripts alone.
	call(p, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{
		WorldName: "test",
		Source: `document.addEventListener("securitypolicyviolation",
			v => console.error("the content security policy forbids " + v.violatedDirective + " " + v.blockedURI))`,
	})
	call(p, emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true}) // other tabs are at work too
	p.resize(1280, false)
	return p
}

func (p *tab) saw(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen = append(p.seen, fmt.Sprintf(format, args...))
}

// listen notes what the browser tells of a page.
func (p *tab) listen(event any) {
	switch e := event.(type) {
	case *network.EventRequestWillBeSent:
		if u, err := url.Parse(e.Request.URL); err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Scheme+"://"+u.Host != p.origin {
			p.saw("a request to another origin: %s", e.Request.URL)
		}
	case *network.EventResponseReceived:
		if e.Response.Status >= http.StatusBadRequest && e.Type != network.ResourceTypeDocument {
			p.saw("%s answers %d", e.Response.URL, e.Response.Status)
		}
	case *log.EventEntryAdded:
		if e.Entry.Level == log.EntryLevelError && e.Entry.Source != log.EntrySourceNetwork { // that is told above
			p.saw("%s: %s", e.Entry.Source, e.Entry.Text)
		}
	case *runtime.EventExceptionThrown:
		p.saw("a script failed: %s", e.ExceptionDetails.Text)
	case *runtime.EventConsoleAPICalled:
		if e.Type == runtime.ConsoleAPICalledTypeError || e.Type == runtime.ConsoleAPICalledTypeWarning {
			for _, a := range e.Args {
				p.saw("console: %s", a.Value)
			}
		}
	}
}

// inTab does something in the tab, and fails the test where it cannot be done.
func inTab[T any](p *tab, a chromedp.Action[T]) T {
	p.Helper()
	ctx, end := context.WithTimeout(p.ctx, browserPatience)
	defer end()
	v, err := chromedp.Run(ctx, a)
	if err != nil {
		p.Fatalf("%v\n%s", err, p.words())
	}
	return v
}

func call[P, R any](p *tab, c cdp.Command[P, R], params P) R {
	p.Helper()
	return inTab(p, func(ctx context.Context, t *chromedp.Target) (R, error) { return cdp.Call(ctx, t, c, params) })
}

// eval gives what an expression in JavaScript is.
func eval[T any](p *tab, expression string) T {
	p.Helper()
	return inTab(p, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
}

// visit loads a path, and gives the status.
func (p *tab) visit(path string) int {
	p.Helper()
	return int(inTab(p, chromedp.NavigateResponse(p.origin+path)).Status)
}

// words is the page's text as people see it.
func (p *tab) words() string {
	ctx, end := context.WithTimeout(p.ctx, browserPatience)
	defer end()
	text, err := chromedp.Run(ctx, chromedp.Evaluate[string](`document.body.innerText`))
	if err != nil {
		return err.Error()
	}
	return text
}

// says waits until the page has some words.
func (p *tab) says(words ...string) {
	p.Helper()
	var text string
	for end := time.Now().Add(browserPatience); time.Now().Before(end); time.Sleep(browserPoll) {
		text = p.words()
		if !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(text, w) }) {
			return
		}
	}
	p.Fatalf("%s has not all of %q:\n%s", inTab(p, chromedp.Location()), words, text)
}

// until waits for an expression in JavaScript to become true.
func (p *tab) until(what, expression string) {
	p.Helper()
	for end := time.Now().Add(browserPatience); time.Now().Before(end); time.Sleep(browserPoll) {
		if yes, err := chromedp.Run(p.ctx, chromedp.Evaluate[bool](expression)); err == nil && yes { // an error: it loads
			return
		}
	}
	p.Fatalf("%s did not come:\n%s", what, p.words())
}

// turn does what leads to another page, and waits for that.
func (p *tab) turn(do func()) {
	p.Helper()
	eval[bool](p, `window.old = true`)
	do()
	p.until("the next page", `!window.old && document.readyState === "complete"`)
}

// resize sets how wide the page is, and whether the person likes it dark.
func (p *tab) resize(width int64, dark bool) {
	p.Helper()
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	call(p, emulation.SetDeviceMetricsOverride, emulation.SetDeviceMetricsOverrideParams{Width: width, Height: 900, DeviceScaleFactor: 1})
	call(p, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
		{Name: "prefers-color-scheme", Value: scheme}, {Name: "prefers-reduced-motion", Value: "reduce"},
	}})
}

// narrow is the width of a small phone.
const narrow = 360

// check fails the test for each fault of the page as it is now.
func (p *tab) check() {
	p.Helper()
	for _, fault := range p.faults() {
		p.Errorf("%s: %s", inTab(p, chromedp.Location()), fault)
	}
}

// beyond is what lies outside of a page: texts first, which may leave their elements.
const beyond = `(() => {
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
func (p *tab) faults() []string {
	p.Helper()
	if p.scriptless { // axe needs timers; the page's own scripts were not loaded
		p.scripts(true)
		defer p.scripts(false)
	}
	found := p.judge("light and wide", "")
	for _, width := range []int{1280, narrow} {
		p.resize(int64(width), width == narrow)
		if wide := eval[int](p, `document.documentElement.scrollWidth`); wide > width {
			found = append(found, fmt.Sprintf("at %d px it scrolls sideways, to %d px: %s", width, wide, eval[string](p, beyond)))
		}
	}
	found = append(found, p.judge("dark and narrow", `runOnly: ["color-contrast", "target-size"],`)...)
	p.resize(1280, false)
	return append(p.told(), found...)
}

// told is what the browser told since the last call.
func (p *tab) told() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	seen := p.seen
	p.seen = nil
	return seen
}

// noted fails the test for each fault that the browser told by itself.
func (p *tab) noted() {
	p.Helper()
	for _, fault := range p.told() {
		p.Error(fault)
	}
}

// judge asks axe what is wrong; only limits it to some rules. It runs beside the page's own scripts, which the page's policy binds.
func (p *tab) judge(state, only string) (found []string) {
	p.Helper()
	world := call(p, page.CreateIsolatedWorld, page.CreateIsolatedWorldParams{
		FrameID: cdp.FrameID(chromedp.FromContext(p.ctx).Target.TargetID), WorldName: "axe",
	}).ExecutionContextID
	there := func(e *runtime.EvaluateParams) { e.ContextID = world }
	if inTab(p, chromedp.Evaluate[string](`typeof axe`, there)) == "undefined" {
		inTab(p, chromedp.Evaluate[chromedp.Void](p.axe+";0", there))
	}
	reply := inTab(p, chromedp.Evaluate[string](`axe.run(document, {`+only+`
		resultTypes: ["violations"], preload: false, rules: {"target-size": {enabled: true}},
	}).then(r => JSON.stringify(r.violations))`, there, chromedp.EvalAwaitPromise))
	var violations []struct {
		ID, Help string
		Nodes    []struct{ HTML, FailureSummary string }
	}
	if err := json.Unmarshal([]byte(reply), &violations); err != nil {
		p.Fatalf("reading what axe found: %v", err)
	}
	for _, v := range violations {
		for _, n := range v.Nodes {
			found = append(found, fmt.Sprintf("%s: axe, %s: %s\n%s\n%s", state, v.ID, v.Help, n.HTML, n.FailureSummary))
		}
	}
	return found
}
