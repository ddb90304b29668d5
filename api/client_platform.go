package api

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"net/url"
)

// AddTenant creates a tenant. Repeating the call with the same name has no effect.
func (c *Client) AddTenant(ctx context.Context, t AddTenantRequest, options ...RequestOption) (Tenant, error) {
	return doWrite[Tenant](ctx, c, http.MethodPost, v1Path("tenants"), t, options)
}

// GetTenant returns the tenant with the given ID.
func (c *Client) GetTenant(ctx context.Context, tenant string) (Tenant, error) {
	return doGet[Tenant](ctx, c, v1Path("tenants", tenant))
}

// ListTenants iterates over the tenants.
func (c *Client) ListTenants(ctx context.Context) iter.Seq2[Tenant, error] {
	return listAll[Tenant](ctx, c, v1Path("tenants"), nil)
}

// DeleteTenant deletes a tenant that no domain, token or pool names. Its ID is never reused.
func (c *Client) DeleteTenant(ctx context.Context, tenant string, options ...RequestOption) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("tenants", tenant), nil, options)
	return err
}

// UpdateTenant updates the fields of a tenant that are not nil in p.
func (c *Client) UpdateTenant(ctx context.Context, tenant string, p TenantPatch, options ...RequestOption) (Tenant, error) {
	return doWrite[Tenant](ctx, c, http.MethodPatch, v1Path("tenants", tenant), p, options)
}

// AddToken creates an access token. The secret is returned only by this call.
func (c *Client) AddToken(ctx context.Context, t AddTokenRequest, options ...RequestOption) (CreatedToken, error) {
	return doWrite[CreatedToken](ctx, c, http.MethodPost, v1Path("tokens"), t, options)
}

// ListTokens iterates over the access tokens. It does not return their secrets.
func (c *Client) ListTokens(ctx context.Context) iter.Seq2[Token, error] {
	return listAll[Token](ctx, c, v1Path("tokens"), nil)
}

// RevokeToken revokes an access token.
func (c *Client) RevokeToken(ctx context.Context, id string, options ...RequestOption) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("tokens", id), nil, options)
	return err
}

// HasCode reports whether err wraps a [*Problem] with the given code.
func HasCode(err error, code string) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Code == code
}

// HasStatus reports whether err wraps a [*Problem] with the given HTTP status.
func HasStatus(err error, status int) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Status == status
}

// listAll iterates over the items of a paginated list, fetching pages as needed. It stops after the
// first error.
func listAll[T any](ctx context.Context, c *Client, path string, query url.Values) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		cursor := ""
		for {
			req := newRequest(http.MethodGet, path)
			for name, values := range query {
				if values[0] != "" {
					req.query[name] = values
				}
			}
			req.query.Set("limit", "500")
			if cursor != "" {
				req.query.Set("cursor", cursor)
			}
			page, err := doJSON[struct {
				Items []T    `json:"items"`
				Next  string `json:"next"`
			}](ctx, c, req, nil)
			if err != nil {
				var zero T
				yield(zero, err)
				return
			}
			for _, item := range page.Items {
				if !yield(item, nil) {
					return
				}
			}
			cursor = page.Next
			if cursor == "" {
				return
			}
		}
	}
}

// A List holds the items of a collection that is not paged.
type List[T any] struct {
	Items []T `json:"items" nullable:"false"`
}

func getItems[T any](ctx context.Context, c *Client, path string) ([]T, error) {
	list, err := doGet[List[T]](ctx, c, path)
	return list.Items, err
}
