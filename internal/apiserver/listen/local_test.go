package listen_test

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/state/audit"
)

// createTokenOverSocket requests a new admin token through the Unix socket at path, and returns the
// response.
func createTokenOverSocket(t *testing.T, path, token string) (status int, body string) {
	t.Helper()
	client := http.Client{
		Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return (&net.Dialer{}).DialContext(ctx, "unix", path)
			},
		},
	}
	r, err := http.NewRequestWithContext(t.Context(), "POST",
		"http://localhost/v1/tokens", strings.NewReader(`{"role":"admin"}`))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

func TestLocalSocketIsOwnerOnlyAndNeedsNoToken(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the temporary directory may be too deep for a socket's address")
	}
	env := servertest.New(t)
	path := filepath.Join(t.TempDir(), "api.sock")
	predecessor, _ := servertest.StartServer(t, listen.Config{Handler: env.Handler, SocketPath: path})
	servertest.StartServer(t, listen.Config{Handler: env.Handler, SocketPath: path})
	if err := predecessor.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode() != os.ModeSocket|0o600 {
		t.Fatalf("Stat(socket) = %v, %v; want a socket with mode 0600", info, err)
	}
	status, body := createTokenOverSocket(t, path, "")
	var created api.CreatedToken
	if err := json.Unmarshal([]byte(body), &created); err != nil || status != http.StatusCreated {
		t.Fatalf("create token without credentials = %d %s, want 201", status, body)
	}
	var last audit.Event
	for e := range env.State().AuditLog().EventsAfter(0) {
		last = *e
	}
	if last.Actor != request.LocalActorID {
		t.Errorf("last audit event = %+v, want actor %q", last, request.LocalActorID)
	}
	env.Tokens["found again"] = string(created.Secret)
	if resp := env.DoAs("found again", "GET", "/v1/tokens", ""); resp.Code != http.StatusOK {
		t.Errorf("GET /v1/tokens with the new token = %d %s, want 200", resp.Code, resp.Body)
	}
	if status, _ := createTokenOverSocket(t, path, "authd_wrong"); status != http.StatusUnauthorized {
		t.Errorf("request with an invalid token = %d, want 401", status)
	}
	// A mail server on a node's machine also calls other nodes, so its token is restricted to its
	// network address.
	limited := servertest.Decode[api.CreatedToken](env,
		env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"admin","allowed_subnets":["198.51.100.0/24"]}`))
	if status, body := createTokenOverSocket(t, path, string(limited.Secret)); status != http.StatusCreated {
		t.Errorf("request with an address-restricted token = %d %s, want 201", status, body)
	}
	if leftovers, err := filepath.Glob(filepath.Join(filepath.Dir(path), ".api-*")); err != nil || len(leftovers) > 0 {
		t.Errorf("temporary directories = %q, %v; want none", leftovers, err)
	}
}

func TestLocalSocketFailureIsNotFatal(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("d", 120))
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	_, err := listen.ListenUnixSocket(filepath.Join(dir, "api.sock"))
	if err == nil || !strings.Contains(err.Error(), "data_dir") {
		t.Errorf("ListenUnixSocket with a long path = %v, want an error that mentions data_dir", err)
	}
	servertest.StartServer(t, listen.Config{SocketPath: filepath.Join(dir, "api.sock")})
	servertest.StartServer(t, listen.Config{SocketPath: filepath.Join(t.TempDir(), "missing", "api.sock")})
}

// The missing directory stands in for a disk that is full when the node starts.
func TestLocalSocketIsRetried(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the temporary directory may be too deep for a socket's address")
	}
	path := filepath.Join(t.TempDir(), "later", "api.sock")
	servertest.StartServer(t, listen.Config{Handler: servertest.New(t).Handler, SocketPath: path})
	if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(path); err == nil {
			break
		}
	}
	if status, body := createTokenOverSocket(t, path, ""); status != http.StatusCreated {
		t.Errorf("create token over the socket = %d %s, want 201", status, body)
	}
}
