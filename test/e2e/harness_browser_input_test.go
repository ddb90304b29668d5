//go:build integration

package e2e

import (
	"context"
	"fmt"
	"strings"

	"github.com/chromedp/cdproto/browser"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// The helpers in this file operate a page as a user does: they find elements by their visible text,
// not by their markup.

// findClickableJS is a JavaScript function that returns the first visible link, button or summary
// with a given label. An exact match takes precedence over a prefix match.
const findClickableJS = `(words => {
	const said = e => (e.getAttribute("aria-label") ?? e.innerText ?? "").trim();
	const all = [...document.querySelectorAll("a, button, summary")].filter(e => e.checkVisibility());
	return all.find(e => said(e) === words) ?? all.find(e => said(e).startsWith(words));
})`

// click clicks the element with the given label. Pages refresh their own content, so the element
// may move at the moment of the click. In that case click tries again at the new position.
func (p *browserPage) click(label string) {
	p.Helper()
	for p.tryClick(label); ; p.tryClick(label) {
		ctx, cancel := context.WithTimeout(p.ctx, browserTimeout)
		missed, err := chromedp.Run(ctx, chromedp.Evaluate[bool](`window.pressed === false`))
		cancel()
		if !missed || err != nil || p.scriptsDisabled { // an error means that the click started a navigation
			return
		}
	}
}

// tryClick clicks once at the position of the element with the given label. It installs a listener
// that suppresses a click on any other element and records in window.pressed whether the click hit.
// The listener needs scripts, but without scripts the page does not refresh itself either.
func (p *browserPage) tryClick(label string) {
	p.Helper()
	point := evalJS[[]float64](p, fmt.Sprintf(`(() => {
		const e = %[1]s(%[2]q);
		if (!e) return [];
		e.scrollIntoView({block: "center", behavior: "instant"});
		const b = e.getClientRects()[0], x = b.x + b.width / 2, y = b.y + b.height / 2;
		window.pressed = false;
		document.addEventListener("click", (event) => {
			window.pressed = %[1]s(%[2]q)?.contains(event.target) ?? false;
			if (!window.pressed) { event.preventDefault(); event.stopImmediatePropagation(); }
		}, {capture: true, once: true});
		return e.contains(document.elementFromPoint(x, y)) ? [x, y] : [x];
	})()`, findClickableJS, label))
	switch len(point) {
	case 0:
		p.Fatalf("no clickable element has the label %q; page text:\n%s", label, p.visibleText())
	case 1:
		p.Fatalf("the element labeled %q is covered by another element", label)
	}
	runBrowserAction(p, chromedp.MouseClickXY(point[0], point[1]))
}

// hasClickable reports whether the page has a visible link, button or summary with the given label.
func (p *browserPage) hasClickable(label string) bool {
	p.Helper()
	return evalJS[bool](p, fmt.Sprintf(`!!%s(%q)`, findClickableJS, label))
}

// fillField types text into the form field with the given label, replacing its content.
func (p *browserPage) fillField(label, text string) {
	p.Helper()
	if !evalJS[bool](p, fmt.Sprintf(`(() => {
		const e = [...document.querySelectorAll("input, select, textarea")].find(e => [...e.labels ?? []].some(l => l.innerText.trim().startsWith(%q)));
		e?.focus(); e?.select?.();
		return !!e;
	})()`, label)) {
		p.Fatalf("no field has the label %q:\n%s", label, p.visibleText())
	}
	runBrowserAction(p, chromedp.KeyEvent(text))
}

// maxTabPresses is the number of Tab key presses after which a keyboard user would give up.
const maxTabPresses = 80

// focusWithTabKey presses the Tab key until the element with the given label has the focus. It
// checks that every element on the way shows a focus indicator.
func (p *browserPage) focusWithTabKey(label string) {
	p.Helper()
	for range maxTabPresses {
		runBrowserAction(p, chromedp.KeyEvent(kb.Tab))
		focused := evalJS[struct {
			Words  string
			Marked bool
		}](p, fmt.Sprintf(`(() => {
			const e = document.activeElement, there = e === %s(%q);
			const style = getComputedStyle(e);
			return {Words: there ? %[2]q : e.outerHTML.slice(0, 200), Marked: e === document.body || e.matches(":focus-visible") && (style.outlineStyle !== "none" || style.boxShadow !== "none")};
		})()`, findClickableJS, label))
		if !focused.Marked {
			p.Errorf("focused element has no visible focus indicator: %s", focused.Words)
		}
		if focused.Words == label {
			return
		}
	}
	p.Fatalf("the Tab key never moves the focus to %q", label)
}

func (p *browserPage) pressEnter() {
	p.Helper()
	runBrowserAction(p, chromedp.KeyEvent(kb.Enter))
}

// clipboardText returns the content of the browser's clipboard.
func (p *browserPage) clipboardText() string {
	p.Helper()
	_, err := chromedp.CallBrowser(p.ctx, browser.SetPermission, browser.SetPermissionParams{
		Permission: &browser.PermissionDescriptor{Name: "clipboard-read"}, Setting: browser.PermissionSettingGranted,
		BrowserContextID: chromedp.FromContext(p.ctx).BrowserContextID,
	})
	if err != nil {
		p.Fatalf("grant clipboard permission: %v", err)
	}
	return evalJS[string](p, `navigator.clipboard.readText()`)
}

// disableScripts turns off JavaScript for all pages that are loaded from now on.
func (p *browserPage) disableScripts() {
	p.Helper()
	p.scriptsDisabled = true
	p.setScriptsEnabled(false)
}

func (p *browserPage) setScriptsEnabled(enabled bool) {
	p.Helper()
	callCDP(p, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: !enabled})
}

// sameOriginLinks returns the paths of the page's links, except for downloads and links to other
// origins.
func (p *browserPage) sameOriginLinks() (paths []string) {
	p.Helper()
	for _, link := range evalJS[[]string](p,
		`[...document.querySelectorAll("a[href]:not([download])")].map(a => a.href.split("#")[0])`) {
		if path, sameOrigin := strings.CutPrefix(link, p.origin); sameOrigin {
			paths = append(paths, path)
		}
	}
	return paths
}
