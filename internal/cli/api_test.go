package cli

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
)

// startAPI serves the API of fixture, and returns a function that runs authd against it as an
// admin. That function fails the test unless authd exits with wantStatus, and returns its output.
func startAPI(t *testing.T, fixture *servertest.Env) (run func(wantStatus int, args ...string) string) {
	return startHandler(t, fixture, fixture.Handler)
}

// startHandler is like [startAPI], but serves handler in place of the fixture's own.
func startHandler(t *testing.T, fixture *servertest.Env,
	handler http.Handler) (run func(wantStatus int, args ...string) string) {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	t.Setenv("AUTHD_TOKEN", fixture.Tokens["admin"])
	return func(wantStatus int, args ...string) string {
		t.Helper()
		var out strings.Builder
		env := &cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out}
		if status := execute(env, append(args, "--addr", server.URL)); status != wantStatus {
			t.Fatalf("authd %q: exit status = %d, want %d: %s", args, status, wantStatus, &out)
		}
		return out.String()
	}
}
