package platform

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state/accounts"
)

// TenantPath holds the path parameter that names a tenant.
type TenantPath struct {
	Tenant string `path:"tenant" maxLength:"63" example:"acme"`
}

type tenantsPage struct{ Body api.TenantList }

func (a *API) registerTenants(routes *request.Routes) {
	routes.Register(request.Op("list-tenants", "GET /v1/tenants", "List tenants, sorted by ID"), a.listTenants)
	op := request.Op("add-tenant", "POST /v1/tenants", "Add a tenant",
		"Repeating the request with the same name has no effect.",
	)
	op.DefaultStatus = http.StatusCreated
	routes.Register(op, a.addTenant)
	routes.Register(request.Op("get-tenant", "GET /v1/tenants/{tenant}", "Get a tenant"), a.showTenant)
	routes.Register(request.Op("update-tenant", "PATCH /v1/tenants/{tenant}", "Update or suspend a tenant"),
		a.patchTenant)
	routes.Register(request.Op("delete-tenant", "DELETE /v1/tenants/{tenant}", "Delete a tenant",
		"Fails while a domain, token or pool names the tenant. Deleted domains count until they are purged, so",
		"suspend it first. Those that were not imported, and whose records were never found, are purged with it.",
		"An application can delete only a tenant that has been suspended for seven days.",
		"The ID is never reused, and asking before a message gets `reject`.",
	), request.Edit(a.Writer, a.deleteTenant))
}

func (a *API) listTenants(ctx context.Context, in *struct {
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
	out := &tenantsPage{Body: api.TenantList{Version: req.State.Version(), Items: []api.Tenant{}}}
	if in.Query != "" {
		release, err := a.ScanLimiter.Acquire(ctx)
		if err != nil {
			return nil, err
		}
		defer release()
	}
	last := after
	for t := range req.State.Accounts().Tenants(after) {
		if t.ID == after || !matches(t) {
			continue
		}
		if len(out.Body.Items) == in.Limit {
			out.Body.NextCursor = request.CursorAfter(last)
			break
		}
		last = t.ID
		out.Body.Items = append(out.Body.Items, ViewTenant(t))
	}
	return out, nil
}

type addTenantResponse struct {
	request.LocationHeader
	Body api.Tenant
}

func (a *API) addTenant(ctx context.Context, in *struct {
	WriteParams
	Body api.AddTenantRequest
}) (*addTenantResponse, error) {
	command := accounts.AddTenant{ID: in.Body.ID, Name: cmp.Or(in.Body.Name, in.Body.ID), Pool: in.Body.Pool}
	if _, err := a.write(ctx, in.WriteParams, command); err != nil {
		return nil, err
	}
	t, err := a.currentTenant(in.Body.ID)
	if err != nil {
		return nil, err
	}
	return &addTenantResponse{request.LocationHeader{Location: "/v1/tenants/" + in.Body.ID}, t.Body}, nil
}

func (a *API) showTenant(_ context.Context, in *TenantPath) (*reply[api.Tenant], error) {
	return a.currentTenant(in.Tenant)
}

func (a *API) patchTenant(ctx context.Context, in *struct {
	TenantPath
	WriteParams
	Body api.TenantPatch
}) (*reply[api.Tenant], error) {
	command := accounts.PatchTenant{ID: in.Tenant, Name: in.Body.Name, Pool: in.Body.Pool, Suspended: in.Body.Suspended}
	req := request.FromContext(ctx)
	suspends := in.Body.Suspended != nil && *in.Body.Suspended
	actsAsAdmin := req.Caller.Role == accounts.RoleAdmin && !in.Body.AsApplication
	command.ByAdmin = suspends && actsAsAdmin && req.State.StoresAdminSuspensions()
	etag, err := a.write(ctx, in.WriteParams, command)
	if err != nil {
		return nil, err
	}
	out, err := a.currentTenant(in.Tenant)
	if err == nil {
		out.ETag = request.FormatETag(etag)
	}
	return out, err
}

// deleteTenant deletes a tenant. An application may do so only after a long suspension. The handler
// must run within [request.Edit], which repeats it if this node's data was outdated. A node that
// lags may not know that the tenant exists, or that its suspension has ended.
func (a *API) deleteTenant(ctx context.Context, in *struct {
	TenantPath
	WriteParams
}) (*struct{}, error) {
	req := request.FromContext(ctx)
	command := accounts.DeleteTenant{ID: in.Tenant}
	if t, ok := req.State.Accounts().Tenant(in.Tenant); ok && req.Caller.Role == accounts.RoleApp {
		if err := checkLongSuspended(t, request.ClusterTime(req.State, a.Writer.Clock())); err != nil {
			if _, r := req.Preview(command); r != nil {
				return nil, request.FromRejection(r) // waiting seven days would not be enough
			}
			return nil, err
		}
	}
	_, err := a.write(ctx, in.WriteParams, command)
	return nil, err
}

// minSuspensionBeforeDeletion is how many seconds a tenant must have been suspended before an
// application may delete it. A deletion is final, so an operator needs time to notice a faulty job.
const minSuspensionBeforeDeletion = 7 * 24 * 3600

// checkLongSuspended returns an error unless an application may delete t at the Unix time now.
func checkLongSuspended(t *accounts.Tenant, now int64) error {
	const rule = "deleting tenant %s cannot be undone, so it must have been suspended for seven days: "
	switch allowedAt := t.SuspendedAt + minSuspensionBeforeDeletion; {
	case !t.Suspended:
		return request.Conflict("tenant", rule+"suspend it and wait, or ask an admin", t.ID)
	case now < allowedAt:
		return request.Conflict("tenant", rule+"try again at %s, or ask an admin",
			t.ID, request.UnixTime(allowedAt).Format(time.RFC3339))
	}
	return nil
}

// currentTenant returns the tenant from the latest state, which includes this request's write.
func (a *API) currentTenant(id string) (*reply[api.Tenant], error) {
	t, ok := a.Writer.LocalNode.State().Accounts().Tenant(id)
	if !ok {
		return nil, request.NotFound("tenant", "tenant %q not found", id)
	}
	return newReply(t.ETag(), ViewTenant(t)), nil
}

// ViewTenant converts a tenant to its API form.
func ViewTenant(t *accounts.Tenant) api.Tenant {
	return api.Tenant{
		ID: t.ID, Name: t.Name, Pool: t.Pool, Suspended: t.Suspended, CreatedAt: request.UnixTime(t.CreatedAt),
		DomainCount: t.DomainCount, SuspendedAt: request.UnixTimeOrNil(t.SuspendedAt),
		SuspendedByAdmin: t.SuspendedByAdmin,
	}
}
