package api

import (
	"context"
	"net/http"
)

// A SigningDocument holds the keys that must currently sign a message with a given From domain. A
// signer adds one signature for each element of Selectors, using that element's domain. Selector,
// PrivateKey and Domain repeat the first element, for clients that support only one key.
//
// If Selectors is empty, no key can sign yet, and the signer should delay the message. If no key
// ever will, the server returns a [Problem] with [CodeNoSigningDomain] instead, and the signer
// should reject the message.
type SigningDocument struct {
	Selectors  []SigningKey `json:"selectors" nullable:"false"`
	Selector   string       `json:"selector,omitempty"`
	PrivateKey SecretString `json:"key,omitempty" doc:"Private key in PKCS #8 PEM format."`
	Domain     string       `json:"domain" doc:"Signing domain (d=) of the signature."`
	Lease      Lease        `json:"lease,omitzero"`

	Unverifiable    bool   `json:"unverifiable,omitempty" doc:"Whether receivers currently cannot verify the domain's signatures, because the customer's DNS lacks the record. Sign anyway: a failing signature is no worse than none."`
	BounceHost      string `json:"bounce_host,omitempty" example:"bounce.send.customer.example" doc:"Host to use in the bounce address (MAIL FROM): the customer's if its record was found, and otherwise the platform's. Omitted for a delegated domain whose delegation was not found; use your own host in that case."`
	TrackingHost    string `json:"tracking_host,omitempty" example:"click.send.customer.example" doc:"Tracking host to use in links. Omitted under the same condition as bounce_host."`
	SPFAligns       bool   `json:"spf_aligns" doc:"Whether SPF passes for the From domain when bounce_host is used."`
	NoKeyReason     string `json:"no_key_reason,omitempty" doc:"Reason why no key is available yet. Defer the message."`
	UsesImportedKey bool   `json:"uses_imported_key,omitempty" doc:"Whether the domain signs with an imported key, which other domains may share. Tokens limited to a tenant or to pools receive no keys until the domain's first rotation."`
}

// GetSigningKeys returns the private keys that currently sign mail with the given From domain. If
// tenant is empty, the token must identify the sender. The result has no selectors if no key can
// sign yet.
func (c *Client) GetSigningKeys(ctx context.Context, tenant, from string) (SigningDocument, error) {
	req := newRequest(http.MethodGet, v1Path("dkim", from))
	if tenant != "" {
		req.query.Set("tenant", tenant)
	}
	reply, err := doJSON[VaultSigningReply](ctx, c, req, nil)
	return reply.Data, err
}

// A Lease limits how long a signer may rely on a response: for MaxAgeSeconds minus AgeSeconds. A
// node that is cut off from its cluster reports a growing age, so it extends no lease.
type Lease struct {
	AgeSeconds    int64  `json:"age_seconds" doc:"Time since the data was last known to be current."`
	MaxAgeSeconds int64  `json:"max_age_seconds" example:"604800" doc:"Age at which you must stop signing."`
	LogIndex      uint64 `json:"log_index" doc:"Position of the data in the cluster's log. Higher is newer."`
}

// A SigningKey is a private key with its selector.
type SigningKey struct {
	Selector    string       `json:"selector"`
	Domain      string       `json:"domain" doc:"Signing domain (d=) of the signature. It is a platform domain for the signature that the pool's cosigning_domain adds."`
	PrivateKey  SecretString `json:"key,omitempty" doc:"Private key: PKCS #8 PEM for RSA, or the base64-encoded 32-byte seed for Ed25519 (rspamd logs Ed25519 PEM keys that it cannot read). Omitted if the key stays on the nodes; call POST /v1/signatures for each signature in that case."`
	Algorithm   string       `json:"alg" enum:"rsa,ed25519"`
	Bits        int          `json:"bits"`
	PublicKey   string       `json:"pubkey" doc:"Public key, as in the p= tag of the DNS record."`
	Fingerprint string       `json:"fingerprint" doc:"Identifies the key. Selectors are reused, so cache by this."`
}

// A SignRequest asks a node to sign a message digest for a mail server that has no private keys.
type SignRequest struct {
	Tenant        string `json:"tenant,omitempty" maxLength:"63" example:"acme" doc:"ID of the sending tenant. Defaults to the token's tenant."`
	FromDomain    string `json:"from" maxLength:"1024" example:"customer.example" doc:"Domain of the From address."`
	SigningDomain string `json:"domain" maxLength:"1024" example:"send.customer.example" doc:"Signing domain (d=) of the signature."`
	Fingerprint   string `json:"fingerprint" maxLength:"64" doc:"Fingerprint of the key."`
	Digest        []byte `json:"digest" doc:"Base64-encoded SHA-256 hash of the signed header fields (RFC 6376, section 3.7)."`
}

// A SignResponse holds the value of the b= tag of a DKIM signature.
type SignResponse struct {
	Signature []byte `json:"signature"`
}

// SignDigest asks a node to sign a message digest, for a mail server that has no private keys.
func (c *Client) SignDigest(ctx context.Context, m SignRequest) (SignResponse, error) {
	req := newRequest(http.MethodPost, v1Path("signatures"))
	req.idempotent = true
	return doJSON[SignResponse](ctx, c, req, req.setBodyAndOptions(m, nil))
}

// A VaultReply is the envelope of a Vault response. Some clients fail if a member is missing.
type VaultReply[T any] struct {
	RequestID     string   `json:"request_id"`
	LeaseID       string   `json:"lease_id"`
	Renewable     bool     `json:"renewable"`
	LeaseDuration int      `json:"lease_duration"`
	Data          T        `json:"data"`
	WrapInfo      any      `json:"wrap_info"`
	Warnings      []string `json:"warnings"`
	Auth          any      `json:"auth"`
}

// A VaultSigningReply holds the current signing keys, in the format of Vault's KV version 1.
type VaultSigningReply VaultReply[SigningDocument]

// VaultErrors is the body of an error response in Vault's format. An empty list means that the
// secret does not exist.
type VaultErrors struct {
	Errors []string `json:"errors" nullable:"false"`
}
