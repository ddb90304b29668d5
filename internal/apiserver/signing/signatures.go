package signing

import (
	"context"
	"crypto/sha256"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// Mail servers with a token of their own kind get no private keys. They send the digest of what they sign, and this node signs it, if it
// would give the key to another token. So a thief who takes such a mail server can sign until the token is revoked, and no longer.

// maxBehind is for how long a node signs that does not know the newest changes, such as revoked tokens.
const maxBehind = 10 * time.Second

// signatures sign mail for mail servers without keys.
type signatures struct {
	*documents
	made    func(ctx context.Context, who string, private, digest []byte) ([]byte, error)
	current func(context.Context) time.Time // when this node last knew all changes

	mu     sync.Mutex        // guards what follows
	minute int64             // the minute that is counted, since 1970
	sent   map[string]uint32 // how many signatures were asked for in it, by token
}

func (h *signatures) Register(to *request.Routes) {
	request.Register(to, huma.Operation{
		OperationID: "sign-mail", Method: http.MethodPost, Path: "/v1/signatures", Tags: []string{"Signing"},
		Summary: "Sign the digest of a message, for mail servers without private keys",
		Description: "For a token with keys=nodes. GET /v1/dkim/{domain} says which selectors sign. Any node that was up to date within the last ten seconds can sign. " +
			"409 means that the key does not sign any more: read the selectors again.",
	}, request.AccessSigner, h.sign)
	request.Register(to, huma.Operation{
		OperationID: "list-signed-mail", Method: http.MethodGet, Path: "/v1/tokens/{id}/signatures", Tags: []string{"Signing"},
		Summary: "List what nodes signed for a token whose mail servers have no keys",
	}, request.AccessRead, h.listSigned)
}

func (h *signatures) listSigned(ctx context.Context, in *struct {
	ID string `path:"id" maxLength:"64"`
}) (*struct{ Body api.SignatureCountList }, error) {
	m, made := request.FromContext(ctx).State, int64(0)
	if t, ok := m.Accounts().Token(in.ID); ok {
		made = t.CreatedAt
	}
	list, silent := h.uses.SignatureCounts(ctx, in.ID, made)
	out := api.SignatureCountList{Items: make([]api.SignatureCount, 0, len(list)), UnreachableNodes: append([]string{}, silent...)}
	for _, s := range list {
		one := api.SignatureCount{ID: s.Domain.String(), Signatures: s.Signatures, LastAt: request.UnixTime(s.LastSignedAt)}
		if d, ok := m.Domain(s.Domain); ok {
			one.Domain = d.Name.Host()
		}
		out.Items = append(out.Items, one)
	}
	return &struct{ Body api.SignatureCountList }{out}, nil
}

// mayHave counts a signature, and says whether a token may have one more in this minute.
func (h *signatures) mayHave(t *accounts.AccessToken) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now := h.now().Unix() / 60; now != h.minute {
		h.minute, h.sent = now, map[string]uint32{}
	}
	h.sent[t.ID]++
	return t.MaxSignaturesPerMinute == 0 || h.sent[t.ID] <= t.MaxSignaturesPerMinute
}

func (h *signatures) sign(ctx context.Context, in *struct{ Body api.SignRequest }) (*struct{ Body api.SignResponse }, error) {
	req := request.FromContext(ctx)
	if !req.Caller.SignsRemotely() {
		return nil, request.Forbidden("", "this token gets private keys (GET /v1/dkim/{domain}), so its mail servers sign themselves. Nodes sign only for a token with keys=nodes")
	}
	key, private, err := h.allowed(ctx, req, &in.Body)
	if err != nil {
		return nil, err
	}
	if !h.mayHave(req.Caller.Token) {
		return nil, request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "this node makes %d signatures a minute for your token: try again in the next minute", req.Caller.Token.MaxSignaturesPerMinute).WithHeader("Retry-After", "60")
	}
	signature, err := h.made(ctx, req.Caller.Token.ID, []byte(private), in.Body.Digest)
	if errors.Is(err, keys.ErrBusy) {
		return nil, request.Errorf(http.StatusServiceUnavailable, api.CodeTooManyRequests, "", "%s: ask another one", err).WithHeader("Retry-After", "1")
	}
	if err != nil {
		return nil, err
	}
	if _, _, err := h.allowed(ctx, req, &in.Body); err != nil { // it was revoked while the signature waited for its turn
		return nil, err
	}
	h.uses.RecordSignature(key.domain, key.key, req.Caller.Signer)
	return &struct{ Body api.SignResponse }{api.SignResponse{Signature: signature}}, nil
}

// allowed finds the key, if the token may use it now.
func (h *signatures) allowed(ctx context.Context, req *request.Request, in *api.SignRequest) (key givenKey, private api.SecretString, err error) {
	if known := h.current(ctx); time.Since(known) > maxBehind {
		since := "since it started"
		if !known.IsZero() {
			since = "for " + time.Since(known).Round(time.Second).String()
		}
		return key, "", request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "", "this node has not been up to date %s, so it may not know which tokens were revoked: ask another node", since)
	}
	if err := req.Reauthenticate(h.replica.State(), h.now()); err != nil {
		return key, "", err
	}
	return h.keyFor(req, in)
}

// keyFor finds the key that signs, as GET /v1/dkim/{domain} does.
func (h *signatures) keyFor(req *request.Request, in *api.SignRequest) (given givenKey, private api.SecretString, err error) {
	if len(in.Digest) != sha256.Size {
		return given, "", request.Invalid("digest", "%d bytes: want a SHA-256 digest, in base64", len(in.Digest))
	}
	sender, ok := req.Caller.SenderFor(in.Tenant)
	if !ok {
		return given, "", request.Forbidden("", "%s", senderless)
	}
	n, err := zone.ParseMailDomain(in.From)
	if err != nil {
		return given, "", request.Invalid("from", "%s", err)
	}
	d, _ := req.State.SigningDomainFor(n, sender)
	if own, rewrites := senderName(req, req.State, sender); d == nil && rewrites && own.Domain != nil && own.Name == n {
		d = own.Domain // the message has that name in From: already
	}
	signers := []*state.Domain{d}
	if d != nil {
		signers = append(signers, alsoSigning(req.State, req.Caller, d))
	}
	for _, d := range signers {
		if d == nil {
			continue
		}
		k, ok := readable(d, d.Ring(), in.Selector, h.now().Unix())
		if !ok || d.Name.Host() != in.Domain {
			continue
		}
		one, err := h.openedKey(req, d, &k)
		if errors.Is(err, errKeyDenied) {
			return given, "", request.Forbidden("", "%s", err)
		}
		return givenKey{domain: d.ID, key: k.ID}, one.PEM, err
	}
	return given, "", request.Errorf(http.StatusConflict, api.CodeConflict, "selector", "the key %s of %s does not sign mail From: %s now: read its selectors again", request.Truncate(in.Selector), request.Truncate(in.Domain), n.Host())
}
