package api

import (
	"context"
	"net/http"
)

// SnippetFormats lists the formats of a [Snippet]. The first is meant for people.
var SnippetFormats = [...]string{"text", "zone", "cloudflare", "route53"}

// A Snippet holds the records that a customer must add, as text to copy.
type Snippet struct {
	Format string `json:"format" enum:"text,zone,cloudflare,route53"`
	Text   string `json:"text" doc:"Records in the requested format. text: instructions for a DNS control panel. zone: zone file lines (RFC 1035). cloudflare, route53: Terraform configuration."`
}

// Snippet returns the records that a customer must add, in one of the [SnippetFormats]. If txtKeys
// is true, keys appear as TXT records instead of CNAMEs.
func (c *Client) Snippet(ctx context.Context, domain, format string, txtKeys bool, options ...Option) (Snippet, error) {
	req := newRequest(http.MethodGet, v1Path("domains", domain, "snippet"))
	req.query.Set("format", format)
	if txtKeys {
		req.query.Set("paste", "true")
	}
	for _, option := range options {
		option(req)
	}
	return doJSON[Snippet](ctx, c, req, nil)
}
