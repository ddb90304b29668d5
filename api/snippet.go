package api

import (
	"context"
	"net/http"
)

// SnippetFormats lists the formats of a [RecordSnippet]. The first is meant for people.
var SnippetFormats = [...]string{"text", "zone", "cloudflare", "route53"}

// A RecordSnippet holds the records that a customer must add, as text to copy.
type RecordSnippet struct {
	Format string `json:"format" enum:"text,zone,cloudflare,route53"`
	Text   string `json:"text" doc:"Records in the requested format. text: instructions for a DNS control panel. zone: zone file lines (RFC 1035). cloudflare, route53: Terraform configuration."`
}

// GetRecordSnippet returns the records that a customer must add, in one of the [SnippetFormats].
func (c *Client) GetRecordSnippet(ctx context.Context, domain, format string, options ...RequestOption) (RecordSnippet, error) {
	req := newRequest(http.MethodGet, v1Path("domains", domain, "record-snippet"))
	req.query.Set("format", format)
	for _, option := range options {
		option(req)
	}
	return doJSON[RecordSnippet](ctx, c, req, nil)
}
