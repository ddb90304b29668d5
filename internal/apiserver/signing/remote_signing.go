package signing

import (
	"context"
	"crypto/sha256"
	"errors"
	"net/http"
	"sync"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/zone/dnsdata"
)

// A mail server with a remote-signing token gets no private keys. It sends the digest of each
// message, and the node signs it if an ordinary token with the same limits could fetch the key. An
// attacker who compromises such a mail server can sign only until the token is revoked.

// A signatureHandler signs message digests for mail servers that hold no private keys.
type signatureHandler struct {
	*keyHandler

	mu                          sync.Mutex        // guards the fields below
	currentUnixMinute           int64             // the current minute since the Unix epoch
	signaturesThisMinuteByToken map[string]uint32 // signatures requested in that minute, by token ID
}

func (h *signatureHandler) Register(routes *request.Routes) {
	routes.Register(request.Op("sign-digest", "POST /v1/signatures",
		"Sign a message digest, for mail servers that hold no private keys",
		"Requires a token with `key_location` set to `nodes`. `GET /v1/dkim/{domain}` returns the active keys.",
		"Any node that was up to date within the last ten seconds can sign. Returns 409 if the key is no longer",
		"active: fetch the keys again.",
	), h.sign)
}

// allowSignature counts a signature request and reports whether t is within its limit for the
// current minute.
func (h *signatureHandler) allowSignature(t *accounts.AccessToken) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now := h.Now().Unix() / 60; now != h.currentUnixMinute {
		h.currentUnixMinute = now
		h.signaturesThisMinuteByToken = map[string]uint32{}
	}
	h.signaturesThisMinuteByToken[t.ID]++
	return t.MaxSignaturesPerMinute == 0 || h.signaturesThisMinuteByToken[t.ID] <= t.MaxSignaturesPerMinute
}

func (h *signatureHandler) sign(
	ctx context.Context, in *struct{ Body api.SignRequest },
) (*struct{ Body api.SignResponse }, error) {
	req := request.FromContext(ctx)
	if !req.Caller.SignsRemotely() {
		return nil, request.Forbidden("",
			"remote signing requires a token with key_location=nodes; with this token, fetch the private "+
				"keys (GET /v1/dkim/{domain}) and sign on the mail server")
	}
	pair, err := h.authorize(req, &in.Body)
	if err != nil {
		return nil, err
	}
	if !h.allowSignature(req.Caller.Token) {
		return nil, request.TooManyRequests(time.Minute,
			"this token has reached its limit of signatures per minute on this node (%d); try again in the "+
				"next minute", req.Caller.Token.MaxSignaturesPerMinute)
	}
	signature, err := h.Sign(ctx, req.Caller.Token.ID, pair, in.Body.Digest)
	if errors.Is(err, keys.ErrBusy) {
		return nil, request.Errorf(http.StatusServiceUnavailable, api.CodeTooManyRequests, "",
			"%s; retry on another node", err).WithHeader("Retry-After", "1")
	}
	if err != nil {
		return nil, err
	}
	if _, err := h.authorize(req, &in.Body); err != nil {
		// The token may have been revoked while the signature was queued.
		return nil, err
	}
	return request.Reply(api.SignResponse{Signature: signature}), nil
}

// authorize returns the requested key after checking that this node is up to date and that the
// caller's token is still valid and may use the key.
func (h *signatureHandler) authorize(req *request.Request, in *api.SignRequest) (*keys.Pair, error) {
	req.Condition = h.LocalNode.DataCondition()
	if req.Condition.Stale { // a node without a leader goes on, so that an election defers no mail
		return nil, request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "", "this node is not in "+
			"sync with the leader, so it may not know about revoked tokens; retry on another node")
	}
	if err := req.Reauthenticate(h.LocalNode.State(), h.Now()); err != nil {
		return nil, err
	}
	return h.findKey(req, in)
}

// findKey returns the signing key that in names. It applies the same rules as GET
// /v1/dkim/{domain}.
func (h *signatureHandler) findKey(req *request.Request, in *api.SignRequest) (*keys.Pair, error) {
	if len(in.Digest) != sha256.Size {
		return nil, request.InvalidField("digest",
			"the digest has %d bytes, but must be a base64-encoded SHA-256 digest of 32 bytes", len(in.Digest))
	}
	sender, ok := req.Caller.SenderFor(in.Tenant)
	if !ok {
		return nil, request.Forbidden("", "%s", noSenderDetail)
	}
	n, err := dnsdata.ParseMailDomain(in.FromDomain)
	if err != nil {
		return nil, request.InvalidField("from", "%s", err)
	}
	d := req.State.Sending().ChooseDomain(n, sender).Signer
	candidates := []*state.Domain{d}
	if d != nil {
		candidates = append(candidates, cosigningDomain(req.State, req.Caller, d))
	}
	for _, d := range candidates {
		if d == nil {
			continue
		}
		k, ok := usableKey(req.State, d, in.Fingerprint, h.Now().Unix())
		if !ok || d.Name.Host() != in.SigningDomain {
			continue
		}
		decrypted, err := h.authorizeAndDecrypt(&keyRequest{Request: req}, d, k)
		if errors.Is(err, errKeyDenied) {
			return nil, request.Forbidden("", "%s", err)
		}
		return decrypted.pair, err
	}
	return nil, request.Conflict("fingerprint",
		"key %s of %s is not active for mail from %s; fetch the current keys again",
		request.TruncateInput(in.Fingerprint), request.TruncateInput(in.SigningDomain), n.Host())
}

// usableKey returns the key of d with the given fingerprint if it may sign at the Unix time now. A
// key that is not stolen may do so briefly after its retirement, for messages that are under way.
func usableKey(st state.State, d *state.Domain, fingerprint string, now int64) (keys.Slot, bool) {
	grace := min(st.KeyTiming().Grace, st.KeyTiming().Lease)
	for s := range d.Slots() {
		if s.Key.Fingerprint() == fingerprint && !s.Key.IsLost() {
			justRetired := s.Stage == keys.Retired && !s.Stolen && st.KeyTimeAt(now) < s.Since+grace
			return s, s.Stage == keys.Active || justRetired
		}
	}
	return keys.Slot{}, false
}
