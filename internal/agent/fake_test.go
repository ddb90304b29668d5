package agent

import (
	"cmp"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/keys"
)

// A fakeCluster is an [http.RoundTripper] that simulates two nodes with the same keys. The host in
// a request's URL selects the node.
type fakeCluster struct {
	mu                  sync.Mutex
	signingDocsByDomain map[string]api.SigningDocument // by From: domain, or by "tenant/domain"
	downNodes           map[string]bool                // unreachable nodes
	rejectToken         bool                           // reject the agent's token
	tokenRejectionText  string                         // the error text if rejectToken is set
	noKeyReasons        map[string]string              // error texts of 404 replies, by From: domain
	undecryptable       string                         // a From: domain whose keys no node can deliver
	requestCountByNode  map[string]int                 // number of requests, by node
	remoteKeys          map[string]*keys.Pair          // private keys that stay on the nodes, by fingerprint
	numSignatures       int                            // signatures made with remoteKeys
	lease               api.Lease                      // of key requests; testLease if zero
	// alignments has the replies of /v1/alignment, by the address or the domain in MAIL FROM. All
	// other senders are foreign.
	alignments map[tenantSender]api.AlignmentResult
	// feedPages has the pages of the change feed, by the cursor that they follow. Others are empty.
	feedPages map[string]api.SigningChanges
	// beforeNextReply is called once, after a node has prepared its next reply and before it
	// returns it.
	beforeNextReply func()
}

var testLease = api.Lease{MaxAgeSeconds: 86400}

var errDown = errors.New("connection refused")

func newFakeCluster() *fakeCluster {
	return &fakeCluster{
		signingDocsByDomain: map[string]api.SigningDocument{},
		downNodes:           map[string]bool{},
		tokenRejectionText:  "permission denied",
		noKeyReasons:        map[string]string{},
		requestCountByNode:  map[string]int{},
	}
}

// setKey makes the domain from sign with one key that has the given selector.
func (c *fakeCluster) setKey(from, selector string) { c.setSigningDomain(from, from, selector) }

// setSigningDomain is like setKey, but domain signs the mail of from.
func (c *fakeCluster) setSigningDomain(from, domain, selector string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := api.SigningKey{
		Selector:   selector,
		Domain:     domain,
		PrivateKey: api.SecretString(strings.Repeat("PEM of "+selector+" ", 150)),
		Algorithm:  "rsa",
		Bits:       2048,
	}
	k.Fingerprint = "f0"
	c.signingDocsByDomain[from] = api.SigningDocument{
		Selectors:  []api.SigningKey{k},
		Selector:   selector,
		PrivateKey: k.PrivateKey,
		Domain:     domain,
	}
}

func (c *fakeCluster) setDown(down bool, hosts ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range hosts {
		c.downNodes[h] = down
	}
}

func (c *fakeCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requestCountByNode[r.URL.Host]++
	if c.downNodes[r.URL.Host] {
		return nil, errDown
	}
	w := httptest.NewRecorder()
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	from := strings.TrimPrefix(path, "dkim/")
	if tenant := r.URL.Query().Get("tenant"); tenant != "" {
		from = tenant + "/" + from
	}
	s, known := c.signingDocsByDomain[from]
	s.Lease = cmp.Or(c.lease, testLease)
	switch {
	case path == "alignment":
		q := r.URL.Query()
		_, fromDomain, _ := strings.Cut(q.Get("from"), "@")
		_, envelopeDomain, _ := strings.Cut(q.Get("mail_from"), "@")
		result := cmp.Or(
			c.alignments[tenantSender{q.Get("tenant"), fromDomain, q.Get("mail_from")}],
			c.alignments[tenantSender{q.Get("tenant"), fromDomain, envelopeDomain}],
			api.AlignmentForeignFrom,
		)
		if err := json.NewEncoder(w).Encode(api.AlignmentResponse{Result: result}); err != nil {
			return nil, err
		}
	case path == "signatures" && c.rejectToken:
		w.WriteHeader(http.StatusUnauthorized)
	case path == "signatures":
		var in api.SignRequest
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			return nil, err
		}
		c.numSignatures++
		signature, err := c.remoteKeys[in.Fingerprint].Signer().Sign(rand.Reader, in.Digest, crypto.SHA256)
		if err != nil {
			return nil, err
		}
		if err := json.NewEncoder(w).Encode(api.SignResponse{Signature: signature}); err != nil {
			return nil, err
		}
	case c.rejectToken:
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, `{"errors":["`+c.tokenRejectionText+`"]}`)
	case from == "changes":
		page := c.feedPages[r.URL.Query().Get("after")]
		page.Lease = s.Lease
		if err := json.NewEncoder(w).Encode(page); err != nil {
			return nil, err
		}
	case from == c.undecryptable:
		w.WriteHeader(http.StatusServiceUnavailable)
	case c.noKeyReasons[from] != "":
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"errors":["`+c.noKeyReasons[from]+`"]}`)
	case !known:
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"errors":[]}`)
	default:
		if err := json.NewEncoder(w).Encode(api.VaultSigningReply{Data: s}); err != nil {
			return nil, err
		}
	}
	if f := c.beforeNextReply; f != nil {
		c.beforeNextReply = nil
		c.mu.Unlock()
		f()
		c.mu.Lock()
	}
	return w.Result(), nil
}

// A fakeClock advances only when a test tells it to.
type fakeClock struct {
	mu  sync.Mutex
	now time.Time
}

func (c *fakeClock) read() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *fakeClock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

// A testAgent is an agent's HTTP handler together with its fake cluster and clock.
type testAgent struct {
	*vaultHandler
	milterFilter *mailFilter
	cluster      *fakeCluster
	clock        *fakeClock
}

var testStartTime = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

// testTimeout replaces the timeouts that a stall of the machine could reach.
const testTimeout = 2 * time.Minute

func newTestAgent(t testing.TB, c *fakeCluster, cache *replica) *testAgent {
	t.Helper()
	logger := slog.New(slog.DiscardHandler)
	n, err := newFailoverClient(api.ClientConfig{
		NodeAddresses: []string{"http://one", "http://two"},
		Transport:     c,
	}, logger)
	if err != nil {
		t.Fatal(err)
	}
	if cache == nil {
		cache = openTestCache(t, "", "")
	}
	d := newKeyStore(n, cache, defaultMaxAge)
	clock := &fakeClock{now: testStartTime}
	d.now = clock.read
	d.timeout, d.hostsTimeout, n.timeout = testTimeout, testTimeout, testTimeout
	sum := sha256.Sum256([]byte(testClientToken))
	return &testAgent{vaultHandler: &vaultHandler{store: d, mailServerTokenHash: sum[:]}, cluster: c, clock: clock}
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
	a.ServeHTTP(w, newMailServerRequest(http.MethodGet, path))
	a.store.fetches.Wait()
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
	whole := agent{nodes: a.store.nodes, store: a.store, handler: a.vaultHandler, filter: a.milterFilter}
	whole.serveMetrics(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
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
