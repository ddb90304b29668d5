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
type endpoint struct {
	documents *documents
	// token is the SHA-256 of what clients have to send; nil: nothing.
	token []byte
	// These are for the metrics.
	files []*files
	mail  *mailFilter // nil: no mail server speaks the milter protocol

	refused atomic.Uint64 // replies without keys, because no node answered
}

// document of a domain, or of one of its selectors.
type wanted struct {
	query
	selector  string
	versioned bool // KV version 2
}

// readPath says what a path asks for. Empty segments do not count: KumoMTA's own example has a double slash.
func readPath(path string) (w wanted, ok bool) {
	s := slices.DeleteFunc(strings.Split(path, "/"), func(part string) bool { return part == "" })
	switch {
	case len(s) >= 3 && s[1] == "dkim":
		s = s[2:]
	case len(s) == 5 && s[1] == "tenants" && s[3] == "dkim":
		w.Tenant, s = s[2], s[4:]
	case len(s) >= 5 && s[1] == "secret" && s[2] == "data" && s[3] == "dkim":
		w.versioned, s = true, s[4:]
	default:
		return w, false
	}
	if len(s) > 2 {
		return w, false
	}
	w.From = domainName(s[0])
	if len(s) == 2 {
		w.selector = s[1]
	}
	return w, w.From != ""
}

// domainName is a domain in the form in which nodes know it, also if it is an international one.
func domainName(text string) string {
	text = strings.TrimSuffix(text, ".")
	// IDNA folds case itself, and not always as strings.ToLower does.
	if name, err := idna.Lookup.ToASCII(text); err == nil {
		return name
	}
	return strings.ToLower(text)
}

func (e *endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if why := foreign(r); why != "" {
		api.WriteVaultErrors(w, http.StatusForbidden, "permission denied: "+why)
		return
	}
	switch {
	case r.URL.Path == "/metrics":
		e.metrics(w)
		return
	case !e.allowed(r):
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
	want, ok := readPath(r.URL.Path)
	if !ok {
		api.WriteVaultErrors(w, http.StatusNotFound)
		return
	}
	d, age, err := e.documents.get(r.Context(), want.query)
	if err != nil {
		e.fail(w, err)
		return
	}
	if d.keyless {
		api.WriteVaultErrors(w, http.StatusForbidden, errKeyless.Error())
		return
	}
	body := d.body
	if want.selector != "" {
		if body, err = e.selector(r, d, want.selector); err != nil {
			e.fail(w, err)
			return
		}
	}
	// RFC 9111 section 5.1
	w.Header()["Age"] = []string{strconv.FormatInt(int64(age/time.Second), 10)}
	if want.versioned {
		if body, err = json.Marshal(api.NewVaultVersioned(json.RawMessage(body), d.at)); err != nil {
			e.fail(w, err)
			return
		}
	}
	api.WriteVaultReply(w, body)
}

// foreign says why a request did not come from a program of this machine that knows the agent. Empty: it did.
//
// A browser or a web application on this machine may fetch any address that a stranger chooses. A web page's requests
// have an Origin (RFC 6454 section 7), and they have the page's host if its name points to this machine.
func foreign(r *http.Request) string {
	if len(r.Header["Origin"]) > 0 || len(r.Header["Sec-Fetch-Site"]) > 0 {
		return "this agent gives nothing to web pages"
	}
	if at, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok && at.Network() == "unix" {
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
func (e *endpoint) allowed(r *http.Request) bool {
	given := r.Header.Get("X-Vault-Token")
	if bearer, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok && given == "" {
		given = bearer
	}
	if e.token == nil {
		return given != ""
	}
	sum := sha256.Sum256([]byte(given))
	return subtle.ConstantTimeCompare(sum[:], e.token) == 1
}

// selector is the document of one key. It is in the document of its domain while it signs. Before and after, the nodes
// decide.
func (e *endpoint) selector(r *http.Request, d *document, selector string) ([]byte, error) {
	var s api.SigningDocument
	if err := json.Unmarshal(d.body, &s); err != nil {
		return nil, fmt.Errorf("reading the keys for %s: %w", d.From, err)
	}
	for _, k := range s.Selectors {
		if k.Selector == selector && k.Domain == s.Domain {
			text, err := pemOf(k)
			if err != nil {
				return nil, err
			}
			k.Key = text // a document of one key has it as every client reads it
			return json.Marshal(api.KeyDocument{SigningKey: k, Stage: "active"})
		}
	}
	k, err := keyclient.CallWithFailover(r.Context(), e.documents.nodes, keyclient.RequestTimeout, func(ctx context.Context, c *api.Client) (api.KeyDocument, error) {
		return c.SigningKey(ctx, d.From, selector)
	})
	if err != nil {
		return nil, err
	}
	return json.Marshal(k)
}

// pemOf is a private key in PEM, PKCS #8. Documents have Ed25519 keys as rspamd reads them.
func pemOf(k api.SigningKey) (api.SecretString, error) {
	if k.Key == "" {
		return "", errKeyless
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
var errKeyless = errors.New("the token of this agent was made with --keys nodes, so private keys stay on the nodes: use the milter, or another token")

// fail says why there is no document. 503 makes a mail server try later; 404 says that the domain is unknown.
func (e *endpoint) fail(w http.ResponseWriter, err error) {
	p, ok := errors.AsType[*api.Problem](err)
	switch {
	case ok && keyclient.IsRejected(err):
		if keyclient.IsAuthError(err) { // the token is not valid, so mail waits here as if no node answered
			e.refused.Add(1)
		}
		if p.Detail == "" {
			api.WriteVaultErrors(w, p.Status)
			return
		}
		api.WriteVaultErrors(w, p.Status, p.Detail)
	default:
		e.refused.Add(1)
		w.Header().Set("Retry-After", "5")
		api.WriteVaultErrors(w, http.StatusServiceUnavailable, err.Error())
	}
}
