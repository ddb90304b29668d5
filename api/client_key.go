package api

import (
	"context"
	"iter"
	"net/http"
	"net/url"
)

// SigningKeys reads the private keys with which mail From: a domain is signed now. If there
// are none, the mail is not signed.
func (c *Client) SigningKeys(ctx context.Context, from string) (SigningDocument, error) {
	s, err := doGet[VaultSigningReply](ctx, c, v1Path("dkim", from))
	return s.Data, err
}

// SigningKeysOf is SigningKeys for mail that a tenant sends.
func (c *Client) TenantSigningKeys(ctx context.Context, tenant, from string) (SigningDocument, error) {
	s, err := doGet[VaultSigningReply](ctx, c, v1Path("tenants", tenant, "dkim", from))
	return s.Data, err
}

// SignMail has a node sign the digest of a message, for a mail server without private keys.
func (c *Client) SignDigest(ctx context.Context, m SignRequest) (SignResponse, error) {
	req := newRequest(http.MethodPost, v1Path("signatures"))
	req.idempotent = true
	return doJSON[SignResponse](ctx, c, req, req.setBodyAndOptions(m, nil))
}

// SignedMail lists what nodes signed for a token whose mail servers have no keys.
func (c *Client) SignatureCounts(ctx context.Context, token string) (SignatureCountList, error) {
	return doGet[SignatureCountList](ctx, c, v1Path("tokens", token, "signatures"))
}

// SigningKey reads one key of a domain, as long as signers may use it.
func (c *Client) SigningKey(ctx context.Context, domain, selector string) (KeyDocument, error) {
	s, err := doGet[VaultKeyReply](ctx, c, v1Path("dkim", domain, selector))
	return s.Data, err
}

// Key shows one key: who uses it, and what it waits for.
func (c *Client) Key(ctx context.Context, domain, selector string) (KeyDetail, error) {
	return doGet[KeyDetail](ctx, c, v1Path("domains", domain, "keys", selector))
}

// BringKey adds a key that exists already.
func (c *Client) ImportKey(ctx context.Context, domain string, k ImportedKey, options ...Option) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPost, v1Path("domains", domain, "keys"), k, options)
}

// RotateKey moves a domain to its next key.
func (c *Client) RotateKey(ctx context.Context, domain string, r RotateRequest, options ...Option) (RotateResponse, error) {
	return doWrite[RotateResponse](ctx, c, http.MethodPost, v1Path("domains", domain, "rotate"), r, options)
}

// RollBackKey moves a domain back to the key before.
func (c *Client) RollBackKey(ctx context.Context, domain string, r RollbackRequest, options ...Option) (RotateResponse, error) {
	return doWrite[RotateResponse](ctx, c, http.MethodPost, v1Path("domains", domain, "rotate"), RotateRequest{Rollback: true, From: r.From, Reason: r.Reason}, options)
}

// RevokeKey answers a key with an empty p= at once (RFC 6376 section 3.6.1).
func (c *Client) RevokeKey(ctx context.Context, domain, selector string, r RevokeRequest, options ...Option) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPost, v1Path("domains", domain, "keys", selector, "revoke"), r, options)
}

// StartRotation rotates the keys of many domains.
func (c *Client) StartRotation(ctx context.Context, r NewBulkRotation, options ...Option) (BulkRotation, error) {
	return doWrite[BulkRotation](ctx, c, http.MethodPost, v1Path("rotations"), r, options)
}

// Rotation reads how a rotation of many domains stands.
func (c *Client) Rotation(ctx context.Context, id string) (BulkRotation, error) {
	return doGet[BulkRotation](ctx, c, v1Path("rotations", id))
}

// Rotations lists them, the latest first.
func (c *Client) Rotations(ctx context.Context) iter.Seq2[BulkRotation, error] {
	return listAll[BulkRotation](ctx, c, v1Path("rotations"), nil)
}

// RotationDomains lists what became of each domain of a rotation. An outcome selects those with it.
func (c *Client) RotationDomains(ctx context.Context, id, outcome string) iter.Seq2[RotationOutcome, error] {
	return listAll[RotationOutcome](ctx, c, v1Path("rotations", id, "domains"), url.Values{"outcome": {outcome}})
}

// PauseRotation stops a rotation where it is.
func (c *Client) PauseRotation(ctx context.Context, id string, options ...Option) (BulkRotation, error) {
	return c.setRotationState(ctx, id, "paused", options)
}

// ResumeRotation lets a paused rotation go on.
func (c *Client) ResumeRotation(ctx context.Context, id string, options ...Option) (BulkRotation, error) {
	return c.setRotationState(ctx, id, "running", options)
}

// AbortRotation ends a rotation. Domains that have switched stay so.
func (c *Client) AbortRotation(ctx context.Context, id string, options ...Option) (BulkRotation, error) {
	return c.setRotationState(ctx, id, "aborted", options)
}

// RollBackRotation moves the domains of a rotation back to their keys before.
func (c *Client) RollBackRotation(ctx context.Context, id string, options ...Option) (BulkRotation, error) {
	return c.setRotationState(ctx, id, "rolled_back", options)
}

func (c *Client) setRotationState(ctx context.Context, id, state string, options []Option) (BulkRotation, error) {
	return doWrite[BulkRotation](ctx, c, http.MethodPatch, v1Path("rotations", id), RotationChange{State: state}, options)
}
