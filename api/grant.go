package api

import (
	"context"
	"net/http"
	"strings"
)

// The kinds of a [SendAsGrant].
const (
	GrantKindKey    = "key"
	GrantKindRecord = "record"
	GrantKindSPF    = "spf"
)

// A SendAsGrant is something in DNS that can let its holder pass DMARC as a domain.
type SendAsGrant struct {
	Kind                 string   `json:"kind" enum:"key,record,spf" doc:"key: a DKIM key that has signed or was imported. record: an extra record of any type, because it can contain or point to a key or an SPF record. spf: the pool's SPF record, or its CNAME for the tracking host, whose target can publish one."`
	RecordName           string   `json:"record_name" example:"2601-3kfkxn._domainkey.send.customer.example" doc:"DNS name that receivers look up. It can be a wildcard."`
	RecordType           string   `json:"record_type" example:"TXT"`
	RecordValues         []string `json:"record_values" nullable:"false" doc:"Values of the record. Empty for a revoked key."`
	Selector             string   `json:"selector,omitempty" example:"2601-3kfkxn"`
	KeyStage             KeyStage `json:"key_stage,omitempty" enum:"standby,active,retired,revoked" doc:"Stage of the key. A revoked key is listed only while customer_has_txt_copy is true."`
	Imported             bool     `json:"imported,omitempty" doc:"Whether the key was generated outside authd, so that third parties may have it."`
	CustomerHasTXTCopy   bool     `json:"customer_has_txt_copy,omitempty" doc:"Whether the customer's DNS has a copy of the key, which only the customer can remove."`
	HolderTokenIDs       []string `json:"holder_token_ids,omitempty" doc:"IDs of up to 100 unexpired tokens that can read the key or sign with it. Returned only for the admin, read and support scopes."`
	FormerHolderTokenIDs []string `json:"former_holder_token_ids,omitempty" doc:"IDs of up to 100 tokens that may have read the key before they were revoked or expired, or before the domain left their pool. Returned only for the admin, read and support scopes."`
	OmittedTokenCount    int      `json:"omitted_token_count,omitempty" doc:"Number of tokens omitted from holder_token_ids and former_holder_token_ids."`
}

// DescribeHolder describes who can use g, in one line.
func (g SendAsGrant) DescribeHolder() string {
	switch g.Kind {
	case GrantKindRecord:
		return "anyone that the record authorizes: " + abbreviateRecordValue(strings.Join(g.RecordValues, " "))
	case GrantKindSPF:
		return "the pool's senders: " + abbreviateRecordValue(strings.Join(g.RecordValues, " "))
	}
	var parts []string
	if len(g.HolderTokenIDs) == 0 {
		parts = append(parts, "the platform's mail servers")
	} else {
		parts = append(parts, summarizeTokenIDs(g.HolderTokenIDs, g.OmittedTokenCount))
	}
	if len(g.FormerHolderTokenIDs) > 0 {
		parts = append(parts, "formerly "+summarizeTokenIDs(g.FormerHolderTokenIDs, 0))
	}
	if g.Imported {
		parts = append(parts, "anyone who had the key before it was imported")
	}
	if g.CustomerHasTXTCopy {
		parts = append(parts, "valid until the customer deletes the TXT record")
	}
	return strings.Join(parts, "; ")
}

// summarizeTokenIDs names the first few tokens, and counts the rest together with more unlisted
// ones.
func summarizeTokenIDs(ids []string, more int) string {
	const maxShown = 5
	if len(ids) == 1 && more == 0 {
		return "token " + ids[0]
	}
	shown := ids[:min(len(ids), maxShown)]
	text := "tokens " + strings.Join(shown, ", ")
	more += len(ids) - len(shown)
	if more > 0 {
		text += " and " + formatCount(more, "other")
	}
	return text
}

// abbreviateRecordValue shortens a record's value for a table. Values in presentation format are
// ASCII.
func abbreviateRecordValue(value string) string {
	const maxLen = 60
	if len(value) > maxLen {
		return value[:maxLen] + "…"
	}
	return value
}

// A SendAsGrantList holds all grants of a domain.
type SendAsGrantList struct {
	Items []SendAsGrant `json:"items" nullable:"false"`
}

// A RevokeCompromisedTokenResult reports what authd does about a stolen token, and what it cannot
// do.
type RevokeCompromisedTokenResult struct {
	Rotation        *BulkRotation          `json:"rotation" doc:"Bulk rotation that revokes the token's grants. Null if the token's scope can neither use keys nor publish records."`
	RemainingGrants []RemainingSendAsGrant `json:"remaining_grants" nullable:"false" doc:"Grants that authd cannot revoke. At most 1000 items concern individual domains."`
	Truncated       bool                   `json:"truncated,omitempty" doc:"Whether remaining_grants is incomplete."`
}

// A RemainingSendAsGrant is access that a thief may keep until someone other than authd acts.
type RemainingSendAsGrant struct {
	Domain      string `json:"domain,omitempty" example:"customer.example" doc:"Name of the affected domain. Omitted if the item is not specific to one domain."`
	RecordName  string `json:"record_name,omitempty" example:"k1._domainkey.customer.example" doc:"Name of the record in the customer's DNS."`
	Responsible string `json:"responsible" enum:"customer,operator"`
	Remedy      string `json:"remedy"`
}

// ListSendAsGrants returns everything that can let someone pass DMARC as a domain.
func (c *Client) ListSendAsGrants(ctx context.Context, domain string) ([]SendAsGrant, error) {
	req := newRequest(http.MethodGet, v1Path("domains", domain, "send-as-grants"))
	list, err := doJSON[SendAsGrantList](ctx, c, req, nil)
	return list.Items, err
}

// RevokeCompromisedToken revokes a token, unless it is revoked already, and starts a rotation that
// ends everything that the token could have read or published.
func (c *Client) RevokeCompromisedToken(ctx context.Context, id string, options ...RequestOption) (RevokeCompromisedTokenResult, error) {
	return doWrite[RevokeCompromisedTokenResult](ctx, c, http.MethodPost, v1Path("tokens", id, "revoke-compromised"), nil, options)
}
