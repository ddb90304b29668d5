package signing

import (
	"crypto/rsa"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/auditlog"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
)

// keyRequest is a request whose reply has private keys.
type keyRequest struct {
	*request.Request
	delivered   []keyRef // those in the reply
	hasWithheld bool     // one that belongs there is not
}

// documents give mail servers the keys that sign now.
type keyHandler struct {
	replica     Replica
	recordRead  func(auditlog.KeyRead) error
	decrypt     func(*state.Domain, keys.Key) (*keys.Pair, error)
	usage       KeyUsage
	staleReason func() string
	cache       *keyCache
	fallbacks   *fallbackCreator
	now         func() time.Time
	logger      *slog.Logger
}

func (h *keyHandler) Register(routes *request.Routes) {
	schema := routes.Schema(api.VaultSigningReply{})
	responses := map[string]*huma.Response{
		"200": {Description: "Keys. Without selectors: none signs yet, so delay the message", Content: request.JSONContent(schema)},
		"403": {Description: "No token, or not for this", Content: request.JSONContent(routes.Schema(api.VaultErrors{}))},
		"404": {Description: "If the error begins with no_signer: nobody may sign for this name, so refuse the message", Content: request.JSONContent(routes.Schema(api.VaultErrors{}))},
		"503": {Description: "This node cannot say it now: ask another one, or delay the message", Content: request.JSONContent(routes.Schema(api.VaultErrors{}))},
	}
	routes.RegisterRaw(huma.Operation{
		OperationID: "signing-keys", Method: http.MethodGet, Path: "/v1/dkim/{domain}", Tags: []string{"Signing"},
		Summary: "The keys that a message From: a domain is signed with now (HashiCorp Vault KV version 1)",
		Description: "From this node's own state; any node answers, also without a quorum. The customer's DNS decides which domain signs. " +
			"The token has to say whose mail this is: see tenant and checks_from of POST /v1/tokens. Otherwise name the tenant in the path. " +
			"Refuse a message only if the reply is 404 and its error begins with " + api.CodeNoSigner + ": nobody may sign for this name. Delay it after every other reply " +
			"without keys, and if there is no reply: the customer's DNS may not have the records yet, or a setting is wrong. The token may also come in X-Vault-Token.",
		Responses: responses,
	}, request.AccessSigner|request.AccessOwnTenant, func(w http.ResponseWriter, r *http.Request) { h.serveKeys(w, r, r.PathValue("domain"), "") })
	routes.RegisterRaw(huma.Operation{
		OperationID: "signing-keys-of-tenant", Method: http.MethodGet, Path: "/v1/tenants/{tenant}/dkim/{domain}", Tags: []string{"Signing"},
		Summary:   "The same for a message that a tenant sends",
		Responses: responses,
	}, request.AccessSigner|request.AccessOwnTenant, func(w http.ResponseWriter, r *http.Request) { h.serveKeys(w, r, r.PathValue("domain"), "") })
	h.registerVault(routes)
}

// senderOf says whose domains may sign for a request, or refuses it.
func (h *keyHandler) resolveSender(w http.ResponseWriter, r *http.Request) (s state.Sender, ok bool) {
	tenant := r.PathValue("tenant")
	if s, ok = request.FromContext(r.Context()).Caller.SenderFor(tenant); !ok && tenant != "" {
		api.WriteVaultErrors(w, http.StatusNotFound) // other tenants do not exist for it
	} else if !ok {
		api.WriteVaultErrors(w, http.StatusForbidden, noSenderDetail)
	}
	return s, ok
}

// senderless is the reply to a request that does not say who is sending.
const noSenderDetail = api.CodeNoSender + ": this request does not say who is sending, and a stranger's mail must not get a customer's signature: " +
	"use /v1/tenants/TENANT/dkim/DOMAIN, or a signer's token that is limited to one tenant. If your mail servers let each tenant use only its own From: domains, make the token with authd token create --checks-from"

// reasonAwaited is the reason in a document without keys.
const reasonAwaitingRecords = "the customer's DNS does not have the domain's records"

// noSigner tells a mail server that it can refuse a message: nobody may sign it. A node that may not know the newest
// domains does not say so.
func (h *keyHandler) writeNoSigner(w http.ResponseWriter, caller request.Identity, unsigned state.UnsignedReason) {
	if reason := h.staleReason(); reason != "" {
		w.Header().Set("Retry-After", "5")
		api.WriteVaultErrors(w, http.StatusServiceUnavailable, "this node may not know the newest domains; ask another node"+caller.RedactDetail(". "+reason))
		return
	}
	if _, hasZone := h.replica.State().PlatformConfig().FirstZone(); !hasZone {
		w.Header().Set("Retry-After", "5")
		api.WriteVaultErrors(w, http.StatusServiceUnavailable, "this cluster has no data yet: perhaps somebody restores a backup")
		return
	}
	if unsigned == state.UnsignedSuspended {
		api.WriteVaultErrors(w, http.StatusNotFound, api.SuspendedDetailPrefix+": the tenant that has this name may not send now")
		return
	}
	api.WriteVaultErrors(w, http.StatusNotFound, api.CodeNoSigner+": no domain here signs for this name")
}

// mailHosts adds the hosts for bounces and links that work now. SPF is for the bounce host, so it aligns if
// that is the customer's (RFC 7489 section 3.1.2).
func setMailHosts(out *api.SigningDocument, d *state.Domain) {
	if out.BounceHost, out.SPFAligns = d.EffectiveHost(state.PurposeBounce); out.SPFAligns && d.SendingTenant != "" {
		out.BounceHost = d.Name.Host() // its DMARC policy is strict
	}
	out.TrackingHost, _ = d.EffectiveHost(state.PurposeTracking)
}

// sign fills the document of a domain that signs: its keys, and the hosts to use. since is when the latest of the keys
// began to sign.
func (h *keyHandler) fillDocument(req *keyRequest, out *api.SigningDocument, d *state.Domain) error {
	out.Domain = d.Name.Host()
	ring := d.Ring()
	if err := h.addSigningKeys(req, out, d, ring); err != nil {
		return err
	}
	if len(out.Selectors) == 0 && out.Reason == "" {
		out.Reason = "no key can sign yet: authd waits until all nodes answer one whose record the customer has"
	}
	h.addCosigningKeys(req, out, d)
	setMailHosts(out, d)
	out.Imported = signsWithImportedKey(ring)
	out.Replaced = replacedKeyChecksums(d)
	out.CacheSeconds = int64(req.State.Policy(d).SignerCacheTTL.Seconds())
	out.Unverifiable = !d.IsVerifiableAt(ring, request.ClusterTime(req.State, h.now()))
	out.DKIMAligns = !out.Unverifiable && canSign(req.State, req.Caller, d)
	return nil
}

// alsoSign adds the key of the platform's own domain, if the pool has one: complaints about mail go to the owner of a domain that signs it.
func (h *keyHandler) addCosigningKeys(req *keyRequest, out *api.SigningDocument, d *state.Domain) {
	cosigner := cosigningDomain(req.State, req.Caller, d)
	if cosigner == nil || len(out.Selectors) == 0 {
		return
	}
	for _, k := range cosigner.Ring().SigningKeys() {
		if key, err := h.deliverKey(req, cosigner, k); err == nil { // signingKey logged it: the customer's signature counts more
			out.Selectors = append(out.Selectors, key.SigningKey)
		}
	}
}

// fill adds the keys that sign. It returns an error if there are some and none can be opened.
//
// If the token may not use one of them, fill adds none and sets the reason. Otherwise a domain with
// an imported RSA key would sign only with Ed25519, which most receivers ignore.
func (h *keyHandler) addSigningKeys(req *keyRequest, out *api.SigningDocument, d *state.Domain, ring keys.Ring) error {
	signing := ring.SigningKeys()
	for i := range signing {
		if _, err := h.authorizeAndDecrypt(req.Request, d, &signing[i]); errors.Is(err, errKeyDenied) {
			req.hasWithheld = true
			out.Reason = err.Error()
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
		if out.Key == "" {
			out.Selector, out.Key = key.Selector, key.PEM
		}
		out.Selectors = append(out.Selectors, key.SigningKey)
	}
	if len(out.Selectors) > 0 {
		return nil // a signer of one algorithm is better than none
	}
	return lastErr
}

// released is a key as it leaves this node.
type decryptedKey struct {
	api.SigningKey
	PEM api.SecretString `json:"-"`
}

// errKeyDenied is wrapped by the error that openedKey returns if the caller may not use the key.
var errKeyDenied = errors.New("this token may not use the key")

// keyDenied returns the reason and the remedy for a token that may not use k.
func keyDeniedError(d *state.Domain, k *keys.Key) error {
	if !k.Imported {
		return fmt.Errorf("%w %s of %s", errKeyDenied, d.Selector(*k), d.Name.Host())
	}
	return fmt.Errorf("%w %s of %s: the key was imported, so other domains may share it, and the token is limited to a tenant or to pools. "+
		"Replace the key (authd rotate %[3]s), or use a signer token without such a limit", errKeyDenied, d.Selector(*k), d.Name.Host())
}

// canSign reports whether who may use every key with which d signs now. It only shapes lists:
// openedKey enforces the policy.
func canSign(st state.State, caller request.Identity, d *state.Domain) bool {
	return !slices.ContainsFunc(d.Ring().SigningKeys(), func(k keys.Key) bool { return !caller.CanUseKey(st, d, &k) })
}

// signsWithImported reports whether a key that signs now was imported.
func signsWithImportedKey(ring keys.Ring) bool {
	return slices.ContainsFunc(ring.SigningKeys(), func(k keys.Key) bool { return k.Imported })
}

// signingKey opens one key for the maker of a request, and has it written down.
func (h *keyHandler) deliverKey(req *keyRequest, d *state.Domain, k keys.Key) (key decryptedKey, err error) {
	defer func() { req.hasWithheld = req.hasWithheld || err != nil }()
	key, err = h.authorizeAndDecrypt(req.Request, d, &k)
	if errors.Is(err, errKeyDenied) {
		return decryptedKey{}, err
	}
	if err != nil {
		h.logger.Error("opening a signing key", "domain", d.Name.String(), "selector", k.Selector, "error", err)
		return decryptedKey{}, err
	}
	if req.Caller.SignsRemotely() { // it stays here
		key.Key, key.PEM = "", ""
		return key, nil
	}
	ref := keyRef{domain: d.ID, id: d.ID.String(), name: d.Name.String(), selector: d.Selector(k), key: k.ID}
	if err = h.recordDelivery(req.Request, ref); err != nil {
		return decryptedKey{}, err
	}
	req.delivered = append(req.delivered, ref)
	return key, nil
}

// release writes down who gets a key. Every private key that leaves a node does so after this.
func (h *keyHandler) recordDelivery(req *request.Request, k keyRef) error {
	err := h.recordRead(auditlog.KeyRead{
		Token: req.Caller.ID, Source: req.Caller.Source, DomainID: k.id, Domain: k.name, Selector: k.selector, Key: k.key,
	})
	if err != nil {
		h.logger.Error("a signing key was not given", "domain", k.name, "selector", k.selector, "error", err)
		return err
	}
	h.usage.RecordDelivery(k.domain, k.key, req.Caller.Signer)
	return nil
}

// openedKey decrypts k, a key of d, if the caller of req may use it. It is the only place that
// opens a key, whether for export or for a signature on this node.
func (h *keyHandler) authorizeAndDecrypt(req *request.Request, d *state.Domain, k *keys.Key) (decryptedKey, error) {
	if !req.Caller.CanUseKey(req.State, d, k) {
		return decryptedKey{}, keyDeniedError(d, k)
	}
	if key, ok := h.cache.get(d.ID, k); ok {
		return key, nil
	}
	pair, err := h.decrypt(d, *k)
	if err != nil {
		return decryptedKey{}, err
	}
	pem := api.SecretString(pair.PKCS8())
	key := api.SigningKey{Selector: d.Selector(*k), Domain: d.Name.Host(), Key: pem, Algorithm: "rsa", PublicKey: publicKeyTag(k.Payload)}
	if k.Algorithm == keys.Ed25519 {
		key.Key, key.Algorithm, key.Bits = api.SecretString(pair.SeedBase64()), "ed25519", 256
	} else if public, ok := pair.Signer().Public().(*rsa.PublicKey); ok {
		key.Bits = public.N.BitLen()
	}
	out := decryptedKey{key, pem}
	h.cache.put(d.ID, k, out)
	return out, nil
}

// unreadable is the reply where there are keys and none could be given.
func (h *keyHandler) writeKeyError(w http.ResponseWriter, err error) {
	if errors.Is(err, errKeyDenied) {
		api.WriteVaultErrors(w, http.StatusForbidden, err.Error())
		return
	}
	if errors.Is(err, auditlog.ErrKeyAccessLog) {
		w.Header().Set("Retry-After", "5")
		api.WriteVaultErrors(w, http.StatusServiceUnavailable,
			"this node cannot write down who reads the key, so it gives this token only keys that it has read before; ask another node. Its /health says why")
		return
	}
	api.WriteVaultErrors(w, http.StatusInternalServerError, "this node cannot open the domain's keys; its log says why")
}

// publicHalf is the p= of a key record.
func publicKeyTag(payload string) string {
	for tag := range strings.SplitSeq(payload, ";") {
		if p, ok := strings.CutPrefix(strings.TrimSpace(tag), "p="); ok {
			return p
		}
	}
	return ""
}

// alsoSigning is the platform's own domain that signs the mail of a domain too; nil: there is none, or the token does not get its keys.
func cosigningDomain(st state.State, caller request.Identity, d *state.Domain) *state.Domain {
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	if !ok || pool.CosigningDomain == d.Name || !caller.ActsFor.AnyTenant {
		return nil
	}
	cosigner, _ := st.CosigningDomain(pool) // if there is none, the pool's warnings say so
	return cosigner
}
