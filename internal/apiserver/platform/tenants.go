package platform

import (
	"context"
	"net/http"
	"strings"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// Inputs and outputs of the tenant operations.
type (
	tenantReply struct {
		ETag string `header:"ETag" doc:"Version of the tenant's settings and suspension. Send it in If-Match."`
		Body api.Tenant
	}
	tenantsPage struct{ Body api.TenantList }
	// TenantPath holds the path parameter that names a tenant.
	TenantPath struct {
		Tenant string `path:"tenant" maxLength:"63" example:"acme"`
	}
)

// A tenantHandler serves tenants, the accounts at the platform.
type tenantHandler struct {
	*request.Writer
	*request.ScanLimiter
}

// Register adds the tenant operations to routes.
func (h *tenantHandler) Register(routes *request.Routes) {
	request.Register(routes, request.Op("list-tenants", "GET /v1/tenants", "List tenants, sorted by ID"), h.listTenants)
	op := request.Op("add-tenant", "POST /v1/tenants", "Add a tenant",
		"Repeating the request with the same name has no effect.",
	)
	op.DefaultStatus = http.StatusCreated
	request.Register(routes, op, h.addTenant)
	request.Register(routes, request.Op("get-tenant", "GET /v1/tenants/{tenant}", "Get a tenant"), h.showTenant)
	request.Register(routes, request.Op("update-tenant", "PATCH /v1/tenants/{tenant}", "Update or suspend a tenant"), h.patchTenant)
	request.Register(routes, request.Op("delete-tenant", "DELETE /v1/tenants/{tenant}", "Delete a tenant",
		"Fails while a domain, token or pool names the tenant. Deleted domains count until they are purged, so",
		"suspend it first. The ID is never reused, and its sender requests get `reject`.",
	), h.deleteTenant)
}

// maxScannedTenants limits the tenants that are examined for one page of a search.
const maxScannedTenants = 50_000

func (h *tenantHandler) listTenants(ctx context.Context, in *struct {
	request.PageParams
	Query string `query:"q" maxLength:"1024" example:"acme" doc:"Return only tenants whose ID or name contains this text, ignoring case."`
}) (*tenantsPage, error) {
	req := request.FromContext(ctx)
	after, err := in.LastSeenID()
	if err != nil {
		return nil, err
	}
	text := strings.ToLower(strings.TrimSpace(in.Query))
	matches := func(t *accounts.Tenant) bool {
		if text == "" {
			return in.Query == ""
		}
		return strings.Contains(strings.ToLower(t.ID), text) || strings.Contains(strings.ToLower(t.Name), text)
	}
	out := &tenantsPage{Body: api.TenantList{Items: []api.Tenant{}}}
	if in.Query != "" {
		release, err := h.Acquire(ctx)
		if err != nil {
			return nil, err
		}
		defer release()
	}
	last, scanned := after, 0
	for t := range req.State.Accounts().Tenants(after) {
		if t.ID == after {
			continue
		}
		if len(out.Body.Items) == in.Limit || scanned == maxScannedTenants {
			out.Body.NextCursor = request.CursorAfter(last)
			break
		}
		last, scanned = t.ID, scanned+1
		if matches(t) {
			out.Body.Items = append(out.Body.Items, ViewTenant(t))
		}
	}
	return out, nil
}

func (h *tenantHandler) addTenant(ctx context.Context, in *struct {
	request.WaitParam
	Body api.AddTenantRequest
}) (*struct {
	request.LocationHeader
	Body api.Tenant
}, error) {
	name := in.Body.Name
	if name == "" {
		name = in.Body.ID
	}
	command := accounts.AddTenant{ID: in.Body.ID, Name: name, Pool: in.Body.Pool}
	if _, err := h.Write(ctx, in.WaitParam, "", command); err != nil {
		return nil, err
	}
	t, err := h.currentTenant(in.Body.ID)
	if err != nil {
		return nil, err
	}
	return &struct {
		request.LocationHeader
		Body api.Tenant
	}{request.LocationHeader{Location: "/v1/tenants/" + in.Body.ID}, t.Body}, nil
}

func (h *tenantHandler) showTenant(_ context.Context, in *TenantPath) (*tenantReply, error) {
	return h.currentTenant(in.Tenant)
}

func (h *tenantHandler) patchTenant(ctx context.Context, in *struct {
	TenantPath
	request.WaitParam
	request.ReasonParam
	Body api.TenantPatch
}) (*tenantReply, error) {
	command := accounts.PatchTenant{ID: in.Tenant, Name: in.Body.Name, Pool: in.Body.Pool, Suspended: in.Body.Suspended}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command)
	if err != nil {
		return nil, err
	}
	out, err := h.currentTenant(in.Tenant)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

func (h *tenantHandler) deleteTenant(ctx context.Context, in *struct {
	TenantPath
	request.WaitParam
	request.ReasonParam
}) (*struct{}, error) {
	_, err := h.Write(ctx, in.WaitParam, in.Reason, accounts.DeleteTenant{ID: in.Tenant})
	return nil, err
}

// currentTenant returns the tenant from the latest state, which includes this request's write.
func (h *tenantHandler) currentTenant(id string) (*tenantReply, error) {
	t, ok := h.Replica.State().Accounts().Tenant(id)
	if !ok {
		return nil, request.NotFound("tenant", "tenant %q not found", id)
	}
	return &tenantReply{request.FormatETag(t.ETag()), ViewTenant(t)}, nil
}

// ViewTenant returns the API form of t.
func ViewTenant(t *accounts.Tenant) api.Tenant {
	return api.Tenant{
		ID: t.ID, Name: t.Name, Pool: t.Pool, Suspended: t.Suspended, CreatedAt: request.UnixTime(t.CreatedAt),
		DomainCount: t.DomainCount,
	}
}
