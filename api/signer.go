package api

import (
	"context"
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
	Lease            Lease            `json:"lease" doc:"Once the listing is complete, renews all keys that match it."`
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
	Selector    string `json:"selector" example:"s1"`
	Domain      string `json:"domain" doc:"Signing domain (d=) of the signature."`
	Algorithm   string `json:"alg" enum:"rsa,ed25519"`
	Fingerprint string `json:"fingerprint" doc:"Identifies the key. Selectors are reused."`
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

// An Acknowledgment is the body of POST /v1/dkim/changes/ack.
type Acknowledgment struct {
	Signer string `json:"signer" pattern:"^[A-Za-z0-9._-]{1,64}$" example:"mx-1" doc:"Name of the mail server."`
	Cursor string `json:"cursor,omitempty" maxLength:"100" doc:"The next value of the last batch that it has loaded."`
}

// AcknowledgeChanges reports that a mail server no longer signs with any key that the feed replaced
// up to a cursor. Without a cursor, it only claims the token for that server. The error has
// [CodeConflict] if the token should be tracked and is not, or belongs to another server.
func (c *Client) AcknowledgeChanges(ctx context.Context, in Acknowledgment) error {
	req := newRequest(http.MethodPost, v1Path("dkim", "changes", "ack"))
	req.idempotent = true
	_, err := doJSON[struct{}](ctx, c, req, req.setBodyAndOptions(in, nil))
	return err
}

// A Signer is a mail server that has a tracked token, or has contacted a running node in the last
// week.
type Signer struct {
	Name          string      `json:"name" example:"mx-1" doc:"Its own name if tracked, else its tenant or address."`
	TokenID       string      `json:"token_id"`
	TokenNote     string      `json:"token_note,omitempty"`
	Tenant        string      `json:"tenant,omitempty" doc:"Tenant to which the token is limited."`
	Tracked       bool        `json:"tracked" doc:"Whether planned revocations wait for it."`
	State         SignerState `json:"state" enum:"current,on_demand,behind,silent"`
	LastRequestAt *time.Time  `json:"last_request_at" doc:"Null if no running node has seen one."`
	SyncedAt      *time.Time  `json:"synced_at" doc:"Time up to which it has all changes, if known."`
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
