package agent

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"authd/api"
	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
	"authd/internal/mail/vault"
)

// A vaultHandler serves keys to the mail server with versions 1 and 2 of HashiCorp Vault's KV API.
// For version 1, its replies and errors match those of a node (see internal/apiserver/signing).
type vaultHandler struct {
	store *keystore.Store
	// mailServerTokenHash is the SHA-256 hash of the token that clients must send, or nil if none
	// is configured. Keys are then served only on Unix sockets, with any token.
	mailServerTokenHash []byte

	numUnavailableReplies atomic.Uint64 // replies without keys because no node answered or accepted the token
}

// A vaultRequest asks for all keys of a domain or, if selector is set, for one key.
type vaultRequest struct {
	keystore.Query
	selector string // or the fingerprint of the key
	isKVv2   bool
}

// parseVaultPath parses the path of a request for keys. It ignores empty segments, because
// KumoMTA's own example contains a double slash.
func parseVaultPath(path string) (req vaultRequest, ok bool) {
	parts := strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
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
	req.FromDomain = keystore.NormalizeDomain(parts[0])
	if len(parts) == 2 {
		req.selector = parts[1]
	}
	return req, req.FromDomain != ""
}

func (h *vaultHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := checkLocalOrigin(r); err != nil {
		vault.WriteErrors(w, http.StatusForbidden, "permission denied: "+err.Error())
		return
	}
	switch {
	case h.mailServerTokenHash == nil && !isFromUnixSocket(r):
		// Status 404 would tell the mail server that the domain needs no signature.
		vault.WriteErrors(w, http.StatusForbidden, "permission denied: "+errNoClientToken.Error())
		return
	case !h.isAuthorized(r):
		vault.WriteErrors(w, http.StatusForbidden, "permission denied: send the header X-Vault-Token with the "+
			"contents of the agent's client_token_file, or with any value if none is configured")
		return
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		vault.WriteErrors(w, http.StatusMethodNotAllowed,
			"unsupported operation: the agent supports only GET and HEAD; send other requests to a node")
		return
	}
	if mount, ok := strings.CutPrefix(r.URL.Path, "/v1/sys/internal/ui/mounts/"); ok {
		vault.WriteMount(w, mount)
		return
	}
	req, ok := parseVaultPath(r.URL.Path)
	if !ok {
		vault.WriteErrors(w, http.StatusNotFound)
		return
	}
	set, age, err := h.store.GetWithHosts(r.Context(), req.Query)
	if err != nil {
		h.writeError(w, err)
		return
	}
	if set.SignsRemotely() {
		vault.WriteErrors(w, http.StatusForbidden, errKeysStayOnNodes.Error())
		return
	}
	body, err := set.SigningJSON()
	if err == nil && req.selector != "" {
		body, err = keyDocument(set, req.selector)
	}
	if err != nil {
		h.writeError(w, err)
		return
	}
	// See RFC 9111, section 5.1.
	w.Header()["Age"] = []string{strconv.FormatInt(int64(age/time.Second), 10)}
	var data any = json.RawMessage(body)
	if req.isKVv2 {
		data = vault.NewVersioned(data, set.ConfirmedAt)
	}
	vault.WriteReply(w, data)
}

// checkLocalOrigin returns an error if a request may come from a web page, and not from a local
// program that was configured to use the agent.
//
// An attacker can make a browser or web application on this machine fetch any URL. But requests
// from a web page carry an Origin header (RFC 6454, section 7), and after DNS rebinding they carry
// the page's host name.
func checkLocalOrigin(r *http.Request) error {
	if len(r.Header["Origin"]) > 0 || len(r.Header["Sec-Fetch-Site"]) > 0 {
		return errors.New("the agent does not accept requests from browsers")
	}
	if isFromUnixSocket(r) {
		// Clients send arbitrary host names over a Unix socket, and its file mode controls access.
		return nil
	}
	if !isLoopbackURL(&url.URL{Host: r.Host}) {
		return errors.New("the Host header must be localhost or a loopback address, as in http://127.0.0.1:8200")
	}
	return nil
}

func isFromUnixSocket(r *http.Request) bool {
	addr, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return ok && addr.Network() == "unix"
}

// errNoClientToken is the reason why the agent refuses all requests for keys over TCP.
var errNoClientToken = errors.New("without client_token_file, the agent gives out no keys over TCP, because " +
	"every local user could read them. Set it as in docs/how-to/other-signers.md. If you use only the milter, " +
	"remove the line with listen above [milter]. Then restart the agent")

// isAuthorized reports whether the request has the token in client_token_file. If no such file is
// configured, any token will do, but the request must have one. An attacker may trick a local web
// application into fetching the agent's URL, and that application would not add the header with the
// token.
func (h *vaultHandler) isAuthorized(r *http.Request) bool {
	token := r.Header.Get("X-Vault-Token")
	if bearer, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok && token == "" {
		token = bearer
	}
	if h.mailServerTokenHash == nil {
		return token != ""
	}
	sum := sha256.Sum256([]byte(token))
	return subtle.ConstantTimeCompare(sum[:], h.mailServerTokenHash) == 1
}

// keyDocument returns the JSON document for the key in set that has the given selector or
// fingerprint.
func keyDocument(set *keystore.KeySet, name string) ([]byte, error) {
	for _, k := range set.Doc.Selectors {
		matchesSelector := k.Selector == name && k.Domain == set.Doc.Domain
		if k.Fingerprint == name || matchesSelector {
			text, err := keystore.PrivateKeyPEM(k)
			if err != nil {
				return nil, err
			}
			k.PrivateKey, k.CompactKey = text, "" // a single key is always PEM, which every client can read
			return json.Marshal(k)
		}
	}
	return nil, &api.Problem{Status: http.StatusNotFound}
}

// errKeysStayOnNodes means that the agent's token cannot fetch private keys.
var errKeysStayOnNodes = errors.New("the agent's token was created with --key-location nodes, " +
	"so private keys stay on the nodes: use the milter, or another token")

// writeError replies with the reason why no keys are available. Status 503 makes a mail server
// retry later, and 404 means that the domain is unknown.
func (h *vaultHandler) writeError(w http.ResponseWriter, err error) {
	p, ok := errors.AsType[*api.Problem](err)
	// An invalid token delays mail just as unreachable nodes do.
	if !failover.IsRejected(err) || failover.IsAuthError(err) {
		h.numUnavailableReplies.Add(1)
	}
	switch {
	case !ok || !failover.IsRejected(err):
		w.Header().Set("Retry-After", "5")
		vault.WriteErrors(w, http.StatusServiceUnavailable, err.Error())
	case p.Detail == "":
		vault.WriteErrors(w, p.Status)
	default:
		vault.WriteErrors(w, p.Status, p.Detail)
	}
}
