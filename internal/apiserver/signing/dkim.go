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
	given    []givenKey // those in the reply
	withheld bool       // one that belongs there is not
}

// documents give mail servers the keys that sign now.
type documents struct {
	replica  Replica
	give     func(auditlog.KeyRead) error
	openKey  func(*state.Domain, keys.Key) (*keys.Pair, error)
	uses     KeyUsage
	behind   func() string
	open     *openKeys
	rewrites *rewrites
	now      func() time.Time
	logger   *slog.Logger
}

func (h *documents) Register(to *request.Routes) {
	document := to.Schema(api.VaultSigningReply{})
	responses := map[string]*huma.Response{
		"200": {Description: "Keys. Without selectors: none signs yet, so delay the message", Content: request.JSONContent(document)},
		"403": {Description: "No token, or not for this", Content: request.JSONContent(to.Schema(api.VaultErrors{}))},
		"404": {Description: "If the error begins with no_signer: nobody may sign for this name, so refuse the message", Content: request.JSONContent(to.Schema(api.VaultErrors{}))},
		"503": {Description: "This node cannot say it now: ask another one, or delay the message", Content: request.JSONContent(to.Schema(api.VaultErrors{}))},
	}
	to.RegisterRaw(huma.Operation{
		OperationID: "signing-keys", Method: http.MethodGet, Path: "/v1/dkim/{domain}", Tags: []string{"Signing"},
		Summary: "The keys that a message From: a domain is signed with now (HashiCorp Vault KV version 1)",
		Description: "From this node's own state; any node answers, also without a quorum. The customer's DNS decides which domain signs. " +
			"The token has to say whose mail this is: see tenant and checks_from of POST /v1/tokens. Otherwise name the tenant in the path. " +
			"Refuse a message only if the reply is 404 and its error begins with " + api.CodeNoSigner + ": nobody may sign for this name. Delay it after every other reply " +
			"without keys, and if there is no reply: the customer's DNS may not have the records yet, or a setting is wrong. The token may also come in X-Vault-Token.",
		Responses: responses,
	}, request.AccessSigner|request.AccessOwnTenant, func(w http.ResponseWriter, r *http.Request) { h.document(w, r, r.PathValue("domain"), "") })
	to.RegisterRaw(huma.Operation{
		OperationID: "signing-keys-of-tenant", Method: http.MethodGet, Path: "/v1/tenants/{tenant}/dkim/{domain}", Tags: []string{"Signing"},
		Summary:   "The same for a message that a tenant sends",
		Responses: responses,
	}, request.AccessSigner|request.AccessOwnTenant, func(w http.ResponseWriter, r *http.Request) { h.document(w, r, r.PathValue("domain"), "") })
	h.registerVault(to)
}

// senderOf says whose domains may sign for a request, or refuses it.
func (h *documents) senderOf(w http.ResponseWriter, r *http.Request) (s state.Sender, ok bool) {
	named := r.PathValue("tenant")
	if s, ok = request.FromContext(r.Context()).Caller.SenderFor(named); !ok && named != "" {
		api.WriteVaultErrors(w, http.StatusNotFound) // other tenants do not exist for it
	} else if !ok {
		api.WriteVaultErrors(w, http.StatusForbidden, senderless)
	}
	return s, ok
}

// senderless is the reply to a request that does not say who is sending.
const senderless = api.CodeNoSender + ": this request does not say who is sending, and a stranger's mail must not get a customer's signature: " +
	"use /v1/tenants/TENANT/dkim/DOMAIN, or a signer's token that is limited to one tenant. If your mail servers let each tenant use only its own From: domains, make the token with authd token create --checks-from"

// reasonAwaited is the reason in a document without keys.
const reasonAwaited = "the customer's DNS does not have the domain's records"

// noSigner tells a mail server that it can refuse a message: nobody may sign it. A node that may not know the newest
// domains does not say so.
func (h *documents) noSigner(w http.ResponseWriter, who request.Identity, why state.UnsignedReason) {
	if reason := h.behind(); reason != "" {
		w.Header().Set("Retry-After", "5")
		api.WriteVaultErrors(w, http.StatusServiceUnavailable, "this node may not know the newest domains; ask another node"+who.RedactDetail(". "+reason))
		return
	}
	if _, any := h.replica.State().PlatformConfig().FirstZone(); !any {
		w.Header().Set("Retry-After", "5")
		api.WriteVaultErrors(w, http.StatusServiceUnavailable, "this cluster has no data yet: perhaps somebody restores a backup")
		return
	}
	if why == state.UnsignedSuspended {
		api.WriteVaultErrors(w, http.StatusNotFound, api.SuspendedDetailPrefix+": the tenant that has this name may not send now")
		return
	}
	api.WriteVaultErrors(w, http.StatusNotFound, api.CodeNoSigner+": no domain here signs for this name")
}

// mailHosts adds the hosts for bounces and links that work now. SPF is for the bounce host, so it aligns if
// that is the customer's (RFC 7489 section 3.1.2).
func mailHosts(out *api.SigningDocument, d *state.Domain) {
	if out.BounceHost, out.SPFAligns = d.EffectiveHost(state.PurposeBounce); out.SPFAligns && d.SendingTenant != "" {
		out.BounceHost = d.Name.Host() // its DMARC policy is strict
	}
	out.TrackingHost, _ = d.EffectiveHost(state.PurposeTracking)
}

// sign fills the document of a domain that signs: its keys, and the hosts to use. since is when the latest of the keys
// began to sign.
func (h *documents) sign(req *keyRequest, out *api.SigningDocument, d *state.Domain) error {
	out.Domain = d.Name.Host()
	ring := d.Ring()
	if err := h.fill(req, out, d, ring); err != nil {
		return err
	}
	if len(out.Selectors) == 0 && out.Reason == "" {
		out.Reason = "no key can sign yet: authd waits until all nodes answer one whose record the customer has"
	}
	h.alsoSign(req, out, d)
	mailHosts(out, d)
	out.Imported = signsWithImported(ring)
	out.Replaced = replacedOf(d)
	out.CacheSeconds = int64(req.State.Policy(d).SignerCacheTTL.Seconds())
	out.Unverifiable = !d.IsVerifiableAt(ring, request.ClusterTime(req.State, h.now()))
	out.DKIMAligns = !out.Unverifiable && canSign(req.State, req.Caller, d)
	return nil
}

// alsoSign adds the key of the platform's own domain, if the pool has one: complaints about mail go to the owner of a domain that signs it.
func (h *documents) alsoSign(req *keyRequest, out *api.SigningDocument, d *state.Domain) {
	platform := alsoSigning(req.State, req.Caller, d)
	if platform == nil || len(out.Selectors) == 0 {
		return
	}
	for _, k := range platform.Ring().SigningKeys() {
		if one, err := h.signingKey(req, platform, k); err == nil { // signingKey logged it: the customer's signature counts more
			out.Selectors = append(out.Selectors, one.SigningKey)
		}
	}
}

// fill adds the keys that sign. It returns an error if there are some and none can be opened.
//
// If the token may not use one of them, fill adds none and sets the reason. Otherwise a domain with
// an imported RSA key would sign only with Ed25519, which most receivers ignore.
func (h *documents) fill(req *keyRequest, out *api.SigningDocument, d *state.Domain, ring keys.Ring) error {
	signing := ring.SigningKeys()
	for i := range signing {
		if _, err := h.openedKey(req.Request, d, &signing[i]); errors.Is(err, errKeyDenied) {
			req.withheld = true
			out.Reason = err.Error()
			return nil
		}
	}
	var failed error
	for _, k := range signing {
		one, err := h.signingKey(req, d, k)
		if err != nil {
			failed = err
			continue
		}
		if out.Key == "" {
			out.Selector, out.Key = one.Selector, one.PEM
		}
		out.Selectors = append(out.Selectors, one.SigningKey)
	}
	if len(out.Selectors) > 0 {
		return nil // a signer of one algorithm is better than none
	}
	return failed
}

// released is a key as it leaves this node.
type released struct {
	api.SigningKey
	PEM api.SecretString `json:"-"`
}

// errKeyDenied is wrapped by the error that openedKey returns if the caller may not use the key.
var errKeyDenied = errors.New("this token may not use the key")

// keyDenied returns the reason and the remedy for a token that may not use k.
func keyDenied(d *state.Domain, k *keys.Key) error {
	if !k.Imported {
		return fmt.Errorf("%w %s of %s", errKeyDenied, d.Selector(*k), d.Name.Host())
	}
	return fmt.Errorf("%w %s of %s: the key was imported, so other domains may share it, and the token is limited to a tenant or to pools. "+
		"Replace the key (authd rotate %[3]s), or use a signer token without such a limit", errKeyDenied, d.Selector(*k), d.Name.Host())
}

// canSign reports whether who may use every key with which d signs now. It only shapes lists:
// openedKey enforces the policy.
func canSign(m state.State, who request.Identity, d *state.Domain) bool {
	return !slices.ContainsFunc(d.Ring().SigningKeys(), func(k keys.Key) bool { return !who.CanUseKey(m, d, &k) })
}

// signsWithImported reports whether a key that signs now was imported.
func signsWithImported(ring keys.Ring) bool {
	return slices.ContainsFunc(ring.SigningKeys(), func(k keys.Key) bool { return k.Imported })
}

// signingKey opens one key for the maker of a request, and has it written down.
func (h *documents) signingKey(req *keyRequest, d *state.Domain, k keys.Key) (one released, err error) {
	defer func() { req.withheld = req.withheld || err != nil }()
	one, err = h.openedKey(req.Request, d, &k)
	if errors.Is(err, errKeyDenied) {
		return released{}, err
	}
	if err != nil {
		h.logger.Error("opening a signing key", "domain", d.Name.String(), "selector", k.Selector, "error", err)
		return released{}, err
	}
	if req.Caller.SignsRemotely() { // it stays here
		one.Key, one.PEM = "", ""
		return one, nil
	}
	given := givenKey{domain: d.ID, id: d.ID.String(), name: d.Name.String(), selector: d.Selector(k), key: k.ID}
	if err = h.release(req.Request, given); err != nil {
		return released{}, err
	}
	req.given = append(req.given, given)
	return one, nil
}

// release writes down who gets a key. Every private key that leaves a node does so after this.
func (h *documents) release(req *request.Request, k givenKey) error {
	err := h.give(auditlog.KeyRead{
		Token: req.Caller.ID, Source: req.Caller.Source, DomainID: k.id, Domain: k.name, Selector: k.selector, Key: k.key,
	})
	if err != nil {
		h.logger.Error("a signing key was not given", "domain", k.name, "selector", k.selector, "error", err)
		return err
	}
	h.uses.RecordDelivery(k.domain, k.key, req.Caller.Signer)
	return nil
}

// openedKey decrypts k, a key of d, if the caller of req may use it. It is the only place that
// opens a key, whether for export or for a signature on this node.
func (h *documents) openedKey(req *request.Request, d *state.Domain, k *keys.Key) (released, error) {
	if !req.Caller.CanUseKey(req.State, d, k) {
		return released{}, keyDenied(d, k)
	}
	if one, ok := h.open.get(d.ID, k); ok {
		return one, nil
	}
	pair, err := h.openKey(d, *k)
	if err != nil {
		return released{}, err
	}
	pem := api.SecretString(pair.PKCS8())
	one := api.SigningKey{Selector: d.Selector(*k), Domain: d.Name.Host(), Key: pem, Algorithm: "rsa", PublicKey: publicHalf(k.Payload)}
	if k.Algorithm == keys.Ed25519 {
		one.Key, one.Algorithm, one.Bits = api.SecretString(pair.SeedBase64()), "ed25519", 256
	} else if public, ok := pair.Signer().Public().(*rsa.PublicKey); ok {
		one.Bits = public.N.BitLen()
	}
	out := released{one, pem}
	h.open.put(d.ID, k, out)
	return out, nil
}

// unreadable is the reply where there are keys and none could be given.
func (h *documents) unreadable(w http.ResponseWriter, err error) {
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
func publicHalf(payload string) string {
	for tag := range strings.SplitSeq(payload, ";") {
		if p, ok := strings.CutPrefix(strings.TrimSpace(tag), "p="); ok {
			return p
		}
	}
	return ""
}

// alsoSigning is the platform's own domain that signs the mail of a domain too; nil: there is none, or the token does not get its keys.
func alsoSigning(m state.State, who request.Identity, d *state.Domain) *state.Domain {
	pool, ok := m.PlatformConfig().Pool(d.Pool)
	if !ok || pool.CosigningDomain == d.Name || !who.ActsFor.AnyTenant {
		return nil
	}
	platform, _ := m.CosigningDomain(pool) // if there is none, the pool's warnings say so
	return platform
}
