package signing

import (
	"encoding/base64"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/mail/vault"
	"authd/internal/mailauth"
	"authd/keys"
	"authd/state"
	"authd/zone/dnsdata"
)

// A keyRequest is a request whose reply contains private keys.
type keyRequest struct {
	*request.Request
	hasWithheldKey bool // a key that belongs in the reply was left out
	// wantsCompactKeys selects the stored form of each key. That needs no arithmetic, and so no cache.
	wantsCompactKeys bool
}

// A keyHandler serves the current signing keys to mail servers.
type keyHandler struct {
	*API
	cache      *keyCache
	deliveries deliverySet
}

func (h *keyHandler) Register(routes *request.Routes) {
	errorBody := request.JSONContent(routes.Schema(api.VaultErrors{}))
	op := request.Op("get-signing-keys", "GET /v1/dkim/{domain}",
		"Get the current signing keys for a From domain (HashiCorp Vault KV version 1)",
		"Any node responds from its local state, even without a quorum. A domain signs for the names that it",
		"lists. The token must identify the sender (see `tenant` and `enforces_from` in `POST /v1/tokens`);",
		"otherwise, set `tenant`. Reject a message only if the status is 404 and the error begins with",
		"`no_signing_domain`, which means that signing for this name is not permitted. Defer the message after",
		"any other response without keys, or if there is no response: the customer's records may not be published",
		"yet, or a setting may be wrong. The token may also be sent in the `X-Vault-Token` header.",
	)
	op.Parameters = []*huma.Param{{
		Name: "tenant", In: "query", Description: "ID of the sending tenant.",
		Schema: &huma.Schema{Type: huma.TypeString},
	}}
	op.Responses = routes.DocumentExtraResponse(http.StatusOK, "The keys, if any are active", api.VaultSigningReply{})
	for _, status := range []int{http.StatusForbidden, http.StatusNotFound, http.StatusServiceUnavailable} {
		op.Responses[strconv.Itoa(status)] = &huma.Response{Description: http.StatusText(status), Content: errorBody}
	}
	for _, status := range []string{"4XX", "default"} {
		op.Responses[status] = &huma.Response{Description: "Another error", Content: errorBody}
	}
	routes.RegisterRaw(op, h.serveKeys)
}

// resolveSender returns the sender whose domains may sign for r. If r identifies no permitted
// sender, it writes an error response and returns false.
func resolveSender(w http.ResponseWriter, r *http.Request, tenant string) (s state.DomainFilter, ok bool) {
	if s, ok = request.FromContext(r.Context()).Caller.SenderFor(tenant); !ok && tenant != "" {
		vault.WriteErrors(w, http.StatusNotFound) // do not reveal that other tenants exist
	} else if !ok {
		vault.WriteErrors(w, http.StatusForbidden, noSenderDetail)
	}
	return s, ok
}

// noSenderDetail is the error message for a request that does not identify the sending tenant.
const noSenderDetail = api.CodeSendingTenantRequired + ": the request does not identify the sending " +
	"tenant, so one tenant's mail could be signed with another's key; add ?tenant=TENANT (at the agent: " +
	"/v1/tenants/TENANT/dkim/DOMAIN), or use a signer token that is limited to one tenant. If your mail " +
	"servers restrict each tenant to its own From domains, add the token with " +
	"authd token add --enforces-from"

// deferralReason explains why mail from the given name waits for c.Awaited. The milter puts it into an
// SMTP reply, so it must be short.
func deferralReason(c state.Choice, from dnsdata.Name) string {
	d := c.Awaited
	path := "/v1/domains/" + d.ID.String()
	switch {
	case c.Reason == state.UnsignedNotListed && d.NeedsAdminToList(from):
		return "the name is not in from_domains; an admin can list it with PUT " + path + "/from-domains"
	case c.Reason == state.UnsignedNotListed:
		return "the name is not in from_domains; list it with PUT " + path + "/from-domains"
	case d.State == state.DomainDeleting:
		return "the domain has been deleted, but can still be restored"
	case d.State == state.DomainVerified:
		return "the domain may not sign for this name; see its problems with GET " + path
	}
	return "the domain's records are missing from the customer's DNS"
}

// writeNoSigningDomain replies that no domain signs for the requested name, which allows the mail
// server to reject the message. A node that may be missing recent domains replies 503 instead.
func (h *keyHandler) writeNoSigningDomain(w http.ResponseWriter, req *keyRequest, unsigned state.UnsignedReason) {
	if req.Condition.MayLackChanges() {
		w.Header().Set("Retry-After", "5")
		vault.WriteErrors(w, http.StatusServiceUnavailable,
			"this node's data may be out of date; retry on another node")
		return
	}
	if unsigned == state.UnsignedSuspended {
		vault.WriteErrors(w, http.StatusNotFound, api.SuspendedDetailPrefix+": the tenant that owns this "+
			"domain is suspended")
		return
	}
	vault.WriteErrors(w, http.StatusNotFound, api.CodeNoSigningDomain+": no registered domain can sign for "+
		"this From domain")
}

// fillSigningDocument fills in out with the signing keys of d, the hosts to use, and their
// alignment.
func (h *keyHandler) fillSigningDocument(req *keyRequest, out *api.SigningDocument, d *state.Domain) error {
	out.Domain = d.Name.Host()
	if err := h.addSigningKeys(req, out, d); err != nil {
		return err
	}
	if len(out.Selectors) == 0 && out.NoKeyReason == "" {
		out.NoKeyReason = "no key is active yet: a key is activated once the customer has its record and " +
			"all nodes serve it"
		for _, r := range d.Rings {
			if slices.ContainsFunc(r.Slots, func(s keys.Slot) bool { return s.Stolen }) {
				out.NoKeyReason = "an emergency has withdrawn the domain's key, and the next one is not ready yet"
			}
		}
	}
	h.addCosigningKeys(req, out, d)
	route := req.State.Sending().Route(d, request.ClusterTime(req.State, h.Now()))
	out.ReturnPathDomain, out.SPFAligns = route.ReturnPathDomain, route.SPFAligns
	out.TrackingDomain = route.TrackingDomain
	out.UsesImportedKey = signsWithImportedKey(d)
	out.Unverifiable = !d.SignaturesVerifiable()
	return nil
}

// addCosigningKeys adds the keys of the pool's cosigning domain, if it has one. Receivers send
// complaints about a message to the owners of the domains that signed it.
func (h *keyHandler) addCosigningKeys(req *keyRequest, out *api.SigningDocument, d *state.Domain) {
	cosigner := cosigningDomain(req.State, req.Caller, d)
	if cosigner == nil || len(out.Selectors) == 0 {
		return
	}
	for _, k := range cosigner.SigningKeys() {
		if key, err := h.deliverKey(req, cosigner, k); err == nil {
			// A missing cosignature must not block the customer's signature, so errors are ignored.
			// deliverKey logs them.
			out.Selectors = append(out.Selectors, key.SigningKey)
		}
	}
}

// addSigningKeys adds the signing keys of d to out. It returns an error if there are keys but
// none can be delivered.
//
// If the token may not use one of them, addSigningKeys adds none and sets the reason. Otherwise a
// domain with an imported RSA key would sign only with Ed25519, which most receivers ignore.
func (h *keyHandler) addSigningKeys(req *keyRequest, out *api.SigningDocument, d *state.Domain) error {
	signing := d.SigningKeys()
	for _, k := range signing {
		if !req.Caller.CanUseKey(d, k.Key) {
			req.hasWithheldKey = true
			out.NoKeyReason = keyDeniedError(d, k).Error()
			return nil
		}
	}
	var lastErr error
	for _, k := range signing {
		key, err := h.deliverKey(req, d, k)
		if err != nil {
			lastErr = err
			continue
		}
		if len(out.Selectors) == 0 {
			out.Selector, out.PrivateKey = key.Selector, key.PEM
		}
		out.Selectors = append(out.Selectors, key.SigningKey)
	}
	if len(out.Selectors) > 0 {
		return nil // signing with one algorithm is better than not signing
	}
	return lastErr
}

// A decryptedKey is a private key in the formats that mail servers receive.
type decryptedKey struct {
	api.SigningKey
	PEM  api.SecretString `json:"-"`
	pair *keys.Pair       // for signatures on this node
}

// errKeyDenied is wrapped by the error that authorizeAndDecrypt returns if the caller may not use
// the key.
var errKeyDenied = errors.New("this token is not allowed to use key")

// keyDeniedError returns the reason and the remedy for a token that may not use k.
func keyDeniedError(d *state.Domain, k keys.Slot) error {
	if !k.Key.Imported {
		return fmt.Errorf("%w %s of %s", errKeyDenied, k.Selector, d.Name.Host())
	}
	return fmt.Errorf("%w %s of %s: the key was imported and may be shared with other domains, but the "+
		"token is limited to a tenant. Replace the key (authd domain rotate %[3]s), or use a "+
		"signer token without such a limit",
		errKeyDenied, k.Selector, d.Name.Host())
}

// canUseAllSigningKeys reports whether caller may use every current signing key of d. It only
// filters lists; [keyHandler.authorizeAndDecrypt] enforces the policy.
func canUseAllSigningKeys(caller request.Identity, d *state.Domain) bool {
	return !slices.ContainsFunc(d.SigningKeys(), func(k keys.Slot) bool { return !caller.CanUseKey(d, k.Key) })
}

// signsWithImportedKey reports whether any current signing key of d was imported.
func signsWithImportedKey(d *state.Domain) bool {
	return slices.ContainsFunc(d.SigningKeys(), func(k keys.Slot) bool { return k.Key.Imported })
}

// deliverKey decrypts k for the caller of req. It logs only the first delivery to each token,
// because a mail server may ask for every message. A caller that signs remotely gets the key
// without its private part.
func (h *keyHandler) deliverKey(req *keyRequest, d *state.Domain, k keys.Slot) (key decryptedKey, err error) {
	defer func() { req.hasWithheldKey = req.hasWithheldKey || err != nil }()
	key, err = h.authorizeAndDecrypt(req, d, k)
	if errors.Is(err, errKeyDenied) {
		return decryptedKey{}, err
	}
	if err != nil {
		h.Writer.Logger.Error("cannot decrypt signing key", "domain", d.Name.String(), "selector", k.Selector,
			"error", err)
		return decryptedKey{}, err
	}
	if req.Caller.SignsRemotely() {
		// The private key stays on this node.
		key.PrivateKey, key.CompactKey, key.PEM = "", "", ""
		return key, nil
	}
	if h.deliveries.add(delivery{req.Caller.ID, d.ID, key.Fingerprint}) {
		cluster.LogAlways(h.Writer.Logger, "private key delivered", "token", req.Caller.ID,
			"from", req.Caller.ClientAddr, "domain", key.Domain, "domain_id", d.ID.String(),
			"selector", k.Selector, "fingerprint", key.Fingerprint)
	}
	return key, nil
}

// A delivery says that a token has received a private key.
type delivery struct {
	tokenID     string
	domain      state.ID
	fingerprint string
}

// maxRememberedDeliveries limits a deliverySet. At the limit it is cleared, and deliveries are
// logged again.
const maxRememberedDeliveries = 2_000_000

// A deliverySet remembers for which token and private key this process has already logged a
// delivery. It stores only hashes. Their seed is secret, so a thief cannot avoid the log by finding
// a delivery with the same hash as an earlier one. The zero value is empty.
type deliverySet struct {
	mu     sync.Mutex // guards the fields below
	seed   maphash.Seed
	hashes map[uint64]bool
}

// add adds d to the set, and reports whether it was missing.
func (s *deliverySet) add(d delivery) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hashes == nil || len(s.hashes) >= maxRememberedDeliveries {
		s.seed, s.hashes = maphash.MakeSeed(), map[uint64]bool{}
	}
	hash := maphash.Comparable(s.seed, d)
	seen := s.hashes[hash]
	s.hashes[hash] = true
	return !seen
}

// authorizeAndDecrypt decrypts k, a key of d, if the caller of req may use it. It is the only place
// that decrypts a key, whether for export or for a signature on this node.
func (h *keyHandler) authorizeAndDecrypt(req *keyRequest, d *state.Domain, k keys.Slot) (decryptedKey, error) {
	if !req.Caller.CanUseKey(d, k.Key) {
		return decryptedKey{}, keyDeniedError(d, k)
	}
	if req.wantsCompactKeys {
		compact, err := h.OpenCompactKey(d, k.Key)
		if err != nil {
			return decryptedKey{}, err
		}
		defer clear(compact)
		key := describeKey(d, k)
		key.CompactKey = api.SecretString(base64.StdEncoding.EncodeToString(compact))
		return decryptedKey{SigningKey: key}, nil
	}
	if key, ok := h.cache.get(d.ID, k.Key); ok {
		return key, nil
	}
	pair, err := h.OpenKey(d, k.Key)
	if err != nil {
		return decryptedKey{}, err
	}
	key := decryptedKey{SigningKey: describeKey(d, k), PEM: api.SecretString(pair.PKCS8()), pair: pair}
	key.PrivateKey = key.PEM
	if k.Key.Algorithm() == keys.Ed25519 {
		key.PrivateKey = api.SecretString(pair.SeedBase64())
	}
	h.cache.put(d.ID, k.Key, key)
	return key, nil
}

// describeKey returns k, a key of d, without its private part.
func describeKey(d *state.Domain, k keys.Slot) api.SigningKey {
	publicKey, _ := mailauth.DKIMKeyTag(k.Key.Payload)
	return api.SigningKey{
		Selector:    k.Selector,
		Domain:      d.Name.Host(),
		Algorithm:   k.Key.Algorithm().String(),
		Bits:        k.Key.Bits(),
		PublicKey:   publicKey,
		Fingerprint: k.Key.Fingerprint(),
	}
}

// writeKeyError writes the response for a domain that has keys, none of which could be delivered.
func writeKeyError(w http.ResponseWriter) {
	vault.WriteErrors(w, http.StatusServiceUnavailable,
		"this node cannot decrypt the domain's keys; retry on another node, and check this node's "+
			"key-encryption key with: authd status")
}

// cosigningDomain returns the platform's domain that adds a second signature to d's mail. It
// returns nil if there is none or if caller may not use its keys.
func cosigningDomain(st state.State, caller request.Identity, d *state.Domain) *state.Domain {
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	if !ok || pool.CosigningDomain == d.Name || !caller.ActsFor.AnyTenant {
		return nil
	}
	cosigner, _ := st.Sending().CosigningDomain(pool) // a missing domain is reported in the pool's warnings
	return cosigner
}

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
	if p.Code == api.CodeTokenRevoked {
		detail = p.Code + ": " + p.Detail
	}
	maps.Copy(w.Header(), p.GetHeaders())
	vault.WriteErrors(w, status, detail)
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
	sender, ok := resolveSender(w, r, query.Get("tenant"))
	if !ok {
		return
	}
	n, err := dnsdata.ParseMailDomain(r.PathValue("domain"))
	if err != nil {
		h.writeNoSigningDomain(w, req, state.UnsignedNoDomain)
		return
	}
	doc := api.SigningDocument{Selectors: []api.SigningKey{}, Domain: n.Host(), Lease: lease}
	switch c := req.State.Sending().ChooseDomain(n, sender); {
	case c.Signer != nil:
		if err := h.fillSigningDocument(req, &doc, c.Signer); err != nil {
			writeKeyError(w)
			return
		}
	case c.Reason == state.UnsignedNotListed, c.Reason == state.UnsignedAwaitingRecords:
		doc.NoKeyReason = deferralReason(c, n)
	default:
		h.writeNoSigningDomain(w, req, c.Reason)
		return
	}
	vault.WriteReply(w, doc)
}
