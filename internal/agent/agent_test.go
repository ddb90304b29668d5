package agent

import (
	"crypto/sha256"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
	"authd/internal/agent/signer"
	"authd/keys/keystest"
)

// A testAgent is an agent without listeners, together with its fake cluster and clock.
type testAgent struct {
	*agent
	cluster *agenttest.Cluster
	clock   *agenttest.Clock
}

func newTestAgent(t *testing.T, c *agenttest.Cluster, opts keystore.Options) *testAgent {
	t.Helper()
	a := &testAgent{agent: &agent{logger: slog.New(slog.DiscardHandler), settingsHash: "old"}, cluster: c, clock: agenttest.NewClock()}
	var err error
	if a.nodes, err = failover.New(c.ClientConfig(), failover.Options{Timeout: agenttest.Timeout}); err != nil {
		t.Fatal(err)
	}
	opts.Now, opts.Timeout = a.clock.Now, agenttest.Timeout
	if a.store, err = keystore.Open(a.nodes, opts); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.store.Close)
	sum := sha256.Sum256([]byte(testClientToken))
	a.handler = &vaultHandler{store: a.store, mailServerTokenHash: sum[:]}
	return a
}

// startMilter gives the agent a milter and a customer, and returns the milter's address.
func (a *testAgent) startMilter(t *testing.T) (address string) {
	t.Helper()
	key := api.SigningKey{Selector: "s0", Domain: sampleFromDomain, Algorithm: "rsa"}
	key.PrivateKey = api.SecretString(keystest.Pair(0).PKCS8())
	a.cluster.SigningDocsByDomain[sampleFromDomain] = api.SigningDocument{Selectors: []api.SigningKey{key}}
	a.cluster.NoKeyReasons["other.example"] = api.CodeNoSigningDomain + ": no domain"
	a.cluster.NoKeyReasons["suspended.example"] = api.SuspendedDetailPrefix + ": the tenant is suspended"
	var err error
	if a.milter, err = signer.New(signer.Settings{}, a.store, a.nodes, a.logger); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	a.serveReports(t.Context(), milterService, l.Addr())
	go a.milter.Serve(l)
	return l.Addr().String()
}

const testClientToken = "of-this-server"

// newMailServerRequest returns a request from a mail server that knows the secret.
func newMailServerRequest(method, path string) *http.Request {
	r := httptest.NewRequest(method, "http://127.0.0.1:8200"+path, nil)
	r.Header.Set("X-Vault-Token", testClientToken)
	return r
}

// get sends a GET request to the agent, and fails the test unless the reply has the given status.
func (a *testAgent) get(t *testing.T, path string, status int) (body string, header http.Header) {
	t.Helper()
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, newMailServerRequest(http.MethodGet, path))
	a.store.Flush()
	if w.Code != status {
		t.Fatalf("GET %s = %d %s, want status %d", path, w.Code, w.Body, status)
	}
	if !json.Valid(w.Body.Bytes()) {
		t.Fatalf("GET %s returned %s, want JSON", path, w.Body)
	}
	return w.Body.String(), w.Result().Header
}

func (a *testAgent) metrics() string {
	w := httptest.NewRecorder()
	a.serveMetrics(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return w.Body.String()
}

// activeSelector returns the selector that the agent serves for a From: domain.
func (a *testAgent) activeSelector(t *testing.T, from string) string {
	t.Helper()
	body, _ := a.get(t, "/v1/dkim/"+from, http.StatusOK)
	var v api.VaultSigningReply
	if err := json.Unmarshal([]byte(body), &v); err != nil {
		t.Fatal(err)
	}
	return v.Data.Selector
}
