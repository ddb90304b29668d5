package api

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"iter"
	"net/http"
	"strconv"
	"time"
)

// SigningChanges is one batch of the feed that mail servers follow. The feed first lists all From
// domains, and then each change. docs/reference/signer-protocol.md describes the protocol.
type SigningChanges struct {
	Items            []FromDomainKeys `json:"items" nullable:"false" doc:"Complete state of each From domain. An item replaces all earlier items for the same From domain."`
	NextCursor       string           `json:"next" doc:"Cursor to pass as after in the next request, to any node. Store it together with the items."`
	StartsFullList   bool             `json:"starts_full_list,omitempty" doc:"Whether this batch starts a full listing of From domains. When the listing is complete, discard any domains that it did not include."`
	FullListComplete bool             `json:"full_list_complete" doc:"Whether the full listing of From domains is complete. If false, it continues in the next response."`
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
	SigningDomain    string            `json:"signing_domain,omitempty" example:"send.customer.example" doc:"Customer domain that signs the mail. Omitted if no domain signs it any longer."`
	RegisteredDomain string            `json:"registered_domain,omitempty" doc:"Registered domain that contains from. Omitted if it equals from. Use it to divide limited capacity fairly, because accounts are free but registered domains are not."`
	Selectors        []SigningSelector `json:"selectors" nullable:"false" doc:"Active keys, without their private parts. If empty, stop signing and delete earlier keys."`
	UsesImportedKey  bool              `json:"uses_imported_key,omitempty" doc:"Whether signing_domain signs with an imported key. Tokens limited to a tenant or to pools receive no selectors, and no_key_action is defer."`
	NoKeyAction      string            `json:"no_key_action,omitempty" enum:"defer,reject" doc:"Action to take if selectors is empty. defer: the customer's records do not exist yet, or this token may not use the imported key; defer mail from this domain and its subdomains unless another item signs it. reject: the tenant is suspended; reject mail from this domain and its subdomains regardless of other items. If omitted, discard the domain, and reject mail that no item signs."`
}

// A SigningSelector identifies a signing key without its private part.
type SigningSelector struct {
	Selector  string `json:"selector" example:"2611-rhrzwr"`
	Domain    string `json:"domain" doc:"Signing domain (d=) of the signature."`
	Algorithm string `json:"alg" enum:"rsa,ed25519"`
	Checksum  string `json:"checksum" doc:"Checksum that distinguishes keys with the same selector: the first 16 characters of the base64url-encoded SHA-256 hash of the record's p= value."`
}

// KeyChecksum returns the [SigningSelector.Checksum] of the key whose DNS record has the given p=
// value.
func KeyChecksum(public string) string {
	sum := sha256.Sum256([]byte(public))
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}

// ListSigningChanges returns the batch of the feed that follows the cursor after, or the first
// batch if after is empty. If there is nothing new, the node waits for up to wait seconds.
func (c *Client) ListSigningChanges(ctx context.Context, after string, wait int) (SigningChanges, error) {
	req := newRequest(http.MethodGet, v1Path("dkim", "changes"))
	req.query.Set("wait", strconv.Itoa(wait))
	if after != "" {
		req.query.Set("after", after)
	}
	return doJSON[SigningChanges](ctx, c, req, nil)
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
			if p, ok := errors.AsType[*Problem](err); ok && p.Code == CodeGone && after != "" {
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

// SignerHeader is the request header that holds the name of a mail server that reports its key
// usage.
const SignerHeader = "Authd-Signer"

// A KeyUsageReport lists the keys that a mail server currently signs with. It is the body of POST
// /v1/signers/{name}/key-usage.
type KeyUsageReport struct {
	Items []DomainKeyUsage `json:"items" nullable:"false" maxItems:"1000" doc:"Domains whose key usage changed. Send all domains periodically, because a node may have lost its counts."`
}

// DomainKeyUsage lists the keys of one domain that a mail server currently signs with.
type DomainKeyUsage struct {
	Domain    string   `json:"domain" maxLength:"254" example:"send.customer.example" doc:"Signing domain (d=) of the signatures."`
	Selectors []string `json:"selectors" nullable:"false" maxItems:"16" example:"[\"2611-rhrzwr\"]" doc:"Selectors of all of the domain's keys that the server signs with. Empty if it uses none."`
}

// A SignerList holds all mail servers that the nodes know of.
type SignerList struct {
	Items            []SignerStatus `json:"items" nullable:"false"`
	UnreachableNodes []string       `json:"unreachable_nodes" nullable:"false" doc:"Nodes that did not respond. Mail servers may have contacted them more recently than the list shows."`
	InvalidKeysKnown bool           `json:"invalid_keys_known" doc:"Whether the invalid_key_count values are known. False if no leader responded."`
}

// A SignerStatus describes how up to date a mail server's keys are.
type SignerStatus struct {
	Signer
	TokenNote        string     `json:"token_note,omitempty" doc:"Note of the signer's access token."`
	TokenValid       bool       `json:"token_valid" doc:"Whether the signer's token is valid. A revoked or expired token receives no keys."`
	LastRequestAt    time.Time  `json:"last_request_at" doc:"Time of the signer's last request with a valid token."`
	SyncedAt         *time.Time `json:"synced_at" doc:"Time up to which the signer has received all signing key changes. Null if it fetches keys on demand instead of following changes."`
	InvalidKeyCount  int        `json:"invalid_key_count" doc:"Number of keys that the signer may still use although they were revoked, or replaced in an emergency, more than two minutes ago. Receivers reject mail signed with them."`
	InvalidKeysSince *time.Time `json:"invalid_keys_since" doc:"Time at which the first of the keys in invalid_key_count was revoked or replaced. Null if there are none."`
}

// ListSigners returns the known mail servers.
func (c *Client) ListSigners(ctx context.Context) (SignerList, error) {
	return doGet[SignerList](ctx, c, v1Path("signers"))
}

// A KeyUsageResponse is the response to a [KeyUsageReport].
type KeyUsageResponse struct {
	UnknownDomains []string `json:"unknown_domains" nullable:"false" doc:"Domains that were ignored because they no longer exist or the token cannot access their keys. All others were recorded."`
}

// ReportKeyUsage reports which keys the mail server named [ClientConfig.SignerName] signs with.
func (c *Client) ReportKeyUsage(ctx context.Context, in KeyUsageReport) (KeyUsageResponse, error) {
	req := newRequest(http.MethodPost, v1Path("signers", c.config.SignerName, "key-usage"))
	req.idempotent = true
	return doJSON[KeyUsageResponse](ctx, c, req, req.setBodyAndOptions(in, nil))
}
