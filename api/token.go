package api

import (
	"context"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"time"
)

// A Token describes an access token. Its secret is returned only once, in a [CreatedToken].
type Token struct {
	ID             string     `json:"id" example:"4be0643f1d98573b"`
	Role           string     `json:"role" example:"signer"`
	AllowedSubnets []string   `json:"allowed_subnets" example:"[\"192.0.2.0/24\"]" doc:"Subnets from which the token may be used. Empty if unrestricted."`
	ExpiresAt      *time.Time `json:"expires_at"`
	CreatedAt      time.Time  `json:"created_at"`
	Note           string     `json:"note"`

	Tenant                 string `json:"tenant,omitempty" doc:"For a signer token, the tenant whose keys it can access. Omitted if unrestricted."`
	EnforcesFrom           bool   `json:"enforces_from,omitempty" doc:"Whether the mail servers that use this token restrict each tenant to the From domains that authd lists for it."`
	KeyLocation            string `json:"key_location,omitempty" enum:"nodes" doc:"Set to nodes for a signer token that cannot read private keys. The nodes sign on its behalf."`
	MaxSignaturesPerMinute uint32 `json:"max_signatures_per_minute,omitempty" doc:"With key_location=nodes, the maximum number of signatures per minute that each node creates for the token. A message needs one signature per algorithm."`
}

// SSOTokenNoteSuffix ends the note of a token that was created by a single sign-on login.
const SSOTokenNoteSuffix = " (single sign-on)"

// SSOActorPrefix precedes the person's name in the audit log's actor for such a login.
const SSOActorPrefix = "sso:"

// AddTokenRequest is the body of POST /v1/tokens.
type AddTokenRequest struct {
	Role           string     `json:"role" enum:"admin,app,staff,signer,backup,tls_proxy,metrics" example:"signer" doc:"admin may do everything. app manages tenants and domains. staff reads all but secrets, verifies domains and adds setup links. signer is for mail servers. backup saves backups, tls_proxy asks which names may get certificates, and metrics reads metrics."`
	AllowedSubnets []string   `json:"allowed_subnets,omitempty" maxItems:"32" example:"[\"192.0.2.0/24\"]"`
	ExpiresAt      *time.Time `json:"expires_at,omitempty" doc:"Expiration time of the token. By default, admin tokens expire after 90 days and other tokens never expire."`
	TTL            string     `json:"ttl,omitempty" example:"720h" doc:"Lifetime of the token. Unlike expires_at, it does not depend on the client's clock."`
	NeverExpires   bool       `json:"never_expires,omitempty" doc:"Whether an admin token remains valid until it is revoked, instead of expiring."`
	Note           string     `json:"note,omitempty" maxLength:"200"`

	Tenant                 string `json:"tenant,omitempty" minLength:"1" maxLength:"63" doc:"Tenant to which a signer token is limited. Such a token cannot use imported keys."`
	EnforcesFrom           bool   `json:"enforces_from,omitempty" doc:"Set to true to declare that the mail servers using this signer token restrict each tenant to the From domains that authd lists for it. Otherwise, each request must name the sending tenant."`
	KeyLocation            string `json:"key_location,omitempty" enum:"nodes" doc:"Set to nodes to keep private keys on the nodes, which then sign on behalf of the mail servers using this signer token. No key can then be stolen from a mail server."`
	MaxSignaturesPerMinute uint32 `json:"max_signatures_per_minute,omitempty" example:"1000" doc:"With key_location=nodes, the maximum number of signatures per minute that each node creates for the token. A message needs one signature per algorithm. Unlimited by default."`
}

// A CreatedToken is a new access token with its secret.
type CreatedToken struct {
	Secret  SecretString `json:"secret" example:"authd_…" doc:"Secret access token. Only its hash is stored, so it cannot be retrieved later."`
	Details Token        `json:"details"`
	// PropagationWarning reports a propagation timeout. An error response would lose the secret of
	// a valid token.
	PropagationWarning string `json:"warning,omitempty" doc:"With wait=propagated, the reason why the token may not have reached all nodes yet. The token is still valid."`
}

// TokenList is one page of tokens.
type TokenList struct {
	Items      []Token `json:"items"`
	NextCursor string  `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
}

// AddToken creates an access token. The secret is returned only by this call.
func (c *Client) AddToken(ctx context.Context, t AddTokenRequest, options ...RequestOption) (CreatedToken, error) {
	return c.write[CreatedToken](ctx, http.MethodPost, v1Path("tokens"), t, options)
}

// ListTokens iterates over the access tokens. It does not return their secrets.
func (c *Client) ListTokens(ctx context.Context) iter.Seq2[Token, error] {
	return c.listAll[Token](ctx, v1Path("tokens"))
}

// RevokeToken revokes an access token.
func (c *Client) RevokeToken(ctx context.Context, id string, options ...RequestOption) error {
	return c.delete(ctx, v1Path("tokens", id), options)
}

// A SecretString is a private key or token in a request or response. It is encoded normally in
// JSON, but is redacted when printed or logged.
type SecretString string

// String returns a placeholder instead of the secret.
func (SecretString) String() string { return redactedPlaceholder }

// Format writes a placeholder instead of the secret, for every verb.
func (SecretString) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redactedPlaceholder) }

// LogValue returns a placeholder instead of the secret.
func (SecretString) LogValue() slog.Value { return slog.StringValue(redactedPlaceholder) }

const redactedPlaceholder = "(private)"
