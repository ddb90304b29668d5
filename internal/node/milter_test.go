package node

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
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

func TestListsAddress(t *testing.T) {
	pools := []api.Pool{
		{PoolSettings: api.PoolSettings{SPF: []string{"ip4:198.51.100.0/24", "include:vendor.example", "ip4:192.0.2.25"}}},
		{PoolSettings: api.PoolSettings{SPF: []string{"ip4:192.0.2.26/32", "ip6:2001:db8::25"}}},
	}
	for address, want := range map[string]bool{
		"192.0.2.25": true, "192.0.2.26": true, "2001:db8::25": true,
		"192.0.2.2": false, "198.51.100.0": false, "198.51.100.7": false, "a host name": false,
	} {
		ip, _ := netip.ParseAddr(address)
		if got := listsAddress(pools, ip); got != want {
			t.Errorf("listsAddress(%s) = %t, want %t", address, got, want)
		}
	}
}

func TestWithMilterNodes(t *testing.T) {
	local := netip.MustParseAddrPort("192.0.2.11:8301")
	config := withMilterNodes(fmt.Appendf(nil, milterConfigTemplate, local), local, []string{"192.0.2.99"})
	got := string(withMilterNodes(config, local, []string{"192.0.2.12:7301", "2001:db8::13", "192.0.2.12"}))
	const want = `nodes = ["https://192.0.2.11:8301", "https://192.0.2.12:8301", "https://[2001:db8::13]:8301"]`
	if !strings.Contains(got, want) {
		t.Errorf("withMilterNodes() = %s, want the line %s", got, want)
	}
	edited := strings.Replace(got, milterNodesComment, "", 1)
	if got := string(withMilterNodes([]byte(edited), local, nil)); got != edited {
		t.Errorf("withMilterNodes(an operator's list) = %s, want it unchanged", got)
	}
}
