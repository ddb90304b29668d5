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
func (c *Client) Snippet(ctx context.Context, domain, format string, paste bool, options ...Option) (Snippet, error) {
	one := newCall(http.MethodGet, v1("domains", domain, "snippet"))
	one.query.Set("format", format)
	if paste {
		one.query.Set("paste", "true")
	}
	for _, add := range options {
		add(one)
	}
	return finish[Snippet](ctx, c, one, nil)
}
