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
	"authd/internal/keyclient"
	"authd/keys"
	"authd/keys/keystest"
)

// Nodes sign what the agent has no key for. Mail waits if none of them answers, or if the token was revoked.
func TestNodesSignTheMailOfAnAgentWithoutKeys(t *testing.T) {
	l := startMilter(t, nil)
	pair := keystest.Pair(1)
	l.customer(t, "far.example", pair)
	l.cluster.kept = map[string]*keys.Pair{"s0": pair}
	s := l.cluster.signing["far.example"]
	_, s.Selectors[0].PublicKey, _ = strings.Cut(pair.Payload(), "p=")
	s.Selectors[0].Key = ""
	signed := func() string {
		t.Helper()
		message, reply := l.deliver(t, local, header("far.example"), "Thank you.\r\n")
		if reply != "" {
			return reply
		}
		signers, err := l.verify(message)
		if err != nil {
			t.Error(err)
		}
		return strings.Join(signers, " ")
	}
	if got := signed(); got != "far.example" {
		t.Fatal(got)
	}

	// Somebody else refuses a message in the middle of its text, so nobody sends it.
	c, err := milter.NewClient("tcp", l.address).Session(nil)
	if err != nil {
		t.Fatal(err)
	}
	l.send(t, c)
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
	if got := signed(); got != "far.example" { // which is after the end of the other one
		t.Error(got)
	}
	l.cluster.mu.Lock()
	if l.cluster.signed != 2 {
		t.Errorf("%d signatures for two messages that were sent", l.cluster.signed)
	}
	l.cluster.mu.Unlock()
	if body, _ := l.get(t, "/v1/dkim/far.example", 403); !strings.Contains(body, "--keys nodes") {
		t.Errorf("a mail server that wants the key reads %s", body)
	}
	l.cluster.setDown(true, "one")
	if got := signed(); got != "far.example" {
		t.Errorf("with one node: %s", got)
	}
	l.cluster.setDown(true, "two")
	if got := signed(); !strings.HasPrefix(got, "451") {
		t.Errorf("without nodes: %s", got)
	}
	l.cluster.setDown(false, "one", "two")
	l.cluster.mu.Lock()
	l.cluster.denies = true
	l.cluster.mu.Unlock()
	if got := signed(); !strings.HasPrefix(got, "451") {
		t.Errorf("with a revoked token: %s", got)
	}
	for _, k := range []api.SigningKey{{Algorithm: "ed25519", PublicKey: "AAAA"}, {Algorithm: "rsa", PublicKey: "AAAA"}, {Algorithm: "rsa", PublicKey: "?"}} {
		if _, err := k.RemoteSigner("far.example", nil); err == nil {
			t.Errorf("%+v is a public key", k)
		}
	}
}

// The agent has two nodes: first the socket of the node beside it, then another node, which wants a token.
func TestAMailServerWhoseOwnNodeIsOffSignsThroughTheOthers(t *testing.T) {
	l, dir := startMilter(t, nil), t.TempDir()
	node := func(name string) *httptest.Server {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if name == "other" && r.Header.Get("Authorization") != "Bearer authd_signer" {
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			r.URL.Host = name
			reply, err := l.cluster.RoundTrip(r)
			if err != nil {
				t.Error(err)
				return
			}
			maps.Copy(w.Header(), reply.Header)
			w.WriteHeader(reply.StatusCode)
			_, _ = io.Copy(w, reply.Body) // the agent says if something is missing
		}))
		t.Cleanup(s.Close)
		return s
	}
	own, other := node("own"), node("other")
	t.Chdir(dir) // the path of a socket must be short
	own.Listener.Close()
	var err error
	if own.Listener, err = listen("unix:api.sock"); err != nil {
		t.Fatal(err)
	}
	own.Start()
	other.Start()
	c := config{Nodes: []string{"unix:api.sock", other.URL}, TokenFile: filepath.Join(dir, "signer.token")}
	if err := os.WriteFile(c.TokenFile, []byte("authd_signer\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Milter.Listen = []string{l.address}
	client, err := c.client()
	if err != nil {
		t.Fatal(err)
	}
	if l.documents.nodes, err = keyclient.NewFailoverClient(client, slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	defer l.documents.nodes.Close()
	for _, asked := range []string{"own", "other"} {
		from := asked + ".customer.example" // the agent has no key for it yet
		l.customer(t, from, keystest.Pair(1))
		message, reply := l.deliver(t, local, header(from), "Thank you.\r\n")
		if signers, err := l.verify(message); reply != "" || err != nil || len(signers) != 1 || signers[0] != from {
			t.Errorf("%s: the reply is %q, and %v signed: %v", from, reply, signers, err)
		}
		l.cluster.mu.Lock()
		if l.cluster.asked[asked] == 0 {
			t.Errorf("%s: these nodes were asked: %v", from, l.cluster.asked)
		}
		l.cluster.mu.Unlock()
		own.Close()
	}
}
