package api

import (
	"context"
	"net/http"
)

// SnippetFormats are the forms in which a domain's records can be copied. The first is for people.
var SnippetFormats = [...]string{"text", "zone", "cloudflare", "route53"}

// Snippet is the records that a customer adds, as text to copy.
type Snippet struct {
	Format string `json:"format" enum:"text,zone,cloudflare,route53"`
	Text   string `json:"text" doc:"text: steps for a person at a DNS panel. zone: lines of a zone file (RFC 1035). cloudflare and route53: Terraform."`
}

// Snippet is the records that a customer adds, as text to copy.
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
