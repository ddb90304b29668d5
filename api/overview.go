package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// SearchTenants returns the first tenants whose ID or name contains text.
func (c *Client) SearchTenants(ctx context.Context, text string, limit int) (TenantList, error) {
	return getPage[TenantList](ctx, c, v1Path("tenants"), url.Values{"q": {text}}, "", limit)
}

// GetMilterToken returns the token of the milter on the node's machine, with its secret. It works
// only on the node's local socket.
func (c *Client) GetMilterToken(ctx context.Context) (CreatedToken, error) {
	return doGet[CreatedToken](ctx, c, v1Path("tokens", "milter"))
}

// AddMilterToken is like [Client.GetMilterToken], but adds the token if there is none. Deleting the
// node revokes it.
func (c *Client) AddMilterToken(ctx context.Context, t MilterTokenRequest) (CreatedToken, error) {
	return doWrite[CreatedToken](ctx, c, http.MethodPost, v1Path("tokens", "milter"), t, nil)
}

// GetCurrentToken returns the description of the access token that c uses.
func (c *Client) GetCurrentToken(ctx context.Context) (Token, error) {
	return doGet[Token](ctx, c, v1Path("tokens", "self"))
}

// ListDomainsPage returns one page of the domains that match f. cursor is the NextCursor of the previous
// page, or "" for the first page.
func (c *Client) ListDomainsPage(ctx context.Context, f DomainFilter, cursor string, limit int) (DomainList, error) {
	return getPage[DomainList](ctx, c, v1Path("domains"), f.query(), cursor, limit)
}

// ListTenantsPage returns one page of the tenants.
func (c *Client) ListTenantsPage(ctx context.Context, cursor string, limit int) (TenantList, error) {
	return getPage[TenantList](ctx, c, v1Path("tenants"), url.Values{}, cursor, limit)
}

func getPage[T any](ctx context.Context, c *Client, path string, query url.Values, cursor string, limit int) (T, error) {
	req := newRequest(http.MethodGet, path)
	for name, values := range query {
		if values[0] != "" {
			req.query[name] = values
		}
	}
	req.query.Set("limit", strconv.Itoa(limit))
	if cursor != "" {
		req.query.Set("cursor", cursor)
	}
	return doJSON[T](ctx, c, req, nil)
}

// An AuditFilter selects events from the audit log. Fields with zero values are ignored.
type AuditFilter struct {
	Type  string // an event type, or a prefix pattern such as "key.*"
	Actor string // the ID of an access token
	// Domain is a domain's name or ID. It also matches deleted domains.
	Domain     string
	ManualOnly bool // omits changes that authd made automatically
	// Since and Until bound the time of the events.
	Since, Until time.Time
}

func (f *AuditFilter) toRequest(limit int) *request {
	req := newRequest(http.MethodGet, v1Path("audit"))
	for name, value := range map[string]string{"type": f.Type, "actor": f.Actor, "domain": f.Domain} {
		if value != "" {
			req.query.Set(name, value)
		}
	}
	if f.ManualOnly {
		req.query.Set("manual", "true")
	}
	for name, at := range map[string]time.Time{"since": f.Since, "until": f.Until} {
		if !at.IsZero() {
			req.query.Set(name, at.Format(time.RFC3339))
		}
	}
	req.query.Set("limit", strconv.Itoa(limit))
	return req
}

// ListLatestAuditEvents returns the events that precede sequence number before, newest first. If before
// is zero, it starts with the newest event.
func (c *Client) ListLatestAuditEvents(ctx context.Context, f AuditFilter, before uint64, limit int) (AuditPage, error) {
	req := f.toRequest(limit)
	req.query.Set("newest_first", "true")
	if before > 0 {
		req.query.Set("before", strconv.FormatUint(before, 10))
	}
	return doJSON[AuditPage](ctx, c, req, nil)
}
