package console

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"authd/internal/webui/webuitest"
)

// refusing is a provider that lets nobody in.
type refusing struct{ asked int }

func (*refusing) BeginLogin(context.Context) (address, keep string, err error) {
	return "https://provider.example/", "state", nil
}

func (p *refusing) FinishLogin(context.Context, string, url.Values) (string, error) {
	p.asked++
	return "", errors.New("the provider does not know this code")
}

// Anybody can invent the answer of a provider.
func TestInventedLogInsFillNoLog(t *testing.T) {
	h, log, provider := newConsole(t, &webuitest.FakeAPI{}), &bytes.Buffer{}, &refusing{}
	h.config.Logger, h.config.Provider = slog.New(slog.NewTextHandler(log, nil)), provider
	server := webuitest.Handler(t, h)
	for range 100 { // as images in another site's page
		if back := webuitest.Browse(server, "/login/return?code=invented", nil); back.Code != http.StatusForbidden {
			t.Fatalf("%d %s", back.Code, back.Body)
		}
	}
	if log.Len() > 0 || provider.asked > 0 {
		t.Errorf("a web page made authd ask the provider %d times, and write %s", provider.asked, log)
	}
	keep := webuitest.Browse(server, "/login/account", nil).Result().Cookies()
	if len(keep) != 1 {
		t.Fatalf("the page of another site keeps people from logging in: %v", keep)
	}
	back := func() *httptest.ResponseRecorder {
		r, w := httptest.NewRequest(http.MethodGet, "https://setup.acme.example/login/return?code=invented", nil), httptest.NewRecorder()
		r.AddCookie(keep[0])
		server.ServeHTTP(w, r)
		return w
	}
	for range 100 {
		if to := webuitest.Browse(server, "/login/account", nil); to.Code != http.StatusSeeOther && to.Code != http.StatusTooManyRequests {
			t.Fatalf("%d %s", to.Code, to.Body)
		}
		back()
	}
	if lines := bytes.Count(log.Bytes(), []byte("\n")); lines == 0 || lines > 2*freeTries || provider.asked > 2*freeTries {
		t.Errorf("100 log-ins made %d lines, and the provider was asked %d times", lines, provider.asked)
	}
	if page := back(); page.Code != http.StatusTooManyRequests || page.Header().Get("Retry-After") == "" {
		t.Errorf("%d %s", page.Code, page.Body)
	}
}
