package webui_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/internal/web/console"
	"authd/internal/web/setuppage"
	"authd/internal/web/webui"
	"authd/internal/web/webui/webuitest"
)

// newHandler returns a handler that serves both sites, as a node does.
func newHandler(t *testing.T) http.Handler {
	t.Helper()
	config := webuitest.Config(t, &webuitest.FakeAPI{})
	setup, err := setuppage.New(config)
	if err != nil {
		t.Fatal(err)
	}
	staff, err := console.New(console.Config{
		Config:       config,
		DeriveKey:    func(string) ([32]byte, error) { return [32]byte{1}, nil },
		SessionEnded: func([32]byte) bool { return false },
		EndSession:   func(context.Context, [32]byte, time.Time) error { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	return webuitest.Handler(t, setup, staff)
}

// A countingReader counts the bytes that are read from it.
type countingReader struct {
	io.Reader
	numBytesRead int
}

func (c *countingReader) Read(p []byte) (n int, err error) {
	n, err = c.Reader.Read(p)
	c.numBytesRead += n
	return n, err
}

// Unauthenticated clients can post forms, and forms are parsed in memory.
func TestFormSizeIsLimited(t *testing.T) {
	h := newHandler(t)
	for _, target := range []string{"POST /login", "GET /login", "POST /logout",
		"POST /s/x/mode", "POST /s/x/check", "POST /domains/x/setup-link", "GET /domains"} {
		for contentType, start := range map[string]string{
			"application/x-www-form-urlencoded": "token=",
			"multipart/form-data; boundary=x":   "--x\r\nContent-Disposition: form-data; name=\"token\"; filename=\"f\"\r\n\r\n",
		} {
			method, path, _ := strings.Cut(target, " ")
			body := &countingReader{
				Reader: io.MultiReader(strings.NewReader(start), io.LimitReader(infiniteReader{}, 40<<20)),
			}
			r := httptest.NewRequest(method, "https://setup.acme.example"+path, body)
			r.Header.Set("Content-Type", contentType)
			h.ServeHTTP(httptest.NewRecorder(), r)
			if body.numBytesRead > webui.MaxBodyBytes+8<<10 {
				t.Errorf("%s, %s: handler read %d bytes, want about MaxBodyBytes at most",
					target, contentType, body.numBytesRead)
			}
			if r.MultipartForm != nil {
				_ = r.MultipartForm.RemoveAll()
			}
		}
	}
}

type infiniteReader struct{}

func (infiniteReader) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'a'
	}
	return len(p), nil
}

// Tenants may have their own color, so the files that contain it differ between pages.
func TestBrandedFilesUseRequestedColor(t *testing.T) {
	h := newHandler(t)
	for target, want := range map[string]string{
		"brand.css?color=%23ffee00":          "--on-accent: #000000;",
		"brand.css?color=%2300309a":          "--accent: #00309a;\n  --on-accent: #ffffff;",
		"icon.svg?color=%2300309a&name=%3Cx": "&lt;",
		"brand.css?color=red%3B%7D":          "six hexadecimal digits",
		"brand.css":                          "six hexadecimal digits",
	} {
		if w := webuitest.Browse(h, "/static/"+target, nil); !strings.Contains(w.Body.String(), want) {
			t.Errorf("GET %s = %d %s, want a body containing %q", target, w.Code, w.Body, want)
		}
	}
	page := webuitest.Browse(h, "/login", nil).Body.String()
	if !strings.Contains(page, `href="/static/brand.css?color=%23`) {
		t.Errorf("login page does not link brand.css with a color:\n%s", page)
	}
}

func TestAssetsIncludeEverySite(t *testing.T) {
	h := newHandler(t)
	for path, sources := range map[string][]string{
		"/static/pages.css": {"static/pages.css", "../setuppage/static/setup.css", "../console/static/console.css"},
		"/static/pages.js":  {"static/pages.js", "../setuppage/static/setup.js", "../console/static/console.js"},
	} {
		var parts []string
		for _, source := range sources {
			text, err := os.ReadFile(source)
			if err != nil {
				t.Fatal(err)
			}
			parts = append(parts, string(text))
		}
		got := webuitest.Browse(h, path, nil).Body.String()
		if want := strings.Join(parts, "\n"); got != want {
			t.Errorf("GET %s = %d bytes, want the %d bytes of %q", path, len(got), len(want), sources)
		}
	}
}

// Text in the script would not be translated.
func TestScriptContainsNoEnglishText(t *testing.T) {
	text := webuitest.Browse(newHandler(t), "/static/pages.js", nil).Body.String()
	for _, found := range regexp.MustCompile(`"[A-Z][a-z]+ [^"]*"`).FindAllString(text, -1) {
		t.Errorf("pages.js contains the English text %s: move it to internal/i18n/en.json", found)
	}
}
