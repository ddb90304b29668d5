package webui_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/internal/web/webui"
	"authd/internal/web/webui/webuitest"
)

func TestUnknownPathGetsErrorPage(t *testing.T) {
	h := newHandler(t)
	for path, want := range map[string]string{
		"/nonesuch":           "The console has no page",
		"/domains/a/nonesuch": "The console has no page",
		"/s":                  "This link does not work",
		"/s/":                 "This link does not work",
		"/s/secret/nonesuch":  "This link does not work",
	} {
		if w := webuitest.Browse(h, path, nil); w.Code != http.StatusNotFound || !strings.Contains(w.Body.String(), want) {
			t.Errorf("GET %s = %d %s, want 404 and %q", path, w.Code, w.Body, want)
		}
	}
}

func TestTrailingSlashIsRemoved(t *testing.T) {
	h := newHandler(t)
	for path, want := range map[string]string{
		"/domains/":              "/domains",
		"/s/secret/?language=de": "/s/secret?language=de",
		"/tenants/a%2Fb//":       "/tenants/a%2Fb",
		"//other.example/":       "/other.example",
		`/\other.example/`:       "/%5Cother.example",
	} {
		if got := webuitest.Browse(h, path, nil).Header().Get("Location"); got != want {
			t.Errorf("GET %s redirects to %q, want %q", path, got, want)
		}
	}
}

func TestUnicodeName(t *testing.T) {
	for name, want := range map[string]string{
		"xn--bcher-kva.example":     "bücher.example",
		"k1._domainkey.xn--caf-dma": "k1._domainkey.café",
		"xn--0.Shop.example.":       "xn--0.Shop.example.",
	} {
		if got := webui.UnicodeName(name); got != want {
			t.Errorf("UnicodeName(%q) = %q, want %q", name, got, want)
		}
	}
}

func TestDisplayNames(t *testing.T) {
	for text, want := range map[string]string{
		"xn--bcher-kva.example": "xn--bcher-kva.example (bücher.example)",
		"_dmarc.xn--caf-dma: Mail arrives at xn--caf-dma.test.": "_dmarc.xn--caf-dma (_dmarc.café): " +
			"Mail arrives at xn--caf-dma.test (café.test).",
		"名前はxn--caf-dma.testです。":                    "名前はxn--caf-dma.test (café.test)です。",
		"v=DMARC1; rua=mailto:a@b.xn--caf-dma.test": "v=DMARC1; rua=mailto:a@b.xn--caf-dma.test",
		"shop.example, xn--0.test":                  "shop.example, xn--0.test",
	} {
		if got := webui.DisplayNames(text); got != want {
			t.Errorf("DisplayNames(%q) = %q, want %q", text, got, want)
		}
	}
}
