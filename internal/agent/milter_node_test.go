package agent

import (
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/d--j/go-milter"

	"authd/api"
	"authd/keys"
	"authd/keys/keystest"
)

// The nodes sign if the agent has no private key. Mail is deferred if no node answers or the token
// was revoked.
func TestMilterSignsRemotelyWithoutPrivateKeys(t *testing.T) {
	env := startMilter(t, nil)
	pair := keystest.Pair(1)
	env.addCustomer(t, "far.example", pair)
	env.cluster.remoteKeys = map[string]*keys.Pair{"key-s0": pair}
	s := env.cluster.signingDocsByDomain["far.example"]
	_, s.Selectors[0].PublicKey, _ = strings.Cut(pair.Payload(), "p=")
	s.Selectors[0].PrivateKey = ""
	sendAndVerify := func() string {
		t.Helper()
		message, reply := env.passThroughMilter(t, localClient, typicalHeader("far.example"), "Thank you.\r\n")
		if reply != "" {
			return reply
		}
		signers, err := env.verify(message)
		if err != nil {
			t.Error(err)
		}
		return strings.Join(signers, " ")
	}
	if got := sendAndVerify(); got != "far.example" {
		t.Fatalf("signers = %q, want far.example", got)
	}

	// The mail server aborts a message in the middle of its body, so it must not be signed.
	c, err := env.newClient().Session(nil)
	if err != nil {
		t.Fatal(err)
	}
	env.beginSession(t, c)
	for _, step := range []func() (*milter.Action, error){
		func() (*milter.Action, error) { return c.HeaderField("From", " news@far.example", nil) }, c.HeaderEnd,
		func() (*milter.Action, error) { return c.BodyChunk([]byte("Thank")) },
	} {
		if _, err := step(); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.Abort(nil); err != nil {
		t.Fatal(err)
	}
	c.Close()
	if got := sendAndVerify(); got != "far.example" {
		// By the time this message is signed, the aborted one has been cleaned up.
		t.Errorf("signers after an aborted message = %q, want far.example", got)
	}
	env.cluster.mu.Lock()
	if env.cluster.numSignatures != 2 {
		t.Errorf("the nodes made %d signatures, want 2", env.cluster.numSignatures)
	}
	env.cluster.mu.Unlock()
	if body, _ := env.get(t, "/v1/dkim/far.example", 403); !strings.Contains(body, "--key-location nodes") {
		t.Errorf("reply to a request for the private key = %s, want it to mention --key-location nodes", body)
	}
	env.cluster.setDown(true, "one")
	if got := sendAndVerify(); got != "far.example" {
		t.Errorf("result with one node down = %s, want a signature by far.example", got)
	}
	env.cluster.setDown(true, "two")
	if got := sendAndVerify(); !strings.HasPrefix(got, "451") {
		t.Errorf("result with all nodes down = %s, want 451", got)
	}
	env.cluster.setDown(false, "one", "two")
	env.cluster.mu.Lock()
	env.cluster.rejectToken = true
	env.cluster.mu.Unlock()
	if got := sendAndVerify(); !strings.HasPrefix(got, "451") {
		t.Errorf("result with a revoked token = %s, want 451", got)
	}
	for _, k := range []api.SigningKey{
		{Algorithm: "ed25519", PublicKey: "AAAA"},
		{Algorithm: "rsa", PublicKey: "AAAA"},
		{Algorithm: "rsa", PublicKey: "?"},
	} {
		if _, err := k.RemoteSigner("far.example", nil); err == nil {
			t.Errorf("invalid public key %+v was accepted, want an error", k)
		}
	}
}

// The agent is configured with the local node's Unix socket, followed by a remote node that
// requires a token.
func TestMilterFailsOverFromLocalNode(t *testing.T) {
	env, dir := startMilter(t, nil), t.TempDir()
	newNode := func(name string) *httptest.Server {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if name == "other" && r.Header.Get("Authorization") != "Bearer authd_signer" {
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			r.URL.Host = name
			reply, err := env.cluster.RoundTrip(r)
			if err != nil {
				t.Error(err)
				return
			}
			maps.Copy(w.Header(), reply.Header)
			w.WriteHeader(reply.StatusCode)
			_, _ = io.Copy(w, reply.Body) // the agent reports a truncated reply
		}))
		t.Cleanup(s.Close)
		return s
	}
	localNode := newNode("own")
	remoteNode := newNode("other")
	t.Chdir(dir) // socket paths must be short
	localNode.Listener.Close()
	var err error
	if localNode.Listener, err = listen("unix:api.sock"); err != nil {
		t.Fatal(err)
	}
	localNode.Start()
	remoteNode.Start()
	c := config{Nodes: []string{"unix:api.sock", remoteNode.URL}, NodeTokenFile: filepath.Join(dir, "signer.token")}
	if err := os.WriteFile(c.NodeTokenFile, []byte("authd_signer\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Milter.Listen = []string{env.address}
	client, err := c.nodeClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	if env.store.nodes, err = newFailoverClient(client, slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	defer env.store.nodes.Close()
	env.store.nodes.timeout = testTimeout
	for _, nodeName := range []string{"own", "other"} {
		from := nodeName + ".customer.example" // the agent has no key for it yet
		env.addCustomer(t, from, keystest.Pair(1))
		message, reply := env.passThroughMilter(t, localClient, typicalHeader(from), "Thank you.\r\n")
		signers, err := env.verify(message)
		if reply != "" || err != nil {
			t.Errorf("%s: reply %q, error %v; want neither", from, reply, err)
		}
		if len(signers) != 1 || signers[0] != from {
			t.Errorf("%s: signers = %v, want only that domain", from, signers)
		}
		env.cluster.mu.Lock()
		if env.cluster.requestCountByNode[nodeName] == 0 {
			t.Errorf("%s: requests by node = %v, want at least one to %s",
				from, env.cluster.requestCountByNode, nodeName)
		}
		env.cluster.mu.Unlock()
		localNode.Close()
	}
}
