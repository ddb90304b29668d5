package api

import (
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
	RecordName           string   `json:"record_name" example:"mailer1-x7k2._domainkey.send.customer.example" doc:"DNS name that receivers look up. It can be a wildcard."`
	RecordType           string   `json:"record_type" example:"TXT"`
	RecordValues         []string `json:"record_values" nullable:"false" doc:"Values of the record. Empty for a revoked key."`
	Selector             string   `json:"selector,omitempty" example:"mailer1-x7k2"`
	KeyStage             KeyStage `json:"key_stage,omitempty" enum:"standby,active,retired" doc:"Omitted for a revoked key."`
	Imported             bool     `json:"imported,omitempty" doc:"Whether the key was generated outside authd, so that third parties may have it."`
	CustomerHasTXTCopy   bool     `json:"customer_has_txt_copy,omitempty" doc:"Whether the customer's DNS has a copy of the key, which only the customer can remove."`
	HolderTokenIDs       []string `json:"holder_token_ids,omitempty" doc:"IDs of up to 100 unexpired tokens that can read the key or sign with it. Returned only for the admin, read and support roles."`
	FormerHolderTokenIDs []string `json:"former_holder_token_ids,omitempty" doc:"IDs of up to 100 tokens that may have read the key before they were revoked or expired, or before the domain left their pool. Returned only for the admin, read and support roles."`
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
