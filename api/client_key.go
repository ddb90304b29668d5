package api

import (
	"context"
	"iter"
	"net/http"
	"net/url"
)

// GetSigningKeys returns the private keys that currently sign mail with the given From domain. The
// result has no selectors if no key can sign yet.
func (c *Client) GetSigningKeys(ctx context.Context, from string) (SigningDocument, error) {
	s, err := doGet[VaultSigningReply](ctx, c, v1Path("dkim", from))
	return s.Data, err
}

// GetTenantSigningKeys is like [Client.GetSigningKeys], but names the tenant that sends the mail.
func (c *Client) GetTenantSigningKeys(ctx context.Context, tenant, from string) (SigningDocument, error) {
	s, err := doGet[VaultSigningReply](ctx, c, v1Path("tenants", tenant, "dkim", from))
	return s.Data, err
}

// SignDigest asks a node to sign a message digest, for a mail server that has no private keys.
func (c *Client) SignDigest(ctx context.Context, m SignRequest) (SignResponse, error) {
	req := newRequest(http.MethodPost, v1Path("signatures"))
	req.idempotent = true
	return doJSON[SignResponse](ctx, c, req, req.setBodyAndOptions(m, nil))
}

// ListSignatureCounts returns the number of signatures per domain that the nodes have made for a token.
func (c *Client) ListSignatureCounts(ctx context.Context, token string) (SignatureCountList, error) {
	return doGet[SignatureCountList](ctx, c, v1Path("tokens", token, "signatures"))
}

// GetSigningKey returns one private key of a domain, provided that signers may still use it.
func (c *Client) GetSigningKey(ctx context.Context, domain, selector string) (KeyDocument, error) {
	s, err := doGet[VaultKeyReply](ctx, c, v1Path("dkim", domain, selector))
	return s.Data, err
}

// GetKey returns the details of one key, including its usage and anything that blocks its next step.
func (c *Client) GetKey(ctx context.Context, domain, selector string) (KeyDetail, error) {
	return doGet[KeyDetail](ctx, c, v1Path("domains", domain, "keys", selector))
}

// ImportKey adds an existing DKIM key to a domain.
func (c *Client) ImportKey(ctx context.Context, domain string, k ImportKeyRequest, options ...RequestOption) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPost, v1Path("domains", domain, "keys"), k, options)
}

// RotateKey switches a domain to its next key.
func (c *Client) RotateKey(ctx context.Context, domain string, r RotateRequest, options ...RequestOption) (RotateResponse, error) {
	return doWrite[RotateResponse](ctx, c, http.MethodPost, v1Path("domains", domain, "rotate"), r, options)
}

// RollBackKey switches a domain back to its previous key.
func (c *Client) RollBackKey(ctx context.Context, domain string, r RollBackKeyRequest, options ...RequestOption) (RotateResponse, error) {
	return doWrite[RotateResponse](ctx, c, http.MethodPost, v1Path("domains", domain, "rotate"), RotateRequest{Rollback: true, ExpectedSelector: r.ExpectedSelector, Reason: r.Reason}, options)
}

// RevokeKey immediately replaces a key's DNS record with one that has an empty p= tag (RFC 6376,
// section 3.6.1).
func (c *Client) RevokeKey(ctx context.Context, domain, selector string, r RevokeKeyRequest, options ...RequestOption) (Domain, error) {
	return doWrite[Domain](ctx, c, http.MethodPost, v1Path("domains", domain, "keys", selector, "revoke"), r, options)
}

// StartRotation starts a bulk rotation.
func (c *Client) StartRotation(ctx context.Context, r StartRotationRequest, options ...RequestOption) (BulkRotation, error) {
	return doWrite[BulkRotation](ctx, c, http.MethodPost, v1Path("rotations"), r, options)
}

// GetRotation returns the status of a bulk rotation.
func (c *Client) GetRotation(ctx context.Context, id string) (BulkRotation, error) {
	return doGet[BulkRotation](ctx, c, v1Path("rotations", id))
}

// ListRotations iterates over the bulk rotations, newest first.
func (c *Client) ListRotations(ctx context.Context) iter.Seq2[BulkRotation, error] {
	return listAll[BulkRotation](ctx, c, v1Path("rotations"), nil)
}

// ListRotationDomains iterates over the outcome for each domain of a bulk rotation. If outcome is not
// empty, it includes only domains with that outcome.
func (c *Client) ListRotationDomains(ctx context.Context, id string, outcome Outcome) iter.Seq2[RotationOutcome, error] {
	return listAll[RotationOutcome](ctx, c, v1Path("rotations", id, "domains"), url.Values{"outcome": {string(outcome)}})
}

// PauseRotation keeps a bulk rotation from starting further domains.
func (c *Client) PauseRotation(ctx context.Context, id string, options ...RequestOption) (BulkRotation, error) {
	return c.setRotationState(ctx, id, RotationPaused, options)
}

// ResumeRotation resumes a paused bulk rotation.
func (c *Client) ResumeRotation(ctx context.Context, id string, options ...RequestOption) (BulkRotation, error) {
	return c.setRotationState(ctx, id, RotationRunning, options)
}

// AbortRotation ends a bulk rotation early. Domains that have already switched keep their new keys.
func (c *Client) AbortRotation(ctx context.Context, id string, options ...RequestOption) (BulkRotation, error) {
	return c.setRotationState(ctx, id, RotationAborted, options)
}

// RollBackRotation switches the domains of a bulk rotation back to their previous keys.
func (c *Client) RollBackRotation(ctx context.Context, id string, options ...RequestOption) (BulkRotation, error) {
	return c.setRotationState(ctx, id, RotationRolledBack, options)
}

func (c *Client) setRotationState(ctx context.Context, id string, state RotationState, options []RequestOption) (BulkRotation, error) {
	return doWrite[BulkRotation](ctx, c, http.MethodPatch, v1Path("rotations", id), RotationChange{State: state}, options)
}
