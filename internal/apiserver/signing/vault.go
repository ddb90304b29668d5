package signing

import (
	"bytes"
	"net/http"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/vault"
	"authd/zone"
)

// Signing keys are served at the paths of HashiCorp Vault's KV version 1. Errors below these paths
// also use Vault's format, so that clients find the "errors" member. The agent (package
// internal/agent) serves clients that support only version 2.

// vaultPath is the prefix of the Vault-compatible paths.
const vaultPath = "/v1/dkim"

func isVaultPath(path string) bool {
	if path == feedPath || path == ackPath {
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
	if p.Code == api.CodeTokenRevoked {
		detail = p.Code + ": " + p.Detail
	}
	for name, values := range p.GetHeaders() {
		w.Header()[name] = values
	}
	vault.WriteErrors(w, status, detail)
}

// serveCached writes the cached reply to q, if it is still valid, and reports whether it did. It
// records the delivery of the keys every time.
func (h *keyHandler) serveCached(w http.ResponseWriter, req *request.Request, q replyCacheKey, lease api.Lease) bool {
	reply := h.cache.getReply(req.State, q)
	if reply == nil {
		return false
	}
	for _, k := range reply.keys {
		if h.recordDelivery(req, k) != nil {
			return false // the uncached path reports the error
		}
	}
	writeWithLease(w, reply.body, lease)
	return true
}

// writeWithLease writes doc, an encoded [api.SigningDocument] without a lease, and adds the lease.
func writeWithLease(w http.ResponseWriter, doc []byte, lease api.Lease) {
	members := bytes.TrimSuffix(doc, []byte("}"))
	value := bytes.TrimSpace(request.EncodeJSON(lease))
	vault.WriteReply(w, slices.Concat(members, []byte(`,"lease":`), value, []byte("}")))
}

// serveKeys writes the signing keys of a From: domain.
func (h *keyHandler) serveKeys(w http.ResponseWriter, r *http.Request) {
	h.recordContact(r.Context(), cluster.SignerContact{})
	lease, p := h.newLease(r.Context())
	if p != nil {
		WriteError(w, r.URL.Path, p)
		return
	}
	// A request whose tenant got lost must not fall back to the domains of all tenants.
	query := r.URL.Query()
	if query.Has("tenant") && query.Get("tenant") == "" {
		vault.WriteErrors(w, http.StatusBadRequest, "the query must name one tenant, or be omitted")
		return
	}
	req := &keyRequest{Request: request.FromContext(r.Context())}
	q := replyCacheKey{req.Caller.ID, query.Get("tenant"), r.PathValue("domain")}
	if h.serveCached(w, req.Request, q, lease) {
		return
	}
	sender, ok := resolveSender(w, r, q.tenant)
	if !ok {
		return
	}
	n, err := zone.ParseMailDomain(q.fromDomain)
	if err != nil {
		h.writeNoSigningDomain(w, state.UnsignedNoDomain)
		return
	}
	doc := api.SigningDocument{Selectors: []api.SigningKey{}, Domain: n.Host()}
	switch d, unsigned := req.State.SigningDomainFor(n, sender); {
	case d != nil:
		if err := h.fillSigningDocument(req, &doc, d); err != nil {
			h.writeKeyError(w, err)
			return
		}
	case unsigned == state.UnsignedAwaitingRecords:
		doc.NoKeyReason = reasonAwaitingRecords
	default:
		h.writeNoSigningDomain(w, unsigned)
		return
	}
	if len(doc.Selectors) > 0 && !req.hasWithheldKey {
		writeWithLease(w, h.cache.putReply(req.State, q, &doc, req.deliveredKeys).body, lease)
		return
	}
	doc.Lease = lease
	vault.WriteReply(w, bytes.TrimSpace(request.EncodeJSON(doc)))
}
