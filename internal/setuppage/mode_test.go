package setuppage

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"authd/internal/webui/webuitest"
)

// The link in the customer's email does not include their choice of records, so a cookie must keep
// it.
func TestCookieRemembersTXTKeyChoice(t *testing.T) {
	f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": cnameSetup(), "PUT /v1/setup/mode": cnameSetup()}}
	h := newFakeHandler(t, f)
	var cookies []*http.Cookie
	get := func(path string) string {
		r := httptest.NewRequest(http.MethodGet, "https://setup.acme.example"+path, nil)
		for _, c := range cookies {
			r.AddCookie(c)
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		return w.Body.String()
	}
	const txtKeysView = `data-view="setup-txt-`
	for _, step := range []struct {
		mode        string
		wantTXTKeys bool
	}{{"txt", true}, {"cname", false}} {
		cookies = webuitest.Browse(h, "/s/secret/mode", url.Values{"mode": {step.mode}}).Result().Cookies()
		if len(cookies) != 1 || cookies[0].Path != "/s/secret" || !cookies[0].Secure || !cookies[0].HttpOnly {
			t.Fatalf("%s: cookies = %v, want one Secure, HttpOnly cookie for /s/secret", step.mode, cookies)
		}
		if cookies[0].MaxAge < 0 {
			cookies = nil
		}
		if got := strings.Contains(get("/s/secret"), txtKeysView); got != step.wantTXTKeys {
			t.Errorf("after choosing %s, page shows TXT records = %t, want %t", step.mode, got, step.wantTXTKeys)
		}
	}
}
