package api

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strconv"
	"time"
)

// A SigningDocument holds the keys that must currently sign a message with a given From domain. A
// mail server adds one signature for each element of Selectors, using that element's domain.
// Selector, PrivateKey and Domain repeat the first element, for clients that support only one key.
//
// If Selectors is empty, no key can sign yet, and the mail server should delay the message. If no
// key ever will, the node returns a [Problem] with [CodeNoSigningDomain] instead, and the mail
// server should reject the message.
type SigningDocument struct {
	Selectors  []SigningKey `json:"selectors"`
	Selector   string       `json:"selector,omitempty"`
	PrivateKey SecretString `json:"key,omitempty" doc:"Private key in PKCS #8 PEM format."`
	Domain     string       `json:"domain" doc:"Signing domain (d=) of the signature."`
	Lease      Lease        `json:"lease,omitzero"`

	Unverifiable     bool   `json:"unverifiable,omitempty" doc:"Whether receivers currently cannot verify the domain's signatures, because the customer's DNS lacks the record. Sign anyway: a failing signature is no worse than none."`
	ReturnPathDomain string `json:"return_path_domain,omitempty" example:"bounce.send.customer.example" doc:"Host to use in the bounce address (MAIL FROM): the customer's if its record was found, and otherwise the platform's. Omitted if it might not resolve or pass SPF, as for about an hour after a move to another pool. Then use your own."`
	TrackingDomain   string `json:"tracking_domain,omitempty" example:"click.send.customer.example" doc:"Link host, for tracked links. Omitted if it might not resolve or get a certificate. Then use your own."`
	SPFAligns        bool   `json:"spf_aligns" doc:"Whether SPF passes for the From domain when return_path_domain is used."`
	NoKeyReason      string `json:"no_key_reason,omitempty" doc:"Reason why no key is available yet. Defer the message."`
	UsesImportedKey  bool   `json:"uses_imported_key,omitempty" doc:"Whether the domain signs with an imported key, which other domains may share. Tokens limited to a tenant receive no keys until the domain's first rotation."`
}

// GetSigningKeys returns the private keys that currently sign mail with the given From domain. If
// tenant is empty, the token must identify the sender. The result has no selectors if no key can
// sign yet.
func (c *Client) GetSigningKeys(ctx context.Context, tenant, from string) (SigningDocument, error) {
	reply, err := c.get[VaultSigningReply](ctx, v1Path("dkim", from), withQuery("tenant", tenant))
	return reply.Data, err
}

// A Lease limits how long a mail server may use the keys in a response: for MaxAgeSeconds minus
// AgeSeconds. A node that is cut off from its cluster reports a growing age, so asking that node
// again does not extend the time.
type Lease struct {
	AgeSeconds    int64  `json:"age_seconds" doc:"Time since the data was last known to be current."`
	MaxAgeSeconds int64  `json:"max_age_seconds" example:"604800" doc:"Age at which you must stop signing."`
	LogIndex      uint64 `json:"log_index" doc:"Position of the data in the cluster's log. Higher is newer."`
}

// A SigningKey is a private key with its selector.
type SigningKey struct {
	Selector    string       `json:"selector"`
	Domain      string       `json:"domain" doc:"Signing domain (d=) of the signature. It is a platform domain for the second signature, which the pool's cosigning_domain adds."`
	PrivateKey  SecretString `json:"key,omitempty" doc:"Private key: PKCS #8 PEM for RSA, or the base64-encoded 32-byte seed for Ed25519 (rspamd logs Ed25519 PEM keys that it cannot read). Omitted if the key stays on the nodes; call POST /v1/signatures for each signature in that case."`
	CompactKey  SecretString `json:"compact_key,omitempty" doc:"Replaces key in the change feed. In base64, one prime of an RSA key (big-endian), from which pubkey yields the rest, or the seed of an Ed25519 key."`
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
	return c.control[SignResponse](ctx, http.MethodPost, v1Path("signatures"), m, repeatable)
}

// A VaultReply is the envelope of a Vault response. Some clients fail if a member is missing.
type VaultReply[T any] struct {
	RequestID     string `json:"request_id"`
	LeaseID       string `json:"lease_id"`
	Renewable     bool   `json:"renewable"`
	LeaseDuration int    `json:"lease_duration"`
	Data          T      `json:"data"`
	WrapInfo      any    `json:"wrap_info"`
	Warnings      any    `json:"warnings"`
	Auth          any    `json:"auth"`
}

// A VaultSigningReply holds the current signing keys, in the format of Vault's KV version 1.
type VaultSigningReply VaultReply[SigningDocument]

// VaultErrors is the body of an error response in Vault's format. An empty list means that the
// secret does not exist.
type VaultErrors struct {
	Errors []string `json:"errors"`
}

// RemoteSigner returns a [crypto.Signer] for a key whose private part stays on the nodes. The
// signer calls sign, typically [Client.SignDigest], for each digest. from is the domain of the
// message's From address.
func (k *SigningKey) RemoteSigner(
	from string, sign func(context.Context, SignRequest) (SignResponse, error),
) (crypto.Signer, error) {
	der, err := base64.StdEncoding.DecodeString(k.PublicKey)
	if err != nil {
		return nil, fmt.Errorf("parse public key %s of %s: %w", k.Selector, k.Domain, err)
	}
	request := SignRequest{FromDomain: from, SigningDomain: k.Domain, Fingerprint: k.Fingerprint}
	signer := &remoteSigner{public: ed25519.PublicKey(der), request: request, sign: sign}
	if k.Algorithm != "ed25519" {
		signer.public, err = x509.ParsePKIXPublicKey(der)
	} else if len(der) != ed25519.PublicKeySize {
		err = fmt.Errorf("invalid Ed25519 key size %d", len(der))
	}
	if err != nil {
		return nil, fmt.Errorf("parse public key %s of %s: %w", k.Selector, k.Domain, err)
	}
	return signer, nil
}

// A remoteSigner is a [crypto.Signer] that asks a node for each signature.
type remoteSigner struct {
	public  crypto.PublicKey
	request SignRequest // all fields except Digest
	sign    func(context.Context, SignRequest) (SignResponse, error)
}

func (s *remoteSigner) Public() crypto.PublicKey { return s.public }

func (s *remoteSigner) Sign(_ io.Reader, digest []byte, _ crypto.SignerOpts) ([]byte, error) {
	request := s.request
	request.Digest = digest
	out, err := s.sign(context.Background(), request)
	if err == nil && len(out.Signature) == 0 {
		err = errors.New("sign digest: response has no signature")
	}
	return out.Signature, err
}

// An AlignmentResult tells a mail server what to do with a tenant's message.
type AlignmentResult string

// The values of [AlignmentResult].
const (
	AlignmentOwnDomain       AlignmentResult = "own_domain"
	AlignmentFallbackAddress AlignmentResult = "fallback_address"
	AlignmentUnknownDomain   AlignmentResult = "unknown_domain"
	AlignmentForeignFrom     AlignmentResult = "foreign_from"
	AlignmentForeignMailFrom AlignmentResult = "foreign_mail_from"
	AlignmentForeignFallback AlignmentResult = "foreign_fallback_address"
	AlignmentTenantSuspended AlignmentResult = "tenant_suspended"
)

// AlignmentResponse is the reply to GET /v1/alignment.
type AlignmentResponse struct {
	Result AlignmentResult `json:"result" enum:"own_domain,fallback_address,unknown_domain,foreign_from,foreign_mail_from,foreign_fallback_address,tenant_suspended" doc:"own_domain: a domain of the tenant lists the From domain, or could list it; send the message only with a signature. fallback_address: From is the tenant's fallback address; sign the message with the key from GET /v1/dkim/{domain}, or defer it. unknown_domain: no domain of the tenant signs for it; reject the message. foreign_from, foreign_mail_from: the From or MAIL FROM domain aligns with a domain that the tenant may not use; reject the message. foreign_fallback_address: MAIL FROM may be another tenant's fallback address; reject the message. tenant_suspended: the tenant may send nothing; reject the message."`

	UnknownTenant bool `json:"unknown_tenant,omitempty" doc:"Whether the token covers the given tenant ID, but no tenant has it."`
}

// CheckAlignment asks whether tenant may send a message with the given address or domain in From:,
// and the given address in MAIL FROM. mailFrom is empty for the null sender.
func (c *Client) CheckAlignment(ctx context.Context, tenant, from, mailFrom string) (AlignmentResponse, error) {
	return c.get[AlignmentResponse](ctx, v1Path("alignment"), withQuery("from", from), withQuery("tenant",
		tenant), withQuery("mail_from", mailFrom))
}

// SigningChanges is one batch of the feed that mail servers follow. The feed first lists all From
// domains, and then each change. docs/reference/signer-protocol.md describes the protocol.
type SigningChanges struct {
	Items            []FromDomainKeys `json:"items" doc:"Complete state of each From domain. An item replaces all earlier items for the same From domain."`
	NextCursor       string           `json:"next" doc:"Cursor to pass as after in the next request, to any node. Store it together with the items."`
	StartsFullList   bool             `json:"starts_full_list,omitempty" doc:"Whether this batch starts a full listing of From domains. When the listing is complete, discard any domains that it did not include."`
	FullListComplete bool             `json:"full_list_complete" doc:"Whether the full listing of From domains is complete. If false, it continues in the next response."`
	Lease            Lease            `json:"lease" doc:"Once the listing is complete, renews all keys that match it."`
	Nodes            []NodeEndpoint   `json:"nodes,omitempty" doc:"All nodes of the cluster, to try when yours fail. Omitted for a token that is limited to a tenant, and by a node that may be out of date: keep your list then."`
}

// A NodeEndpoint says where a node serves the API.
type NodeEndpoint struct {
	ID  string `json:"id" example:"node-2"`
	URL string `json:"url,omitempty" example:"https://192.0.2.12:8301" doc:"Omitted if the responding node does not know it: keep the one that you have."`
}

// Values of [FromDomainKeys.NoKeyAction].
const (
	NoKeyDeferMail  = "defer"
	NoKeyRejectMail = "reject"
)

// FromDomainKeys lists the keys that sign mail with one From domain.
type FromDomainKeys struct {
	From             string            `json:"from" example:"customer.example" doc:"Domain of the From address."`
	Tenant           string            `json:"tenant,omitempty" example:"acme" doc:"Tenant to whose mail the item applies. Omitted if your token does not need to name the tenant when requesting keys."`
	SigningDomain    string            `json:"signing_domain,omitempty" example:"send.customer.example" doc:"Customer domain that signs the mail, or will."`
	RegisteredDomain string            `json:"registered_domain,omitempty" doc:"Registered domain that contains from. Omitted if it equals from. Use it to divide limited capacity fairly, because accounts are free but registered domains are not."`
	Selectors        []SigningSelector `json:"selectors" doc:"Active keys, without their private parts. If empty, stop signing and delete earlier keys."`
	UsesImportedKey  bool              `json:"uses_imported_key,omitempty" doc:"Whether signing_domain signs with an imported key. Tokens limited to a tenant receive no selectors, and no_key_action is defer."`
	Emergency        bool              `json:"emergency,omitempty" doc:"Whether signing_domain has a stolen key that is about to be revoked. Load these keys before others. An emergency for many domains is announced only where the active key changes, and no item announces its end."`
	NoKeyAction      string            `json:"no_key_action,omitempty" enum:"defer,reject" doc:"Action to take if selectors is empty. defer: the domain has no active key, or uses an imported key that this token may not use. reject: the tenant is suspended. If it is omitted too, no domain signs for the From domain: delete what you have stored for it."`

	Keys          *SigningDocument `json:"keys,omitempty" doc:"With keys=true, what a request for the keys would return, but with compact_key in place of key, and without a lease. Omitted if selectors is empty, or if the node cannot decrypt all keys: request them from another node then."`
	SigningTenant string           `json:"signing_tenant,omitempty" example:"acme" doc:"With keys, the tenant that owns signing_domain. A request that names this tenant gets the same keys."`
}

// WithKeys makes [Client.ListSigningChanges] return the keys too, in batches of about limit items.
func WithKeys(limit int) RequestOption {
	return func(r *request) {
		r.query.Set("keys", "true")
		r.query.Set("limit", strconv.Itoa(limit))
	}
}

// A SigningSelector identifies a signing key without its private part.
type SigningSelector struct {
	Selector    string `json:"selector" example:"s1"`
	Domain      string `json:"domain" doc:"Signing domain (d=) of the signature."`
	Algorithm   string `json:"alg" enum:"rsa,ed25519"`
	Fingerprint string `json:"fingerprint" doc:"Identifies the key. Selectors are reused."`
}

// ListSigningChanges returns the batch of the feed that follows the cursor after, or the first
// batch if after is empty. If there is nothing new, the node waits for up to wait seconds.
func (c *Client) ListSigningChanges(
	ctx context.Context, after string, wait int, options ...RequestOption,
) (SigningChanges, error) {
	query := []RequestOption{withQuery("wait", strconv.Itoa(wait)), withQuery("after", after)}
	return c.get[SigningChanges](ctx, v1Path("dkim", "changes"), append(query, options...)...)
}

// FollowSigningChanges iterates over the feed of signing keys, starting at the cursor after, or at
// the beginning if after is empty. A cursor is valid on every node, so a node failure loses no
// changes. If the cursor has expired, the feed restarts with a StartsFullList batch. A batch
// without items shows that the cluster is reachable.
//
// The iterator yields an error if no node responds within [ClientConfig.RetryTimeout], and retries
// if the caller continues.
func (c *Client) FollowSigningChanges(ctx context.Context, after string) iter.Seq2[SigningChanges, error] {
	return func(yield func(SigningChanges, error) bool) {
		for ctx.Err() == nil {
			batch, err := c.ListSigningChanges(ctx, after, MaxLongPollSeconds)
			if HasCode(err, CodeGone) && after != "" {
				after = ""
				continue
			}
			if err == nil {
				after = batch.NextCursor
			}
			if ctx.Err() != nil || !yield(batch, err) {
				return
			}
			if err != nil {
				// A rejection returns immediately, so wait to avoid a busy loop.
				time.Sleep(maxRetryBackoff)
			}
		}
	}
}

// MaxLongPollSeconds is the longest time that a node waits for new signing changes before it
// responds.
const MaxLongPollSeconds = 20

// A Signer is a mail server that has ever waited for changes with a token of the platform, or has
// contacted a running node in the last week.
type Signer struct {
	Name          string      `json:"name" example:"mx-1" doc:"Its tenant or address, or else its token's note or ID."`
	TokenID       string      `json:"token_id"`
	TokenNote     string      `json:"token_note,omitempty"`
	Tenant        string      `json:"tenant,omitempty" doc:"Tenant to which the token is limited."`
	State         SignerState `json:"state" enum:"current,on_demand,behind,silent"`
	LastRequestAt *time.Time  `json:"last_request_at" doc:"Null if no running node has seen one."`
	SyncedAt      *time.Time  `json:"synced_at" doc:"Time up to which it has all changes, if known."`

	Unsigned []UnsignedMail `json:"unsigned,omitempty" doc:"Mail that its agent could not sign, for causes that occurred in the last hour."`
}

// A SignerState says how well a [Signer] follows changes of keys.
type SignerState string

// Values of [SignerState].
const (
	SignerCurrent  SignerState = "current"
	SignerOnDemand SignerState = "on_demand" // it fetches keys when it needs them
	SignerBehind   SignerState = "behind"    // it may still sign with replaced keys
	SignerSilent   SignerState = "silent"    // it has stopped polling for changes
)
