package listen_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"authd/internal/apiserver/listen"
)

func TestRequireLoopbackHost(t *testing.T) {
	handler := listen.RequireLoopbackHost(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for url, want := range map[string]int{
		"http://127.0.0.1:8301":              http.StatusOK,
		"http://127.0.0.2":                   http.StatusOK,
		"http://[::1]:8301":                  http.StatusOK,
		"http://LocalHost:8301":              http.StatusOK,
		"https://api.p-dns.test":             http.StatusOK,
		"http://rebound.test:8301":           http.StatusMisdirectedRequest,
		"http://127.0.0.1.rebound.test:8301": http.StatusMisdirectedRequest,
		"http://localhost.rebound.test":      http.StatusMisdirectedRequest,
		"http://0.0.0.0:8301":                http.StatusMisdirectedRequest,
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, url, nil))
		if w.Code != want {
			t.Errorf("GET %s = %d, want %d", url, w.Code, want)
		}
	}
}
