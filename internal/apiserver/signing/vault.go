package signing

import (
	"net/http"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// Signing keys are served at the paths of HashiCorp Vault's KV version 1. Errors below these paths
// also use Vault's format, so that clients find the "errors" member. The agent (package
// internal/agent) serves clients that support only version 2.

// vaultPath is the prefix of the Vault-compatible paths.
const vaultPath = "/v1/dkim"

func isVaultPath(path string) bool {
	if path == feedPath {
		return false // the feed is not part of the Vault API
	}
	rest, ok := strings.CutPrefix(path, vaultPath)
	return ok && (rest == "" || rest[0] == '/')
}

// WriteError writes p in the format that clients of path expect. On Vault-compatible paths it turns
// 401 into 403, because Vault never sends 401.
func WriteError(w http.ResponseWriter, path string, p *request.Error) {
	if !isVaultPath(path) {
		p.Write(w)
		return
	}
	status, detail := p.Status, p.Detail
	if status == http.StatusUnauthorized {
		status = http.StatusForbidden
		detail = "permission denied"
	}
	for name, values := range p.GetHeaders() {
		w.Header()[name] = values
	}
	api.WriteVaultErrors(w, status, detail)
}

func (h *keyHandler) registerVault(routes *request.Routes) {
	routes.RegisterRaw(huma.Operation{
		OperationID: "get-signing-key", Method: http.MethodGet, Path: "/v1/dkim/{domain}/{selector}", Tags: []string{"Signing"},
		Summary: "Get the key for one selector while signers may use it (HashiCorp Vault KV version 1)",
		Responses: map[string]*huma.Response{
			"200": {Description: "The key", Content: request.JSONContent(routes.Schema(api.VaultKeyReply{}))},
			"403": {Description: "The token is missing or does not permit this request", Content: request.JSONContent(routes.Schema(api.VaultErrors{}))},
			"404": {Description: "The key does not exist or is not available to signers", Content: request.JSONContent(routes.Schema(api.VaultErrors{}))},
		},
	}, request.AccessSigner, func(w http.ResponseWriter, r *http.Request) {
		h.serveKeys(w, r, r.PathValue("domain"), r.PathValue("selector"))
	})
}

// serveCached writes the cached reply to q, if it is still valid, and reports whether it did. It
// records the delivery of the keys every time.
func (h *keyHandler) serveCached(w http.ResponseWriter, req *request.Request, q replyCacheKey) bool {
	reply := h.cache.getReply(req.State, q)
	if reply == nil {
		return false
	}
	for _, k := range reply.keys {
		if h.recordDelivery(req, k) != nil {
			return false // the uncached path reports the error
		}
	}
	api.WriteVaultReply(w, reply.body)
	return true
}

// serveKeys writes the key of domain that has the given selector, or all its signing keys if
// selector is empty.
func (h *keyHandler) serveKeys(w http.ResponseWriter, r *http.Request, domain, selector string) {
	req := &keyRequest{Request: request.FromContext(r.Context())}
	cacheKey := replyCacheKey{req.Caller.ID, r.PathValue("tenant"), domain}
	if selector == "" && h.serveCached(w, req.Request, cacheKey) {
		return
	}
	sender, ok := h.resolveSender(w, r)
	if !ok {
		return
	}
	n, err := zone.ParseMailDomain(domain)
	if err != nil {
		h.writeNoSigningDomain(w, state.UnsignedNoDomain)
		return
	}
	d, unsigned := req.State.SigningDomainFor(n, sender)
	var data any
	switch {
	case d == nil && selector != "":
		api.WriteVaultErrors(w, http.StatusNotFound)
		return
	case d == nil && unsigned != state.UnsignedAwaitingRecords:
		h.writeNoSigningDomain(w, unsigned)
		return
	case selector != "":
		k, ok := fetchableKey(d, d.Ring(), selector, h.now().Unix())
		if !ok {
			api.WriteVaultErrors(w, http.StatusNotFound)
			return
		}
		key, err := h.deliverKey(req, d, k)
		if err != nil {
			h.writeKeyError(w, err)
			return
		}
		key.PrivateKey = key.PEM // a single key is always PEM, which every client can read
		data = api.KeyDocument{SigningKey: key.SigningKey, Stage: api.KeyStage(k.Stage.String())}
	default:
		out := api.SigningDocument{Selectors: []api.SigningKey{}, Domain: n.Host()}
		if d == nil {
			out.NoKeyReason = reasonAwaitingRecords
		} else if err := h.fillSigningDocument(req, &out, d); err != nil {
			h.writeKeyError(w, err)
			return
		}
		data = out
	}
	// Cache only complete documents with verifiable keys. A key that is verifiable stays so, but
	// any other document may change with time alone.
	if doc, ok := data.(api.SigningDocument); ok && len(doc.Selectors) > 0 && !doc.Unverifiable && !req.hasWithheldKey {
		api.WriteVaultReply(w, h.cache.putReply(req.State, cacheKey, &doc, req.deliveredKeys).body)
		return
	}
	request.WriteJSON(w, http.StatusOK, api.NewVaultReply(data))
}

// retiredKeyFetchGracePeriod is how long a retired key can still be fetched by its selector. It
// covers a signer that learned the selector just before the rotation. The period for which a signer
// may cache the key starts at the fetch, so the key signs no later than it otherwise could.
const retiredKeyFetchGracePeriod = 15 * time.Minute

// fetchableKey returns the key with the given selector, and reports whether a signer may fetch it
// at the Unix time at.
func fetchableKey(d *state.Domain, ring keys.Ring, selector string, at int64) (keys.Key, bool) {
	k, ok := d.KeyBySelector(ring, selector)
	if !ok {
		return k, false
	}
	return k, k.Stage == keys.Active || k.Stage == keys.Retired && at < k.RetiredAt+int64(retiredKeyFetchGracePeriod.Seconds())
}
