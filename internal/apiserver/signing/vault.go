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

func isVault(path string) bool {
	if path == feedPath {
		return false // no client of Vault's asks there
	}
	rest, ok := strings.CutPrefix(path, vaultPath)
	return ok && (rest == "" || rest[0] == '/')
}

// WriteProblem sends a problem in the shape that the path's clients read. Vault
// knows no 401.
func WriteError(w http.ResponseWriter, path string, p *request.Error) {
	if !isVault(path) {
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

func (h *documents) registerVault(to *request.Routes) {
	to.RegisterRaw(huma.Operation{
		OperationID: "signing-key", Method: http.MethodGet, Path: "/v1/dkim/{domain}/{selector}", Tags: []string{"Signing"},
		Summary: "One selector's key, while signers may use it (HashiCorp Vault KV version 1)",
		Responses: map[string]*huma.Response{
			"200": {Description: "The document", Content: request.JSONContent(to.Schema(api.VaultKeyReply{}))},
			"403": {Description: "No token, or not for this", Content: request.JSONContent(to.Schema(api.VaultErrors{}))},
			"404": {Description: "Nothing there", Content: request.JSONContent(to.Schema(api.VaultErrors{}))},
		},
	}, request.AccessSigner|request.AccessOwnTenant, func(w http.ResponseWriter, r *http.Request) {
		h.document(w, r, r.PathValue("domain"), r.PathValue("selector"))
	})
}

// answered sends the reply to a question that was asked before, if it is still true. Each time, it is written down who gets
// the keys.
func (h *documents) answered(w http.ResponseWriter, req *request.Request, q signingQuestion) bool {
	text := h.open.reply(req.State, q)
	if text == nil {
		return false
	}
	for _, k := range text.keys {
		if h.release(req, k) != nil {
			return false // what follows says why
		}
	}
	api.WriteVaultReply(w, text.body)
	return true
}

// document answers with the document of a domain, or of one of its selectors; empty: of all that sign.
func (h *documents) document(w http.ResponseWriter, r *http.Request, domain, selector string) {
	req := &keyRequest{Request: request.FromContext(r.Context())}
	question := signingQuestion{req.Caller.ID, r.PathValue("tenant"), domain}
	if selector == "" && h.answered(w, req.Request, question) {
		return
	}
	sender, ok := h.senderOf(w, r)
	if !ok {
		return
	}
	n, err := zone.ParseMailDomain(domain)
	if err != nil {
		h.noSigner(w, req.Caller, state.UnsignedNoDomain)
		return
	}
	d, why := req.State.SigningDomainFor(n, sender)
	own, rewrites := senderName(req.Request, req.State, sender)
	if d == nil && rewrites && own.Domain != nil && own.Name == n {
		d = own.Domain // the message has that name in From: already
	}
	var data any
	switch {
	case d == nil && selector != "":
		api.WriteVaultErrors(w, http.StatusNotFound)
		return
	case d == nil && why != state.UnsignedAwaitingRecords && !rewrites:
		h.noSigner(w, req.Caller, why)
		return
	case selector != "":
		k, ok := readable(d, d.Ring(), selector, h.now().Unix())
		if !ok {
			api.WriteVaultErrors(w, http.StatusNotFound)
			return
		}
		one, err := h.signingKey(req, d, k)
		if err != nil {
			h.unreadable(w, err)
			return
		}
		one.Key = one.PEM // a document of one key has it as every client reads it
		data = api.KeyDocument{SigningKey: one.SigningKey, Stage: k.Stage.String()}
	default:
		out := api.SigningDocument{Selectors: []api.SigningKey{}, Domain: n.Host()}
		if d == nil {
			out.Reason = reasonAwaited
		} else if err := h.sign(req, &out, d); err != nil {
			h.unreadable(w, err)
			return
		}
		h.offerRewrite(r.Context(), req, &out, sender)
		data = out
	}
	// That a key can be verified stays true. Anything else may change with time.
	if doc, is := data.(api.SigningDocument); is && doc.DKIMAligns && !req.withheld {
		api.WriteVaultReply(w, h.open.encode(req.State, question, &doc, req.given).body)
		return
	}
	request.WriteJSON(w, http.StatusOK, api.NewVaultReply(data))
}

// lateRead is how long the key before the active one can still be read by its
// selector: for a signer that learnt the selector a moment before the rotation and
// fetches the key now. The time that a signer may hold a key runs from then on, so
// nothing signs later than it might anyway.
const lateRead = 15 * time.Minute

// readable finds a key that a signer may fetch by its selector at a time.
func readable(d *state.Domain, ring keys.Ring, selector string, at int64) (keys.Key, bool) {
	k, ok := d.KeyBySelector(ring, selector)
	if !ok || k.PublicOnly {
		return k, false
	}
	return k, k.Stage == keys.Active || k.Stage == keys.Retired && at < k.RetiredAt+int64(lateRead.Seconds())
}
