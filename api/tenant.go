package api

import (
	"context"
	"iter"
	"net/http"
	"time"
)

// Tenant is an account at the platform, with its own domains.
type Tenant struct {
	ETagged

	ID          string    `json:"id" example:"acme"`
	Name        string    `json:"name" example:"Acme"`
	Pool        string    `json:"pool" example:"default" doc:"Pool of the tenant's new domains. If empty, it is the pool named default."`
	Suspended   bool      `json:"suspended" doc:"Whether the tenant is suspended. If so, mail servers get none of its keys, but DNS is unchanged."`
	DomainCount int       `json:"domain_count" doc:"Number of the tenant's domains, including those that are pending or scheduled for deletion."`
	CreatedAt   time.Time `json:"created_at"`

	SuspendedAt *time.Time `json:"suspended_at,omitempty" doc:"Time at which the suspension began. Absent if there is none, or if that is unknown."`

	SuspendedByAdmin bool `json:"suspended_by_admin,omitempty" doc:"Whether an admin has begun or repeated the suspension, so that only an admin can lift it."`
}

// TenantList is one page of tenants.
type TenantList struct {
	Version    string   `json:"version" doc:"Version of this page, which can be compared with that of a webhook message."`
	Items      []Tenant `json:"items"`
	NextCursor string   `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
}

// AddTenantRequest is the body of POST /v1/tenants.
type AddTenantRequest struct {
	ID   string `json:"id" minLength:"1" maxLength:"48" example:"acme" doc:"Consists of A-Z, a-z, 0-9, underscores and hyphens. IDs are case-sensitive, but no two may differ only in case."`
	Name string `json:"name,omitempty" maxLength:"200" example:"Acme" doc:"Display name shown to the tenant's customers. Defaults to the ID, in which case no name is shown."`
	Pool string `json:"pool,omitempty" maxLength:"63" doc:"Pool of the tenant's domains. See PATCH /v1/tenants/{tenant}."`
}

// A TenantPatch is the body of PATCH /v1/tenants/{tenant}. Nil fields are left unchanged.
type TenantPatch struct {
	Name      *string `json:"name,omitempty" minLength:"1" maxLength:"200" example:"Initech" doc:"Display name shown to the tenant's customers. If it equals the ID, no name is shown."`
	Pool      *string `json:"pool,omitempty" maxLength:"63" example:"default" doc:"Pool of the tenant's new domains. Existing domains stay in their pools. An empty string selects the pool named default."`
	Suspended *bool   `json:"suspended,omitempty" doc:"Set to true to suspend the tenant: its keys are no longer delivered and its domains get no setup links. DNS is unchanged. Set to false to resume. An application gets status 403 if an admin has suspended the tenant."`

	AsApplication bool `json:"as_application,omitempty" doc:"Set to true to suspend the tenant as an application does, which can then lift the suspension. It matters only with an admin's token, and weakens no earlier suspension."`
}

// AddTenant creates a tenant. Repeating the call with the same name has no effect.
func (c *Client) AddTenant(ctx context.Context, t AddTenantRequest, options ...RequestOption) (Tenant, error) {
	return c.write[Tenant](ctx, http.MethodPost, v1Path("tenants"), t, options)
}

// GetTenant returns the tenant with the given ID.
func (c *Client) GetTenant(ctx context.Context, tenant string) (Tenant, error) {
	return c.get[Tenant](ctx, v1Path("tenants", tenant))
}

// ListTenants iterates over the tenants.
func (c *Client) ListTenants(ctx context.Context) iter.Seq2[Tenant, error] {
	return c.listAll[Tenant](ctx, v1Path("tenants"))
}

// UpdateTenant updates the fields of a tenant that are not nil in p.
func (c *Client) UpdateTenant(
	ctx context.Context, tenant string, p TenantPatch, options ...RequestOption,
) (Tenant, error) {
	return c.write[Tenant](ctx, http.MethodPatch, v1Path("tenants", tenant), p, options)
}

// DeleteTenant deletes a tenant that no domain, token or pool names. Its ID is never reused.
// With an app token, the tenant must have been suspended for seven days.
func (c *Client) DeleteTenant(ctx context.Context, tenant string, options ...RequestOption) error {
	return c.delete(ctx, v1Path("tenants", tenant), options)
}
