package agent

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/net/idna"

	"authd/api"
	"authd/internal/keyclient"
)

// endpoint answers the mail server, in the form of HashiCorp Vault's KV versions 1 and 2. Documents and errors are
// those of a node (internal/apiserver/signing/vault.go).
type vaultHandler struct {
	store *keyStore
	// token is the SHA-256 of what clients have to send; nil: nothing.
	tokenHash []byte
	// These are for the metrics.
	writers      []*fileWriter
	milterFilter *mailFilter // nil: no mail server speaks the milter protocol

	unavailable atomic.Uint64 // replies without keys, because no node answered
}

// document of a domain, or of one of its selectors.
type vaultRequest struct {
	keyQuery
	selector string
	isKVv2   bool // KV version 2
}

// readPath says what a path asks for. Empty segments do not count: KumoMTA's own example has a double slash.
func parseVaultPath(path string) (req vaultRequest, ok bool) {
	parts := slices.DeleteFunc(strings.Split(path, "/"), func(part string) bool { return part == "" })
	switch {
	case len(parts) >= 3 && parts[1] == "dkim":
		parts = parts[2:]
	case len(parts) == 5 && parts[1] == "tenants" && parts[3] == "dkim":
		req.Tenant, parts = parts[2], parts[4:]
	case len(parts) >= 5 && parts[1] == "secret" && parts[2] == "data" && parts[3] == "dkim":
		req.isKVv2, parts = true, parts[4:]
	default:
		return req, false
	}
	if len(parts) > 2 {
		return req, false
	}
	req.From = normalizeDomain(parts[0])
	if len(parts) == 2 {
		req.selector = parts[1]
	}
	return req, req.From != ""
}

// domainName is a domain in the form in which nodes know it, also if it is an international one.
func normalizeDomain(text string) string {
	text = strings.TrimSuffix(text, ".")
	// IDNA folds case itself, and not always as strings.ToLower does.
	if name, err := idna.Lookup.ToASCII(text); err == nil {
		return name
	}
	return strings.ToLower(text)
}

func (h *vaultHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if reason := checkLocalOrigin(r); reason != "" {
		api.WriteVaultErrors(w, http.StatusForbidden, "permission denied: "+reason)
		return
	}
	switch {
	case r.URL.Path == "/metrics":
		h.serveMetrics(w)
		return
	case !h.isAuthorized(r):
		api.WriteVaultErrors(w, http.StatusForbidden, "permission denied: this agent wants the header X-Vault-Token, with what its client_token_file has, or with any text if it has no such file")
		return
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		api.WriteVaultErrors(w, http.StatusMethodNotAllowed, "unsupported operation: this agent only gives documents; ask a node for others")
		return
	}
	if mount, ok := strings.CutPrefix(r.URL.Path, "/v1/sys/internal/ui/mounts/"); ok {
		api.WriteVaultMount(w, mount)
		return
	}
	req, ok := parseVaultPath(r.URL.Path)
	if !ok {
		api.WriteVaultErrors(w, http.StatusNotFound)
		return
	}
	set, age, err := h.store.get(r.Context(), req.keyQuery)
	if err != nil {
		h.writeError(w, err)
		return
	}
	if set.signsRemotely {
		api.WriteVaultErrors(w, http.StatusForbidden, errKeysOnNodes.Error())
		return
	}
	body := set.body
	if req.selector != "" {
		if body, err = h.selectorDocument(r, set, req.selector); err != nil {
			h.writeError(w, err)
			return
		}
	}
	// RFC 9111 section 5.1
	w.Header()["Age"] = []string{strconv.FormatInt(int64(age/time.Second), 10)}
	if req.isKVv2 {
		if body, err = json.Marshal(api.NewVaultVersioned(json.RawMessage(body), set.fetchedAt)); err != nil {
			h.writeError(w, err)
			return
		}
	}
	api.WriteVaultReply(w, body)
}

// foreign says why a request did not come from a program of this machine that knows the agent. Empty: it did.
//
// A browser or a web application on this machine may fetch any address that a stranger chooses. A web page's requests
// have an Origin (RFC 6454 section 7), and they have the page's host if its name points to this machine.
func checkLocalOrigin(r *http.Request) string {
	if len(r.Header["Origin"]) > 0 || len(r.Header["Sec-Fetch-Site"]) > 0 {
		return "this agent gives nothing to web pages"
	}
	if addr, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok && addr.Network() == "unix" {
		return "" // clients write any host there, and only programs with the right to the file reach it
	}
	host := (&url.URL{Host: r.Host}).Hostname()
	if ip, err := netip.ParseAddr(host); host != "localhost" && (err != nil || !ip.IsLoopback()) {
		return "use a loopback address for this agent, such as http://127.0.0.1:8200, not another name"
	}
	return ""
}

// allowed says whether a client may have keys. A request without a token is refused even if the agent has no
// client_token_file: a web application that fetches a stranger's address does not add this header.
func (h *vaultHandler) isAuthorized(r *http.Request) bool {
	token := r.Header.Get("X-Vault-Token")
	if bearer, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok && token == "" {
		token = bearer
	}
	if h.tokenHash == nil {
		return token != ""
	}
	sum := sha256.Sum256([]byte(token))
	return subtle.ConstantTimeCompare(sum[:], h.tokenHash) == 1
}

// selector is the document of one key. It is in the document of its domain while it signs. Before and after, the nodes
// decide.
func (h *vaultHandler) selectorDocument(r *http.Request, set *keySet, selectorDocument string) ([]byte, error) {
	var s api.SigningDocument
	if err := json.Unmarshal(set.body, &s); err != nil {
		return nil, fmt.Errorf("reading the keys for %s: %w", set.From, err)
	}
	for _, k := range s.Selectors {
		if k.Selector == selectorDocument && k.Domain == s.Domain {
			text, err := privateKeyPEM(k)
			if err != nil {
				return nil, err
			}
			k.Key = text // a document of one key has it as every client reads it
			return json.Marshal(api.KeyDocument{SigningKey: k, Stage: "active"})
		}
	}
	k, err := keyclient.CallWithFailover(r.Context(), h.store.nodes, keyclient.RequestTimeout, func(ctx context.Context, c *api.Client) (api.KeyDocument, error) {
		return c.SigningKey(ctx, set.From, selectorDocument)
	})
	if err != nil {
		return nil, err
	}
	return json.Marshal(k)
}

// pemOf is a private key in PEM, PKCS #8. Documents have Ed25519 keys as rspamd reads them.
func privateKeyPEM(k api.SigningKey) (api.SecretString, error) {
	if k.Key == "" {
		return "", errKeysOnNodes
	}
	if k.Algorithm != "ed25519" {
		return k.Key, nil
	}
	seed, err := base64.StdEncoding.DecodeString(string(k.Key))
	if err != nil || len(seed) != ed25519.SeedSize {
		return "", fmt.Errorf("the Ed25519 key %s of %s is not base64 of %d bytes", k.Selector, k.Domain, ed25519.SeedSize)
	}
	der, err := x509.MarshalPKCS8PrivateKey(ed25519.NewKeyFromSeed(seed))
	if err != nil {
		return "", fmt.Errorf("encoding the key %s of %s: %w", k.Selector, k.Domain, err)
	}
	return api.SecretString(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})), nil
}

// errKeyless is why nobody gets a private key from this agent.
var errKeysOnNodes = errors.New("the token of this agent was made with --keys nodes, so private keys stay on the nodes: use the milter, or another token")

// fail says why there is no document. 503 makes a mail server try later; 404 says that the domain is unknown.
func (h *vaultHandler) writeError(w http.ResponseWriter, err error) {
	p, ok := errors.AsType[*api.Problem](err)
	switch {
	case ok && keyclient.IsRejected(err):
		if keyclient.IsAuthError(err) { // the token is not valid, so mail waits here as if no node answered
			h.unavailable.Add(1)
		}
		if p.Detail == "" {
			api.WriteVaultErrors(w, p.Status)
			return
		}
		api.WriteVaultErrors(w, p.Status, p.Detail)
	default:
		h.unavailable.Add(1)
		w.Header().Set("Retry-After", "5")
		api.WriteVaultErrors(w, http.StatusServiceUnavailable, err.Error())
	}
}
