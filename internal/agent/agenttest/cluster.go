// Package agenttest simulates a cluster and a clock for the tests of the agent's packages.
package agenttest

import (
	"cmp"
	"crypto"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/keys"
)

// A Cluster is an [http.RoundTripper] that simulates two nodes with the same keys. The host in
// a request's URL selects the node.
type Cluster struct {
	sync.Mutex                                         // guards the fields below
	SigningDocsByDomain map[string]api.SigningDocument // by From: domain, or by "tenant/domain"
	downNodes           map[string]bool                // unreachable nodes
	RejectToken         bool                           // reject the agent's token
	TokenRejectionText  string                         // the error text if RejectToken is set
	NoKeyReasons        map[string]string              // error texts of 404 replies, by From: domain
	Undecryptable       string                         // a From: domain whose keys no node can deliver
	RequestCountByNode  map[string]int                 // number of requests, by node
	RemoteKeys          map[string]*keys.Pair          // private keys that stay on the nodes, by fingerprint
	NumSignatures       int                            // signatures made with RemoteKeys
	Lease               api.Lease                      // of key requests; Lease if zero
	// Alignments has the replies of /v1/alignment, by the address or the domain in MAIL FROM. All
	// other senders are foreign.
	Alignments map[Sender]api.AlignmentResult
	// FeedPages has the pages of the change feed, by the cursor that they follow. Others are empty.
	FeedPages map[string]api.SigningChanges
	// FeedDelay is how long a node holds each request for the feed. Use it only in simulated time.
	FeedDelay time.Duration
	// BeforeNextReply is called once, after a node has prepared its next reply and before it
	// returns it.
	BeforeNextReply func()
}

// A Sender is a tenant with the domain in From:, and the address or the domain in MAIL FROM.
type Sender = [3]string

// Timeout replaces the timeouts that a stall of the machine could reach.
const Timeout = 2 * time.Minute

// Lease is that of a current node.
var Lease = api.Lease{MaxAgeSeconds: 86400}

// ErrDown is the error of a request to an unreachable node.
var ErrDown = errors.New("connection refused")

// NewCluster returns a cluster without keys.
func NewCluster() *Cluster {
	return &Cluster{
		SigningDocsByDomain: map[string]api.SigningDocument{},
		downNodes:           map[string]bool{},
		TokenRejectionText:  "permission denied",
		NoKeyReasons:        map[string]string{},
		RequestCountByNode:  map[string]int{},
	}
}

// SetKey makes the domain from sign with one key that has the given selector.
func (c *Cluster) SetKey(from, selector string) { c.SetSigningDomain(from, from, selector) }

// SetSigningDomain is like SetKey, but domain signs the mail of from.
func (c *Cluster) SetSigningDomain(from, domain, selector string) {
	c.Lock()
	defer c.Unlock()
	k := api.SigningKey{
		Selector:   selector,
		Domain:     domain,
		PrivateKey: api.SecretString(strings.Repeat("PEM of "+selector+" ", 150)),
		Algorithm:  "rsa",
		Bits:       2048,
	}
	k.Fingerprint = "f0"
	c.SigningDocsByDomain[from] = api.SigningDocument{
		Selectors:  []api.SigningKey{k},
		Selector:   selector,
		PrivateKey: k.PrivateKey,
		Domain:     domain,
	}
}

// ClientConfig returns the configuration of a client for the nodes "one" and "two".
func (c *Cluster) ClientConfig() api.ClientConfig {
	return api.ClientConfig{NodeAddresses: []string{"http://one", "http://two"}, Transport: c}
}

// SetDown makes the nodes at hosts unreachable, or reachable again.
func (c *Cluster) SetDown(down bool, hosts ...string) {
	c.Lock()
	defer c.Unlock()
	for _, h := range hosts {
		c.downNodes[h] = down
	}
}

// RoundTrip answers a request as a node would.
func (c *Cluster) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Query().Has("wait") {
		time.Sleep(c.FeedDelay)
	}
	c.Lock()
	defer c.Unlock()
	c.RequestCountByNode[r.URL.Host]++
	if c.downNodes[r.URL.Host] {
		return nil, ErrDown
	}
	w := httptest.NewRecorder()
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	from := strings.TrimPrefix(path, "dkim/")
	if tenant := r.URL.Query().Get("tenant"); tenant != "" {
		from = tenant + "/" + from
	}
	s, known := c.SigningDocsByDomain[from]
	s.Lease = cmp.Or(c.Lease, Lease)
	switch {
	case path == "alignment":
		q := r.URL.Query()
		_, fromDomain, _ := strings.Cut(q.Get("from"), "@")
		_, envelopeDomain, _ := strings.Cut(q.Get("mail_from"), "@")
		result := cmp.Or(
			c.Alignments[Sender{q.Get("tenant"), fromDomain, q.Get("mail_from")}],
			c.Alignments[Sender{q.Get("tenant"), fromDomain, envelopeDomain}],
			api.AlignmentForeignFrom,
		)
		if err := json.NewEncoder(w).Encode(api.AlignmentResponse{Result: result}); err != nil {
			return nil, err
		}
	case path == "signatures" && c.RejectToken:
		w.WriteHeader(http.StatusUnauthorized)
	case path == "signatures":
		var in api.SignRequest
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			return nil, err
		}
		c.NumSignatures++
		signature, err := c.RemoteKeys[in.Fingerprint].Signer().Sign(rand.Reader, in.Digest, crypto.SHA256)
		if err != nil {
			return nil, err
		}
		if err := json.NewEncoder(w).Encode(api.SignResponse{Signature: signature}); err != nil {
			return nil, err
		}
	case c.RejectToken:
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, `{"errors":["`+c.TokenRejectionText+`"]}`)
	case from == "changes":
		page := c.FeedPages[r.URL.Query().Get("after")]
		page.Lease = s.Lease
		if err := json.NewEncoder(w).Encode(page); err != nil {
			return nil, err
		}
	case from == c.Undecryptable:
		w.WriteHeader(http.StatusServiceUnavailable)
	case c.NoKeyReasons[from] != "":
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"errors":["`+c.NoKeyReasons[from]+`"]}`)
	case !known:
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"errors":[]}`)
	default:
		if err := json.NewEncoder(w).Encode(api.VaultSigningReply{Data: s}); err != nil {
			return nil, err
		}
	}
	if f := c.BeforeNextReply; f != nil {
		c.BeforeNextReply = nil
		c.Unlock()
		f()
		c.Lock()
	}
	return w.Result(), nil
}

// NewUnreachableCluster returns a cluster in which both nodes are down.
func NewUnreachableCluster() *Cluster {
	c := NewCluster()
	c.SetDown(true, "one", "two")
	return c
}
