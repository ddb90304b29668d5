package api

import (
	"context"
	"errors"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
)

// SetZone adds a platform zone or changes its contact.
func (c *Client) SetZone(ctx context.Context, zone string, z ZoneSpec, options ...Option) (Zone, error) {
	return doWrite[Zone](ctx, c, http.MethodPut, v1Path("zones", zone), z, options)
}

// Zone reads a platform zone.
func (c *Client) Zone(ctx context.Context, zone string) (Zone, error) {
	return doGet[Zone](ctx, c, v1Path("zones", zone))
}

// Zones lists the platform zones.
func (c *Client) Zones(ctx context.Context) iter.Seq2[Zone, error] {
	return listAll[Zone](ctx, c, v1Path("zones"), nil)
}

// RemoveZone removes a platform zone that nothing uses.
func (c *Client) RemoveZone(ctx context.Context, zone string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("zones", zone), nil, options)
	return err
}

// CheckZoneParent asks the parent's own name servers what they have.
func (c *Client) CheckZoneParent(ctx context.Context, zone string) (ParentCheck, error) {
	return doGet[ParentCheck](ctx, c, v1Path("zones", zone, "parent"))
}

// Force gives a name server addresses at which no name server of the cluster answers yet.
func SkipAddressCheck() Option { return func(r *request) { r.query.Set("force", "true") } }

// SetNameServer sets the public addresses of a name server.
func (c *Client) SetNameServer(ctx context.Context, label string, s NameServerSpec, options ...Option) (NameServer, error) {
	return doWrite[NameServer](ctx, c, http.MethodPut, v1Path("servers", label), s, options)
}

// NameServer reads a name server.
func (c *Client) NameServer(ctx context.Context, label string) (NameServer, error) {
	return doGet[NameServer](ctx, c, v1Path("servers", label))
}

// NameServers lists the name servers.
func (c *Client) NameServers(ctx context.Context) iter.Seq2[NameServer, error] {
	return listAll[NameServer](ctx, c, v1Path("servers"), url.Values{"kind": {"nodes"}})
}

// RemoveNameServer removes a name server that no customer was given.
func (c *Client) RemoveNameServer(ctx context.Context, label string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("servers", label), nil, options)
	return err
}

// ChangePool lets a function change a pool, or make a new one: if there is no such pool, it begins with an empty one. What others change at
// the same moment stays.
func (c *Client) ChangePool(ctx context.Context, pool string, change func(*PoolSpec) error, options ...Option) (Pool, error) {
	p, err := c.Pool(ctx, pool)
	if err != nil && !HasCode(err, CodeNotFound) {
		return p, err
	}
	before := p.PoolSpec
	before.Labels, before.SPF = maps.Clone(p.Labels), slices.Clone(p.SPF) // which change may edit
	if err := change(&p.PoolSpec); err != nil {
		return p, err
	}
	// Only what changed: a node of a later release may know fields that this client doesn't.
	oldSpec, newSpec := reflect.ValueOf(before), reflect.ValueOf(p.PoolSpec)
	fields := changedFields(oldSpec, newSpec)
	fields["was"] = changedFields(newSpec, oldSpec) // of a new pool, too: somebody else may add it meanwhile
	return doWrite[Pool](ctx, c, http.MethodPatch, v1Path("pools", pool), fields, options)
}

// changes are the fields of a struct that differ from what they were, by their JSON names.
func changedFields(before, after reflect.Value) map[string]any {
	out := map[string]any{}
	for i := range after.NumField() {
		oldField, newField := before.Field(i), after.Field(i)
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

// Pool reads a pool.
func (c *Client) Pool(ctx context.Context, pool string) (Pool, error) {
	return doGet[Pool](ctx, c, v1Path("pools", pool))
}

// Pools lists the pools.
func (c *Client) Pools(ctx context.Context) iter.Seq2[Pool, error] {
	return listAll[Pool](ctx, c, v1Path("pools"), nil)
}

// AdmitTenant lets one more tenant use a pool that is limited to some.
func (c *Client) AddPoolTenant(ctx context.Context, pool, tenant string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodPut, v1Path("pools", pool, "tenants", tenant), nil, options)
	return err
}

// ExcludeTenant ends that. The tenant's domains in the pool stay.
func (c *Client) RemovePoolTenant(ctx context.Context, pool, tenant string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("pools", pool, "tenants", tenant), nil, options)
	return err
}

// RemovePool removes a pool that no domain uses.
func (c *Client) RemovePool(ctx context.Context, pool string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("pools", pool), nil, options)
	return err
}

// AddTenant adds a tenant. Adding it again with the same name changes nothing.
func (c *Client) AddTenant(ctx context.Context, t NewTenant, options ...Option) (Tenant, error) {
	return doWrite[Tenant](ctx, c, http.MethodPost, v1Path("tenants"), t, options)
}

// Tenant reads a tenant.
func (c *Client) Tenant(ctx context.Context, tenant string) (Tenant, error) {
	return doGet[Tenant](ctx, c, v1Path("tenants", tenant))
}

// Tenants lists the tenants.
func (c *Client) Tenants(ctx context.Context) iter.Seq2[Tenant, error] {
	return listAll[Tenant](ctx, c, v1Path("tenants"), nil)
}

// ChangeTenant changes what the patch names and leaves the rest.
func (c *Client) ChangeTenant(ctx context.Context, tenant string, p TenantPatch, options ...Option) (Tenant, error) {
	return doWrite[Tenant](ctx, c, http.MethodPatch, v1Path("tenants", tenant), p, options)
}

// SuspendTenant stops the signing for a tenant's domains. DNS stays as it is.
func (c *Client) SuspendTenant(ctx context.Context, tenant string, options ...Option) (Tenant, error) {
	return c.ChangeTenant(ctx, tenant, TenantPatch{Suspended: new(true)}, options...)
}

// ResumeTenant ends a suspension.
func (c *Client) ResumeTenant(ctx context.Context, tenant string, options ...Option) (Tenant, error) {
	return c.ChangeTenant(ctx, tenant, TenantPatch{Suspended: new(false)}, options...)
}

// AddToken makes an access token. Only this reply has its secret.
func (c *Client) AddToken(ctx context.Context, t NewToken, options ...Option) (CreatedToken, error) {
	return doWrite[CreatedToken](ctx, c, http.MethodPost, v1Path("tokens"), t, options)
}

// Tokens lists the access tokens, without their secrets.
func (c *Client) Tokens(ctx context.Context) iter.Seq2[Token, error] {
	return listAll[Token](ctx, c, v1Path("tokens"), nil)
}

// RevokeToken ends an access token.
func (c *Client) RevokeToken(ctx context.Context, id string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("tokens", id), nil, options)
	return err
}

// HasCode says whether an error is a refusal with this code.
func HasCode(err error, code string) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Code == code
}

// HasStatus says whether an error is a refusal with this HTTP status.
func HasStatus(err error, status int) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Status == status
}

// list gets a list page by page. It ends after the first error.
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
			if cursor = page.Next; cursor == "" {
				return
			}
		}
	}
}
