package console

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"authd/internal/web/webui/webuitest"
)

// A user who logs out while there is no leader must be told that a copy of the cookie still works.
func TestUnreplicatedLogoutWarnsUser(t *testing.T) {
	h := newConsole(t, &webuitest.FakeAPI{})
	h.config.EndSession = func(context.Context, [32]byte, time.Time) error { return errors.New("no leader") }
	r := httptest.NewRequest(http.MethodPost, "https://setup.acme.example/logout", nil)
	w := httptest.NewRecorder()
	if err := h.startSession(w, r, "authd_x", ""); err != nil {
		t.Fatal(err)
	}
	cookie := w.Result().Cookies()[0]
	r.AddCookie(cookie)
	w = httptest.NewRecorder()
	pages := webuitest.Handler(t, h)
	pages.ServeHTTP(w, r)
	next := webuitest.Browse(pages, w.Header().Get("Location"), nil)
	if next.Code != http.StatusServiceUnavailable || !strings.Contains(next.Body.String(), "revoke your access token") {
		t.Errorf("POST /logout leads to %d %s, want 503 and advice to revoke the token", next.Code, next.Body)
	}
	if cookies := w.Result().Cookies(); len(cookies) != 1 || cookies[0].MaxAge >= 0 {
		t.Errorf("cookies after logout = %v, want one deletion", cookies)
	}
}

// Several base64 strings decode to the same cookie (RFC 4648, section 3.5). A logout must end all
// of them.
func TestSessionIDIgnoresBase64Variants(t *testing.T) {
	h := newConsole(t, &webuitest.FakeAPI{})
	for _, token := range []string{"authd_x", "authd_xy", "authd_xyz"} {
		w := httptest.NewRecorder()
		if err := h.startSession(w,
			httptest.NewRequest(http.MethodPost, "https://setup.acme.example/login", nil), token, ""); err != nil {
			t.Fatal(err)
		}
		cookie := w.Result().Cookies()[0].Value
		first, err := h.parseSession(cookie)
		if err != nil {
			t.Fatal(err)
		}
		const digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
		for _, last := range digits {
			if s, err := h.parseSession(cookie[:len(cookie)-1] + string(last)); err == nil && s.id != first.id {
				t.Errorf("cookie ending in %q has a different session ID, want the same", last)
			}
		}
	}
}
