package pages

import (
	"io"
	"net/http/httptest"
	"strings"
	"testing"
)

// counted is a body without an end that counts what was read of it.
type counted struct {
	io.Reader
	read int
}

func (c *counted) Read(into []byte) (n int, err error) {
	n, err = c.Reader.Read(into)
	c.read += n
	return n, err
}

// Whoever reaches the pages can send a form, and a form is kept in memory.
func TestAStrangerCannotHaveANodeKeepALongForm(t *testing.T) {
	h := newFakeHandler(t, &fakeAPI{})
	for _, target := range []string{"POST /login", "GET /login", "POST /logout", "POST /s/x/way", "POST /s/x/check", "POST /new/token", "GET /domains"} {
		for kind, start := range map[string]string{
			"application/x-www-form-urlencoded": "token=",
			"multipart/form-data; boundary=x":   "--x\r\nContent-Disposition: form-data; name=\"token\"; filename=\"f\"\r\n\r\n",
		} {
			method, path, _ := strings.Cut(target, " ")
			body := &counted{Reader: io.MultiReader(strings.NewReader(start), io.LimitReader(endless{}, 40<<20))}
			r := httptest.NewRequest(method, "https://setup.acme.example"+path, body)
			r.Header.Set("Content-Type", kind)
			if h.ServeHTTP(httptest.NewRecorder(), r); body.read > maxForm+8<<10 {
				t.Errorf("%s, %s: %d bytes were read", target, kind, body.read)
			}
			if r.MultipartForm != nil {
				_ = r.MultipartForm.RemoveAll()
			}
		}
	}
}

type endless struct{}

func (endless) Read(into []byte) (int, error) {
	for i := range into {
		into[i] = 'a'
	}
	return len(into), nil
}

// Tenants may have a colour of their own, so the files that have it are not the same for all pages.
func TestPagesHaveTheirPlatformsColour(t *testing.T) {
	h := newFakeHandler(t, &fakeAPI{})
	for target, want := range map[string]string{
		"brand.css?color=%23ffee00":          "--on-accent: #000000;",
		"brand.css?color=%2300309a":          "--accent: #00309a;\n  --on-accent: #ffffff;",
		"icon.svg?color=%2300309a&name=%3Cx": "&lt;",
		"brand.css?color=red%3B%7D":          "six hexadecimal digits",
		"brand.css":                          "six hexadecimal digits",
	} {
		if w := browse(h, "/static/"+target, nil); !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d %s", target, w.Code, w.Body)
		}
	}
	if page := browse(h, "/login", nil).Body.String(); !strings.Contains(page, `href="/static/brand.css?color=%23`) {
		t.Errorf("the page's style has no colour:\n%s", page)
	}
}
