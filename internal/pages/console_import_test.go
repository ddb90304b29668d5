package pages

import (
	"bytes"
	"io"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
)

// signedIn makes a request of somebody whose token the fake API knows, and gives the secret of their forms.
func signedIn(t *testing.T, h *Handler, method, path string, body io.Reader) (r *http.Request, csrf string) {
	t.Helper()
	cookie, err := h.seal(sessionKey, "authd_x", sessionTime)
	if err != nil {
		t.Fatal(err)
	}
	s, err := h.sessionIn(cookie)
	if err != nil {
		t.Fatal(err)
	}
	r = httptest.NewRequest(method, "https://setup.acme.example"+path, body)
	r.AddCookie(&http.Cookie{Name: secureCookie, Value: cookie})
	return r, s.csrf
}

func knows(scope string) *fakeAPI {
	return &fakeAPI{answers: map[string]any{"GET /v1/tokens/self": api.Token{ID: "x", Scope: scope}}}
}

// sendFile brings a file as the form of the console does.
func sendFile(t *testing.T, h *Handler, text string) string {
	t.Helper()
	var body bytes.Buffer
	r, csrf := signedIn(t, h, "POST", importPath, &body)
	form := multipart.NewWriter(&body)
	_ = form.WriteField("csrf", csrf)
	file, _ := form.CreateFormFile("file", "customers")
	_, _ = io.WriteString(file, text)
	_ = form.Close()
	r.ContentLength = int64(body.Len())
	r.Header.Set("Content-Type", form.FormDataContentType())
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Body.String()
}

func TestOnlyAdminsCanHaveANodeKeepAFile(t *testing.T) {
	for _, c := range []struct {
		method string
		api    *fakeAPI
		most   int
	}{
		{"POST", knows("read"), maxForm},
		{"POST", knows("tenant:acme"), maxForm},
		{"POST", &fakeAPI{}, maxForm}, // the token was revoked
		{"GET", knows("admin"), maxForm},
		{"HEAD", knows("read"), maxForm},
		{"POST", knows("admin"), maxImport},
	} {
		h := newFakeHandler(t, c.api)
		body := &counted{Reader: io.MultiReader(strings.NewReader("--x\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\r\n"), io.LimitReader(endless{}, 40<<20))}
		r, _ := signedIn(t, h, c.method, importPath, body)
		r.Header.Set("Content-Type", "multipart/form-data; boundary=x")
		if h.ServeHTTP(httptest.NewRecorder(), r); body.read > c.most+8<<10 {
			t.Errorf("%s by %v: %d bytes were read", c.method, c.api.answers, body.read)
		}
		if r.MultipartForm != nil {
			_ = r.MultipartForm.RemoveAll()
		}
	}
}

func TestANodeReadsFewFilesAtOnce(t *testing.T) {
	h := newFakeHandler(t, knows("admin"))
	const busy, read = "try again in a minute", "only a header"
	for range maxImports + 1 { // each gives its place back
		if page := sendFile(t, h, "tenant,domain\n"); !strings.Contains(page, read) {
			t.Fatalf("want %q: %s", read, page)
		}
	}
	for range maxImports {
		h.imports <- struct{}{}
	}
	if page := sendFile(t, h, "tenant,domain\n"); !strings.Contains(page, busy) {
		t.Errorf("want %q: %s", busy, page)
	}
	<-h.imports
	if page := sendFile(t, h, "tenant,domain\n"); !strings.Contains(page, read) {
		t.Errorf("want %q: %s", read, page)
	}
}

func TestTheConsoleTakesNoPrivateKeys(t *testing.T) {
	page := sendFile(t, newFakeHandler(t, knows("admin")), "tenant,domain,key_file,selector\nacme,send.acme.example,private-words,s1\n")
	if !strings.Contains(page, "he console takes no keys: use authd domain import") || strings.Contains(page, "private-words") || !strings.Contains(page, "There is nothing to add") {
		t.Error(page)
	}
}
