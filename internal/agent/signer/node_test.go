package signer

import (
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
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
	env.cluster.RemoteKeys = map[string]*keys.Pair{"key-s0": pair}
	s := env.cluster.SigningDocsByDomain["far.example"]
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
	env.cluster.Lock()
	if env.cluster.NumSignatures != 2 {
		t.Errorf("the nodes made %d signatures, want 2", env.cluster.NumSignatures)
	}
	env.cluster.Unlock()
	env.cluster.SetDown(true, "one")
	if got := sendAndVerify(); got != "far.example" {
		t.Errorf("result with one node down = %s, want a signature by far.example", got)
	}
	env.cluster.SetDown(true, "two")
	if got := sendAndVerify(); !strings.HasPrefix(got, "451") {
		t.Errorf("result with all nodes down = %s, want 451", got)
	}
	env.cluster.SetDown(false, "one", "two")
	env.cluster.Lock()
	env.cluster.RejectToken = true
	env.cluster.Unlock()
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
	env, dir := newMilterEnv(t), t.TempDir()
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
	if localNode.Listener, err = net.Listen("unix", "api.sock"); err != nil {
		t.Fatal(err)
	}
	localNode.Start()
	remoteNode.Start()
	env.connect(t, Settings{}, api.ClientConfig{NodeAddresses: []string{"unix:api.sock", remoteNode.URL}, Token: "authd_signer"})
	env.serve(t, nil)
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
		env.cluster.Lock()
		if env.cluster.RequestCountByNode[nodeName] == 0 {
			t.Errorf("%s: requests by node = %v, want at least one to %s",
				from, env.cluster.RequestCountByNode, nodeName)
		}
		env.cluster.Unlock()
		localNode.Close()
	}
}
