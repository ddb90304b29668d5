package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"reflect"
	"strings"
)

// PutZone creates or updates a platform zone.
func (c *Client) PutZone(ctx context.Context, zone string, z ZoneSpec, options ...RequestOption) (Zone, error) {
	return doWrite[Zone](ctx, c, http.MethodPut, v1Path("zones", zone), z, options)
}

// GetZone returns a platform zone.
func (c *Client) GetZone(ctx context.Context, zone string) (Zone, error) {
	return doGet[Zone](ctx, c, v1Path("zones", zone))
}

// ListZones iterates over the platform zones.
func (c *Client) ListZones(ctx context.Context) iter.Seq2[Zone, error] {
	return listAll[Zone](ctx, c, v1Path("zones"), nil)
}

// DeleteZone removes a platform zone. It fails if the zone is in use.
func (c *Client) DeleteZone(ctx context.Context, zone string, options ...RequestOption) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("zones", zone), nil, options)
	return err
}

// CheckZoneDelegation queries the parent zone's name servers and compares their delegation with the
// expected one.
func (c *Client) CheckZoneDelegation(ctx context.Context, zone string) (ParentDelegationCheck, error) {
	return doGet[ParentDelegationCheck](ctx, c, v1Path("zones", zone, "delegation"))
}

// SkipAddressCheck lets [Client.UpdateNameserver] set addresses at which the cluster does not answer
// DNS queries yet.
func SkipAddressCheck() RequestOption { return func(r *request) { r.query.Set("force", "true") } }

// UpdateNameserver sets the public addresses of a name server.
func (c *Client) UpdateNameserver(ctx context.Context, label string, s NameServerSpec, options ...RequestOption) (NameServer, error) {
	return doWrite[NameServer](ctx, c, http.MethodPatch, v1Path("nameservers", label), s, options)
}

// GetNameserver returns the name server with the given label, such as "ns1".
func (c *Client) GetNameserver(ctx context.Context, label string) (NameServer, error) {
	return doGet[NameServer](ctx, c, v1Path("nameservers", label))
}

// ListNameservers iterates over the name servers at which the nodes answer.
func (c *Client) ListNameservers(ctx context.Context) iter.Seq2[NameServer, error] {
	return listAll[NameServer](ctx, c, v1Path("nameservers"), url.Values{"kind": {"nodes"}})
}

// DeleteNameserver removes a name server. It fails if customers have been told to delegate to it.
func (c *Client) DeleteNameserver(ctx context.Context, label string, options ...RequestOption) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("nameservers", label), nil, options)
	return err
}

// UpdatePool reads a pool, calls change to modify it, and writes it back unless another client has
// changed it meanwhile. In that case it starts again, so change may be called several times, and
// eventually fails with [CodeConflict]. If the pool does not exist, change receives an empty one,
// which is then created.
func (c *Client) UpdatePool(ctx context.Context, pool string, change func(*PoolSpec) error, options ...RequestOption) (Pool, error) {
	for range maxEditAttempts {
		p, err := c.GetPool(ctx, pool)
		header, condition := "If-Match", p.ETag
		if HasCode(err, CodeNotFound) {
			header, condition = "If-None-Match", "*"
		} else if err != nil {
			return p, err
		}
		before, err := p.PoolSpec.clone() // change may modify slices and maps in place
		if err != nil {
			return p, fmt.Errorf("copy pool: %w", err)
		}
		if err := change(&p.PoolSpec); err != nil {
			return p, err
		}
		// Send only the changed fields, because a newer node may have fields that this client does
		// not know.
		fields := changedFields(reflect.ValueOf(before), reflect.ValueOf(p.PoolSpec))
		req, err := c.newWriteRequest(http.MethodPatch, v1Path("pools", pool), fields, options)
		if req.hasETag() && req.header.Get("If-Match") != p.ETag {
			return p, &Problem{Status: http.StatusPreconditionFailed, Code: CodePreconditionFailed, Field: "If-Match", Detail: "the pool has changed since you read it"}
		}
		req.header.Set(header, condition)
		p, err = doJSONWithConfirm[Pool](ctx, c, req, err)
		if !failedPrecondition(err, header) {
			return p, err
		}
	}
	return Pool{}, newContentionProblem()
}

// clone returns a deep copy of s.
func (s PoolSpec) clone() (PoolSpec, error) {
	data, err := json.Marshal(s)
	if err != nil {
		return PoolSpec{}, err
	}
	var out PoolSpec
	err = json.Unmarshal(data, &out)
	return out, err
}

// changedFields returns the fields of the struct after that differ from before, keyed by their JSON
// names.
func changedFields(before, after reflect.Value) map[string]any {
	out := map[string]any{}
	for i := range after.NumField() {
		oldField := before.Field(i)
		newField := after.Field(i)
		if reflect.DeepEqual(oldField.Interface(), newField.Interface()) {
			continue
		}
		name, _, _ := strings.Cut(after.Type().Field(i).Tag.Get("json"), ",")
		switch {
		case newField.Kind() == reflect.Struct:
			out[name] = changedFields(oldField, newField)
		case newField.Kind() == reflect.Slice && newField.Len() == 0:
			out[name] = []any{}
		case newField.Kind() == reflect.Map && newField.Len() == 0:
			out[name] = map[string]any{}
		default:
			out[name] = newField.Interface()
		}
	}
	return out
}

// GetPool returns the pool with the given ID.
func (c *Client) GetPool(ctx context.Context, pool string) (Pool, error) {
	return doGet[Pool](ctx, c, v1Path("pools", pool))
}

// ListPools iterates over the pools.
func (c *Client) ListPools(ctx context.Context) iter.Seq2[Pool, error] {
	return listAll[Pool](ctx, c, v1Path("pools"), nil)
}

// DeletePool removes a pool. It fails if a domain uses the pool.
func (c *Client) DeletePool(ctx context.Context, pool string, options ...RequestOption) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("pools", pool), nil, options)
	return err
}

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
