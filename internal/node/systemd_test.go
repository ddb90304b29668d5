package node

import (
	"net"
	"net/http"
	"slices"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A resumed installation must keep the backup token, and replace it only if it no longer works.
func TestEnsureTokenKeepsValidToken(t *testing.T) {
	env := servertest.New(t)
	t.Chdir(t.TempDir()) // the path of a socket must be short
	in := &Installer{config: &nodeConfig{DataDir: "."}}
	listener, err := net.Listen("unix", in.config.socketPath())
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		env.Handler.ServeHTTP(w, servertest.OnLocalSocket(r))
	})}
	go server.Serve(listener)
	defer server.Close()
	admin, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{in.Socket()}})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	ensure := func() (ids []string) {
		request := api.AddTokenRequest{Role: "backup", Note: "nightly"}
		if err := in.ensureToken(t.Context(), admin, "token", request); err != nil {
			t.Fatal(err)
		}
		for token := range env.State().Accounts().Tokens() {
			if token.Note == request.Note {
				ids = append(ids, token.ID)
			}
		}
		return ids
	}
	first, second := ensure(), ensure()
	if len(first) != 1 || !slices.Equal(first, second) {
		t.Fatalf("tokens after two calls of ensureToken = %q, then %q; want the same one", first, second)
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+first[0], "")
	if third := ensure(); len(third) != 1 || third[0] == first[0] {
		t.Errorf("tokens after revoking %s and calling ensureToken = %q, want a new one", first[0], third)
	}
}
