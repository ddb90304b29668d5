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

// Signing keys are at the paths of HashiCorp Vault's KV version 1. Below these paths, errors have Vault's shape too: a
// client that looks for "errors" finds it. For clients that know only version 2, the agent beside the mail server has that
// (internal/agent/endpoint.go).

// vaultPath is the subtree that Vault's clients ask.
const vaultPath = "/v1/dkim"

func isVaultPath(path string) bool {
	if path == feedPath {
		return false // no client of Vault's asks there
	}
	rest, ok := strings.CutPrefix(path, vaultPath)
	return ok && (rest == "" || rest[0] == '/')
}

// WriteProblem sends a problem in the shape that the path's clients read. Vault
// knows no 401.
func WriteError(w http.ResponseWriter, path string, p *request.Error) {
	if !isVaultPath(path) {
		p.Write(w)
		return
	}
	status, detail := p.Status, p.Detail
	if status == http.StatusUnauthorized {
		status, detail = http.StatusForbidden, "permission denied"
	}
	for name, values := range p.GetHeaders() {
		w.Header()[name] = values
	}
	api.WriteVaultErrors(w, status, detail)
}

func (h *keyHandler) registerVault(routes *request.Routes) {
	routes.RegisterRaw(huma.Operation{
		OperationID: "signing-key", Method: http.MethodGet, Path: "/v1/dkim/{domain}/{selector}", Tags: []string{"Signing"},
		Summary: "One selector's key, while signers may use it (HashiCorp Vault KV version 1)",
		Responses: map[string]*huma.Response{
			"200": {Description: "The document", Content: request.JSONContent(routes.Schema(api.VaultKeyReply{}))},
			"403": {Description: "No token, or not for this", Content: request.JSONContent(routes.Schema(api.VaultErrors{}))},
			"404": {Description: "Nothing there", Content: request.JSONContent(routes.Schema(api.VaultErrors{}))},
		},
	}, request.AccessSigner|request.AccessOwnTenant, func(w http.ResponseWriter, r *http.Request) {
		h.serveKeys(w, r, r.PathValue("domain"), r.PathValue("selector"))
	})
}

// answered sends the reply to a question that was asked before, if it is still true. Each time, it is written down who gets
// the keys.
func (h *keyHandler) serveCached(w http.ResponseWriter, req *request.Request, q replyCacheKey) bool {
	reply := h.cache.getReply(req.State, q)
	if reply == nil {
		return false
	}
	for _, k := range reply.keys {
		if h.recordDelivery(req, k) != nil {
			return false // what follows says why
		}
	}
	api.WriteVaultReply(w, reply.body)
	return true
}

// document answers with the document of a domain, or of one of its selectors; empty: of all that sign.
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
		h.writeNoSigner(w, req.Caller, state.UnsignedNoDomain)
		return
	}
	d, unsigned := req.State.SigningDomainFor(n, sender)
	fallback, hasFallback := fallbackForSender(req.Request, req.State, sender)
	if d == nil && hasFallback && fallback.Domain != nil && fallback.Name == n {
		d = fallback.Domain // the message has that name in From: already
	}
	var data any
	switch {
	case d == nil && selector != "":
		api.WriteVaultErrors(w, http.StatusNotFound)
		return
	case d == nil && unsigned != state.UnsignedAwaitingRecords && !hasFallback:
		h.writeNoSigner(w, req.Caller, unsigned)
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
		key.Key = key.PEM // a document of one key has it as every client reads it
		data = api.KeyDocument{SigningKey: key.SigningKey, Stage: k.Stage.String()}
	default:
		out := api.SigningDocument{Selectors: []api.SigningKey{}, Domain: n.Host()}
		if d == nil {
			out.Reason = reasonAwaitingRecords
		} else if err := h.fillDocument(req, &out, d); err != nil {
			h.writeKeyError(w, err)
			return
		}
		h.addFallback(r.Context(), req, &out, sender)
		data = out
	}
	// That a key can be verified stays true. Anything else may change with time.
	if doc, ok := data.(api.SigningDocument); ok && doc.DKIMAligns && !req.hasWithheld {
		api.WriteVaultReply(w, h.cache.putReply(req.State, cacheKey, &doc, req.delivered).body)
		return
	}
	request.WriteJSON(w, http.StatusOK, api.NewVaultReply(data))
}

// lateRead is how long the key before the active one can still be read by its
// selector: for a signer that learnt the selector a moment before the rotation and
// fetches the key now. The time that a signer may hold a key runs from then on, so
// nothing signs later than it might anyway.
const retiredKeyReadPeriod = 15 * time.Minute

// readable finds a key that a signer may fetch by its selector at a time.
func fetchableKey(d *state.Domain, ring keys.Ring, selector string, at int64) (keys.Key, bool) {
	k, ok := d.KeyBySelector(ring, selector)
	if !ok || k.PublicOnly {
		return k, false
	}
	return k, k.Stage == keys.Active || k.Stage == keys.Retired && at < k.RetiredAt+int64(retiredKeyReadPeriod.Seconds())
}
